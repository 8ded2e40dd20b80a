//! Locks: [`Client::lock`]. `docs/locks.md` says what they promise and what they can't.

use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::Instrument;

use super::{Client, Error, FromReply, Request};
use crate::error::Result;
use quorate_host::random_u64;

const LEASE: Duration = Duration::from_secs(10);
const LEASE_MIN: Duration = Duration::from_millis(10);
const LEASE_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// A lock is renewed each time that this part of its lease has passed.
const RENEWALS: u32 = 3;
/// The longest wait with a limit in one request.
const WAIT_MAX: Duration = LEASE_MAX;

impl Client {
    /// A lock with this name, to be taken with [`Lock::acquire`]. Only one client at a time holds it.
    ///
    /// A program that is paused for longer than the lease loses the lock without knowing it. So transactions that write what the lock
    /// protects should begin with [`LockGuard::check`]: they fail on every shard once the lock is lost.
    ///
    /// ```
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = quorate::testing::Cluster::start(3, 4)?;
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
    /// # let client = quorate::client::Client::connect(&cluster.addrs()).await?;
    /// let guard = client.lock("orders").acquire().await?;
    /// let check = guard.check();
    /// client
    ///     .transaction(|mut tx| {
    ///         tx.command(&check);
    ///         tx.set("order:17", "paid");
    ///         async move { tx.commit(()) }
    ///     })
    ///     .await?;
    /// assert!(guard.release().await?);
    /// # Ok::<(), Box<dyn std::error::Error>>(()) })
    /// # }
    /// ```
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock {
            client: self.clone(),
            name: Bytes::copy_from_slice(name.as_ref()),
            lease: LEASE,
        }
    }
}

/// A lock that is not taken yet; made by [`Client::lock`].
#[derive(Clone)]
#[must_use = "it is taken by `acquire`"]
pub struct Lock {
    client: Client,
    name: Bytes,
    lease: Duration,
}

impl Lock {
    /// Sets the lease, from 10 ms to a year; 10 s by default. If the program dies, others wait for as long. The guard renews the lock three
    /// times in each lease.
    pub fn lease(self, lease: Duration) -> Lock {
        let lease = lease.clamp(LEASE_MIN, LEASE_MAX);
        Lock { lease, ..self }
    }

    /// Takes the lock, and waits for it if somebody else holds it. Clients get it in the order in which they began to wait. One whose
    /// node fails goes to the end of the line.
    ///
    /// # Errors
    /// Those of [`Client::command`]. [`Error::Invalid`] if the key holds no string.
    pub async fn acquire(self) -> Result<LockGuard> {
        loop {
            if let Some(guard) = self.take(None).await? {
                return Ok(guard);
            }
        }
    }

    /// As [`Lock::acquire`], but gives up after `limit` and returns `None`. With [`Duration::ZERO`] it doesn't wait.
    ///
    /// # Errors
    /// As [`Lock::acquire`].
    pub async fn acquire_within(self, limit: Duration) -> Result<Option<LockGuard>> {
        self.take(Instant::now().checked_add(limit)).await
    }

    /// Tries to take the lock until this time, or without a limit.
    async fn take(&self, until: Option<Instant>) -> Result<Option<LockGuard>> {
        let mut holder = Holder {
            client: self.client.clone(),
            name: self.name.clone(),
            // 128 random bits: no two holders may have the same name.
            owner: format!("{:016x}{:016x}", random_u64(), random_u64()).into(),
            may_hold: true,
            runtime: Handle::current(),
        };
        loop {
            let sent = Instant::now();
            match holder.lock(self.lease, until).await? {
                Some(token) if sent.elapsed() < self.lease / 2 => {
                    return Ok(Some(LockGuard::new(holder, token, self.lease, sent)));
                }
                // The lease began at an unknown moment during the wait. A renewal tells until when it lasts.
                Some(_) => {
                    let sent = Instant::now();
                    if let Some(token) = holder.renew(self.lease).await? {
                        return Ok(Some(LockGuard::new(holder, token, self.lease, sent)));
                    }
                }
                None if until.is_some_and(|until| until <= Instant::now()) => {
                    holder.may_hold = false;
                    return Ok(None);
                }
                None => {}
            }
        }
    }
}

/// Who holds a lock, or asks for it. Dropping it releases the lock.
struct Holder {
    client: Client,
    name: Bytes,
    owner: Bytes,
    may_hold: bool,
    /// Releases the lock, wherever this is dropped.
    runtime: Handle,
}

impl Holder {
    fn request(&self, kind: fn(&'static str) -> Request, name: &'static str) -> Request {
        kind(name).key(&self.name).arg(&self.owner)
    }

    /// Returns the token; `None` if somebody else has held the lock until that time. It is one request for the whole wait, since another
    /// would go to the end of the line. It has no number, or it wouldn't wait. Sent again, it returns the same token.
    async fn lock(&self, lease: Duration, until: Option<Instant>) -> Result<Option<u64>> {
        let request = || {
            let left = until.map(|until| until.saturating_duration_since(Instant::now()).min(WAIT_MAX));
            let wait = match left.map(|left| left.as_millis()) {
                None => Some(("WAIT", 0)),
                Some(0) => None,
                Some(millis) => Some(("WAIT", millis)),
            };
            self.request(Request::waiting_read, "LOCK")
                .arg((lease.as_millis(), wait))
        };
        let first = request();
        first.check()?;
        let _writes = self.client.note_writes([&first]);
        let span = tracing::debug_span!(target: crate::LOG_TARGET, "quorate", command = "LOCK");
        let waiting = self.client.wait_with(request).instrument(span);
        let reply = match until.and_then(|until| until.checked_add(self.client.inner.options.timeout)) {
            Some(deadline) => {
                let late = |_| Error::Unavailable("timed out".into());
                timeout_at(deadline, waiting).await.map_err(late)?
            }
            None => waiting.await,
        };
        FromReply::from_reply(reply?)
    }

    /// Returns the token; `None` if the lock is lost.
    async fn renew(&self, lease: Duration) -> Result<Option<u64>> {
        let request = self.request(Request::lease, "LOCKRENEW");
        self.client.call(request.arg(lease.as_millis())).await
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if !self.may_hold {
            return;
        }
        let (client, unlock) = (self.client.clone(), self.request(Request::lease, "UNLOCK"));
        // If this fails, or the runtime has ended, the lock ends with its lease.
        self.runtime.spawn(async move { client.call::<()>(unlock).await });
    }
}

/// Ends the renewal of a lock when it is dropped.
struct Renewal(AbortHandle);

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A lock that this client holds, and renews until the guard is dropped. That releases the lock.
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    token: u64,
    lost: watch::Receiver<bool>,
    renewal: Renewal,
    holder: Holder,
}

impl LockGuard {
    /// `sent`: when the request was sent that has begun or renewed the lease.
    fn new(holder: Holder, token: u64, lease: Duration, sent: Instant) -> LockGuard {
        let (tell, lost) = watch::channel(false);
        // Its own copy doesn't release the lock: the guard does.
        let renewing = Holder {
            client: holder.client.clone(),
            name: holder.name.clone(),
            owner: holder.owner.clone(),
            may_hold: false,
            runtime: holder.runtime.clone(),
        };
        let renewal = quorate_host::spawn(async move {
            renewing.keep(token, lease, sent).await;
            // Fails if the guard is gone.
            let _ = tell.send(true);
        });
        LockGuard {
            token,
            lost,
            renewal: Renewal(renewal.abort_handle()),
            holder,
        }
    }

    /// The fencing token: larger than those of all earlier holders. Other systems that the lock protects can refuse smaller ones.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The command that lets a transaction fail if the lock is lost, for [`Transaction::command`](super::Transaction::command).
    /// [`Client::transaction`] then returns an [`Error::Invalid`] whose text begins with `LOCKLOST`, and nothing was written.
    #[must_use]
    pub fn check(&self) -> [Bytes; 3] {
        let token = Bytes::from(self.token.to_string());
        [Bytes::from_static(b"LOCKCHECK"), self.holder.name.clone(), token]
    }

    /// Whether the lock is known to be lost: it was taken away, or could not be renewed in time.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Returns when the lock is lost: at the latest when its lease has ended by this program's clock.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut lost = self.lost.clone();
        async move {
            // An error means that the guard was dropped.
            drop(lost.wait_for(|lost| *lost).await);
        }
    }

    /// Releases the lock. Returns whether it was held until now.
    ///
    /// # Errors
    /// Those of [`Client::command`]. The lock then ends with its lease at the latest.
    pub async fn release(self) -> Result<bool> {
        let LockGuard {
            renewal, mut holder, ..
        } = self;
        drop(renewal);
        let was_held = holder
            .client
            .call(holder.request(Request::write, "UNLOCK"))
            .await?;
        holder.may_hold = false;
        Ok(was_held)
    }
}

impl Holder {
    /// Renews the lease, which began at `sent` or later. Returns when the lock is lost.
    async fn keep(&self, token: u64, lease: Duration, mut sent: Instant) {
        loop {
            let ends = sent + lease;
            sleep_until(ends.min(Instant::now() + lease / RENEWALS)).await;
            let now = Instant::now();
            match timeout_at(ends, self.renew(lease)).await {
                Ok(Ok(Some(same))) if same == token => sent = now,
                // The next try may succeed.
                Ok(Err(_)) if Instant::now() < ends => {}
                _ => return,
            }
        }
    }
}
