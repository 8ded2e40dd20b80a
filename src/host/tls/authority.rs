//! A private authority, for clusters whose owners have none. It issues certificates for nodes and clients.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use quorate_base::Millis;

const DAY: Millis = 86_400_000;
const AUTHORITY_DAYS: u64 = 3650;
/// Some clients accept no more than 825 days.
const ISSUED_DAYS: u64 = 730;
/// Names by which programs on a node's own machine reach it.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// An authority with its private key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

/// A certificate and its private key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// A certificate that is valid for so many days from `now`. It begins a day earlier, for machines whose clocks are behind.
fn params(name: &str, hosts: Vec<String>, now: Millis, days: u64) -> Result<CertificateParams, String> {
    let at = |ms: Millis| {
        let seconds = i64::try_from(ms / 1000).map_err(|e| e.to_string())?;
        let time = ASN1Time::from_timestamp(seconds).map_err(|e| e.to_string())?;
        Ok::<_, String>(time.to_datetime())
    };
    let mut params = CertificateParams::new(hosts).map_err(|e| e.to_string())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = at(now.saturating_sub(DAY))?;
    params.not_after = at(now + days * DAY)?;
    Ok(params)
}

impl Authority {
    /// Makes an authority. `now` is the time by the machine's clock.
    ///
    /// # Errors
    /// An unusable name or time, or a failure of the system's random numbers.
    pub fn new(name: &str, now: Millis) -> Result<Authority, String> {
        let mut params = params(name, Vec::new(), now, AUTHORITY_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(|e| e.to_string())?;
        let certificate = params.self_signed(&key).map_err(|e| e.to_string())?.pem();
        Ok(Authority {
            issuer: Issuer::new(params, key),
            certificate,
        })
    }

    /// An authority that was made before. While it replaces another one, `certificate` has both, in any order.
    ///
    /// # Errors
    /// What is wrong with its certificate or key.
    pub fn from_pem(certificate: &str, key: &str) -> Result<Authority, String> {
        let key = KeyPair::from_pem(key).map_err(|e| e.to_string())?;
        let has_key = |der: &CertificateDer<'_>| {
            let parsed = parse_x509_certificate(der);
            parsed.is_ok_and(|(_, one)| *one.public_key().subject_public_key.data == *key.public_key_raw())
        };
        let own = CertificateDer::pem_slice_iter(certificate.as_bytes())
            .flatten()
            .find(has_key);
        let own = own.ok_or("none of its certificates belongs to its key")?;
        Ok(Authority {
            issuer: Issuer::from_ca_cert_der(&own, key).map_err(|e| e.to_string())?,
            certificate: certificate.into(),
        })
    }

    /// The certificate that everybody needs who is to trust this authority, as PEM.
    #[must_use]
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// The private key, as PEM. Whoever has it can issue certificates.
    #[must_use]
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for a node that is reached at these host names and IP addresses. `shared` is the name by which the nodes of a
    /// cluster recognise each other.
    ///
    /// # Errors
    /// A host that can't be in a certificate, or a failure of the system's random numbers.
    pub fn for_node(&self, name: &str, hosts: &[&str], shared: &str, now: Millis) -> Result<Issued, String> {
        let mut all: Vec<String> = Vec::new();
        for host in hosts.iter().chain(&LOCAL).chain([&shared]) {
            if !all.iter().any(|other| other == host) {
                all.push((*host).into());
            }
        }
        let uses = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue(params(name, all, now, ISSUED_DAYS)?, uses)
    }

    /// Issues a certificate for a client with this name.
    ///
    /// # Errors
    /// As [`Authority::for_node`].
    pub fn for_client(&self, name: &str, now: Millis) -> Result<Issued, String> {
        let uses = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params(name, Vec::new(), now, ISSUED_DAYS)?, uses)
    }

    /// Whether a certificate (PEM) names this authority as its issuer, or the one that this is replacing. It checks no signature.
    #[must_use]
    pub fn has_issued(&self, certificate: &[u8]) -> bool {
        let Ok(issued) = CertificateDer::from_pem_slice(certificate) else {
            return false;
        };
        let is_issuer =
            |own: CertificateDer<'_>| match (parse_x509_certificate(&own), parse_x509_certificate(&issued)) {
                (Ok((_, own)), Ok((_, issued))) => own.subject().as_raw() == issued.issuer().as_raw(),
                _ => false,
            };
        CertificateDer::pem_slice_iter(self.certificate.as_bytes())
            .flatten()
            .any(is_issuer)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        uses: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<Issued, String> {
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(|e| e.to_string())?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|e| e.to_string())?;
        Ok(Issued {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_authority_can_be_kept_in_files() {
        let made = Authority::new("test", 20_512 * DAY).expect("it is made");
        let again = Authority::from_pem(made.certificate(), &made.key()).expect("it is read");
        assert_eq!(again.certificate(), made.certificate());
        assert!(
            again
                .for_node("node-1", &["db1", "192.0.2.1"], "nodes", 20_512 * DAY)
                .is_ok()
        );
        assert!(again.for_node("node-1", &["dü"], "nodes", 20_512 * DAY).is_err());
        assert!(Authority::from_pem(made.certificate(), "no key").is_err());
    }
}
