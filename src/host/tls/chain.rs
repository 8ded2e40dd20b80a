//! Finds the certificate of a node's chain that expires first. Clients refuse the node from then on, whichever it is.

use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

use super::certificate::{Certificate, Moment};
use super::provider;

/// An authority above a node's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Issuer {
    pub name: Option<String>,
    pub file: PathBuf,
    pub valid_until: Moment,
}

impl std::fmt::Display for Issuer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.name {
            Some(name) => write!(f, "the authority {name:?} in {}", self.file.display()),
            None => write!(f, "an authority in {}", self.file.display()),
        }
    }
}

/// A certificate with its file.
type CertificateInFile<'a> = (X509Certificate<'a>, &'a Path);

/// The authority that expires first, if that is before the node's own certificate does. `files` are names and contents of PEM files, which
/// begin with the node's own certificate. Certificates that have no part in its chain don't count.
pub(super) fn expiring_issuer(files: &[(&Path, &[u8])]) -> Option<Issuer> {
    let mut encoded = Vec::new();
    for &(file, text) in files {
        // What is unusable in a file that the node needs was refused before.
        encoded.extend(
            CertificateDer::pem_slice_iter(text)
                .flatten()
                .map(|der| (der, file)),
        );
    }
    let parsed = encoded
        .iter()
        .filter_map(|(der, file)| Some((parse_x509_certificate(der).ok()?.1, *file)));
    let all: Vec<CertificateInFile<'_>> = parsed.collect();
    let (own, others) = all.split_first()?;
    let (first, file) = first_to_expire(own, &others.iter().collect::<Vec<_>>());
    let Certificate {
        name, valid_until, ..
    } = Certificate::of(first);
    (first.validity().not_after < own.0.validity().not_after).then(|| Issuer {
        name,
        file: file.into(),
        valid_until,
    })
}

/// Of several chains, as with an authority that was renewed or cross-signed, the one that lasts longest counts.
fn first_to_expire<'a, 'b>(
    lowest: &'a CertificateInFile<'b>,
    others: &[&'a CertificateInFile<'b>],
) -> &'a CertificateInFile<'b> {
    if has_issued(&lowest.0, &lowest.0) {
        return lowest;
    }
    let end = |found: &&CertificateInFile<'_>| found.0.validity().not_after;
    let (issuers, rest): (Vec<&CertificateInFile<'_>>, Vec<_>) =
        others.iter().partition(|one| has_issued(&one.0, &lowest.0));
    let chains = issuers.into_iter().map(|issuer| first_to_expire(issuer, &rest));
    let above = chains.max_by_key(end);
    above.filter(|above| end(above) < end(&lowest)).unwrap_or(lowest)
}

/// Names aren't enough: all authorities that `quorate init` makes have the same.
fn has_issued(issuer: &X509Certificate<'_>, issued: &X509Certificate<'_>) -> bool {
    let key = &issuer.public_key().subject_public_key.data;
    let (signed, signature) = (issued.tbs_certificate.as_ref(), &issued.signature_value.data);
    let mut algorithms = provider().signature_verification_algorithms.all.iter();
    issuer.subject().as_raw() == issued.issuer().as_raw()
        && algorithms.any(|algorithm| algorithm.verify_signature(key, signed, signature).is_ok())
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    fn params(name: &str, until: i32) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = date_time_ymd(until, 1, 1);
        params
    }

    #[test]
    fn only_the_chain_that_lasts_longest_counts() {
        let [root_key, other_key, middle_key, node_key] =
            [(); 4].map(|()| KeyPair::generate().expect("a key"));
        let root = |until, key| {
            params("root", until)
                .self_signed(key)
                .expect("it is signed")
                .pem()
        };
        let issued = |name, until, key: &KeyPair, by, its_key| {
            let issuer = rcgen::Issuer::new(params(by, 2100), its_key);
            params(name, until)
                .signed_by(key, &issuer)
                .expect("it is signed")
                .pem()
        };
        let node = issued("node", 2040, &node_key, "middle", &middle_key);
        let middle = |until| issued("middle", until, &middle_key, "root", &root_key);
        let (of_root, of_middle) = (
            "the authority \"root\" in ca.pem",
            "the authority \"middle\" in node.pem",
        );
        for (above, roots, expected) in [
            (middle(2045), root(2050, &root_key), None),
            (
                middle(2035),
                root(2050, &root_key),
                Some((of_middle, "2035-01-01")),
            ),
            (middle(2035), String::new(), Some((of_middle, "2035-01-01"))),
            (middle(2035), root(2030, &root_key), Some((of_root, "2030-01-01"))),
            // Another root with the same name, and an earlier certificate of the same root.
            (
                middle(2045),
                root(2030, &other_key) + &root(2050, &root_key),
                None,
            ),
            (
                middle(2045),
                root(2030, &root_key) + &root(2050, &other_key),
                Some((of_root, "2030-01-01")),
            ),
            (middle(2045), root(2030, &root_key) + &root(2050, &root_key), None),
        ] {
            let chain = format!("{node}{above}");
            let files = [
                (Path::new("node.pem"), chain.as_bytes()),
                (Path::new("ca.pem"), roots.as_bytes()),
            ];
            let found = expiring_issuer(&files).map(|issuer| (issuer.to_string(), issuer.valid_until.day));
            assert_eq!(found, expected.map(|(what, day)| (what.into(), day.into())));
        }
    }
}
