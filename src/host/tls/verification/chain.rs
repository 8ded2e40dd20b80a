//! Finds and checks the chain from the server's certificate to a trusted one.
//!
//! webpki does that for ordinary certificates. It refuses two kinds that OpenSSL accepts, and that PostgreSQL's manual has its readers
//! make: those of X.509 version 1, and those that are marked as a CA. Their issuers are found here, but not under name constraints.

use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA, OID_X509_EXT_NAME_CONSTRAINTS};
use x509_parser::x509::X509Version;

/// Certificates in a chain, as in webpki.
const LENGTH_MAX: usize = 8;

/// What is wrong with the server's certificate.
#[derive(Debug, thiserror::Error)]
pub enum Flaw {
    #[error("the server's certificate has no chain of unexpired certificates to a trusted CA")]
    Untrusted,
    #[error("the server's certificate is not for {0}")]
    NotFor(String),
    /// OpenSSL refuses it, too, for another reason.
    #[error("the server's certificate {0}")]
    Invalid(String),
    /// OpenSSL might accept it.
    #[error("the server's certificate cannot be checked: {0}")]
    Unsupported(String),
}

impl From<X509Error> for Flaw {
    fn from(error: X509Error) -> Flaw {
        Flaw::Unsupported(error.to_string())
    }
}

impl From<webpki::Error> for Flaw {
    fn from(error: webpki::Error) -> Flaw {
        match error {
            webpki::Error::UnknownIssuer => Flaw::Untrusted,
            webpki::Error::CertExpired { .. } | webpki::Error::CertNotValidYet { .. } => out_of_date(),
            _ => Flaw::Unsupported(error.to_string()),
        }
    }
}

fn out_of_date() -> Flaw {
    Flaw::Invalid("or one of its issuers has expired or is not valid yet".into())
}

#[derive(Debug)]
pub struct Trust {
    pub certificates: Vec<CertificateDer<'static>>,
    /// `None`: revocation isn't checked.
    pub lists: Option<Vec<CertificateRevocationListDer<'static>>>,
}

pub fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Flaw> {
    Ok(x509_parser::parse_x509_certificate(der)
        .map_err(X509Error::from)?
        .1)
}

pub(super) fn names_as_issuer(certificate: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    certificate.issuer().as_raw() == issuer.subject().as_raw()
}

pub(super) fn constrains_names(certificate: &X509Certificate<'_>) -> bool {
    certificate
        .iter_extensions()
        .any(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS)
}

fn is_current(certificate: &X509Certificate<'_>, now: UnixTime) -> bool {
    let validity = certificate.validity();
    (validity.not_before.timestamp()..=validity.not_after.timestamp()).contains(&now.as_secs().cast_signed())
}

impl Trust {
    /// One malformed certificate doesn't spoil a bundle: it only vouches for nothing.
    fn parsed(&self) -> Vec<X509Certificate<'_>> {
        self.certificates.iter().flat_map(|der| parse(der)).collect()
    }

    /// The intermediate CAs above a client's certificate, which OpenSSL also sends along.
    pub fn issuers_of(&self, certificate: &X509Certificate<'_>) -> Vec<CertificateDer<'static>> {
        let known = self.parsed();
        let above = |below: &X509Certificate<'_>| {
            known
                .iter()
                .find(|ca| names_as_issuer(below, ca) && !names_as_issuer(ca, ca))
        };
        let issuers = std::iter::successors(above(certificate), |below| above(below));
        issuers
            .take(LENGTH_MAX)
            .map(|ca| ca.as_raw().to_vec().into())
            .collect()
    }

    /// Returns the chain, from the server's certificate up.
    pub(super) fn verify<'a>(
        &'a self,
        server: X509Certificate<'a>,
        sent: &'a [CertificateDer<'a>],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        now: UnixTime,
    ) -> Result<Vec<X509Certificate<'a>>, Flaw> {
        if !is_current(&server, now) {
            return Err(out_of_date());
        }
        // A chain goes as far up as the trusted certificates do, so that the limits and revocations of a root apply.
        let trusted = self.parsed();
        let is_top = |ca: &X509Certificate<'_>| {
            names_as_issuer(ca, ca) || !trusted.iter().any(|other| names_as_issuer(ca, other))
        };
        let (anchors, mut others): (Vec<_>, Vec<_>) = trusted
            .iter()
            .filter(|ca| is_current(ca, now))
            .cloned()
            .partition(is_top);
        others.extend(
            sent.iter()
                .flat_map(|der| parse(der))
                .filter(|ca| is_current(ca, now)),
        );
        let chain =
            if server.version() == X509Version::V1 || server.is_ca() || names_as_issuer(&server, &server) {
                by_signatures(server, &anchors, &others)?
            } else {
                by_webpki(server, &anchors, &others, algorithms, now)?
            };
        for (depth, certificate) in chain.iter().enumerate() {
            check_use(certificate, depth, depth + 1 == chain.len())?;
        }
        Ok(chain)
    }
}

fn by_webpki<'a>(
    server: X509Certificate<'a>,
    anchors: &[X509Certificate<'a>],
    others: &[X509Certificate<'a>],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    now: UnixTime,
) -> Result<Vec<X509Certificate<'a>>, Flaw> {
    let der = |certificate: &X509Certificate<'a>| CertificateDer::from(certificate.as_raw());
    let (own, anchor_ders, other_ders) = (
        der(&server),
        anchors.iter().map(der).collect::<Vec<_>>(),
        others.iter().map(der).collect::<Vec<_>>(),
    );
    let usable = anchor_ders
        .iter()
        .zip(anchors)
        .filter_map(|(der, ca)| Some((anchor_from_trusted_cert(der).ok()?, ca)));
    let (roots, anchors): (Vec<_>, Vec<_>) = usable.unzip();
    let end = EndEntityCert::try_from(&own)?;
    let path = end.verify_for_usage(
        algorithms,
        &roots,
        &other_ders,
        now,
        KeyUsage::server_auth(),
        None,
        None,
    )?;
    let between = path
        .intermediate_certificates()
        .map(|used| others.iter().find(|ca| ca.as_raw() == used.der().as_ref()));
    let top = roots
        .iter()
        .position(|root| root == path.anchor())
        .map(|at| anchors[at]);
    let issuers = between.chain([top]).map(|ca| ca.cloned().ok_or(Flaw::Untrusted));
    [Ok(server)].into_iter().chain(issuers).collect()
}

fn by_signatures<'a>(
    server: X509Certificate<'a>,
    anchors: &[X509Certificate<'a>],
    others: &[X509Certificate<'a>],
) -> Result<Vec<X509Certificate<'a>>, Flaw> {
    let is_among = |one: &X509Certificate<'_>, all: &[X509Certificate<'_>]| {
        all.iter().any(|other| other.as_raw() == one.as_raw())
    };
    let mut chain = vec![server];
    while let Some(last) = chain.last().filter(|last| !is_among(last, anchors)) {
        if [OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&last.signature_algorithm.algorithm) {
            return Err(Flaw::Unsupported("its chain has a signature with SHA-1".into()));
        }
        let mut issuer = Err(Flaw::Untrusted);
        for ca in anchors
            .iter()
            .chain(others)
            .filter(|ca| names_as_issuer(last, ca) && !is_among(ca, &chain))
        {
            issuer = last
                .verify_signature(Some(ca.public_key()))
                .map(|()| ca)
                .map_err(Flaw::from);
            if issuer.is_ok() {
                break;
            }
        }
        let issuer = issuer?;
        if constrains_names(issuer) {
            return Err(Flaw::Unsupported(
                "under a CA with name constraints, it must be of X.509 version 3 and no CA itself".into(),
            ));
        } else if chain.len() == LENGTH_MAX {
            return Err(Flaw::Unsupported("its chain is too long".into()));
        }
        chain.push(issuer.clone());
    }
    Ok(chain)
}

/// Whether a certificate may be at this place of a chain. webpki checks neither the usage of keys, nor anything of the top one.
fn check_use(certificate: &X509Certificate<'_>, depth: usize, is_top: bool) -> Result<(), Flaw> {
    let unfit = |why: &str| {
        Err(Flaw::Invalid(format!(
            "is not valid: {} {why}",
            certificate.subject()
        )))
    };
    for extension in certificate
        .iter_extensions()
        .filter(|extension| extension.critical)
    {
        if !matches!(
            extension.parsed_extension(),
            ParsedExtension::BasicConstraints(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::SubjectAlternativeName(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::CRLDistributionPoints(_)
        ) {
            return Err(Flaw::Unsupported(format!(
                "{} has the critical extension {}",
                certificate.subject(),
                extension.oid
            )));
        }
    }
    let usage = certificate.key_usage()?.map(|usage| usage.value);
    let can_serve = usage
        .is_none_or(|usage| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement());
    if certificate
        .extended_key_usage()?
        .is_some_and(|purposes| !purposes.value.server_auth)
        || depth == 0 && !can_serve
    {
        return unfit("is not meant for servers");
    }
    if depth == 0 {
        return Ok(());
    }
    let constraints = certificate
        .basic_constraints()?
        .map(|constraints| constraints.value);
    // Old roots don't say that they are CAs.
    let is_old_root = is_top
        && (usage.is_some()
            || certificate.version() == X509Version::V1 && names_as_issuer(certificate, certificate));
    if !constraints.map_or(is_old_root, |constraints| constraints.ca)
        || usage.is_some_and(|usage| !usage.key_cert_sign())
    {
        return unfit("may not sign certificates");
    }
    if constraints
        .and_then(|constraints| constraints.path_len_constraint)
        .is_some_and(|most| depth - 1 > most as usize)
    {
        return unfit("allows fewer CAs below it");
    }
    Ok(())
}
