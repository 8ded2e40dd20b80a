//! Errors, classified by whether another try can help.

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An outage.
    #[error("{0}")]
    Temporary(String),
    /// A wrong password, certificate or permission. It ends a relay that is starting. One that has worked before tries again.
    #[error("{0}")]
    Refused(String),
    /// The cluster lacks commits that PostgreSQL no longer has, or belongs to another database.
    #[error("{0}. To accept the loss and go on, run `quorate relay resume` with the same options")]
    Gap(String),
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    pub(crate) fn protocol(what: impl std::fmt::Display) -> Error {
        Error::Refused(format!(
            "unexpected answer from PostgreSQL: {what}. Check that the URL names the server itself, not a connection pooler"
        ))
    }
}

/// For the errors of encoding and decoding. Those of sockets get their address where they occur.
impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::protocol(error)
    }
}

impl From<bytes::TryGetError> for Error {
    fn from(error: bytes::TryGetError) -> Error {
        Error::protocol(error)
    }
}
