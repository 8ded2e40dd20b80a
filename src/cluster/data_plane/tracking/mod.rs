//! `CLIENT TRACKING` (client-side caching): tells clients when keys that they may have cached are written.
//! After a write was acknowledged, each client that may still cache the old value gets an invalidation of the
//! key, or of everything, within seven seconds, whatever fails.
//!
//! ```text
//!  a client reads k ─▶ entry in the table ─▶ k is registered at the source, a node with a replica ─▶ only now k is read ─▶ reply
//!  the source's replica applies a write of k ─▶ it reports k ─▶ the entry is removed, and its clients get an invalidation
//!  a client writes k itself ─▶ its invalidation follows the reply, in the same write to the socket
//! ```
//!
//! Any replica of the shard can be the source, whether it leads or not. When it registers k, it has applied the
//! log up to some index. The read begins later and sees at least that part of the log. So a write that the read
//! has not seen is applied at the source after the registration, and is reported.
//!
//! Reports are late if the source lags or is cut off. Twice a second it has to show that it has applied all
//! that is committed ([`source`]). If it cannot, clients with keys of that shard are told to invalidate
//! everything ([`feed`]).

mod asker;
mod authors;
mod feed;
mod inbox;
mod source;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub(crate) use asker::Placed;
pub use asker::TrackingClient;
pub(crate) use authors::{Authors, keys_written};
use feed::{Feed, Following, ask};
use inbox::Invalidation;
pub use inbox::{Inbox, Invalidations, PendingInvalidations};
pub(crate) use source::Sources;
use table::Table;
pub use table::TrackingOptions;

use crate::rpc::payloads::{TrackReply, TrackRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::bounds::TRACKED_PREFIXES_MAX;
use quorate_base::{GroupId, NodeId};
use quorate_host::free;
use quorate_ring::{Placement, Ring};

/// How long `CLIENT TRACKING ON` waits until the sources know the client's prefixes. If they know them only
/// later, the client is then told to invalidate everything.
const BEGIN: Duration = Duration::from_secs(1);

/// The tracking clients of a gateway. Cheap to clone.
#[derive(Clone)]
pub struct Tracking {
    inner: Arc<Inner>,
}

struct Inner {
    settings: Settings,
    state: Mutex<State>,
    /// Whether any client tracks.
    active: watch::Sender<bool>,
    /// Signals that the set of prefixes has changed.
    changed: Notify,
    /// Signals that a source knows the current prefixes.
    progress: Notify,
}

struct State {
    table: Table,
    feeds: Vec<Feed>,
    feed_of: BTreeMap<GroupId, usize>,
}

impl State {
    fn new(me: NodeId, placement: &Placement, table: Table) -> State {
        let feeds = feeds(me, placement);
        let of = |(number, feed): (usize, &Feed)| -> Vec<(GroupId, usize)> {
            feed.groups.iter().map(|&group| (group, number)).collect()
        };
        let feed_of = feeds.iter().enumerate().flat_map(of).collect();
        State {
            table,
            feeds,
            feed_of,
        }
    }

    fn all_is_told(&self) -> bool {
        let reply = |feed: &Feed| feed.at.is_some() && feed.version >= self.table.version;
        self.feeds.iter().all(reply)
    }

    /// Forgets all registrations, since the subscriptions end, and invalidates the keys.
    fn begin_anew(&mut self) {
        self.feeds.iter_mut().for_each(|feed| feed.version = 0);
        let groups: Vec<_> = self.feed_of.keys().copied().collect();
        self.table.forgotten(&groups);
        for group in groups {
            self.table.flush(group);
        }
    }
}

/// Groups the shards by possible sources: this node, if it has a replica, or else the nodes that have one.
fn feeds(me: NodeId, placement: &Placement) -> Vec<Feed> {
    let mut by_members: BTreeMap<Vec<NodeId>, Vec<GroupId>> = BTreeMap::new();
    for (&group, replicas) in placement {
        if matches!(group, GroupId::Shard(_)) {
            let members = if replicas.contains(&me) {
                vec![me]
            } else {
                let mut members = replicas.clone();
                members.sort_unstable();
                members
            };
            by_members.entry(members).or_default().push(group);
        }
    }
    let feed = |(members, groups)| Feed {
        members,
        groups,
        at: None,
        version: 0,
    };
    by_members.into_iter().map(feed).collect()
}

impl Tracking {
    #[must_use]
    pub fn new(me: NodeId, placement: &Placement, settings: Settings) -> Tracking {
        let state = State::new(me, placement, Table::default());
        Tracking {
            inner: Arc::new(Inner {
                settings,
                state: Mutex::new(state),
                active: watch::Sender::new(false),
                changed: Notify::new(),
                progress: Notify::new(),
            }),
        }
    }

    /// Subscribes to all shards while any client tracks, until the runtime ends.
    pub async fn run(self, router: Router, me: NodeId) {
        let mut active = self.inner.active.subscribe();
        let mut maps = router.map().watch();
        loop {
            if active.wait_for(|&active| active).await.is_err() {
                return;
            }
            let placement = maps.borrow_and_update().groups.clone();
            self.place(me, &placement);
            let count = self.inner.state.lock().feeds.len();
            let following = (0..count).map(|number| {
                let following = Following {
                    router: router.clone(),
                    me,
                    inner: Arc::clone(&self.inner),
                    number,
                };
                following.run()
            });
            tokio::select! {
                biased;
                ended = active.wait_for(|&active| !active) => if ended.is_err() { return },
                // The sources may have lost their replicas.
                moved = maps.wait_for(|map| map.groups != placement) => if moved.is_err() { return },
                _ = join_all(following) => return,
            }
            let followed: Vec<_> = {
                let mut state = self.inner.state.lock();
                // A client that began to track in this moment may rely on the subscriptions that end now.
                state.begin_anew();
                state.feeds.iter_mut().filter_map(|feed| feed.at.take()).collect()
            };
            let closes = followed
                .into_iter()
                .map(|(node, id)| ask(&router, node, TrackRequest::Close(id), Duration::ZERO));
            join_all(closes).await;
        }
    }

    /// Chooses the possible sources anew. No source may be subscribed to.
    fn place(&self, me: NodeId, placement: &Placement) {
        let mut state = self.inner.state.lock();
        let table = std::mem::take(&mut state.table);
        *state = State::new(me, placement, table);
    }

    /// The client stops tracking.
    pub fn off(&self, id: u64) {
        let mut state = self.inner.state.lock();
        let garbage = state.table.off(id);
        if state.table.is_empty() {
            self.inner
                .active
                .send_if_modified(|active| std::mem::replace(active, false));
        }
        drop(state);
        self.inner.changed.notify_waiters();
        if let Some(garbage) = garbage {
            free(garbage);
        }
    }

    /// True if the connection that receives this client's invalidations is known to be closed.
    #[must_use]
    pub fn redirect_is_gone(&self, id: u64) -> bool {
        self.inner.state.lock().table.redirect_is_gone(id)
    }

    /// Tells a client to invalidate everything.
    pub fn distrust(&self, id: u64) {
        self.inner.state.lock().table.tell(id, Invalidation::All);
    }

    /// Tells a client to invalidate these keys.
    pub fn distrust_keys(&self, id: u64, keys: Vec<Bytes>) {
        let mut state = self.inner.state.lock();
        for key in keys {
            state.table.tell(id, Invalidation::Key(key));
        }
    }

    /// The numbers of tracking clients and of tracked keys.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        self.inner.state.lock().table.counts()
    }

    /// The client begins to track, or changes how.
    ///
    /// # Errors
    /// The node's clients would track too many prefixes.
    pub async fn track(&self, id: u64, inbox: Arc<Inbox>, request: TrackingOptions) -> Result<(), String> {
        let inner = &self.inner;
        {
            let mut state = inner.state.lock();
            let mut prefixes = state.table.prefixes();
            prefixes.extend(request.prefixes.iter().flatten().cloned());
            if TRACKED_PREFIXES_MAX.is_exceeded(prefixes.len()) {
                return Err(format!(
                    "ERR a node's clients may track {TRACKED_PREFIXES_MAX} prefixes at the most"
                ));
            }
            state.table.on(id, inbox, request);
            inner
                .active
                .send_if_modified(|active| !std::mem::replace(active, true));
        }
        inner.changed.notify_waiters();
        let until = Instant::now() + BEGIN;
        loop {
            let progress = inner.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if inner.state.lock().all_is_told() || tokio::time::timeout_at(until, progress).await.is_err() {
                break;
            }
        }
        inner.state.lock().table.answered(id);
        Ok(())
    }

    /// Registers keys that a tracking client is about to read, so that it gets invalidations when they are
    /// written.
    pub async fn remember(&self, id: u64, keys: &[Bytes], ring: &Ring, router: &Router) {
        let inner = &self.inner;
        let keys_max = match inner.settings.tracking_table_max_keys() {
            0 => usize::MAX,
            max => usize::try_from(max).unwrap_or(usize::MAX),
        };
        let mut new: BTreeMap<GroupId, Vec<(Bytes, u64)>> = BTreeMap::new();
        {
            let mut state = inner.state.lock();
            for key in keys {
                let group = GroupId::Shard(ring.shard_of(key));
                if let Some(number) = state.table.enter(id, group, key, keys_max) {
                    let key = Bytes::copy_from_slice(key);
                    new.entry(group).or_default().push((key, number));
                }
            }
        }
        join_all(
            new.into_iter()
                .map(|(group, keys)| self.register(id, group, keys, router)),
        )
        .await;
    }

    async fn register(&self, id: u64, group: GroupId, keys: Vec<(Bytes, u64)>, router: &Router) {
        let inner = &self.inner;
        let at = || {
            let state = inner.state.lock();
            state.feeds.get(*state.feed_of.get(&group)?)?.at
        };
        let before = at();
        let reply = match before {
            None => None,
            Some((node, tracker)) => {
                let keys = TrackRequest::Keys {
                    id: tracker,
                    group,
                    keys: keys.iter().map(|(key, _)| key.clone()).collect(),
                };
                ask(router, node, keys, Duration::ZERO).await
            }
        };
        let known = matches!(reply, Some(TrackReply::Done)) && at() == before;
        let mut state = inner.state.lock();
        for (key, number) in &keys {
            if known {
                state.table.registered(group, key, *number);
            } else {
                state.table.failed(id, group, key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_begins_while_the_subscriptions_end_is_told_to_invalidate_everything() {
        let group = GroupId::Shard(0);
        let placement = Placement::from([(group, vec![2])]);
        let tracking = Tracking::new(1, &placement, Settings::new([].into()));
        let inbox = Arc::new(Inbox::default());
        let mut state = tracking.inner.state.lock();
        // The feed still has the subscription that was opened for a client that has left.
        let key = Bytes::from_static(b"k");
        state.table.on(7, Arc::clone(&inbox), TrackingOptions::default());
        let number = state.table.enter(7, group, &key, 10).expect("it is new");
        state.table.registered(group, &key, number);
        assert!(!inbox.has_some());
        state.begin_anew();
        assert!(inbox.take().own.all);
        assert!(
            state.table.enter(7, group, &key, 10).is_some(),
            "it has to be registered again"
        );
    }
}
