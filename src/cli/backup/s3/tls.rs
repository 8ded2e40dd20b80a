//! Which certificates are accepted from a bucket's server, from STS and from a proxy.

use std::sync::Arc;

use quorate_host::tls::verification::{Name, Trust, Verifier, parse};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// Trusts the certificates in the file as curl does, or else the CAs of the system, or else the public ones.
pub fn connector(bundle: Option<&str>) -> Result<TlsConnector, String> {
    #[expect(deprecated, reason = "ring needs no more than a C compiler to build")]
    let provider = rustls::crypto::ring::default_provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?;
    let builder = match bundle {
        Some(file) => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier {
                trust: Some(trust(file)?),
                name: Name::Https,
                algorithms,
            })),
        None => builder.with_root_certificates(usual_roots()),
    };
    Ok(Arc::new(builder.with_no_client_auth()).into())
}

fn trust(file: &str) -> Result<Trust, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let certificates = found.map_err(|e| format!("AWS_CA_BUNDLE: {file}: {e}"))?;
    if certificates.iter().all(|der| parse(der).is_err()) {
        return Err(format!("AWS_CA_BUNDLE: {file} has no certificate in PEM format"));
    }
    Ok(Trust {
        certificates,
        lists: None,
    })
}

fn usual_roots() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
    }
    roots
}
