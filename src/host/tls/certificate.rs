//! What a certificate says.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use quorate_base::Millis;

/// The parts of a certificate that matter here besides its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Certificate {
    /// The first common name.
    pub name: Option<String>,
    pub valid_from: Moment,
    pub valid_until: Moment,
    /// `serverAuth` or `clientAuth`, if it lists extended key usages and not that one.
    pub lacks_usage: Option<&'static str>,
}

/// A time in a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Moment {
    pub at: Millis,
    /// For people: `2026-02-28`, in UTC.
    pub day: String,
}

impl From<ASN1Time> for Moment {
    fn from(time: ASN1Time) -> Moment {
        Moment {
            at: u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1000),
            day: time.to_datetime().date().to_string(),
        }
    }
}

impl Certificate {
    /// Reads a certificate in its binary form (DER). `None` if it is damaged.
    pub(crate) fn read(der: &[u8]) -> Option<Certificate> {
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        Some(Certificate::of(&certificate))
    }

    pub(super) fn of(certificate: &X509Certificate<'_>) -> Certificate {
        let name = certificate.subject().iter_common_name().next();
        let name = name.and_then(|name| name.as_str().ok()).map(String::from);
        let validity = certificate.validity();
        // The handshake refuses an extension that can't be read.
        let lacks_usage = certificate.extended_key_usage().ok().flatten().and_then(|usage| {
            let both = [
                ("serverAuth", usage.value.server_auth),
                ("clientAuth", usage.value.client_auth),
            ];
            both.into_iter()
                .find_map(|(name, is_listed)| (!is_listed).then_some(name))
        });
        Certificate {
            name,
            lacks_usage,
            valid_from: validity.not_before.into(),
            valid_until: validity.not_after.into(),
        }
    }
}

/// The host names and IP addresses in the first certificate of a PEM file.
///
/// # Errors
/// There is no certificate, or it is corrupt.
pub fn hosts_in(pem: &[u8]) -> Result<Vec<String>, String> {
    let der = CertificateDer::from_pem_slice(pem).map_err(|e| e.to_string())?;
    let (_, certificate) = parse_x509_certificate(&der).map_err(|e| e.to_string())?;
    let names = certificate
        .subject_alternative_name()
        .map_err(|e| e.to_string())?;
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    };
    let names = names.iter().flat_map(|names| &names.value.general_names);
    Ok(names.filter_map(host).collect())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::tls::Authority;

    const DAY: Millis = 86_400_000;

    #[test]
    fn names_and_dates_are_read() {
        let now = 20_512 * DAY;
        let authority = Authority::new("test", now).expect("it is made");
        let issued = authority.for_client("ann", now).expect("it is issued");
        let der = CertificateDer::from_pem_slice(issued.certificate.as_bytes()).expect("a certificate");
        let read = Certificate::read(&der).expect("it can be read");
        assert_eq!(read.name.as_deref(), Some("ann"));
        assert_eq!(
            (read.valid_from.at, read.valid_from.day.as_str()),
            (now - DAY, "2026-02-27")
        );
        assert!(read.valid_until.at > now + 365 * DAY, "{read:?}");
        assert_eq!(Certificate::read(&der[1..]), None);
    }
}
