//! The certificates of a node: for its clients, and for the other nodes.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use super::certificate::{Certificate, Moment};
use super::chain::{Issuer, expiring_issuer};
use super::material::{FileError, Own, authorities, read};
use super::nodes::OnlyNodes;
use super::{connector, provider};
use crate::renewal::Renewable;
use crate::system_clock;
use quorate_base::Millis;

/// Certificates that end within this time are warned of.
const SOON: Millis = 30 * 86_400_000;

/// Whether clients are asked for certificates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientCertificates {
    #[default]
    Off,
    Optional,
    Required,
}

/// The files of a node's certificates, and what they are for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFiles {
    /// The node's certificate, followed by the authorities between it and the root; PEM, as all files here.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// Authorities whose certificates are accepted. Needed if clients or nodes show certificates.
    pub authority: Option<PathBuf>,
    pub clients: ClientCertificates,
    /// The name that the certificates of all nodes have, if nodes show them to each other.
    pub node_name: Option<String>,
}

/// A node's certificates as they are now.
pub struct Credentials {
    files: NodeFiles,
    now: RwLock<Current>,
}

/// The contents of the files, and what was made of them.
struct Current {
    contents: Contents,
    certificate: Certificate,
    /// The authority above it that expires first, if that is earlier.
    expiring: Option<Issuer>,
    for_clients: Arc<ServerConfig>,
    for_nodes: Option<BetweenNodes>,
}

impl Current {
    /// Why clients or other nodes would refuse the certificate at this time.
    fn flaw(&self, now: Millis) -> Option<String> {
        let (from, until) = (&self.certificate.valid_from, self.valid_until());
        if now < from.at {
            return Some(format!(
                "is valid only from {}. Is this machine's clock right?",
                from.day
            ));
        }
        if now >= until.at {
            return Some(format!(
                "{}has expired on {}, and others refuse it",
                self.depends(),
                until.day
            ));
        }
        let usage = self
            .certificate
            .lacks_usage
            .filter(|_| self.for_nodes.is_some())?;
        Some(format!(
            "lacks the extended key usage {usage}, but nodes are both servers and clients of each other. Issue it with serverAuth and \
             clientAuth, by a private CA if yours doesn't"
        ))
    }

    /// The words before those on its expiry, if that is an authority's.
    fn depends(&self) -> String {
        let issuer = self.expiring.as_ref();
        issuer.map_or_else(String::new, |issuer| format!("depends on {issuer}, which "))
    }

    fn valid_until(&self) -> &Moment {
        let issuer = self.expiring.as_ref();
        issuer.map_or(&self.certificate.valid_until, |issuer| &issuer.valid_until)
    }
}

#[derive(PartialEq, Eq)]
struct Contents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    authority: Option<Vec<u8>>,
}

/// The configurations for both sides of a connection between nodes.
#[derive(Clone)]
pub(super) struct BetweenNodes {
    pub name: ServerName<'static>,
    pub accepting: Arc<ServerConfig>,
    pub connecting: Arc<ClientConfig>,
}

fn server(verifier: Arc<dyn ClientCertVerifier>, own: &Own) -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let resolver = SingleCertAndKey::from(Arc::clone(&own.key));
    let mut config = builder
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(resolver));
    // Else a client could come back by a session that is older than a change of certificates.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn verifier(roots: &Arc<RootCertStore>, optional: bool) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider());
    let builder = if optional {
        builder.allow_unauthenticated()
    } else {
        builder
    };
    builder.build().map_err(|e| Error::General(e.to_string()))
}

impl NodeFiles {
    fn read(&self) -> Result<Contents, FileError> {
        Ok(Contents {
            certificate: read(&self.certificate)?,
            key: read(&self.key)?,
            authority: self.authority.as_deref().map(read).transpose()?,
        })
    }

    /// The authorities whose certificates are accepted.
    fn roots(&self, contents: &Contents) -> Result<Arc<RootCertStore>, FileError> {
        match (&self.authority, &contents.authority) {
            (Some(file), Some(text)) => authorities(file, text),
            _ => {
                let why = "verifying client or peer certificates needs a CA, but `authority` is not set";
                Err(FileError::new(&self.certificate, why))
            }
        }
    }

    fn use_contents(&self, contents: Contents) -> Result<Current, FileError> {
        let own = Own::parse(&self.certificate, &contents.certificate, &self.key, &contents.key)?;
        let unusable = |e: Error| FileError::new(&self.certificate, format!("can't be used: {e}"));
        let for_clients = match self.clients {
            ClientCertificates::Off => Ok(WebPkiClientVerifier::no_client_auth()),
            asked => verifier(&self.roots(&contents)?, asked == ClientCertificates::Optional),
        };
        let for_clients = for_clients.and_then(|verifier| server(verifier, &own));
        let for_nodes = match &self.node_name {
            Some(name) => Some(self.between_nodes(name, &self.roots(&contents)?, &own)?),
            None => None,
        };
        let mut chain = vec![(self.certificate.as_path(), contents.certificate.as_slice())];
        chain.extend(self.authority.as_deref().zip(contents.authority.as_deref()));
        Ok(Current {
            expiring: expiring_issuer(&chain),
            contents,
            for_clients: for_clients.map_err(unusable)?,
            for_nodes,
            certificate: own.certificate,
        })
    }

    /// Checks that other nodes will accept this one, and makes the configurations for that.
    fn between_nodes(
        &self,
        name: &str,
        roots: &Arc<RootCertStore>,
        own: &Own,
    ) -> Result<BetweenNodes, FileError> {
        let wrong = |why: String| FileError::new(&self.certificate, why);
        let unusable = |e: Error| wrong(format!("can't be used: {e}"));
        let shared = ServerName::try_from(name.to_owned());
        let shared =
            shared.map_err(|_| wrong(format!("`node_name` is {name:?}, which is not a valid host name")))?;
        let (first, others) = own
            .key
            .cert
            .split_first()
            .ok_or_else(|| wrong("is empty".into()))?;
        let certificate = ParsedCertificate::try_from(first).map_err(unusable)?;
        verify_server_name(&certificate, &shared).map_err(|_| {
            wrong(format!(
                "isn't for the name {name}, by which nodes recognise each other. Issue it for that name, too, or set `node_name` to one \
                 that the certificates of all nodes have"
            ))
        })?;
        let algorithms = provider().signature_verification_algorithms.all;
        let issued = verify_server_cert_signed_by_trust_anchor(
            &certificate,
            roots,
            others,
            UnixTime::now(),
            algorithms,
        );
        if let Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) = issued {
            let authority = self.authority.as_deref().unwrap_or(&self.certificate);
            return Err(wrong(format!(
                "was not issued by a CA in {}",
                authority.display()
            )));
        }
        let only_nodes = verifier(roots, false).map(|chain| Arc::new(OnlyNodes::new(chain, shared.clone())));
        let accepting = only_nodes.and_then(|verifier| server(verifier, own));
        Ok(BetweenNodes {
            name: shared,
            accepting: accepting.map_err(unusable)?,
            connecting: connector::client(Arc::clone(roots), Some(own)).map_err(unusable)?,
        })
    }
}

impl Credentials {
    /// Reads the files.
    ///
    /// # Errors
    /// The first file that can't be used. A certificate that has expired can be: see [`Renewable::warning`].
    pub fn load(files: NodeFiles) -> Result<Credentials, FileError> {
        let now = files.use_contents(files.read()?)?;
        Ok(Credentials {
            files,
            now: RwLock::new(now),
        })
    }

    /// When the first certificate of the node's chain expires.
    #[must_use]
    pub fn valid_until(&self) -> Millis {
        self.now.read().valid_until().at
    }

    /// Names the certificate that expires first, unless it is the node's own.
    #[must_use]
    pub fn expiring_issuer(&self) -> Option<String> {
        self.now.read().expiring.as_ref().map(ToString::to_string)
    }

    /// Checks that others accept the certificate now, as far as its dates and usages tell.
    ///
    /// # Errors
    /// Why they don't.
    pub fn check(&self) -> Result<(), FileError> {
        let flaw = self.now.read().flaw(system_clock()());
        flaw.map_or(Ok(()), |why| Err(FileError::new(&self.files.certificate, why)))
    }

    pub(super) fn for_clients(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.now.read().for_clients)
    }

    pub(super) fn for_nodes(&self) -> Option<BetweenNodes> {
        self.now.read().for_nodes.clone()
    }
}

impl Renewable for Credentials {
    fn renew(&self) -> Result<Option<String>, FileError> {
        let contents = self.files.read()?;
        if contents == self.now.read().contents {
            return Ok(None);
        }
        let new = self.files.use_contents(contents)?;
        // A certificate that isn't valid yet is taken by a later attempt.
        if let (Ok(()), Some(why)) = (self.check(), new.flaw(system_clock()())) {
            return Err(FileError::new(&self.files.certificate, why));
        }
        let until = new.valid_until().day.clone();
        *self.now.write() = new;
        let file = self.files.certificate.display();
        Ok(Some(format!(
            "{file}: the new certificate is in use. It is valid until {until}"
        )))
    }

    fn warning(&self, now: Millis) -> Option<String> {
        let current = self.now.read();
        let (file, until) = (self.files.certificate.display(), current.valid_until());
        let advice = match &current.expiring {
            None => "Replace it and its key; the node reloads them automatically",
            Some(_) => {
                "Renew or replace that authority (docs/tls.md); the node reloads the files automatically"
            }
        };
        match current.flaw(now) {
            Some(why) if now >= until.at => Some(format!("{file}: {why}. {advice}")),
            Some(why) => Some(format!("{file}: {why}")),
            None => (until.at - now < SOON)
                .then(|| format!("{file}: {}expires on {}. {advice}", current.depends(), until.day)),
        }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;
    use crate::tls::Authority;

    #[test]
    fn a_certificate_that_others_would_refuse_replaces_no_working_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name, text: &str| std::fs::write(dir.path().join(name), text).expect("there is room");
        let authority = Authority::new("test", system_clock()()).expect("it is made");
        write("ca.pem", authority.certificate());
        let issuer_key = KeyPair::from_pem(&authority.key()).expect("a key");
        let issuer = rcgen::Issuer::from_ca_cert_pem(authority.certificate(), issuer_key).expect("a CA");
        let issue = |from, until, usages: &[_]| {
            let mut params = CertificateParams::new(["node".into()]).expect("a name");
            (params.not_before, params.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(until, 1, 1));
            params.extended_key_usages = usages.into();
            let key = KeyPair::generate().expect("a key");
            write(
                "node.pem",
                &params.signed_by(&key, &issuer).expect("it is signed").pem(),
            );
            write("node.key", &key.serialize_pem());
        };
        issue(2000, 2001, &[]);
        let credentials = Credentials::load(NodeFiles {
            certificate: dir.path().join("node.pem"),
            key: dir.path().join("node.key"),
            authority: Some(dir.path().join("ca.pem")),
            clients: ClientCertificates::Off,
            node_name: Some("node".into()),
        });
        let credentials = credentials.expect("a node starts with it");
        assert!(credentials.check().is_err());
        issue(2000, 2200, &[ServerAuth, ClientAuth]);
        assert!(credentials.renew().is_ok_and(|news| news.is_some()));
        for (from, until, usages, why) in [
            (2000, 2001, &[][..], "has expired on 2001-01-01"),
            (2199, 2200, &[], "valid only from 2199-01-01"),
            (
                2000,
                2200,
                &[ServerAuth],
                "lacks the extended key usage clientAuth",
            ),
        ] {
            issue(from, until, usages);
            let refused = credentials.renew().expect_err(why).to_string();
            assert!(refused.contains(why) && credentials.check().is_ok(), "{refused}");
        }
    }
}
