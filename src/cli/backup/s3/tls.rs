//! HTTPS for ureq. Its own TLS would switch on the logging of rustls, for the server's connections too.

use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use ureq::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

const BUFFER_BYTES: usize = 128 << 10;

#[derive(Debug)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    /// Trusts the CAs in the file, or else those of the system, or else the public ones.
    pub fn new(bundle: Option<&str>) -> Result<Tls, String> {
        let mut roots = RootCertStore::empty();
        if let Some(file) = bundle {
            let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
            roots.add_parsable_certificates(found.map_err(|e| format!("AWS_CA_BUNDLE: {file}: {e}"))?);
            if roots.is_empty() {
                return Err(format!("AWS_CA_BUNDLE: {file} has no certificate in PEM format"));
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            if roots.is_empty() {
                roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
            }
        }
        #[expect(deprecated, reason = "ring needs no more than a C compiler to build")]
        let config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
        let config = config
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?;
        Ok(Tls(config
            .with_root_certificates(roots)
            .with_no_client_auth()
            .into()))
    }
}

impl<Plain: Transport> Connector<Plain> for Tls {
    type Out = Box<dyn Transport>;

    fn connect(&self, to: &ConnectionDetails, plain: Option<Plain>) -> Result<Option<Self::Out>, Error> {
        let plain = plain.ok_or(Error::ConnectionFailed)?.boxed();
        if !to.needs_tls() {
            return Ok(Some(plain));
        }
        let host = to.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?;
        // The first write makes the handshake.
        Ok(Some(Box::new(Encrypted {
            tls: StreamOwned::new(
                session,
                TransportAdapter::new(plain, Arc::clone(&to.current_time)),
            ),
            clear: LazyBuffers::new(BUFFER_BYTES, BUFFER_BYTES),
        })))
    }
}

struct Encrypted {
    tls: StreamOwned<ClientConnection, TransportAdapter>,
    clear: LazyBuffers,
}

impl Transport for Encrypted {
    fn is_tls(&self) -> bool {
        true
    }

    fn is_open(&mut self) -> bool {
        self.tls.sock.get_mut().is_open()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.clear
    }

    fn transmit_output(&mut self, bytes: usize, limit: NextTimeout) -> Result<(), Error> {
        self.tls.sock.set_timeout(limit);
        self.tls.write_all(&self.clear.output()[..bytes])?;
        Ok(self.tls.flush()?)
    }

    fn await_input(&mut self, limit: NextTimeout) -> Result<bool, Error> {
        self.tls.sock.set_timeout(limit);
        let bytes = self.tls.read(self.clear.input_append_buf())?;
        self.clear.input_appended(bytes);
        Ok(bytes != 0)
    }
}

impl fmt::Debug for Encrypted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Encrypted").finish_non_exhaustive()
    }
}
