//! Runs object_store's requests for callers that block, and repeats those that may succeed later.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};

use object_store::HeaderMap;
use object_store::aws::AmazonS3;
use object_store::path::Path;
use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Builder, Runtime};

use super::failure::{Failure, Outlook};
use super::settings::Settings;

/// For how long a request is repeated.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The same for a server that has never answered, whose address is probably wrong.
const FIRST_RETRY_TIME: Duration = Duration::from_secs(3);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Time for attempts that are under way when the client is cancelled.
const LAST_ATTEMPTS: Duration = Duration::from_secs(5);

/// Not the command's own runtime, whose only thread is among the callers.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name("bucket")
        .enable_all()
        .build()
});

pub struct Client {
    pub settings: Settings,
    has_answered: AtomicBool,
    /// Why no more requests are sent. Otherwise each of a thousand files would wait for a dead server.
    ended: OnceLock<String>,
    /// Each attempt holds it for reading.
    attempts: RwLock<()>,
    /// The ids of unfinished multipart uploads.
    pub uploads: Mutex<BTreeMap<Path, String>>,
}

/// Makes one attempt.
pub fn wait<T: Send + 'static>(
    attempt: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> Result<T, Failure> {
    let runtime = RUNTIME
        .as_ref()
        .map_err(|e| Failure::fatal(format!("cannot start threads: {e}")))?;
    let (done, outcome) = sync_channel(1);
    runtime.spawn(async move { done.send(attempt.await).is_ok() });
    Ok(outcome
        .recv()
        .map_err(|_| Failure::fatal("the request has panicked"))??)
}

/// For what may be gone already.
pub fn deleted(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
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

    /// The store for ordinary requests.
    pub fn store(&self) -> object_store::Result<AmazonS3> {
        self.settings.store(HeaderMap::new(), Duration::ZERO)
    }

    /// Makes an ordinary request.
    pub fn request<T: Send + 'static, F>(&self, attempt: impl Fn(AmazonS3) -> F) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        self.retry(|| wait(attempt(self.store()?)))
    }

    /// Repeats an attempt until it succeeds, fails for good, or the time is over. object_store's own retries count from the start of a
    /// transfer, so a long one would get none. They also keep its signature, whose credentials may have expired by then.
    pub fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T, Failure>) -> io::Result<T> {
        #[expect(clippy::disallowed_methods, reason = "no simulation runs this")]
        let begun = Instant::now();
        let (mut made, mut pause) = (0, PAUSE_MIN);
        loop {
            let under_way = self.attempts.read();
            if let Some(why) = self.ended.get() {
                return Err(io::Error::other(why.as_str()));
            }
            let outcome = attempt();
            drop(under_way);
            let is_lost = outcome
                .as_ref()
                .is_err_and(|failure| failure.outlook == Outlook::Lost);
            let has_answered = self.has_answered.fetch_or(!is_lost, Ordering::Relaxed) || !is_lost;
            let why = match outcome {
                Ok(done) => return Ok(done),
                Err(Failure {
                    outlook: Outlook::Final(kind),
                    why,
                }) => return Err(io::Error::new(kind, why)),
                Err(failure) => failure.why,
            };
            made += 1;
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
                    .get_or_init(|| format!("{why}, after {made} attempt(s). {advice}"));
            } else {
                std::thread::sleep(pause);
                pause = PAUSE_MAX.min(pause * 2);
            }
        }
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
