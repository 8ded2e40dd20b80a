//! Certificates, keys and revocation lists: those that parameters name, or else those in `~/.postgresql`. They are read for each
//! connection, so they can be renewed. Unlike in libpq, a file that is named must exist.

use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_host::tls::verification::{self, Trust};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::SslMode;
use crate::error::{Error, Result};
use crate::postgres::parameters::Parameters;

pub(super) struct Files {
    defaults: Option<PathBuf>,
    roots: Option<PathBuf>,
    list: Option<PathBuf>,
    list_directory: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
}

fn unusable(file: &Path, why: impl Display) -> Error {
    Error::Refused(format!(
        "cannot use {} for TLS with PostgreSQL: {why}",
        file.display()
    ))
}

/// Windows begins a file with a byte order mark. As in OpenSSL, one may also follow a PEM section, where such files were joined.
fn read(file: &Path) -> Result<Vec<u8>> {
    let bytes = fs::read(file).map_err(|e| unusable(file, e))?;
    let (mut text, mut may_have_mark) = (Vec::new(), true);
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        // Such a section can also distrust a CA, so it must not be skipped.
        if line.trim_ascii_end().ends_with(b"BEGIN TRUSTED CERTIFICATE-----") {
            return Err(unusable(
                file,
                "it has a TRUSTED CERTIFICATE. List the trusted CAs as plain certificates",
            ));
        }
        let unmarked = line.strip_prefix("\u{feff}".as_bytes()).filter(|_| may_have_mark);
        text.extend(unmarked.unwrap_or(line));
        may_have_mark = line.starts_with(b"-----END ");
    }
    Ok(text)
}

fn pem<T: PemObject>(file: &Path, kind: &str) -> Result<Vec<T>> {
    match T::pem_slice_iter(&read(file)?).collect::<std::result::Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(unusable(file, format_args!("it has no {kind} in PEM format"))),
        found => found.map_err(|e| unusable(file, e)),
    }
}

impl Files {
    pub(super) fn new(parameters: &Parameters) -> Files {
        Files {
            defaults: parameters.home.as_ref().map(|home| home.join(".postgresql")),
            roots: parameters.path("sslrootcert"),
            list: parameters.path("sslcrl"),
            list_directory: parameters.path("sslcrldir"),
            certificate: parameters.path("sslcert"),
            key: parameters.path("sslkey"),
        }
    }

    pub(super) fn trusts_system(&self) -> bool {
        self.roots.as_deref() == Some(Path::new("system"))
    }

    /// The file that a parameter names, or else the default one if it exists.
    fn find(&self, named: Option<&PathBuf>, default: &str) -> Result<Option<PathBuf>> {
        let (None, Some(directory)) = (named, &self.defaults) else {
            return Ok(named.cloned());
        };
        let file = directory.join(default);
        match fs::metadata(&file) {
            Ok(_) => Ok(Some(file)),
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            // A service often inherits a HOME that it may not enter.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => {
                tracing::warn!("cannot look for {}: {e}", file.display());
                Ok(None)
            }
            Err(e) => Err(unusable(&file, e)),
        }
    }

    /// `None`: any server is accepted.
    pub(super) fn trust(&self, mode: SslMode) -> Result<Option<Trust>> {
        let file = self
            .find(self.roots.as_ref(), "root.crt")?
            .filter(|_| !self.trusts_system());
        let names_lists = self.list.is_some() || self.list_directory.is_some();
        let certificates = match &file {
            Some(file) => pem(file, "certificate")?,
            None if self.trusts_system() => system_roots()?,
            None if mode == SslMode::VerifyFull => {
                return Err(Error::Refused(
                    "sslmode=verify-full needs the CA's certificate. Name its file with sslrootcert, or put it into \
                     ~/.postgresql/root.crt. To trust the system's CAs, set sslrootcert=system"
                        .into(),
                ));
            }
            None if mode == SslMode::VerifyCa || names_lists => {
                return Err(Error::Refused(
                    "sslmode=verify-ca, sslcrl and sslcrldir need the CA's certificate. Name its file with sslrootcert, or put it into \
                     ~/.postgresql/root.crt"
                        .into(),
                ));
            }
            None => return Ok(None),
        };
        let mut files = match file {
            Some(_) if !names_lists => self.find(None, "root.crl")?.map(|file| vec![file]),
            _ => self.list.clone().map(|file| vec![file]),
        };
        if let Some(directory) = &self.list_directory {
            files
                .get_or_insert_default()
                .extend(hashed_lists(directory).map_err(|e| unusable(directory, e))?);
        }
        let read = |files: Vec<PathBuf>| -> Result<Vec<CertificateRevocationListDer<'static>>> {
            let lists = files.iter().map(|file| pem(file, "revocation list"));
            Ok(lists.collect::<Result<Vec<_>>>()?.concat())
        };
        Ok(Some(Trust {
            certificates,
            lists: files.map(read).transpose()?,
        }))
    }

    pub(super) fn identity(&self, provider: &CryptoProvider, trust: Option<&Trust>) -> Result<Identity> {
        let Some(file) = self.find(self.certificate.as_ref(), "postgresql.crt")? else {
            return Ok(Identity::default());
        };
        let key_file = self.find(self.key.as_ref(), "postgresql.key")?;
        let key_file =
            key_file.ok_or_else(|| unusable(&file, "it has no key. Set sslkey, or sslcertmode=disable"))?;
        let key = provider
            .key_provider
            .load_private_key(private_key(&key_file)?)
            .map_err(|e| unusable(&key_file, e))?;
        let mut certificates: Vec<CertificateDer<'static>> = pem(&file, "certificate")?;
        // rustls would compare them, too, but refuses certificates of X.509 version 1 there.
        let own = verification::parse(&certificates[0])
            .map_err(|_| unusable(&file, "the certificate is malformed"))?;
        if key
            .public_key()
            .is_some_and(|public| public.as_ref() != own.public_key().raw)
        {
            return Err(unusable(
                &key_file,
                format_args!("it is not the key of {}", file.display()),
            ));
        }
        if let (Some(trust), 1) = (trust, certificates.len()) {
            let issuers = trust.issuers_of(&own);
            certificates.extend(issuers);
        }
        Ok(Identity {
            key: Some(Arc::new(CertifiedKey::new(certificates, key))),
            was_sent: AtomicBool::new(false),
        })
    }
}

fn system_roots() -> Result<Vec<CertificateDer<'static>>> {
    let found = rustls_native_certs::load_native_certs();
    match found.errors.first() {
        Some(e) if found.certs.is_empty() => Err(Error::Refused(format!(
            "cannot read the system's certificates: {e}. Set sslrootcert"
        ))),
        _ => Ok(found.certs),
    }
}

/// The files that `openssl rehash` has named as revocation lists, such as `9d66eef0.r0`.
fn hashed_lists(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<std::io::Result<Vec<_>>>()?;
    let number = |file: &PathBuf| file.extension()?.to_str()?.strip_prefix('r')?.parse::<u32>().ok();
    files.retain(|file| number(file).is_some());
    Ok(files)
}

fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>> {
    let metadata = fs::metadata(file).map_err(|e| unusable(file, e))?;
    // libpq's rule. It refuses such a key, but mounted secrets often have wider permissions, and the connection is no weaker for them.
    if metadata.mode() & if metadata.uid() == 0 { 0o037 } else { 0o077 } != 0 {
        tracing::warn!(
            "other users have access to the key {}. Run chmod 600 on it",
            file.display()
        );
    }
    let bytes = read(file)?;
    // The parser's errors may quote the key.
    let key = PrivateKeyDer::from_pem_slice(&bytes).or_else(|_| PrivateKeyDer::try_from(bytes));
    key.map_err(|_| {
        unusable(
            file,
            "it must be a key in PEM or DER format without a passphrase, since sslpassword is not supported",
        )
    })
}

/// The client's certificate for one connection, if there is one.
#[derive(Debug, Default)]
pub(super) struct Identity {
    key: Option<Arc<CertifiedKey>>,
    was_sent: AtomicBool,
}

impl Identity {
    pub(super) fn was_sent(&self) -> bool {
        self.was_sent.load(Ordering::Relaxed)
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let key = self
            .key
            .clone()
            .filter(|key| key.key.choose_scheme(schemes).is_some());
        self.was_sent.store(key.is_some(), Ordering::Relaxed);
        key
    }

    fn has_certs(&self) -> bool {
        self.key.is_some()
    }
}
