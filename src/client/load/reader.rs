//! The steps of one call of `get_or_load`.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use super::LEASES_MAX;
use super::entries::{Stamp, found_nothing, new_token, with_nothing};
use super::flights::{Answer, Flight, Lead, Load, Name, Role};
use crate::error::{Error, Result};
use crate::{Client, FromReply, LOG_TARGET, Request};
use quorate_host::random_u64;

/// A marker outlives its lease by this, so that a slow loader can still store.
const GRACE: Duration = Duration::from_secs(600);
/// For how long waiters can learn that a loader has found nothing.
const NOTHING_MS: u32 = 2000;
const PAUSE_MS_MIN: u64 = 4;
const PAUSE_MS_MAX: u64 = 100;
/// A caller that waits for a flight reads the key this often, since somebody else may fill it.
const FOLLOW: Duration = Duration::from_secs(1);

pub(super) enum Next<'a> {
    Return(Option<Bytes>),
    /// With or without the lease, and for others too unless the caller has given up waiting for them.
    Load(Option<Lead<'a>>),
}

/// Dropping it releases its lease.
pub(super) struct Reader<'a> {
    client: &'a Client,
    name: Name,
    ttl: Duration,
    /// When it stops waiting for leases.
    end: Instant,
    began: u64,
    /// Precedes the last read, or the load.
    as_of: u64,
    stamp: Stamp,
    /// The marker in the last reply.
    awaited: Option<Bytes>,
    /// Ours, while it may be in the key.
    marker: Option<Bytes>,
    runtime: Handle,
}

impl<'a> Reader<'a> {
    pub(super) fn new(client: &'a Client, name: Name, ttl: Duration) -> Reader<'a> {
        let began = client.inner.flights.tick();
        Reader {
            client,
            end: Instant::now() + name.lease * u32::from(LEASES_MAX),
            name,
            ttl,
            began,
            as_of: began,
            stamp: Stamp::UNTAGGED,
            awaited: None,
            marker: None,
            runtime: Handle::current(),
        }
    }

    pub(super) async fn read_or_share(&mut self) -> Result<Next<'a>> {
        let client = self.client;
        let mut followed: Vec<Arc<Flight>> = Vec::new();
        // One lease more than a leader waits, since that then loads for all.
        let end = self.end + self.name.lease;
        loop {
            let found = self.read().await?;
            if let Some(answer) = self.judge(found.as_ref()) {
                return Ok(Next::Return(answer.value));
            }
            let flight = match client
                .inner
                .flights
                .join(&self.name, self.began, self.awaited.as_ref())
            {
                Role::Leads(lead) => return self.lead(lead, found).await,
                Role::Follows(flight) => flight,
            };
            if !followed.iter().any(|other| Arc::ptr_eq(other, &flight)) {
                followed.push(Arc::clone(&flight));
            }
            let now = Instant::now();
            if now >= end || followed.len() > usize::from(LEASES_MAX) {
                return Ok(Next::Load(None));
            }
            let is_current = flight.has_lease(self.awaited.as_ref());
            let overdue_at = flight
                .load
                .get()
                .map_or(now + self.name.lease, |load| load.overdue_at);
            if let Ok(Some(shared)) = timeout_at(end.min(now + FOLLOW).min(overdue_at), flight.answer()).await
                && (is_current || shared.as_of > self.began)
            {
                return Ok(Next::Return(shared.value));
            }
        }
    }

    /// Bypasses the client's cache, which hears of invalidations late.
    async fn ask<R: FromReply>(&self, request: Request) -> Result<R> {
        let span = tracing::debug_span!(target: LOG_TARGET, "quorate", command = request.name());
        R::from_reply(self.client.ask(&request, 0, false).instrument(span).await?)
    }

    /// `None` if the key is missing or doesn't expire.
    async fn time_left(&self, key: &Bytes) -> Result<Option<Duration>> {
        let millis: i64 = self.ask(Request::read("PTTL").key(key)).await?;
        Ok(u64::try_from(millis).ok().map(Duration::from_millis))
    }

    async fn read(&mut self) -> Result<Option<Bytes>> {
        self.as_of = self.client.inner.flights.tick();
        let Name { key, tags, .. } = &self.name;
        if tags.is_empty() {
            return self.ask(Request::read("GET").key(key)).await;
        }
        let replies: Vec<Option<Bytes>> = self.ask(Request::read("MGET").key((key, tags))).await?;
        let mut replies = replies.into_iter();
        let found = replies.next().flatten();
        self.stamp = Stamp::new(tags, replies.collect())?;
        Ok(found)
    }

    /// The answer, if the key has a value, or says that a loader has found nothing since the last look.
    fn judge(&mut self, found: Option<&Bytes>) -> Option<Answer> {
        let (value, as_of) = (self.stamp.value(found), self.as_of);
        let before = std::mem::replace(&mut self.awaited, self.stamp.marker(found).cloned());
        (value.is_some() || found_nothing(before.as_ref(), self.awaited.as_ref()))
            .then_some(Answer { value, as_of })
    }

    async fn lead(&mut self, mut lead: Lead<'a>, found: Option<Bytes>) -> Result<Next<'a>> {
        match self.wait_or_lease(found).await {
            Ok(Some(answer)) => {
                lead.answer = Some(answer.clone());
                return Ok(Next::Return(answer.value));
            }
            Ok(None) => {}
            Err(Error::OutOfMemory) => self.marker = None,
            Err(error) => return Err(error),
        }
        if self.marker.is_some() {
            let calls = self.name.tags.iter().map(|tag| self.keep_tag(tag)).collect();
            together(calls).await?;
        }
        self.as_of = self.client.inner.flights.tick();
        lead.flight.load.get_or_init(|| Load {
            began: self.as_of,
            marker: self.marker.clone(),
            overdue_at: Instant::now() + self.name.lease,
        });
        Ok(Next::Load(Some(lead)))
    }

    /// Returns `None` if the caller has to load the value, with or without the lease.
    async fn wait_or_lease(&mut self, mut found: Option<Bytes>) -> Result<Option<Answer>> {
        let (mut pause, mut seen) = (PAUSE_MS_MIN, BTreeSet::new());
        loop {
            if let Some(answer) = self.judge(found.as_ref()) {
                return Ok(Some(answer));
            }
            seen.extend(found.clone());
            if seen.len() > usize::from(LEASES_MAX) {
                return Ok(None);
            }
            if self.awaited.is_none() || self.time_left(&self.name.key).await? <= Some(GRACE) {
                found = self.take(found.as_ref()).await?;
                if self.marker.is_some() {
                    return Ok(None);
                }
                if self.name.tags.is_empty() || self.stamp.marker(found.as_ref()).is_some() {
                    continue;
                }
                // It may have newer tokens than ours.
                seen.extend(found);
            } else if Instant::now() >= self.end {
                return Ok(None);
            } else {
                sleep(Duration::from_millis(pause - random_u64() % (pause / 2))).await;
                pause = PAUSE_MS_MAX.min(2 * pause);
            }
            found = self.read().await?;
        }
    }

    /// Takes the lease if the key still holds `old`. Returns what it held.
    async fn take(&mut self, old: Option<&Bytes>) -> Result<Option<Bytes>> {
        let tags = self.name.tags.iter().zip(&self.stamp.tokens);
        let calls = tags
            .map(|(tag, token)| self.token_of(tag, token.as_ref()))
            .collect();
        let tokens = together(calls).await?;
        self.stamp = Stamp::new(&self.name.tags, tokens)?;
        self.marker = Some(self.stamp.next_marker(old));
        let condition = (if old.is_some() { "IFEQ" } else { "NX" }, old);
        let options = (condition, "GET", "PX", (self.name.lease + GRACE).as_millis());
        let found: Option<Bytes> = self
            .client
            .set_with(&self.name.key, &self.marker, options)
            .await?;
        // A retry gets the reply of the first copy, so it never meets its own marker.
        if found.as_ref() != old {
            self.marker = None;
        }
        Ok(found)
    }

    /// For how long a tag must last when a load begins. It gets twice that, so that few of the loads write to a popular one.
    fn tag_time(&self) -> Duration {
        self.ttl + self.name.lease + GRACE
    }

    /// Creates the tag if no token was read.
    async fn token_of(&self, tag: &Bytes, read: Option<&Bytes>) -> Result<Option<Bytes>> {
        if read.is_some() {
            return Ok(read.cloned());
        }
        let (token, options) = (new_token(), ("NX", "GET", "PX", 2 * self.tag_time().as_millis()));
        let held: Option<Bytes> = self.client.set_with(tag, &token, options).await?;
        Ok(held.or(Some(token)))
    }

    async fn keep_tag(&self, tag: &Bytes) -> Result<()> {
        if self
            .time_left(tag)
            .await?
            .is_some_and(|left| left < self.tag_time())
        {
            self.client
                .pexpire(tag, 2 * self.tag_time().as_millis(), "GT")
                .await?;
        }
        Ok(())
    }

    /// Stores what was loaded, or else releases the lease. `loaded` is `None` if the loader has failed.
    pub(super) async fn finish(&mut self, loaded: Option<&Option<Bytes>>) -> Result<Option<Answer>> {
        let value = loaded.and_then(Option::as_ref);
        if let Some(entry) = value.and_then(|value| self.stamp.entry(value)) {
            match self.store(&entry).await {
                Ok(()) | Err(Error::OutOfMemory) => {}
                Err(error) => return Err(error),
            }
        }
        // Not left to `drop`, since the program may end before a task has run.
        if let Some(release) = self.release(loaded.is_some_and(Option::is_none)) {
            release.await;
            self.marker = None;
        }
        let as_of = self.as_of;
        Ok(loaded.cloned().map(|value| Answer { value, as_of }))
    }

    async fn store(&mut self, entry: &Bytes) -> Result<()> {
        let mut expected = self.marker.clone();
        while let Some(marker) = expected {
            let options = (("IFEQ", &marker), "GET", "PX", self.ttl.as_millis());
            let found: Option<Bytes> = self.client.set_with(&self.name.key, entry, options).await?;
            // Only a takeover extends a marker. So a longer one proves that the key was not invalidated since the load began.
            expected = found.filter(|found| found.len() > marker.len() && found.starts_with(&marker));
        }
        self.marker = None;
        Ok(())
    }

    /// A failure is only logged, since it must not hide the loader's result.
    fn release(&self, has_found_nothing: bool) -> Option<impl Future<Output = ()> + use<>> {
        let marker = self.marker.clone()?;
        let (client, key) = (self.client.clone(), self.name.key.clone());
        Some(async move {
            if let Err(error) = end_lease(&client, &key, &marker, has_found_nothing).await {
                tracing::warn!(target: LOG_TARGET, %error, "get_or_load could not release a lease, so readers wait until it ends");
            }
        })
    }
}

/// Runs the calls at the same time, so that they share round trips.
async fn together<T>(calls: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    let mut calls: Vec<_> = calls.into_iter().map(|call| (Box::pin(call), None)).collect();
    poll_fn(|context| {
        let mut all = Poll::Ready(());
        for (call, result) in calls.iter_mut().filter(|(_, result)| result.is_none()) {
            match call.as_mut().poll(context) {
                Poll::Ready(done) => *result = Some(done),
                Poll::Pending => all = Poll::Pending,
            }
        }
        all
    })
    .await;
    calls.into_iter().filter_map(|(_, result)| result).collect()
}

async fn end_lease(client: &Client, key: &Bytes, marker: &Bytes, has_found_nothing: bool) -> Result<()> {
    if has_found_nothing {
        let options = (("IFEQ", marker), "GET", "PX", NOTHING_MS);
        match client
            .set_with::<Option<Bytes>>(key, with_nothing(marker), options)
            .await
        {
            Err(Error::OutOfMemory) => {}
            noted => return noted.map(drop),
        }
    }
    client.delifeq(key, marker).await.map(drop)
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        if let Some(release) = self.release(false) {
            self.runtime.spawn(release);
        }
    }
}
