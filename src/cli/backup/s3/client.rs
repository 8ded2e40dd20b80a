//! Sends signed requests, and repeats those that may succeed later.
//!
//! A signed URL is as good as a key, and servers quote it in their messages. So of a reply, errors tell only the status and the code.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use parking_lot::{Mutex, RwLock};
use rusty_s3::{Bucket, Credentials, S3Action};
use ureq::http::request::Builder;
use ureq::http::{Request, Response};
use ureq::{AsSendBody, Body};

use super::settings::{Settings, is_plain};

/// For how long a request is repeated. Nodes wait 60 s for a backup that doesn't read.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The same for a server that has never answered, whose address is probably wrong.
const FIRST_RETRY_TIME: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time for attempts that are under way when the client is cancelled.
const LAST_ATTEMPTS: Duration = Duration::from_secs(5);
const SIGNATURE_LIFE: Duration = Duration::from_secs(15 * 60);

pub struct Client {
    settings: Settings,
    has_answered: AtomicBool,
    /// Why no more requests are sent. Otherwise each of a thousand files would wait for a dead server.
    ended: OnceLock<String>,
    /// Each attempt holds it for reading.
    attempts: RwLock<()>,
    /// The ids of unfinished multipart uploads, by key.
    pub uploads: Mutex<BTreeMap<String, String>>,
}

/// Why an attempt has failed.
pub enum Failure {
    Transient(String),
    Permanent(ErrorKind, String),
}

/// Signs a request.
pub fn request<'a, A: S3Action<'a>>(action: &A) -> Builder {
    Request::builder()
        .method(A::METHOD.to_str())
        .uri(action.sign(SIGNATURE_LIFE).as_str())
}

/// Signs a request that stores these bytes. Buckets with Object Lock demand their checksum.
pub fn storing<'a, A: S3Action<'a>>(action: &A, bytes: &[u8]) -> Builder {
    request(action).header("content-md5", BASE64_STANDARD.encode(Md5::digest(bytes)))
}

/// The body of a reply, of which ureq takes at most 10 MB.
pub fn text(reply: Response<Body>) -> Result<String, Failure> {
    Ok(reply.into_body().read_to_string()?)
}

pub fn header<'a>(reply: &'a Response<Body>, name: &str) -> Option<&'a str> {
    reply.headers().get(name)?.to_str().ok()
}

/// The content of an XML element that has only one word.
pub fn word<'a>(xml: &'a str, element: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    Some(rest.split_once('<')?.0).filter(|word| is_plain(word))
}

impl Client {
    pub fn new(settings: Settings) -> Client {
        Client {
            settings,
            has_answered: AtomicBool::new(false),
            ended: OnceLock::new(),
            attempts: RwLock::new(()),
            uploads: Mutex::default(),
        }
    }

    pub fn bucket(&self) -> &Bucket {
        &self.settings.bucket
    }

    pub fn keys(&self) -> &Credentials {
        &self.settings.keys
    }

    /// Makes one attempt.
    pub fn send(&self, request: Builder, body: impl AsSendBody) -> Result<Response<Body>, Failure> {
        self.run(request.body(body).map_err(ureq::Error::from)?)
    }

    /// As [`Client::send`], for a request on which the server may work this long in silence.
    pub fn send_slow(
        &self,
        request: Builder,
        body: &str,
        limit: Duration,
    ) -> Result<Response<Body>, Failure> {
        let request = request.body(body).map_err(ureq::Error::from)?;
        let config = self.settings.agent.configure_request(request);
        self.run(config.timeout_per_read(Some(limit)).build())
    }

    fn run(&self, request: Request<impl AsSendBody>) -> Result<Response<Body>, Failure> {
        let reply = self.settings.agent.run(request)?;
        self.has_answered.store(true, Ordering::Relaxed);
        if reply.status().is_success() {
            Ok(reply)
        } else {
            Err(Failure::refusal(reply, self.bucket().region()))
        }
    }

    /// Repeats an attempt until it succeeds, fails for good, or the time is over.
    pub fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T, Failure>) -> io::Result<T> {
        #[expect(clippy::disallowed_methods, reason = "no simulation runs this")]
        let begun = Instant::now();
        let server = || self.bucket().base_url().origin().ascii_serialization();
        let (mut made, mut pause) = (0, PAUSE_MIN);
        loop {
            let under_way = self.attempts.read();
            if let Some(why) = self.ended.get() {
                return Err(io::Error::other(why.as_str()));
            }
            let why = match attempt() {
                Ok(done) => return Ok(done),
                Err(Failure::Permanent(kind, why)) => {
                    return Err(io::Error::new(kind, format!("{}: {why}", server())));
                }
                Err(Failure::Transient(why)) => why,
            };
            drop(under_way);
            made += 1;
            let has_answered = self.has_answered.load(Ordering::Relaxed);
            let retry_time = if has_answered {
                RETRY_TIME
            } else {
                FIRST_RETRY_TIME
            };
            // A large part may use up all the time in its first attempt.
            let is_late = begun.elapsed() >= retry_time && (made > 1 || !has_answered);
            if is_late || made >= self.settings.attempts.get() {
                let advice = "Check the server and AWS_ENDPOINT_URL, and run the command again";
                self.ended
                    .get_or_init(|| format!("{}: {why}, after {made} attempt(s). {advice}", server()));
            } else {
                std::thread::sleep(pause);
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
    }

    /// Deletes something that may be gone already.
    pub fn delete<'a>(&self, action: &impl S3Action<'a>) -> io::Result<()> {
        self.retry(|| match self.send(request(action), ()) {
            Ok(_) | Err(Failure::Permanent(ErrorKind::NotFound, _)) => Ok(()),
            Err(failure) => Err(failure),
        })
    }

    /// Ends this client, and returns one that has taken over its uploads.
    pub fn cancel(&self) -> Client {
        self.ended.get_or_init(|| "cancelled".into());
        drop(self.attempts.try_write_for(LAST_ATTEMPTS));
        Client {
            uploads: Mutex::new(std::mem::take(&mut self.uploads.lock())),
            ..Client::new(self.settings.clone())
        }
    }
}

impl Failure {
    pub fn unexpected() -> Failure {
        Failure::Permanent(
            ErrorKind::Other,
            "unexpected reply. Is AWS_ENDPOINT_URL that of an S3 API?".into(),
        )
    }

    fn refusal(reply: Response<Body>, own_region: &str) -> Failure {
        let status = reply.status();
        let region = header(&reply, "x-amz-bucket-region").map(String::from);
        // The status is enough if the body is lost.
        let body = text(reply).unwrap_or_default();
        let code = word(&body, "Code")
            .or(status.canonical_reason())
            .unwrap_or_default();
        let why = format!("HTTP {} {code}", status.as_u16());
        let region = region.as_deref().or_else(|| word(&body, "Region"));
        let region = region.filter(|region| is_plain(region) && *region != own_region);
        let (kind, advice) = match (status.as_u16(), code, region) {
            (408 | 429 | 500 | 502..=504, ..) | (_, "RequestTimeout" | "OperationAborted", _) => {
                return Failure::Transient(why);
            }
            (300..=400, _, Some(region)) => {
                return Failure::Permanent(ErrorKind::Other, format!("{why}. Set AWS_REGION={region}"));
            }
            (_, "NoSuchBucket", _) => (ErrorKind::Other, ". Create the bucket, or correct its name"),
            (404, ..) => (ErrorKind::NotFound, ""),
            (401 | 403, ..) | (_, "ExpiredToken" | "InvalidToken", _) => (
                ErrorKind::PermissionDenied,
                ". Check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN, their permissions, and this machine's clock",
            ),
            _ => (ErrorKind::Other, ". Check AWS_ENDPOINT_URL and AWS_REGION"),
        };
        Failure::Permanent(kind, why + advice)
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Failure {
        use ureq::Error::{ConnectProxyFailed, ConnectionFailed, HostNotFound, Io, Timeout};
        match error {
            Io(e) => match e.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => Failure::Permanent(
                    ErrorKind::Other,
                    format!("{e}. AWS_CA_BUNDLE can name the file of a private CA"),
                ),
                _ => Failure::Transient(e.to_string()),
            },
            Timeout(_) | HostNotFound | ConnectionFailed | ConnectProxyFailed(_) => {
                Failure::Transient(error.to_string())
            }
            // Some of the others quote the URL.
            _ => Failure::Transient("no valid HTTP reply".into()),
        }
    }
}
