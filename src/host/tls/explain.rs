//! Says in plain words why a TLS connection has failed.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

/// Part of the texts about expired certificates, by which others recognise them.
#[cfg_attr(not(feature = "server"), allow(unreachable_pub))]
pub const EXPIRED: &str = "certificate has expired";

/// The same error with a text for people, where the reason is a common one.
pub(super) fn explain(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    match cause.and_then(words) {
        Some(why) => io::Error::new(error.kind(), why),
        None => error,
    }
}

fn words(error: &Error) -> Option<String> {
    Some(match error {
        Error::InvalidCertificate(why) => match why {
            CertificateError::UnknownIssuer => "its certificate is from an untrusted CA".into(),
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => format!("its {EXPIRED}"),
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "its certificate isn't valid yet: is this machine's clock right?".into()
            }
            CertificateError::NotValidForNameContext { expected, .. } => {
                format!("its certificate is not for {}", expected.to_str())
            }
            _ => return None,
        },
        Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "it requires a client certificate".into(),
            AlertDescription::CertificateExpired => format!("it says that this side's {EXPIRED}"),
            AlertDescription::UnknownCA => "it doesn't trust the CA of this side's certificate".into(),
            AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
                "it doesn't accept this side's certificate".into()
            }
            _ => return None,
        },
        Error::NoCertificatesPresented => "it presented no certificate".into(),
        Error::InvalidMessage(_) => "it doesn't speak TLS".into(),
        _ => return None,
    })
}
