//! Reads certificates and private keys from files, and says what is wrong with them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};

#[cfg(feature = "server")]
use super::certificate::Certificate;
use super::provider;

/// A file that can't be used, with the reason and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", .file.display())]
pub struct FileError {
    pub file: PathBuf,
    pub why: String,
}

impl FileError {
    /// An error about this file.
    pub fn new(file: &Path, why: impl Into<String>) -> FileError {
        FileError {
            file: file.into(),
            why: why.into(),
        }
    }
}

/// The contents of a file.
///
/// # Errors
/// The file can't be read.
pub(crate) fn read(file: &Path) -> Result<Vec<u8>, FileError> {
    fs::read(file).map_err(|e| FileError::new(file, format!("cannot be read: {e}")))
}

/// A certificate with the authorities between it and the root, and its private key.
#[derive(Clone)]
pub(super) struct Own {
    pub key: Arc<CertifiedKey>,
    #[cfg(feature = "server")]
    pub certificate: Certificate,
}

/// Parses all certificates of a file.
fn certificates(file: &Path, text: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileError> {
    let found: Result<Vec<_>, pem::Error> = CertificateDer::pem_slice_iter(text).collect();
    let found = found.map_err(|e| FileError::new(file, format!("is corrupt: {e}")))?;
    if found.is_empty() {
        let why = "has no certificate. It must be a PEM file, with a line -----BEGIN CERTIFICATE-----";
        return Err(FileError::new(file, why));
    }
    Ok(found)
}

impl Own {
    /// Parses a certificate and its key.
    ///
    /// # Errors
    /// One of them can't be used, or they don't belong together.
    pub(crate) fn parse(file: &Path, text: &[u8], key_file: &Path, key: &[u8]) -> Result<Own, FileError> {
        let chain = certificates(file, text)?;
        #[cfg(feature = "server")]
        let certificate =
            Certificate::read(&chain[0]).ok_or_else(|| FileError::new(file, "has a corrupt certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| match e {
            pem::Error::NoItemsFound if contains(key, b"ENCRYPTED PRIVATE KEY") => {
                let why = "is protected by a passphrase. Store it without: openssl pkey -in OLD -out NEW";
                FileError::new(key_file, why)
            }
            pem::Error::NoItemsFound => {
                let why =
                    "has no private key. It must be a PEM file, with a line -----BEGIN PRIVATE KEY-----";
                FileError::new(key_file, why)
            }
            e => FileError::new(key_file, format!("is corrupt: {e}")),
        })?;
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|e| match e {
            Error::InconsistentKeys(_) => {
                let why = format!("is not the key of the certificate in {}", file.display());
                FileError::new(key_file, why)
            }
            e => FileError::new(
                key_file,
                format!("can't be used ({e}). Keys may be ECDSA with P-256 or P-384, Ed25519 or RSA"),
            ),
        })?;
        Ok(Own {
            key: Arc::new(key),
            #[cfg(feature = "server")]
            certificate,
        })
    }
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

/// Parses the certificates of authorities.
///
/// # Errors
/// There is none, or one can't be used.
pub(super) fn authorities(file: &Path, text: &[u8]) -> Result<Arc<RootCertStore>, FileError> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(file, text)? {
        let added = store.add(certificate);
        added.map_err(|e| FileError::new(file, format!("has a certificate that can't be used: {e}")))?;
    }
    Ok(Arc::new(store))
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::tls::Authority;

    #[test]
    fn errors_name_the_file_and_what_to_do() {
        let authority = Authority::new("test", 0).expect("it is made");
        let one = authority.for_client("one", 0).expect("it is issued");
        let two = authority.for_client("two", 0).expect("it is issued");
        let parse = |certificate: &str, key: &str| {
            let (file, key_file) = (Path::new("c.pem"), Path::new("k.pem"));
            let parsed = Own::parse(file, certificate.as_bytes(), key_file, key.as_bytes());
            parsed.map(|own| own.certificate.name).map_err(|e| e.to_string())
        };
        assert_eq!(parse(&one.certificate, &one.key), Ok(Some("one".into())));
        let encrypted = one.key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        for (certificate, key, expected) in [
            (one.key.as_str(), one.key.as_str(), "c.pem: has no certificate"),
            (&one.certificate, &one.certificate, "k.pem: has no private key"),
            (
                &one.certificate,
                &encrypted,
                "k.pem: is protected by a passphrase",
            ),
            (
                &one.certificate,
                &two.key,
                "k.pem: is not the key of the certificate in c.pem",
            ),
            (&one.certificate[..100], &one.key, "c.pem: is corrupt"),
        ] {
            let error = parse(certificate, key).expect_err(expected);
            assert!(error.starts_with(expected), "{expected:?}: {error}");
        }
        let missing = read(Path::new("/no/such/file"))
            .expect_err("it is missing")
            .to_string();
        assert!(
            missing.starts_with("/no/such/file: cannot be read: "),
            "{missing}"
        );
        assert!(authorities(Path::new("a.pem"), authority.certificate().as_bytes()).is_ok());
    }
}
