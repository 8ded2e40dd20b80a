//! Fills a missing key under a lease. `docs/cache-loading.md` has the protocol, which the packages for Python and JavaScript share.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tracing::Instrument;

use super::{Client, Error, FromReply, LOG_TARGET, Request, blocking};
use quorate_host::random_u64;

const PREFIX: &[u8] = b"\0quorate-lease:";
/// A marker outlives its lease by this, so that a slow loader can still store.
const GRACE_MS: u32 = 600_000;
const MARKER_BYTES_MAX: usize = 4096;
/// A reader waits for no more than these.
const LEASES_MAX: u8 = 3;
const PAUSE_MS_MIN: u64 = 4;
const PAUSE_MS_MAX: u64 = 100;
const TIME_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

impl Client {
    /// The value of a key. If it is missing, one reader calls `load` and caches the result for `ttl`. The others wait, and one of them
    /// takes over after `lease`. A load that fails, panics or is dropped releases its lease.
    ///
    /// The result is returned but not cached if it is `None`, if the key was deleted or written during the load, or if the cluster is out
    /// of memory. A call that begins after a `DEL` never gets a value that was loaded before it, so it bypasses [`Client::with_cache`].
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn render(id: u64) -> std::io::Result<Option<String>> { Ok(Some(id.to_string())) }
    /// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let (ttl, lease) = (Duration::from_secs(300), Duration::from_secs(10));
    /// let page = client.get_or_load("page:7", ttl, lease, || render(7)).await??;
    /// # drop(page); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The inner error is the loader's. The outer one is the client's: [`Error::Invalid`] also if `ttl` or `lease` is below 1 ms or above
    /// ten years.
    pub async fn get_or_load<V: Into<Bytes>, E, F: Future<Output = Result<Option<V>, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        lease: Duration,
        load: impl FnOnce() -> F,
    ) -> Result<Result<Option<Bytes>, E>, Error> {
        check_time("ttl", ttl)?;
        check_time("lease", lease)?;
        let mut reader = Reader {
            client: self,
            key: key.as_ref(),
            marker: None,
            runtime: Handle::current(),
        };
        match reader.read_or_lease(lease).await {
            Ok(Some(cached)) => return Ok(Ok(Some(cached))),
            Ok(None) => {}
            Err(Error::OutOfMemory) => reader.marker = None,
            Err(error) => return Err(error),
        }
        let loaded = load().await.map(|value| value.map(V::into));
        let value = loaded.as_ref().ok().and_then(Option::as_ref);
        if let Some(value) = value.filter(|value| !value.starts_with(PREFIX)) {
            match reader.store(value, ttl).await {
                Ok(()) | Err(Error::OutOfMemory) => {}
                Err(error) => return Err(error),
            }
        }
        // Not left to `drop`, since the program may end before a task has run.
        if let Some(release) = reader.release() {
            release.await;
            reader.marker = None;
        }
        Ok(loaded)
    }
}

impl blocking::Client {
    /// The value of a key, which one reader loads if it is missing. See [`client::Client::get_or_load`](Client::get_or_load).
    ///
    /// # Errors
    /// As there.
    pub fn get_or_load<V: Into<Bytes>, E>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        lease: Duration,
        load: impl FnOnce() -> Result<Option<V>, E>,
    ) -> Result<Result<Option<Bytes>, E>, Error> {
        self.block_on(self.as_async().get_or_load(key, ttl, lease, || ready(load())))
    }
}

fn check_time(name: &str, time: Duration) -> Result<(), Error> {
    if (Duration::from_millis(1)..=TIME_MAX).contains(&time) {
        return Ok(());
    }
    let why = format!("{name} of get_or_load is {time:?}: give a time from 1 ms to ten years");
    Err(Error::Invalid(why))
}

/// One call. Dropping it releases its lease.
struct Reader<'a> {
    client: &'a Client,
    key: &'a [u8],
    /// Ours, while it may be in the key.
    marker: Option<Bytes>,
    runtime: Handle,
}

impl Reader<'_> {
    /// Bypasses the client's cache, which hears of invalidations late.
    async fn read<R: FromReply>(&self, command: &'static str) -> Result<R, Error> {
        let request = Request::read(command).key(self.key);
        let span = tracing::debug_span!(target: LOG_TARGET, "quorate", command);
        R::from_reply(self.client.ask(&request, 0, false).instrument(span).await?)
    }

    /// Returns the cached value, or `None` if the caller has to load it, with or without the lease.
    async fn read_or_lease(&mut self, lease: Duration) -> Result<Option<Bytes>, Error> {
        let mut found: Option<Bytes> = self.read("GET").await?;
        let end = Instant::now() + lease * u32::from(LEASES_MAX);
        let (mut pause, mut seen) = (PAUSE_MS_MIN, BTreeSet::new());
        while found.as_ref().is_none_or(|found| found.starts_with(PREFIX)) {
            seen.extend(found.clone());
            if seen.len() > usize::from(LEASES_MAX) {
                return Ok(None);
            }
            if found.is_none() || self.read::<i64>("PTTL").await? <= i64::from(GRACE_MS) {
                found = self.take(found.as_deref(), lease).await?;
                if self.marker.is_some() {
                    return Ok(None);
                }
            } else if Instant::now() >= end {
                return Ok(None);
            } else {
                sleep(Duration::from_millis(pause - random_u64() % (pause / 2))).await;
                pause = PAUSE_MS_MAX.min(2 * pause);
                found = self.read("GET").await?;
            }
        }
        Ok(found)
    }

    /// Takes the lease if the key still holds `old`. Returns what it held.
    async fn take(&mut self, old: Option<&[u8]>, lease: Duration) -> Result<Option<Bytes>, Error> {
        let start = old.filter(|old| old.len() < MARKER_BYTES_MAX).unwrap_or(PREFIX);
        let id = format!("{:016x}{:016x}", random_u64(), random_u64());
        self.marker = Some([start, id.as_bytes()].concat().into());
        let condition = (if old.is_some() { "IFEQ" } else { "NX" }, old);
        let options = (condition, "GET", "PX", lease.as_millis() + u128::from(GRACE_MS));
        let found: Option<Bytes> = self.client.set_with(self.key, &self.marker, options).await?;
        // A retry gets the reply of the first copy, so it never meets its own marker.
        if found.as_deref() != old {
            self.marker = None;
        }
        Ok(found)
    }

    async fn store(&mut self, value: &Bytes, ttl: Duration) -> Result<(), Error> {
        let mut expected = self.marker.clone();
        while let Some(marker) = expected {
            let options = (("IFEQ", &marker), "GET", "PX", ttl.as_millis());
            let found: Option<Bytes> = self.client.set_with(self.key, value, options).await?;
            // Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
            expected = found.filter(|found| found.len() > marker.len() && found.starts_with(&marker));
        }
        self.marker = None;
        Ok(())
    }

    /// A failure is only logged, since it must not hide the loader's result.
    fn release(&self) -> Option<impl Future<Output = ()> + use<>> {
        let marker = self.marker.clone()?;
        let (client, key) = (self.client.clone(), self.key.to_vec());
        Some(async move {
            if let Err(error) = client.delifeq(key, marker).await {
                tracing::warn!(target: LOG_TARGET, %error, "get_or_load could not release a lease, so readers wait until it ends");
            }
        })
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        if let Some(release) = self.release() {
            self.runtime.spawn(release);
        }
    }
}
