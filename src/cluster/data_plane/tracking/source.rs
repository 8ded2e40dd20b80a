//! The source's side of `CLIENT TRACKING`: a node with replicas reports writes of tracked keys to gateways, which may
//! be on the same node.
//!
//! The gateway has to notice errors. If a request is not answered, or this node doesn't know the subscription any
//! more, some writes may not have been reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{TrackReply, TrackRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::{Changes, TrackerId};
use quorate_raft::Group;

/// How long [`TrackRequest::Next`] waits for a write.
pub(crate) const NEXT: Duration = Duration::from_secs(1);
/// Time for the leader to confirm its commit index and for the replica here to apply the log up to it.
pub(crate) const CONFIRM: Duration = Duration::from_secs(2);
/// A subscription ends after this time without a request.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// The gateways' subscriptions to writes on this node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    opened: AtomicU64,
    subscriptions: Mutex<BTreeMap<TrackerId, Subscription>>,
}

/// A gateway's subscription to writes in some shards.
struct Subscription {
    /// A new subscription replaces an earlier one with the same name.
    name: (NodeId, u32),
    groups: BTreeSet<GroupId>,
    /// Version of the newest prefixes.
    version: u64,
    changed: Arc<Notify>,
    asked: Instant,
}

impl Sources {
    /// Wakes the subscribed gateways when tracked keys of this group are written, as long as the group runs.
    pub(crate) async fn run(self, group: Group) {
        loop {
            group.tracked().await;
            let subscriptions = self.inner.subscriptions.lock();
            let concerned = subscriptions
                .values()
                .filter(|other| other.groups.contains(&group.id()));
            concerned.for_each(|subscription| subscription.changed.notify_one());
        }
    }

    pub(crate) async fn answer(&self, router: &Router, request: TrackRequest) -> TrackReply {
        match request {
            TrackRequest::Open {
                name,
                groups,
                prefixes,
            } => self.open(router, name, groups, prefixes.0, &prefixes.1),
            TrackRequest::Keys { id, group, keys } => self.keys(router, id, group, &keys),
            TrackRequest::Prefixes {
                id,
                version,
                prefixes,
            } => self.prefixes(router, id, version, &prefixes),
            TrackRequest::Next(id) => self.next(router, id).await,
            TrackRequest::Confirm { id, given_up } => self.confirm(router, id, &given_up).await,
            TrackRequest::Close(id) => {
                self.close(router, id);
                TrackReply::Done
            }
        }
    }

    fn open(
        &self,
        router: &Router,
        name: (NodeId, u32),
        groups: Vec<GroupId>,
        version: u64,
        prefixes: &[Bytes],
    ) -> TrackReply {
        if !groups.iter().all(|&group| router.has_replica(group)) {
            return TrackReply::Unknown;
        }
        let id = self.inner.opened.fetch_add(1, Ordering::Relaxed);
        let subscription = Subscription {
            name,
            groups: groups.into_iter().collect(),
            version: 0,
            changed: Arc::default(),
            asked: Instant::now(),
        };
        let earlier: Vec<TrackerId> = {
            let mut subscriptions = self.inner.subscriptions.lock();
            let same = subscriptions.iter().filter(|(_, other)| other.name == name);
            let earlier = same.map(|(&id, _)| id).collect();
            subscriptions.insert(id, subscription);
            earlier
        };
        for id in earlier {
            self.close(router, id);
        }
        self.prefixes(router, id, version, prefixes);
        TrackReply::Opened(id)
    }

    /// A subscription's groups, and the notifier that wakes it. Also records that the gateway is alive. `None` also if a replica has moved
    /// away, because this node doesn't hear of its group's writes any more.
    fn known(&self, router: &Router, id: TrackerId) -> Option<(BTreeSet<GroupId>, Arc<Notify>)> {
        let mut subscriptions = self.inner.subscriptions.lock();
        let subscription = subscriptions.get_mut(&id)?;
        if !subscription.groups.iter().all(|&group| router.has_replica(group)) {
            return None;
        }
        subscription.asked = Instant::now();
        Some((subscription.groups.clone(), Arc::clone(&subscription.changed)))
    }

    fn keys(&self, router: &Router, id: TrackerId, group: GroupId, keys: &[Bytes]) -> TrackReply {
        // Locked until the keys are registered, so that the subscription can't end in between.
        let subscriptions = self.inner.subscriptions.lock();
        let known = subscriptions
            .get(&id)
            .filter(|subscription| subscription.groups.contains(&group));
        let (Some(_), Some(group)) = (known, router.group(group)) else {
            return TrackReply::Unknown;
        };
        group.interest(|interest, _| interest.tracked.keys(id, keys));
        TrackReply::Done
    }

    fn prefixes(&self, router: &Router, id: TrackerId, version: u64, prefixes: &[Bytes]) -> TrackReply {
        let mut subscriptions = self.inner.subscriptions.lock();
        let Some(subscription) = subscriptions.get_mut(&id) else {
            return TrackReply::Unknown;
        };
        if version >= subscription.version {
            subscription.version = version;
            for group in subscription
                .groups
                .iter()
                .filter_map(|&group| router.group(group))
            {
                group.interest(|interest, _| interest.tracked.prefixes(id, prefixes.to_vec()));
            }
        }
        TrackReply::Done
    }

    async fn next(&self, router: &Router, id: TrackerId) -> TrackReply {
        let until = Instant::now() + NEXT;
        loop {
            let Some((groups, changed)) = self.known(router, id) else {
                return TrackReply::Unknown;
            };
            let changes = take(router, id, &groups);
            if !changes.is_empty() || Instant::now() >= until {
                return TrackReply::Changes(changes);
            }
            tokio::select! {
                biased;
                () = changed.notified() => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    /// Reports all writes that were acknowledged before this request, and the groups for which that is not certain.
    /// Stops tracking the keys in `given_up`.
    async fn confirm(&self, router: &Router, id: TrackerId, given_up: &[(GroupId, Bytes)]) -> TrackReply {
        let Some((groups, _)) = self.known(router, id) else {
            return TrackReply::Unknown;
        };
        let local = groups.iter().filter_map(|&group| router.group(group));
        let wanted: Vec<Group> = local
            .filter(|group| {
                let of_group = given_up.iter().filter(|(other, _)| *other == group.id());
                let wanted = group.interest(|interest, _| {
                    interest.tracked.forget(id, of_group.map(|(_, key)| key));
                    interest.tracked.is_wanted_by(id)
                });
                wanted == Some(true)
            })
            .collect();
        let confirmed = join_all(wanted.iter().map(|group| is_current(router, group))).await;
        let unsure = wanted.iter().zip(confirmed).filter(|(_, sure)| !sure);
        let unsure = unsure.map(|(group, _)| group.id()).collect();
        TrackReply::Confirmed {
            changes: take(router, id, &groups),
            unsure,
        }
    }

    fn close(&self, router: &Router, id: TrackerId) {
        self.close_if(router, id, |_| true);
    }

    fn close_if(&self, router: &Router, id: TrackerId, still: impl Fn(&Subscription) -> bool) {
        let mut subscriptions = self.inner.subscriptions.lock();
        if !subscriptions.get(&id).is_some_and(still) {
            return;
        }
        let Some(subscription) = subscriptions.remove(&id) else {
            return;
        };
        let groups = subscription
            .groups
            .iter()
            .filter_map(|&group| router.group(group));
        let tracked = groups.filter_map(|group| group.interest(|interest, _| interest.tracked.close(id))?);
        super::free(tracked.collect::<Vec<_>>());
    }

    /// Ends the subscriptions of gateways that don't send requests any more.
    pub(crate) fn tidy(&self, router: &Router) {
        let silent: Vec<TrackerId> = {
            let subscriptions = self.inner.subscriptions.lock();
            let silent = subscriptions
                .iter()
                .filter(|(_, other)| other.asked.elapsed() > SILENT_MAX);
            silent.map(|(&id, _)| id).collect()
        };
        for id in silent {
            self.close_if(router, id, |other| other.asked.elapsed() > SILENT_MAX);
        }
    }
}

fn take(router: &Router, id: TrackerId, groups: &BTreeSet<GroupId>) -> Vec<(GroupId, Changes)> {
    let local = groups.iter().filter_map(|&group| router.group(group));
    let changes = local.filter_map(|group| {
        let changes = group.interest(|interest, _| interest.tracked.take(id))?;
        (!changes.is_empty()).then(|| (group.id(), changes))
    });
    changes.collect()
}

/// Whether the replica here applies within [`CONFIRM`] all that is committed now.
async fn is_current(router: &Router, group: &Group) -> bool {
    let until = Instant::now() + CONFIRM;
    let Ok(PeerReply::Index(index)) = router.ask(group.id(), &PeerRequest::Confirm, until).await else {
        return false;
    };
    let mut applied = group.watch_applied();
    let reached = applied.wait_for(|&applied| applied >= index);
    matches!(tokio::time::timeout_at(until, reached).await, Ok(Ok(_)))
}
