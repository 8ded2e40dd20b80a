//! Why an attempt has failed, whether another may succeed, and what the user can do.
//!
//! Servers quote keys and tokens in their messages, and the URL of a request to STS has one. So of a request, errors tell only the server,
//! and of a reply only the status and the code.

use std::error::Error;
use std::io::{self, ErrorKind};

use hyper::http::response::Parts;
use object_store::client::{HttpError, HttpErrorKind};

use super::variables::is_plain;

/// Codes that may go away by themselves, whatever their status.
const PASSING: [&str; 6] = [
    "RequestTimeout",
    "OperationAborted",
    "BadDigest",
    "XAmzContentSHA256Mismatch",
    "IDPCommunicationError",
    "Throttling",
];

#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct Failure {
    pub outlook: Outlook,
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outlook {
    /// No reply, or a broken connection.
    Lost,
    /// A reply that says to try again.
    Busy,
    Final(ErrorKind),
}

/// Whom a request is for.
#[derive(Debug, Clone)]
pub enum Peer {
    Bucket {
        region: String,
    },
    /// STS or a metadata service.
    Issuer,
}

/// The content of an XML element that has only one word.
fn word<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    Some(rest.split_once('<')?.0).filter(|word| is_plain(word))
}

/// An error and its causes. `source` alone would skip what an `io::Error` wraps.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &dyn Error),
        None => error.source(),
    })
}

impl Failure {
    pub fn fatal(why: impl Into<String>) -> Failure {
        Failure {
            outlook: Outlook::Final(ErrorKind::Other),
            why: why.into(),
        }
    }

    pub fn lost(why: impl Into<String>) -> Failure {
        Failure {
            outlook: Outlook::Lost,
            why: why.into(),
        }
    }

    pub fn of_connection(error: &(dyn Error + 'static)) -> Failure {
        let advice = "Check its names and dates. AWS_CA_BUNDLE can name the file of a private CA or of a self-signed certificate";
        match causes(error).find_map(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(flaw))) => {
                Failure::fatal(format!("{flaw}. {advice}"))
            }
            Some(e @ rustls::Error::InvalidCertificate(_)) => Failure::fatal(format!("{e}. {advice}")),
            _ => {
                let tunnel = causes(error)
                    .map(ToString::to_string)
                    .find(|text| text.starts_with("tunnel error"));
                let proxy = if tunnel.is_some() {
                    "through the proxy: "
                } else {
                    ""
                };
                Failure::lost(format!("{proxy}{}", causes(error).last().unwrap_or(error)))
            }
        }
    }

    pub fn of_reply(peer: &Peer, head: &Parts, body: &str) -> Failure {
        let status = head.status.as_u16();
        let code = word(body, "Code")
            .or(head.status.canonical_reason())
            .unwrap_or_default();
        let why = format!("HTTP {status} {code}");
        let is_late_error = status == 200 && code != "NoSuchUpload";
        if is_late_error || matches!(status, 408 | 429 | 500 | 502..=504) || PASSING.contains(&code) {
            return Failure {
                outlook: Outlook::Busy,
                why,
            };
        }
        let Peer::Bucket { region: own } = peer else {
            return Failure::fatal(format!(
                "it gives no credentials: {why}. Check the role and whom it trusts; for a web identity also AWS_ROLE_ARN, the token in \
                 AWS_WEB_IDENTITY_TOKEN_FILE, and AWS_ENDPOINT_URL_STS"
            ));
        };
        let region = head
            .headers
            .get("x-amz-bucket-region")
            .and_then(|region| region.to_str().ok());
        let region = region
            .or_else(|| word(body, "Region"))
            .filter(|region| is_plain(region) && region != own);
        let (kind, advice) = match (status, code, region) {
            (300..=400, _, Some(region)) => return Failure::fatal(format!("{why}. Set AWS_REGION={region}")),
            (_, "NoSuchBucket", _) => (ErrorKind::Other, ". Create the bucket, or correct its name"),
            (404, ..) => (ErrorKind::NotFound, ""),
            (_, "InvalidObjectState", _) => (
                ErrorKind::Other,
                ". The object is archived: have the storage service restore it first",
            ),
            _ if status == 507 || code.contains("Quota") => (
                ErrorKind::Other,
                ". Free space there, or raise the bucket's quota",
            ),
            _ if code.starts_with("KMS") => (
                ErrorKind::Other,
                ". Check the key that encrypts the bucket, and who may use it",
            ),
            (401 | 403, ..) | (_, "ExpiredToken" | "InvalidToken", _) => (
                ErrorKind::PermissionDenied,
                ". Check the credentials (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or the role), their permissions, \
                 the bucket's retention rules, and this machine's clock",
            ),
            _ => (ErrorKind::Other, ". Check AWS_ENDPOINT_URL and AWS_REGION"),
        };
        Failure {
            outlook: Outlook::Final(kind),
            why: why + advice,
        }
    }

    /// Names the server, and passes through object_store.
    pub fn at(self, server: &str) -> HttpError {
        let why = format!("{server}: {}", self.why);
        HttpError::new(HttpErrorKind::Unknown, Failure { why, ..self })
    }
}

impl From<object_store::Error> for Failure {
    /// What doesn't come from the transport is about a reply that object_store can't use, or about a token's file.
    fn from(error: object_store::Error) -> Failure {
        let own = causes(&error).find_map(|cause| cause.downcast_ref::<Failure>());
        own.cloned().unwrap_or_else(|| {
            let cause = causes(&error).last().unwrap_or(&error);
            Failure::fatal(format!("{cause}. Is AWS_ENDPOINT_URL that of an S3 API?"))
        })
    }
}
