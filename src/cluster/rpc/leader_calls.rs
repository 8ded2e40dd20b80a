//! Sends requests to a group's leader, on this node or over a link, and retries until the deadline.
//!
//! Retries are safe because requests are idempotent: each has an id that the group remembers, or belongs to an
//! attempt that counts only once. When the deadline is over, the error says whether any try may have been executed.
//! The retries of a write also end when its client has given up (`caller.rs`).

use std::borrow::Cow;
use std::pin::pin;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{Either, join_all};
use tokio::time::Instant;

use super::caller::{ABANDONED, Callers, UNWATCHED};
use super::messages::{Envelope, Failure, PeerReply, PeerRequest, TryResult};
use super::router::Router;
use super::search::Search;
use super::seats::{Arrival, Seat};
use quorate_base::codec::CodecError;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::{GroupId, NodeId, codec};
use quorate_host::{BoxFuture, elsewhere};
use quorate_raft::GroupError;

/// Pause after a try that found no leader. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Time for one try, in addition to the time that its commands need. Then another member is asked.
pub(super) const TRY: Duration = Duration::from_secs(2);

static NOBODY: LazyLock<Callers> = LazyLock::new(Callers::default);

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
    /// The error after a refusal that no retry would change. `is_open`: an earlier try may have been executed, which this doesn't undo.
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

impl Router {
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
        if let PeerRequest::Read(read) = ask
            && let Some(seen) = self.read_under_lease(group, read)
        {
            return Ok(PeerReply::Seen(seen));
        }
        let asked = self.ask_for(&NOBODY, group, ask, deadline).await;
        asked.map(|(reply, _)| reply)
    }

    /// As [`Router::ask`], for callers who may give up. Also returns whether an earlier try may have been executed.
    ///
    /// # Errors
    /// [`RouteError`].
    pub(crate) fn ask_for<'a>(
        &'a self,
        callers: &'a Callers,
        group: GroupId,
        ask: &'a PeerRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(PeerReply, bool), RouteError>> {
        // Boxed, or this large future would be inlined in each caller's and copied with it, even for a read under a lease.
        Box::pin(self.keep_asking(callers, group, ask, deadline, None))
    }

    /// As [`Router::ask_for`], for a request whose first try was in a bundle (`bundles.rs`). If that try was sent, its answer goes through
    /// the retry loop like any other, so that a failure which leaves it in doubt is not forgotten.
    ///
    /// # Errors
    /// [`RouteError`].
    pub(crate) fn go_on<'a>(
        &'a self,
        callers: &'a Callers,
        group: GroupId,
        ask: &'a PeerRequest,
        deadline: Instant,
        (seat, arrival): (Seat, Arrival),
    ) -> BoxFuture<'a, Result<(PeerReply, bool), RouteError>> {
        let (node, sent_at) = seat.sent();
        let first: Option<BoxFuture<'_, _>> = match arrival {
            Arrival::Returned => None,
            Arrival::Answered(answer) => Some(Box::pin(std::future::ready(answer))),
            // Still in flight, so keep waiting. If the bundle returns it unexecuted after all, `Busy` makes the loop send it again.
            Arrival::Slow => Some(Box::pin(
                seat.late_answer()
                    .map(|answer| answer.unwrap_or(Err((Failure::Busy, false)))),
            )),
        };
        Box::pin(self.keep_asking(
            callers,
            group,
            ask,
            deadline,
            first.map(|first| (node, sent_at, first)),
        ))
    }

    /// The retry loop. A write is not sent again once a caller has given up, since it could overtake that client's later writes. `begun` is
    /// a try that was already sent, with its node and time. It may have been executed, so it is looked at even then.
    async fn keep_asking(
        &self,
        callers: &Callers,
        group: GroupId,
        ask: &PeerRequest,
        deadline: Instant,
        begun: Option<(NodeId, Instant, BoxFuture<'_, TryResult>)>,
    ) -> Result<(PeerReply, bool), RouteError> {
        let (mut open, mut last) = (None, Cow::Borrowed("no leader is known"));
        let (mut pause, mut search) = (PAUSE_MIN, Search::default());
        let (mut target, mut begun, mut unwatched) = match begun {
            Some((node, at, begun)) => (node, Some((at, begun)), Duration::ZERO),
            None => (self.first_target(group, ask), None, UNWATCHED),
        };
        let mut timeout = TRY + ask.time();
        while begun.is_some() || !(ask.is_for_callers() && callers.are_abandoned()) {
            let now = begun.as_ref().map_or_else(Instant::now, |(at, _)| *at);
            let limit = deadline.min(now + timeout);
            let watched_from = limit.min(now + std::mem::take(&mut unwatched));
            let earlier = begun.take().map(|(_, begun)| Either::Right(begun));
            let tried = earlier.unwrap_or_else(|| Either::Left(self.try_node(target, group, ask)));
            let answer = callers.await_try(ask, pin!(tried), watched_from, limit).await;
            let (failure, sent) = match answer {
                Ok(Ok(reply)) if target == self.inner.me => return Ok((reply, open.is_some())),
                Ok(Ok(reply)) => {
                    self.remember(group, target);
                    return Ok((reply, open.is_some()));
                }
                Ok(Err(failed)) => failed,
                Err(_) => {
                    callers.note_outage();
                    timeout = ask.time_after(timeout);
                    // A timeout proves nothing: the try may have been executed, so it counts as sent.
                    (Failure::Unknown(self.silence(group, target)), true)
                }
            };
            let is_overdue = Instant::now() >= deadline;
            let hint = match self.error_of(failure, ask, limit).await {
                // `Busy` promises that nothing was executed, so it is returned only if no earlier try is in doubt.
                GroupError::Busy if open.is_none() && is_overdue => return Err(RouteError::Busy),
                GroupError::Busy => Some(target),
                error @ (GroupError::NotFinal | GroupError::NoRoom(_)) => {
                    return Err(RouteError::refused(open.is_some(), &error));
                }
                GroupError::NotLeader(hint) => hint.filter(|&node| node != target && search.follows_hint()),
                GroupError::Unknown(why) | GroupError::Stopped(why) => {
                    self.unanswered().add(u64::from(sent && ask.is_for_callers()));
                    // Once a try is in doubt, it stays so: no later failure shows that it wasn't executed.
                    open = sent.then(|| why.clone()).or(open);
                    last = why.into();
                    None
                }
            };
            if let Some(why) = self.gives_up(group, deadline, &last).await {
                return Err(RouteError::after(open, why));
            }
            target = match hint {
                Some(node) if node != target => node,
                hint => {
                    let elected = self.pause(callers, group, deadline, &mut pause).await;
                    elected
                        .or(hint)
                        .unwrap_or_else(|| self.next(group, target, &mut search))
                }
            };
        }
        // A request of several callers is split and tried again, so each abandoned write is counted then.
        self.abandoned().add(callers.only().is_some().into());
        Err(RouteError::after(open, ABANDONED.into()))
    }

    /// Just after a start or an upgrade, a group may refuse a request only because it has yet to adopt the cluster's feature version. That
    /// passes, so it counts as `Busy`, not as a permanent refusal.
    async fn error_of(&self, failure: Failure, ask: &PeerRequest, limit: Instant) -> GroupError {
        match GroupError::from(failure) {
            GroupError::NotFinal if self.follows_soon(ask, limit).await => GroupError::Busy,
            error => error,
        }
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

    /// Waits for the `pause`, and doubles it. Ends early if the replica here learns of a new leader, and returns that.
    async fn pause(
        &self,
        callers: &Callers,
        group: GroupId,
        deadline: Instant,
        pause: &mut Duration,
    ) -> Option<NodeId> {
        let limit = deadline.min(Instant::now() + *pause);
        *pause = (*pause * 2).min(PAUSE_MAX);
        // An outage abandons the writes of clients that have hung up. With all replicas reachable, this is probably only a leadership
        // transfer, which healthy clusters have too, and must not drop such writes.
        if !self
            .inner
            .map
            .replicas(group)
            .iter()
            .all(|&node| self.is_reachable(node))
        {
            callers.note_outage();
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

    /// Sends a request that is for a node as a whole, once. `None`: no answer in time.
    pub(crate) async fn ask_node(
        &self,
        node: NodeId,
        ask: &PeerRequest,
        limit: Instant,
    ) -> Option<PeerReply> {
        // Each message names a group, which the receiver of such a request ignores.
        self.ask_member(node, GroupId::Coordinator(0), ask, limit).await
    }

    /// As [`Router::ask_node`], to several nodes at once. Returns the replies of those that have answered.
    pub(crate) async fn ask_nodes(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        ask: &PeerRequest,
        limit: Instant,
    ) -> Vec<(NodeId, PeerReply)> {
        let asked = nodes
            .into_iter()
            .map(|node| async move { Some((node, self.ask_node(node, ask, limit).await?)) });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Sends a request once. The flag of a failure is false if the request can't have reached a leader, so that it is not in doubt.
    pub(crate) async fn try_node(&self, node: NodeId, group: GroupId, ask: &PeerRequest) -> TryResult {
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
pub(super) fn encode_request(group: GroupId, ask: &PeerRequest) -> Result<Vec<u8>, CodecError> {
    codec::encode(&Envelope { group, ask })
}

#[inline(never)]
fn decode_reply(answer: &[u8]) -> Result<PeerReply, CodecError> {
    codec::decode(answer)
}

/// Decodes an answer; a large one in another thread, since that takes long.
pub(super) async fn decoded(answer: Bytes) -> Result<PeerReply, CodecError> {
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
