//! TLS for the connections of a program that runs for longer than its certificates last.

use std::io;
use std::net::SocketAddr;

use parking_lot::Mutex;

use super::connector::{Connector, TlsFiles};
use super::material::{FileError, read};
use crate::net::{Listener, Network, Stream, Tcp};
use crate::{BoxFuture, Renewable};

/// A [`Connector`] that [`keep_fresh`](crate::keep_fresh) replaces when its files change.
pub struct RenewedConnector {
    files: TlsFiles,
    /// With the contents of the files from just before it was made.
    current: Mutex<(Connector, Vec<Vec<u8>>)>,
}

fn contents(files: &TlsFiles) -> Result<Vec<Vec<u8>>, FileError> {
    let own = files.certificate.iter().flat_map(|(file, key)| [file, key]);
    files.authority.iter().chain(own).map(|file| read(file)).collect()
}

impl RenewedConnector {
    /// # Errors
    /// As [`Connector::new`].
    pub fn new(files: TlsFiles) -> Result<RenewedConnector, FileError> {
        let contents = contents(&files)?;
        let current = Mutex::new((Connector::new(&files)?, contents));
        Ok(RenewedConnector { files, current })
    }
}

impl Renewable for RenewedConnector {
    fn renew(&self) -> Result<Option<String>, FileError> {
        let contents = contents(&self.files)?;
        if self.current.lock().1 == contents {
            return Ok(None);
        }
        *self.current.lock() = (Connector::new(&self.files)?, contents);
        Ok(Some("new connections use the changed files for TLS".into()))
    }
}

impl Network for RenewedConnector {
    /// Listens without TLS.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async move { Tcp.bind(address).await })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let connector = self.current.lock().0.clone();
        Box::pin(async move { connector.connect(address).await })
    }
}
