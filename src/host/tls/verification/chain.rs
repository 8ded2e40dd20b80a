//! Finds and checks the chain from the server's certificate to a trusted one.
//!
//! webpki does that for ordinary certificates. For those that it can't judge, the issuers are found here. Either chain then passes the
//! same checks of usage and of name constraints.

use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm, UnixTime,
};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
use x509_parser::x509::X509Version;

use super::constraints;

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
        let (mut anchors, mut others): (Vec<_>, Vec<_>) = trusted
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
                // Such a certificate is no root, so listing it among the trusted ones doesn't make up for its CA.
                anchors.retain(|ca| ca.as_raw() != server.as_raw());
                match by_webpki(&server, &anchors, &others, algorithms, now) {
                    // webpki is stricter than OpenSSL in the first three points, which the checks below cover. It reports the last in their
                    // place if two CAs have one name, as after a change of keys.
                    Err(
                        webpki::Error::UnsupportedCriticalExtension
                        | webpki::Error::NameConstraintViolation
                        | webpki::Error::PathLenConstraintViolated
                        | webpki::Error::InvalidSignatureForPublicKey,
                    ) => by_signatures(server, &anchors, &others)?,
                    found => found?,
                }
            };
        for depth in 0..chain.len() {
            check_use(&chain, depth)?;
        }
        constraints::check(&chain)?;
        Ok(chain)
    }
}

fn by_webpki<'a>(
    server: &X509Certificate<'a>,
    anchors: &[X509Certificate<'a>],
    others: &[X509Certificate<'a>],
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    now: UnixTime,
) -> Result<Vec<X509Certificate<'a>>, webpki::Error> {
    let der = |certificate: &X509Certificate<'a>| CertificateDer::from(certificate.as_raw());
    let (own, anchor_ders, other_ders) = (
        der(server),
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
    let issuers = between
        .chain([top])
        .map(|ca| ca.cloned().ok_or(webpki::Error::UnknownIssuer));
    [Ok(server.clone())].into_iter().chain(issuers).collect()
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
        if chain.len() == LENGTH_MAX {
            return Err(Flaw::Unsupported("its chain is too long".into()));
        }
        chain.push(issuer.clone());
    }
    Ok(chain)
}

/// Whether an extension may be marked as critical.
fn is_known(extension: &ParsedExtension<'_>) -> bool {
    matches!(
        extension,
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::SubjectAlternativeName(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::NSCertType(_)
            // OpenSSL checks policies only for a program that asks for it. libpq and curl don't.
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::InhibitAnyPolicy(_)
    )
}

/// Whether a certificate may be at this place of a chain. webpki checks neither the usage of keys, nor anything of the top one.
fn check_use(chain: &[X509Certificate<'_>], depth: usize) -> Result<(), Flaw> {
    let (certificate, is_top) = (&chain[depth], depth + 1 == chain.len());
    let unfit = |why: &str| {
        Err(Flaw::Invalid(format!(
            "is not valid: {} {why}",
            certificate.subject()
        )))
    };
    if let Some(unknown) = certificate
        .iter_extensions()
        .find(|one| one.critical && !is_known(one.parsed_extension()))
    {
        let (subject, oid) = (certificate.subject(), &unknown.oid);
        return Err(Flaw::Unsupported(format!(
            "{subject} has the critical extension {oid}"
        )));
    }
    let usage = certificate.key_usage()?.map(|usage| usage.value);
    let can_serve = usage
        .is_none_or(|usage| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement())
        && !certificate.iter_extensions().any(
            |one| matches!(one.parsed_extension(), ParsedExtension::NSCertType(kind) if !kind.ssl_server()),
        );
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
    // A CA that certifies its own new key doesn't lengthen the chain.
    let below = chain[1..depth].iter().filter(|ca| !names_as_issuer(ca, ca));
    if constraints
        .and_then(|constraints| constraints.path_len_constraint)
        .is_some_and(|most| below.count() > most as usize)
    {
        return unfit("allows fewer CAs below it");
    }
    Ok(())
}
