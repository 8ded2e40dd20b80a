//! Errors, classified by what the caller can do. Each one says either that the request had no effect, or that
//! its outcome is unknown and by which id it can be looked up.

use super::TxnId;

pub type Result<T> = std::result::Result<T, Error>;

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No effect; the same request may be sent again. If the text begins with `MISCONF`, a disk is full,
    /// which may last long.
    #[error("{}", retry_line(.0))]
    Retry(String),
    /// No effect; the transaction was rolled back.
    #[error("ABORTED {0}")]
    Aborted(String),
    /// The request itself is invalid.
    #[error("ERR {0}")]
    Invalid(String),
    /// No effect; no leader or quorum could be reached in time.
    #[error("CLUSTERDOWN {0}")]
    Unavailable(String),
    /// No effect; the request needs more memory than `maxmemory` leaves.
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The request may have been executed; `TXN STATUS <id>` tells.
    #[error("UNKNOWN {id} {why}")]
    Unknown { id: TxnId, why: String },
    /// A broken invariant or a storage fault: the replica has stopped.
    #[error("ERR stopped: {0}")]
    Stopped(String),
}

/// Redis's error code when it refuses writes because it cannot persist them. Client libraries report it to
/// the application instead of retrying.
const NO_ROOM: &str = "MISCONF ";

/// The text of [`Error::moved`].
const MOVED: &str = "the key is moving to another shard";

/// The error as clients see it. A `MISCONF` text already begins with its code.
fn retry_line(why: &str) -> String {
    if why.starts_with(NO_ROOM) {
        why.into()
    } else {
        format!("TRYAGAIN {why}")
    }
}

impl Error {
    /// No effect, because a disk is full.
    #[must_use]
    pub fn disk_full(why: &str) -> Error {
        Error::Retry(format!("{NO_ROOM}{why}. Nothing happened; reads go on"))
    }

    /// True if a disk is full, so that an immediate retry is pointless.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Error::Retry(why) if why.starts_with(NO_ROOM))
    }

    /// No effect, because another shard has the keys, or is about to get them. The request has to be planned again.
    #[must_use]
    pub fn moved() -> Error {
        Error::Retry(MOVED.into())
    }

    /// True for [`Error::moved`].
    #[must_use]
    pub fn is_moved(&self) -> bool {
        matches!(self, Error::Retry(why) if why == MOVED)
    }

    /// True if a change feed no longer has the entries that its reader needs next.
    #[must_use]
    pub fn is_feed_gap(&self) -> bool {
        matches!(self, Error::Invalid(why) if why.starts_with("FEEDGAP"))
    }

    /// True if a change feed has failed, and its reader has got all its entries.
    #[must_use]
    pub fn is_feed_ended(&self) -> bool {
        matches!(self, Error::Invalid(why) if why.starts_with("FEEDENDED"))
    }

    /// True if the error proves that the request had no effect.
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !matches!(self, Error::Unknown { .. } | Error::Stopped(_))
    }
}
