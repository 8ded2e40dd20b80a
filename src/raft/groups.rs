//! All groups with a replica on this node. Passes on Raft calls from peers, and refuses votes while the node must not grant any.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::Snapshot;

use super::disk_space::DiskSpace;
use super::format::Appended;
use super::group::Group;
use super::linger::Linger;
use super::links::incoming::{Incoming, Taken};
use super::links::link::{Dispatch, Links, Responder, ServiceHandler};
use super::links::wire::{Call, Return, SnapshotPart};
use super::stalled_calls::StalledCalls;
use super::state::figures::Figures;
use super::state::shared::Latest;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_storage::Snapshots;

/// The registry of this node's groups.
pub struct Groups {
    /// Each request reads it, without a lock.
    replicas: ArcSwap<BTreeMap<GroupId, Group>>,
    links: Links,
    service: OnceLock<ServiceHandler>,
    latest: Latest,
    room: DiskSpace,
    figures: Figures,
    linger: Arc<Linger>,
    incoming: Incoming,
    stalled_calls: StalledCalls,
    /// True while the node lacks its earlier votes, because its data directory was emptied. It must not grant any then.
    refilling: AtomicBool,
}

impl Groups {
    /// Creates the registry, and lets the links pass calls to it.
    #[must_use]
    pub fn new(links: &Links, snapshots: Snapshots, refilling: bool) -> Arc<Groups> {
        let groups = Arc::new(Groups {
            replicas: ArcSwap::default(),
            links: links.clone(),
            service: OnceLock::new(),
            latest: Latest::default(),
            room: DiskSpace::default(),
            figures: Figures::default(),
            linger: Arc::default(),
            incoming: Incoming::new(snapshots),
            stalled_calls: StalledCalls::new(),
            refilling: AtomicBool::new(refilling),
        });
        links.set_dispatch(Arc::new(Handle(Arc::clone(&groups))));
        groups
    }

    /// Sets the handler of service messages.
    pub fn set_service(&self, service: ServiceHandler) {
        // It is set once, when the node starts.
        let _ = self.service.set(service);
    }

    pub fn insert(&self, group: &Group) {
        self.replace(group.id(), Some(group));
    }

    /// Sets the replica of a group, and returns the one before.
    fn replace(&self, id: GroupId, replica: Option<&Group>) -> Option<Group> {
        let before = self.replicas.rcu(|all| {
            let mut all = BTreeMap::clone(all);
            all.remove(&id);
            all.extend(replica.map(|replica| (id, replica.clone())));
            all
        });
        before.get(&id).cloned()
    }

    /// Stops the replica of a group, and deletes its log and snapshots. Its vote stays on disk, so that a replica that is started here
    /// later can't vote twice in a term. To be called only when the group's log has other members. If the node ends before this does, the
    /// log is still there at the next start, and [`delete_replica`](super::delete_replica) deletes it.
    ///
    /// # Errors
    /// The journal's. The replica has stopped.
    pub async fn remove(&self, group: GroupId) -> io::Result<()> {
        match self.replace(group, None) {
            Some(replica) => replica.remove().await,
            None => Ok(()),
        }
    }

    /// Drops all replicas. Must be called when a node ends, because links, groups and this registry refer to each other.
    pub fn clear(&self) {
        self.replicas.store(Arc::default());
    }

    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<Group> {
        self.replicas.load().get(&group).cloned()
    }

    /// Whether this replica still belongs to the node, and was not removed.
    #[must_use]
    pub fn has(&self, replica: &Group) -> bool {
        let replicas = self.replicas.load();
        let now = replicas.get(&replica.id());
        now.is_some_and(|now| Arc::ptr_eq(&now.inner, &replica.inner))
    }

    /// The groups with a replica here.
    #[must_use]
    pub fn all(&self) -> Vec<Group> {
        self.replicas.load().values().cloned().collect()
    }

    /// The largest replicated time of all groups here.
    #[must_use]
    pub fn time(&self) -> Millis {
        self.latest.get()
    }

    /// The later of `clock` and [`Groups::time`], which keeps advancing while it is ahead.
    #[must_use]
    pub fn now(&self, clock: Millis) -> Millis {
        self.latest.now(clock)
    }

    /// For the groups here, which record their replicated time in it.
    #[must_use]
    pub fn latest(&self) -> Latest {
        self.latest.clone()
    }

    /// The disk space of all nodes, as far as it is known here.
    #[must_use]
    pub fn room(&self) -> &DiskSpace {
        &self.room
    }

    /// Decides how long the groups here wait for further requests.
    #[must_use]
    pub fn linger(&self) -> &Arc<Linger> {
        &self.linger
    }

    /// What the groups here measure.
    #[must_use]
    pub fn figures(&self) -> &Figures {
        &self.figures
    }

    /// Whether the node refuses votes because it is being refilled.
    #[must_use]
    pub fn is_refilling(&self) -> bool {
        self.refilling.load(Ordering::Relaxed)
    }

    /// Refuses votes from now on, because the node has lost its earlier votes.
    pub fn refill(&self) {
        self.refilling.store(true, Ordering::Relaxed);
    }

    /// Allows votes again. The node must have everything that the cluster had committed.
    pub fn refilled(&self) {
        self.refilling.store(false, Ordering::Relaxed);
    }

    /// Why this node must refuse a call that asks for a vote.
    fn refuses_to_vote(&self, group: &Group, call: &Call) -> Option<&'static str> {
        let while_refilling = || {
            self.is_refilling()
                .then_some("this node is being refilled and grants no vote")
        };
        let last = match call {
            Call::Vote(_, rpc) | Call::PreVote(_, rpc) => rpc.last_log_id,
            Call::LeaderLost(_, _, last) => *last,
            // A promise counts like a vote.
            Call::Lease(..) => return while_refilling(),
            // The next leader votes for itself at once, even while elections are disabled here.
            Call::TransferLeader(..) => None,
            _ => return None,
        };
        while_refilling().or_else(|| group.withholds_votes(last))
    }

    async fn take_part(&self, from: NodeId, group: &Group, part: SnapshotPart) -> Return {
        let refused = |e: String| Return::Refused(format!("snapshot: {e}"));
        let (vote, meta, snapshot) = match self.incoming.take(from, group.id(), part).await {
            Ok(Taken::Part) => return Return::SnapshotPart,
            Ok(Taken::Whole(vote, meta, snapshot)) => (vote, meta, snapshot),
            Err(e) => return refused(e.to_string()),
        };
        let name = snapshot.claim.name().to_owned();
        group.finish_writing().await;
        let installed = group
            .raft()
            .install_full_snapshot(vote, Snapshot { meta, snapshot })
            .await;
        // openraft has declined it, or a newer one has replaced it.
        if !group.is_current_snapshot(&name) {
            self.incoming.discard(&name);
        }
        installed.map_or_else(|e| refused(e.to_string()), Return::Snapshot)
    }

    /// Deletes unused snapshots. To be called every few seconds.
    pub async fn tidy_snapshots(&self) {
        self.incoming.tidy().await;
    }

    /// Tells for each group whether this node still holds its leader's vote.
    fn confirm(&self, votes: &[(GroupId, Bytes)]) -> Return {
        let held = |(id, vote): &(GroupId, Bytes)| self.get(*id).is_some_and(|group| group.holds(vote));
        let held = votes.iter().map(held).collect();
        // Checked after the votes, so that a refill that begins in the meantime is noticed.
        if self.is_refilling() {
            return Return::Refused("this node has forgotten its votes".into());
        }
        Return::Confirm(held)
    }

    pub(super) async fn raft_call(self: Arc<Self>, from: NodeId, call: Call) -> Return {
        if let Call::Confirm(votes) = &call {
            return self.confirm(votes);
        }
        let Some(id) = call.group() else {
            return Return::Refused("not for Raft".into());
        };
        let Some(group) = self.get(id) else {
            return Return::Refused(format!("{id} has no replica here, or not yet"));
        };
        if group.lacks_term() {
            return Return::Refused(format!("the replica of {id} here has not learned the term yet"));
        }
        group.called(&call);
        let raft = group.raft();
        let refused = Return::Refused;
        if let Some(why) = self.refuses_to_vote(&group, &call) {
            return refused(why.into());
        }
        let Ok(_waiting) = self.stalled_calls.admit(&call, &group.inner.journal) else {
            return refused("too much waits for this node's disk".into());
        };
        if let Some(why) = group.has_no_room_for(&call) {
            return refused(why);
        }
        match call {
            Call::Append(_, rpc) => answer(raft.append_entries(rpc).await, |result| {
                Return::Append(Appended::of(&result))
            }),
            Call::Vote(_, rpc) => answer(raft.vote(rpc).await, Return::Vote),
            Call::PreVote(_, rpc) => answer(raft.pre_vote(rpc).await, Return::Vote),
            Call::TransferLeader(_, rpc) => {
                answer(raft.handle_transfer_leader(rpc).await, Return::TransferLeader)
            }
            Call::Snapshot(_, part) => self.take_part(from, &group, *part).await,
            Call::ReadIndex(_, vote) => answer(group.read_index(from, &vote).await, Return::ReadIndex),
            Call::Lease(_, vote) => group.promise(from, &vote).await,
            Call::Receipt(_, vote, index) => {
                group.inner.shared.leases.holding.announce(vote, index);
                Return::Done
            }
            Call::LeaderLost(_, vote, last) if group.would_elect(&self.links, &vote, last).await => {
                Return::Done
            }
            Call::LeaderLost(..) => refused("this replica has not lost that leader, or has more log".into()),
            Call::Confirm(_) | Call::Service(_) => Return::Refused("not for Raft".into()),
        }
    }
}

fn answer<T>(result: Result<T, impl ToString>, success: impl FnOnce(T) -> Return) -> Return {
    result.map_or_else(|e| Return::Refused(e.to_string()), success)
}

struct Handle(Arc<Groups>);

impl Dispatch for Handle {
    fn call(&self, from: NodeId, call: Call) -> BoxFuture<'static, Return> {
        let groups = Arc::clone(&self.0);
        Box::pin(groups.raft_call(from, call))
    }

    fn service(&self, from: NodeId, message: Bytes, answer: Responder) {
        match self.0.service.get() {
            Some(service) => service(from, message, answer),
            None => answer.respond(Return::Refused("starting".into())),
        }
    }
}
