//! Fills a missing key under a lease. `docs/cache-loading.md` has the protocol, which the packages for Python and JavaScript share.

mod entries;
mod flights;
mod reader;

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;

pub(super) use self::flights::Flights;
use self::flights::Name;
use self::reader::{Next, Reader};
use super::{Client, Error, blocking};

/// A reader waits for no more than these.
const LEASES_MAX: u8 = 3;
const NO_TAGS: &[&str] = &[];
const TIME_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

impl Client {
    /// The value of a key. If it is missing, one reader calls `load` and caches the result for `ttl`. The others wait, and one of them
    /// takes over after `lease`. A load that fails, panics or is dropped releases its lease. The callers of a client and its clones
    /// share one load.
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
        self.get_or_load_tagged(key, NO_TAGS, ttl, lease, load).await
    }

    /// As [`Client::get_or_load`], but a `DEL` of one of the `tags` invalidates the value too. A tag is the name of a key that is used for
    /// nothing else. It is created as needed, and expires after its values.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn render(id: u64) -> std::io::Result<Option<String>> { Ok(Some(id.to_string())) }
    /// # async fn example(client: quorate::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let (ttl, lease) = (Duration::from_secs(300), Duration::from_secs(10));
    /// let page = client.get_or_load_tagged("page:7", &["tag:author:3"], ttl, lease, || render(7)).await??;
    /// client.del(&["tag:author:3"]).await?;
    /// # drop(page); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As there. [`Error::Invalid`] also if a tag is the key itself, or holds other data.
    pub async fn get_or_load_tagged<V: Into<Bytes>, E, F: Future<Output = Result<Option<V>, E>>>(
        &self,
        key: impl AsRef<[u8]>,
        tags: &[impl AsRef<[u8]>],
        ttl: Duration,
        lease: Duration,
        load: impl FnOnce() -> F,
    ) -> Result<Result<Option<Bytes>, E>, Error> {
        check_time("ttl", ttl)?;
        check_time("lease", lease)?;
        let key = Bytes::copy_from_slice(key.as_ref());
        let tags = checked_tags(&key, tags)?;
        let mut reader = Reader::new(self, Name { key, tags, lease }, ttl);
        let lead = match reader.read_or_share().await? {
            Next::Return(value) => return Ok(Ok(value)),
            Next::Load(lead) => lead,
        };
        let loaded = load().await.map(|value| value.map(V::into));
        let unless_failed = loaded.as_ref().ok();
        let answer = reader.finish(unless_failed).await?;
        if let Some(mut lead) = lead {
            lead.answer = answer;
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

    /// The same with tags. See [`client::Client::get_or_load_tagged`](Client::get_or_load_tagged).
    ///
    /// # Errors
    /// As there.
    pub fn get_or_load_tagged<V: Into<Bytes>, E>(
        &self,
        key: impl AsRef<[u8]>,
        tags: &[impl AsRef<[u8]>],
        ttl: Duration,
        lease: Duration,
        load: impl FnOnce() -> Result<Option<V>, E>,
    ) -> Result<Result<Option<Bytes>, E>, Error> {
        self.block_on(
            self.as_async()
                .get_or_load_tagged(key, tags, ttl, lease, || ready(load())),
        )
    }
}

fn check_time(name: &str, time: Duration) -> Result<(), Error> {
    if (Duration::from_millis(1)..=TIME_MAX).contains(&time) {
        return Ok(());
    }
    let why = format!("{name} of get_or_load is {time:?}: give a time from 1 ms to ten years");
    Err(Error::Invalid(why))
}

/// Sorted and without repeats, so that all callers make the same stamp.
fn checked_tags(key: &[u8], tags: &[impl AsRef<[u8]>]) -> Result<Vec<Bytes>, Error> {
    let names: BTreeSet<&[u8]> = tags.iter().map(AsRef::as_ref).collect();
    if names.contains(key) {
        let key = key.escape_ascii();
        return Err(Error::Invalid(format!(
            "tags has the key {key} itself: leave it out, since a DEL of the key invalidates the value anyway"
        )));
    }
    Ok(names.into_iter().map(Bytes::copy_from_slice).collect())
}
