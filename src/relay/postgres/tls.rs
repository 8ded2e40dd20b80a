//! TLS with libpq's modes, most of which check less than the connector for nodes does. Files are read for each connection, so they can be
//! renewed.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;

use super::url::{SslMode, Url};
use crate::error::Error;

fn unusable(file: &Path, why: impl Display) -> Error {
    Error::Refused(format!(
        "cannot use {}: {why}. sslrootcert, sslcert and sslkey must name PEM files without a passphrase",
        file.display()
    ))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    match CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(found) if found.is_empty() => Err(unusable(file, "it has no certificate")),
        found => found.map_err(|e| unusable(file, e)),
    }
}

pub(super) fn connector(url: &Url) -> Result<TlsConnector, Error> {
    #[expect(deprecated, reason = "the provider that quorate-host uses")]
    let provider = crypto::ring::default_provider();
    let checks_name = url.ssl_mode == SslMode::VerifyFull;
    let trusted = match &url.authority {
        Some(file) => Some(certificates(file)?),
        None => checks_name.then(|| rustls_native_certs::load_native_certs().certs),
    };
    let verifier = Verifier {
        trusted,
        checks_name,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let config = match &url.certificate {
        Some((file, key_file)) => {
            let key = PrivateKeyDer::from_pem_file(key_file).map_err(|e| unusable(key_file, e))?;
            builder
                .with_client_auth_cert(certificates(file)?, key)
                .map_err(|e| unusable(file, e))?
        }
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config).into())
}

#[derive(Debug)]
struct Verifier {
    /// `None`: any server is accepted. Its signature then proves nothing, and checking it would refuse certificates of X.509 version 1.
    trusted: Option<Vec<CertificateDer<'static>>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(trusted) = &self.trusted {
            let parsed = ParsedCertificate::try_from(certificate)?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(trusted.iter().cloned());
            match verify_server_cert_signed_by_trust_anchor(&parsed, &roots, chain, now, self.algorithms.all)
            {
                // OpenSSL marks a self-signed certificate as a CA, which rustls refuses for a server. But this very one is trusted.
                Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                    if trusted.contains(certificate) => {}
                verified => verified?,
            }
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.trusted {
            Some(_) => crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self.trusted {
            Some(_) => crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms),
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
