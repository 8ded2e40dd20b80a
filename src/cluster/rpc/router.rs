//! Sends requests to a group's leader, on this node or over a link, and retries until the deadline.
//!
//! Retries are safe because requests are idempotent: each has an id that the group remembers, or belongs to an
//! attempt that counts only once. When the deadline is over, the error says whether any try may have been executed.
//! The retries of a write also end when its client has given up (`caller.rs`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::absences::Absences;
use super::caller::{self, ABANDONED, UNWATCHED, for_callers};
use super::incoming::Service;
use super::known_map::KnownMap;
use super::messages::{Envelope, Failure, PeerReply, PeerRequest};
use super::nearest::nearest;
use super::search::Search;
use super::stalls::Stalls;
use super::writers::Writers;
use quorate_base::codec::CodecError;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::measures::Count;
use quorate_base::{GroupId, NodeId, codec};
use quorate_host::{BoxFuture, Stripes, elsewhere};
use quorate_machine::Read;
use quorate_raft::{Group, GroupError, Groups, Links, SlowSteps};

/// Pause after a try that found no leader. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Time for one try, in addition to the time that its commands need. Then another member is asked.
const TRY: Duration = Duration::from_secs(2);

/// Why a request got no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RouteError {
    /// Nothing was executed: no try reached a leader.
    NotDone(String),
    /// Nothing was executed: the group is overloaded.
    Busy,
    /// Nothing was executed: a disk has no space for it.
    NoRoom(String),
    /// A try may have been executed.
    Unknown(String),
}

impl RouteError {
    /// The error after a leader's lasting refusal. `is_open`: an earlier try may have been executed.
    fn refused(is_open: bool, error: &GroupError) -> RouteError {
        if is_open {
            RouteError::Unknown(error.to_string())
        } else {
            RouteError::NoRoom(error.to_string())
        }
    }

    /// The error after the last try. `open` is the failure of a try that may have been executed.
    fn after(open: Option<String>, why: String) -> RouteError {
        open.map_or(RouteError::NotDone(why), RouteError::Unknown)
    }
}

impl std::fmt::Display for RouteError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RouteError::NotDone(why) | RouteError::NoRoom(why) | RouteError::Unknown(why) => f.write_str(why),
            RouteError::Busy => f.write_str("the group is overloaded"),
        }
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Router {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) me: NodeId,
    pub(super) groups: Arc<Groups>,
    pub(super) links: Links,
    pub(super) map: KnownMap,
    /// The node that has answered last, by the group's number.
    hints: Stripes<BTreeMap<GroupId, NodeId>>,
    pub(super) writers: Writers,
    pub(super) absences: Absences,
    pub(super) bypasses_replicas: AtomicBool,
    stalls: Stalls,
    abandoned: Count,
    unanswered: Count,
    pub(super) service: Arc<dyn Service>,
}

impl Router {
    #[must_use]
    pub fn new(
        me: NodeId,
        groups: Arc<Groups>,
        links: Links,
        map: KnownMap,
        service: Arc<dyn Service>,
    ) -> Router {
        let hints = Stripes::<BTreeMap<GroupId, NodeId>>::default();
        for (&group, replicas) in &map.get().groups {
            hints
                .of(group.number())
                .extend(replicas.first().map(|&first| (group, first)));
        }
        Router {
            inner: Arc::new(Inner {
                me,
                groups,
                links,
                map,
                hints,
                writers: Writers::default(),
                absences: Absences::default(),
                bypasses_replicas: AtomicBool::new(false),
                stalls: Stalls::new(),
                abandoned: Count::default(),
                unanswered: Count::default(),
                service,
            }),
        }
    }

    /// This node.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.inner.me
    }

    /// The newest cluster map that this node has seen.
    #[must_use]
    pub fn map(&self) -> &KnownMap {
        &self.inner.map
    }

    /// Counts the writes to the groups led here, by gateway.
    #[must_use]
    pub fn writers(&self) -> &Writers {
        &self.inner.writers
    }

    pub(crate) fn stalls(&self) -> &Stalls {
        &self.inner.stalls
    }

    pub(crate) fn abandoned(&self) -> &Count {
        &self.inner.abandoned
    }

    /// Counts the clients' writes that were sent and got no answer. A copy of each may still be on its way.
    pub(crate) fn unanswered(&self) -> &Count {
        &self.inner.unanswered
    }

    /// The steps of requests that took long on this node.
    #[must_use]
    pub fn slow_steps(&self) -> &Arc<SlowSteps> {
        &self.inner.groups.figures().slow
    }

    /// Sends a request to the leader of `group` until there is an answer or `deadline` is over. A replica here may answer a read itself.
    ///
    /// # Errors
    /// [`RouteError`].
    pub async fn ask(
        &self,
        group: GroupId,
        ask: &PeerRequest,
        deadline: Instant,
    ) -> Result<PeerReply, RouteError> {
        if let Some(seen) = self.read_under_lease(group, ask) {
            return Ok(PeerReply::Seen(seen));
        }
        self.ask_counting(group, ask, deadline)
            .await
            .map(|(reply, _)| reply)
    }

    /// As [`Router::ask`]. Also returns whether an earlier try may have been executed.
    ///
    /// # Errors
    /// [`RouteError`].
    pub(crate) fn ask_counting<'a>(
        &'a self,
        group: GroupId,
        ask: &'a PeerRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(PeerReply, bool), RouteError>> {
        // Otherwise each caller's future would have room for this one, and be copied with it, even for a read under a lease.
        Box::pin(self.keep_asking(group, ask, deadline))
    }

    async fn keep_asking(
        &self,
        group: GroupId,
        ask: &PeerRequest,
        deadline: Instant,
    ) -> Result<(PeerReply, bool), RouteError> {
        let (mut open, mut last) = (None, Cow::Borrowed("no leader is known"));
        let (mut pause, mut search) = (PAUSE_MIN, Search::default());
        let mut target = self.first_target(group, ask);
        let (mut timeout, mut unwatched) = (TRY + ask.time(), UNWATCHED);
        while !(ask.is_for_callers() && caller::is_abandoned()) {
            let now = Instant::now();
            let limit = deadline.min(now + timeout);
            let watched_from = limit.min(now + std::mem::take(&mut unwatched));
            let answer = for_callers(ask, pin!(self.try_node(target, group, ask)), watched_from, limit).await;
            let (failure, sent) = match answer {
                Ok(Ok(reply)) => {
                    if target != self.inner.me {
                        self.remember(group, target);
                    }
                    return Ok((reply, open.is_some()));
                }
                Ok(Err(failed)) => failed,
                Err(_) => {
                    caller::note_outage();
                    timeout = ask.time_after(timeout);
                    (Failure::Unknown(self.silence(group, target)), true)
                }
            };
            let hint = match GroupError::from(failure) {
                GroupError::Busy if open.is_none() && Instant::now() >= deadline => {
                    return Err(RouteError::Busy);
                }
                GroupError::Busy => Some(target),
                GroupError::NotFinal if Instant::now() < deadline && self.follows_soon(ask, limit).await => {
                    Some(target)
                }
                error @ (GroupError::NotFinal | GroupError::NoRoom(_)) => {
                    return Err(RouteError::refused(open.is_some(), &error));
                }
                GroupError::NotLeader(hint) => hint.filter(|&node| node != target && search.follows_hint()),
                GroupError::Unknown(why) | GroupError::Stopped(why) => {
                    if sent {
                        self.unanswered().add(u64::from(ask.is_for_callers()));
                        open = Some(why.clone());
                    }
                    last = why.into();
                    None
                }
            };
            if let Some(why) = self.gives_up(group, deadline, &last).await {
                return Err(RouteError::after(open, why));
            }
            match hint {
                Some(node) if node != target => target = node,
                hint => {
                    let elected = self.pause(group, deadline.min(Instant::now() + pause)).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                    let known = elected.or(hint);
                    target = known.unwrap_or_else(|| self.next(group, target, &mut search));
                }
            }
        }
        self.abandoned().add(1);
        Err(RouteError::after(open, ABANDONED.into()))
    }

    /// Why a try got no answer in time.
    fn silence(&self, group: GroupId, target: NodeId) -> String {
        if target != self.inner.me {
            return format!("request to node {target} timed out");
        }
        let replicas = self.inner.map.replicas(group);
        let there = replicas.iter().filter(|&&node| self.is_reachable(node)).count();
        silence_here(group, there, replicas.len())
    }

    /// Waits until `limit`, or until the replica here learns of a new leader. Returns that leader.
    async fn pause(&self, group: GroupId, limit: Instant) -> Option<NodeId> {
        // With all replicas there, the cause is probably a transfer of leadership, which healthy clusters have too.
        if !self
            .inner
            .map
            .replicas(group)
            .iter()
            .all(|&node| self.is_reachable(node))
        {
            caller::note_outage();
        }
        let Some(replica) = self.inner.groups.get(group) else {
            tokio::time::sleep_until(limit).await;
            return None;
        };
        tokio::time::timeout_at(limit, replica.next_leader()).await.ok()
    }

    /// Sends a request once to a member of the group, whether it leads or not. `None`: no answer in time.
    pub(crate) async fn ask_member(
        &self,
        node: NodeId,
        group: GroupId,
        ask: &PeerRequest,
        limit: Instant,
    ) -> Option<PeerReply> {
        let reply = tokio::time::timeout_at(limit, self.try_node(node, group, ask)).await;
        reply.ok()?.ok()
    }

    /// Whether a peer is linked, and its release knows this request.
    pub(crate) fn understands(&self, peer: NodeId, ask: &PeerRequest) -> bool {
        self.inner
            .links
            .version(peer)
            .is_some_and(|version| version >= ask.since())
    }

    /// The group's probable leader: the one that the replica here knows, or else the node that answered last.
    pub fn leader(&self, group: GroupId) -> NodeId {
        let preferred = || self.inner.map.get().groups.get(&group)?.first().copied();
        let known = self.known_leader(group).or_else(preferred);
        known.unwrap_or(self.inner.me)
    }

    fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        let local = self.live_replica(group).and_then(|group| group.leader().0);
        local.or_else(|| self.inner.hints.of(group.number()).get(&group).copied())
    }

    /// Which coordinator should run a transaction over `shards`. See [`nearest`].
    pub(crate) fn nearest_coordinator(&self, shards: impl Iterator<Item = u16>, pick: usize) -> u16 {
        let count = self.inner.map.get().coordinators();
        let coordinators: SmallVec<[_; 8]> =
            (0..count).map(|n| self.leader(GroupId::Coordinator(n))).collect();
        let shards: SmallVec<[_; 8]> = shards.map(|n| self.leader(GroupId::Shard(n))).collect();
        u16::try_from(nearest(&coordinators, &shards, self.inner.me, pick)).unwrap_or(0)
    }

    /// The leader, or for a read the follower on this node, if that is probably up to date and so answers sooner.
    fn first_target(&self, group: GroupId, ask: &PeerRequest) -> NodeId {
        let (leader, me) = (self.leader(group), self.inner.me);
        let PeerRequest::Read(read @ (Read::Run { .. } | Read::Pipeline { .. } | Read::Values { .. })) = ask
        else {
            return leader;
        };
        let answers = |group: Group| group.seems_current() && !group.peek(|state| state.needs_watches(read));
        if leader != me && self.follower(group).is_some_and(answers) {
            me
        } else {
            leader
        }
    }

    /// This node's replica, if it is a follower that may serve reads. It sends its vote along, which counts towards
    /// the leader's quorum. A node that has lost its votes can't do that.
    pub fn follower(&self, group: GroupId) -> Option<Group> {
        let group = self.live_replica(group)?;
        self.reads_as_follower(&group).then_some(group)
    }

    fn reads_as_follower(&self, group: &Group) -> bool {
        !group.is_leader() && !self.inner.groups.is_refilling()
    }

    /// This node's replica of the group.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        self.inner.groups.get(group)
    }

    /// Whether this node has a live replica of the group. It knows the leader better than the hints do.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.live_replica(group).is_some()
    }

    /// Whether this node has lost its data, and still gets it from the others.
    pub fn is_refilling(&self) -> bool {
        self.inner.groups.is_refilling()
    }

    pub fn groups(&self) -> Vec<Group> {
        self.inner.groups.all()
    }

    /// All groups of the cluster, coordinators first. Without those that are new and have had no leader yet.
    pub fn all_groups(&self) -> Vec<GroupId> {
        let map = self.inner.map.get();
        let formed = map.groups.keys().filter(|group| !map.fresh.contains(group));
        formed.copied().collect()
    }

    pub fn remember(&self, group: GroupId, leader: NodeId) {
        self.inner.hints.of(group.number()).insert(group, leader);
    }

    /// The member to ask next, after `node` gave no useful answer.
    pub(crate) fn next(&self, group: GroupId, node: NodeId, search: &mut Search) -> NodeId {
        let known = self.known_leader(group).filter(|&known| self.is_reachable(known));
        let mut replicas = self.inner.map.replicas(group);
        replicas.retain(|&replica| self.is_reachable(replica));
        search.next(node, known, &replicas)
    }

    fn is_reachable(&self, node: NodeId) -> bool {
        node == self.inner.me || self.inner.links.connected().contains(&node)
    }

    /// Sends a request once. The flag of an error says whether the request may have been executed.
    pub(crate) async fn try_node(
        &self,
        node: NodeId,
        group: GroupId,
        ask: &PeerRequest,
    ) -> Result<PeerReply, (Failure, bool)> {
        if node == self.inner.me {
            if let PeerRequest::Read(read) = ask
                && let Some(group) = self.group(group)
            {
                let (seen, led) = if self.reads_as_follower(&group) {
                    (group.read_as_follower(read.clone()).await, false)
                } else {
                    (group.read(read.clone()).await, true)
                };
                return seen.map(PeerReply::Seen).map_err(|error| (error.into(), led));
            }
            return match self.answer(group, ask.clone()).await {
                PeerReply::Failed(failure) => Err((failure, true)),
                reply => Ok(reply),
            };
        }
        let message = encode_request(group, ask).map_err(|e| (Failure::Unknown(e.to_string()), false))?;
        let by_group = ask.may_be_reordered().then_some(group);
        match self
            .inner
            .links
            .service(node, ask.since(), by_group, message.into())
            .await
        {
            Ok(answer) => match decoded(answer).await {
                Ok(PeerReply::Failed(failure)) => Err((failure, true)),
                Ok(reply) => Ok(reply),
                Err(e) => Err((Failure::Unknown(e.to_string()), true)),
            },
            Err(e) => Err((Failure::Unknown(e.to_string()), !e.not_sent())),
        }
    }
}

// The next two functions are neither generic nor async, so that crates which await a request don't compile the codecs of all messages again.

#[inline(never)]
fn encode_request(group: GroupId, ask: &PeerRequest) -> Result<Vec<u8>, CodecError> {
    codec::encode(&Envelope { group, ask })
}

#[inline(never)]
fn decode_reply(answer: &[u8]) -> Result<PeerReply, CodecError> {
    codec::decode(answer)
}

/// Decodes an answer; a large one in another thread, since that takes long.
async fn decoded(answer: Bytes) -> Result<PeerReply, CodecError> {
    if answer.len() > LARGE_BYTES {
        return Box::pin(elsewhere(async move { decode_reply(&answer) })).await;
    }
    decode_reply(&answer)
}

/// Why this node's replica of a group gave no answer in time, if the node reaches `there` of `all` replicas, its own among them.
fn silence_here(group: GroupId, there: usize, all: usize) -> String {
    if 2 * there > all {
        return format!("request to {group} timed out");
    }
    format!("{group} has no quorum: {there} of its {all} nodes can be reached")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_a_quorum_is_not_called_slow() {
        let told = |there| silence_here(GroupId::Shard(2), there, 3);
        assert_eq!(told(1), "shard-2 has no quorum: 1 of its 3 nodes can be reached");
        assert_eq!(told(2), "request to shard-2 timed out");
    }
}
