//! Answers requests to the groups with a replica here. They come from other nodes and from this node's own router.
//! Proposals and reads, which make up the load, are answered here; the node's [`Service`](super::router::Service) answers the others.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use tokio::time::Instant;

use super::failpoints::Step;
use super::messages::{Envelope, Failure, PeerReply, PeerRequest};
use super::router::Router;
use super::steps::Followed;
use super::visits::Visited;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::slot::slot_of;
use quorate_base::{AttemptId, GroupId, NodeId, codec, gateway_of};
use quorate_host::elsewhere;
use quorate_machine::{Body, Command, Rank, Request, Response, Touches, in_commit_order};
use quorate_raft::{Applied, Group, GroupError, Responder, SlowSteps, WeakGroup};

impl Router {
    /// Answers a request to group `id`. Most requests are for the leader; other replicas answer
    /// [`Failure::NotLeader`].
    pub async fn answer(&self, id: GroupId, request: PeerRequest) -> PeerReply {
        match (request, self.group(id)) {
            (PeerRequest::Propose(request), Some(group)) => {
                self.note_write(&group, &request, self.inner.me);
                let followed = Followed::begin(id, &request, self.slow_steps());
                let (step, vote) = (Step::of(&request), voted_on(&request, &group));
                step.asked();
                let answer = group.propose_timed(request).await;
                step.applied();
                followed.end(&answer);
                reply_of(answer.map(|applied| with_messages(applied, vote)))
            }
            (PeerRequest::Read(read), Some(group)) => reply_of(group.read(read).await.map(PeerReply::Seen)),
            (PeerRequest::Propose(_) | PeerRequest::Read(_), None) => self.not_here(id),
            (request, _) => self.inner.service.answer(self, id, request).await,
        }
    }

    /// The answer to a request for a group without a replica on this node.
    #[must_use]
    pub(crate) fn not_here(&self, group: GroupId) -> PeerReply {
        let first = self.inner.map.replicas(group).first().copied();
        PeerReply::Failed(Failure::NotLeader(first))
    }

    /// Proposes to the replica here, without a task that waits. If it doesn't lead, or the proposal fails, `then`
    /// gets `None` and has to send the request another way.
    pub(crate) fn propose_here(
        &self,
        group: GroupId,
        request: Request,
        then: impl FnOnce(Option<PeerReply>) + Send + 'static,
    ) {
        match self.inner.groups.get(group).filter(Group::is_leader) {
            Some(group) => {
                self.note_write(&group, &request, self.inner.me);
                propose_then(&group, request, self.slow_steps(), |answer| then(answer.ok()));
            }
            None => then(None),
        }
    }

    /// Counts a client's write, because leadership follows the writes. A prepare comes from a coordinator, so only its id shows the gateway.
    fn note_write(&self, group: &Group, request: &Request, from: NodeId) {
        let (gateway, commands) = match &request.body {
            Body::Run { commands, .. } => (from, &commands[..]),
            Body::Prepare(prepare) => match gateway_of(prepare.attempt.txn.session) {
                Some((gateway, _)) => (gateway, &prepare.commands[..]),
                None => return,
            },
            _ => return,
        };
        self.note_commands(group.id(), gateway, commands.iter());
    }

    pub(super) fn note_commands<'a>(
        &self,
        group: GroupId,
        gateway: NodeId,
        commands: impl Iterator<Item = &'a Command>,
    ) {
        let writers = &self.inner.writers;
        writers.note(group, gateway, commands, |command| match command.touches() {
            Touches::Keys(keys) => keys.first().map(|key| slot_of(key)),
            Touches::Everything | Touches::Shard(_) => None,
        });
    }

    /// Answers an encoded request of another node. The frequent kinds are answered from a callback, the others
    /// from a task.
    pub(crate) fn answer_encoded(&self, from: NodeId, message: &Bytes, responder: Responder) {
        let Envelope::<PeerRequest> { group, ask } = match codec::decode_shared(message) {
            Ok(envelope) => envelope,
            Err(e) => {
                // It may contain a command that came with a later release.
                let failure =
                    Failure::NoRoom(format!("node {} can't decode the request: {e}", self.inner.me));
                return respond(&responder, PeerReply::Failed(failure));
            }
        };
        // A large message may have caused the stall, and would do so each time that it is sent.
        if ask.is_for_callers()
            && message.len() < LARGE_BYTES
            && self.stalls().recent(Instant::now()).is_some()
        {
            // It may have waited in the socket for long. The sender repeats it if its client is still there.
            let again = match ask {
                PeerRequest::Job(..) => PeerReply::Visited(Visited::RETURNED),
                _ => PeerReply::Failed(Failure::Busy),
            };
            return respond(&responder, again);
        }
        match (ask, self.inner.groups.get(group)) {
            (PeerRequest::Propose(request), Some(group)) => {
                self.note_write(&group, &request, from);
                propose_then(&group, request, self.slow_steps(), move |answer| {
                    respond(&responder, reply_of(answer));
                });
            }
            (PeerRequest::Read(read), Some(group)) => {
                group.read_then(read, move |answer| {
                    respond(&responder, reply_of(answer.map(PeerReply::Seen)));
                });
            }
            (PeerRequest::Bundle(requests), Some(group)) => {
                self.answer_bundle(&group, from, requests, responder);
            }
            (mut ask, _) => {
                // The request may wait for long, and would keep the whole message in memory.
                ask.detach();
                let router = self.clone();
                let mut answering =
                    Box::pin(async move { respond(&responder, router.answer(group, ask).await) });
                // The first step runs at once, in the order of the messages: published messages stay in order, and a
                // client's `Leave` doesn't overtake its `Wait`.
                if (&mut answering).now_or_never().is_none() {
                    quorate_host::spawn(answering);
                }
            }
        }
    }
}

fn propose_then(
    group: &Group,
    request: Request,
    slow: &Arc<SlowSteps>,
    then: impl FnOnce(Result<PeerReply, GroupError>) + Send + 'static,
) {
    let followed = Followed::begin(group.id(), &request, slow);
    let step = Step::of(&request);
    let vote = voted_on(&request, group);
    step.asked();
    group.propose_then(request, move |answer| {
        step.applied();
        followed.end(&answer);
        then(answer.map(|applied| with_messages(applied, vote)));
    });
}

/// The attempt for which a request asks a participant's vote, and that participant.
fn voted_on(request: &Request, group: &Group) -> Option<(AttemptId, WeakGroup)> {
    match &request.body {
        Body::Prepare(prepare) => Some((prepare.attempt, group.downgrade())),
        Body::Inquire { attempt, .. } => Some((*attempt, group.downgrade())),
        _ => None,
    }
}

/// The reply with a response. If that is the vote of a group on an attempt, the attempt's messages go with it.
fn with_messages(applied: Applied, vote: Option<(AttemptId, WeakGroup)>) -> PeerReply {
    let vote = vote.filter(|_| applied.may_have_messages);
    let messages = vote.and_then(|(attempt, group)| {
        group
            .upgrade()?
            .interest(|interest, _| interest.notices.of_vote(attempt))
    });
    match (applied.response, messages) {
        (Response::Vote(vote), Some(messages)) if !messages.is_empty() => match messages[0].0 {
            // Without segments, the coordinator may be of a release that knows no ranks.
            Rank::MAX => PeerReply::Vote(vote, in_commit_order([messages])),
            _ => PeerReply::RankedVote(vote, messages),
        },
        (response, _) => PeerReply::Response(response),
    }
}

/// Encodes an answer and sends it. For a large one another thread does so, since that takes long.
pub(super) fn respond(responder: &Responder, reply: PeerReply) {
    if reply.weight() > LARGE_BYTES {
        let responder = responder.clone();
        quorate_host::spawn(elsewhere(async move { send(&responder, &reply) }));
    } else {
        send(responder, &reply);
    }
}

fn send(responder: &Responder, reply: &PeerReply) {
    match codec::encode(reply) {
        Ok(bytes) => responder.send(bytes.into()),
        Err(e) => tracing::error!("an answer cannot be encoded: {e}"),
    }
}

/// The reply for a result of a group.
pub(crate) fn reply_of(result: Result<PeerReply, GroupError>) -> PeerReply {
    result.unwrap_or_else(|error| PeerReply::Failed(error.into()))
}
