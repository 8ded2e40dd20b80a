//! TLS for the connections that a program makes.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, Error, RootCertStore};
use tokio_rustls::TlsConnector;

use super::explain::explain;
use super::material::{FileError, Own, authorities, read};
use super::{TlsStream, provider};
use crate::BoxFuture;
use crate::net::{Listener, Network, Stream, Tcp};

/// Which certificates to accept and to show. The default suits servers whose certificates the system trusts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// The authorities (PEM) that may have issued the servers' certificates. `None`: those that the system trusts.
    pub authority: Option<PathBuf>,
    /// The own certificate and its private key (PEM), for servers that want one.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

/// A network whose connections are encrypted by TLS. The certificate of the other side must be for the host in the address.
#[derive(Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
}

/// The configuration for connections to servers with certificates of these authorities.
pub(super) fn client(roots: Arc<RootCertStore>, own: Option<&Own>) -> Result<Arc<ClientConfig>, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    let mut config = match own {
        Some(own) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key))))
        }
        None => builder.with_no_client_auth(),
    };
    // Nodes remember no sessions.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

/// Encrypts a connection to a server that must have a certificate for `name`.
pub(super) async fn connect(
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    stream: Stream,
) -> io::Result<Stream> {
    let connected = TlsConnector::from(config).connect(name, stream).await;
    connected.map(TlsStream::wrap).map_err(explain)
}

fn of_system() -> Result<Arc<RootCertStore>, FileError> {
    let mut store = RootCertStore::empty();
    let found = rustls_native_certs::load_native_certs();
    store.add_parsable_certificates(found.certs);
    if store.is_empty() {
        let why = "the system trust store has no CA certificates. Give the file of the CA that issued the nodes' certificates";
        return Err(FileError::new(Path::new("TLS"), why));
    }
    Ok(Arc::new(store))
}

impl Connector {
    /// Reads the files.
    ///
    /// # Errors
    /// A file can't be used; or none is named, and the system trusts no authorities.
    pub fn new(files: &TlsFiles) -> Result<Connector, FileError> {
        let roots = match &files.authority {
            Some(file) => authorities(file, &read(file)?)?,
            None => of_system()?,
        };
        let own = match &files.certificate {
            Some((file, key)) => Some(Own::parse(file, &read(file)?, key, &read(key)?)?),
            None => None,
        };
        let config = client(roots, own.as_ref());
        let config = config.map_err(|e| FileError::new(Path::new("TLS"), e.to_string()))?;
        Ok(Connector { config })
    }

    /// Accepts any server, so it is only for requests that reveal nothing. Shows the certificate if its files can be used.
    ///
    /// # Errors
    /// rustls has no protocol versions.
    #[cfg(feature = "server")]
    pub fn unverified(certificate: Option<&(PathBuf, PathBuf)>) -> io::Result<Connector> {
        use super::verification::{Name, Verifier};

        let own = certificate
            .and_then(|(file, key)| Own::parse(file, &read(file).ok()?, key, &read(key).ok()?).ok());
        let config = client(Arc::new(RootCertStore::empty()), own.as_ref()).map_err(io::Error::other)?;
        let mut config = Arc::unwrap_or_clone(config);
        config.dangerous().set_certificate_verifier(Arc::new(Verifier {
            trust: None,
            name: Name::Any,
            algorithms: provider().signature_verification_algorithms,
        }));
        Ok(Connector {
            config: Arc::new(config),
        })
    }

    /// Encrypts a connection to the server at `address` (`host:port`).
    ///
    /// # Errors
    /// The server speaks no TLS, or the two sides don't accept each other's certificates.
    pub async fn secure(&self, stream: Stream, address: &str) -> io::Result<Stream> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host);
        let name = name.map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, e))?;
        connect(Arc::clone(&self.config), name, stream).await
    }
}

impl Network for Connector {
    /// Listens without TLS.
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Listener>> {
        Box::pin(async move { Tcp.bind(address).await })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = Tcp.connect(address).await?;
            self.secure(stream, address).await
        })
    }
}
