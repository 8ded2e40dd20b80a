//! Sends the requests of a bundle to their group, and answers the bundles of other nodes. `executor/shards/bundles.rs` forms them.
//!
//! ```text
//!  bundle ─▶ one look at the route ─┬─ the replica here ────────────────────────────────────▶ answers, by position ─▶ seats
//!                                   └─ one message ─▶ the leader's replica ─▶ answers, as many as have ended together ─┘
//! ```
//!
//! A *bundle* is the requests for one shard that have reached this node together, and a *seat* is where one of them awaits its answer. A
//! bundle is only a first try. Its requests stay apart in the group's queue and log, each with its own number, so one that is held or waits
//! for a lock delays no other. One that fails or is slow is retried by itself ([`Router::go_on`]).

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, select};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::caller::UNWATCHED;
use super::incoming::respond;
use super::lazy_timeout::if_quick;
use super::leader_calls::{TRY, decoded, encode_request};
use super::messages::{Bundled, BundledReply, Failure, PeerReply, PeerRequest};
use super::readers::is_plain;
use super::router::Router;
use super::seats::Seats;
use super::steps;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::{GroupId, NodeId, RequestId};
use quorate_machine::Seen;
use quorate_raft::{AnswerParts, Answers, Applied, Group, GroupError, Responder, SlowSteps};

/// After this time, reads that a follower hasn't answered go to the leader.
const FOLLOWER_ANSWERS: Duration = Duration::from_millis(250);

/// Requests for another node, with their positions.
type Away = (Vec<usize>, Vec<Bundled>);

/// Where the local replica's replies go: to the [`Seats`] of this node's clients, or to an [`Outbox`] for another node.
trait Destination: Send + Sync + 'static {
    fn take(&self, at: usize, reply: BundledReply);

    fn is_closed(&self, at: usize) -> bool;
}

/// The reply callback for the requests of a bundle that were handed to the local replica.
struct Handed<D> {
    group: GroupId,
    at: Instant,
    /// The numbers of the writes, by position.
    ids: Vec<Option<RequestId>>,
    slow: Arc<SlowSteps>,
    to: Arc<D>,
}

impl<D: Destination> Answers<Applied> for Handed<D> {
    fn answer(&self, at: usize, answer: Result<Applied, GroupError>) {
        if let Some(id) = self.ids[at] {
            steps::end_run(self.group, id, self.at, &self.slow, &answer);
        }
        let reply = answer.map(|applied| BundledReply::Response(applied.response));
        self.to.take(
            at,
            reply.unwrap_or_else(|error| BundledReply::Failed(error.into())),
        );
    }

    fn is_closed(&self, at: usize) -> bool {
        self.to.is_closed(at)
    }
}

impl<D: Destination> Answers<Seen> for Handed<D> {
    fn answer(&self, at: usize, answer: Result<Seen, GroupError>) {
        let reply = answer.map_or_else(|error| BundledReply::Failed(error.into()), BundledReply::Seen);
        self.to.take(at, reply);
    }

    fn is_closed(&self, at: usize) -> bool {
        self.to.is_closed(at)
    }
}

impl Destination for Seats {
    fn take(&self, at: usize, reply: BundledReply) {
        let answer = match reply {
            BundledReply::Response(response) => Ok(PeerReply::Response(response)),
            BundledReply::Seen(seen) => Ok(PeerReply::Seen(seen)),
            BundledReply::Failed(failure) => Err((failure, true)),
        };
        self.answer(at, answer);
    }

    fn is_closed(&self, at: usize) -> bool {
        !self.waits(at)
    }
}

/// Collects the replies for another node, so that those of one log entry share a message.
struct Outbox {
    me: Weak<Outbox>,
    responder: Responder,
    state: Mutex<Collected>,
}

#[derive(Default)]
struct Collected {
    replies: Vec<(u32, BundledReply)>,
    bytes: usize,
    /// How many requests have no reply yet.
    open: usize,
    is_flush_due: bool,
}

impl Outbox {
    fn flush(&self) {
        let mut state = self.state.lock();
        let replies = std::mem::take(&mut state.replies);
        (state.bytes, state.is_flush_due) = (0, false);
        drop(state);
        if !replies.is_empty() {
            respond(&self.responder, PeerReply::Bundled(replies));
        }
    }
}

impl Destination for Outbox {
    fn take(&self, at: usize, reply: BundledReply) {
        let (at, bytes) = (u32::try_from(at).unwrap_or(u32::MAX), reply.weight());
        let mut state = self.state.lock();
        state.open -= 1;
        // A large reply is sent by itself, since several together might exceed the size limit of a message.
        let alone = if state.bytes + bytes > LARGE_BYTES {
            Some(reply)
        } else {
            state.bytes += bytes;
            state.replies.push((at, reply));
            None
        };
        let is_last = state.open == 0;
        let needs_task = !is_last && !std::mem::replace(&mut state.is_flush_due, true);
        drop(state);
        if let Some(reply) = alone {
            respond(&self.responder, PeerReply::Bundled(vec![(at, reply)]));
        }
        if is_last {
            self.flush();
        } else if needs_task && let Some(outbox) = self.me.upgrade() {
            // Don't wait for the last reply, which may be behind a lock. The task runs after the other replies of this log entry are in.
            quorate_host::spawn_unless_ending(async move { outbox.flush() });
        }
    }

    fn is_closed(&self, _: usize) -> bool {
        false
    }
}

impl Router {
    /// Sends each request once, and returns when none of them waits at its seat any more.
    pub(crate) async fn send_bundle(&self, group: GroupId, requests: Vec<Bundled>, seats: Arc<Seats>) {
        let (leader, me) = (self.leader(group), self.me());
        let (replica, follower) = (self.group(group), self.current_follower(group, leader));
        let node_for = |request: &Bundled| match (request, &follower) {
            (Bundled::Read(read), Some(follower)) if Router::can_answer(follower, read) => me,
            _ => leader,
        };
        let nodes: Vec<NodeId> = requests.iter().map(node_for).collect();
        let sent_at = Instant::now();
        seats.note_sent(sent_at, nodes.iter().copied());
        let may_follow = |request: &Bundled| matches!(request, Bundled::Read(read) if is_plain(read));
        let has_reads = replica.is_none() && requests.iter().any(may_follow);
        let reader = has_reads.then(|| self.readers().take(group, sent_at));
        let reader = reader.flatten().filter(|reader| *reader != leader);
        let (mut here, mut away, mut followed) = (Vec::new(), Away::default(), Away::default());
        for (at, request) in requests.into_iter().enumerate() {
            if reader.is_some() && may_follow(&request) {
                followed.extend([(at, request)]);
            } else if nodes[at] != me {
                away.extend([(at, request)]);
            } else if replica.is_some() {
                here.reserve_exact(nodes.len() - at);
                here.push((at, request));
            } else {
                seats.send_back(at);
            }
        }
        if let Some(replica) = replica.filter(|_| !here.is_empty()) {
            self.hand_over(&replica, me, here, Arc::clone(&seats));
        }
        let forwarding = pin!(async {
            let following = self.ask_follower(reader.unwrap_or(leader), group, followed, &seats);
            join(self.forward(leader, group, away, &seats), following).await;
            // Requests at the local replica may still be waiting, so only `emptied` ends the `select`.
            std::future::pending::<()>().await;
        });
        let mut ended = select(seats.emptied(), forwarding);
        // One timer for all. It wakes the requests whose client has given up or whose deadline is near, and after `TRY` all others.
        let mut look = sent_at + UNWATCHED;
        while if_quick(&mut ended, || look).await.is_none() {
            look = Instant::now() + UNWATCHED;
            seats.tell_slow(Some(look).filter(|look| *look < sent_at + TRY));
        }
    }

    /// Sends requests to another node, and passes its answers to the seats at these positions.
    async fn forward(&self, node: NodeId, group: GroupId, (positions, requests): Away, seats: &Seats) {
        let Some(mut parts) = self.call_with(node, group, requests) else {
            // Nothing was sent. Each request is retried by itself, and gets its own error if the cause persists.
            return positions.into_iter().for_each(|at| seats.send_back(at));
        };
        let why = loop {
            let reply = match parts.next().await {
                Ok(part) => decoded(part).await,
                Err(e) => break e.to_string(),
            };
            match reply {
                Ok(PeerReply::Bundled(replies)) => {
                    if replies
                        .iter()
                        .any(|(_, reply)| !matches!(reply, BundledReply::Failed(_)))
                    {
                        self.remember(group, node);
                    }
                    for (at, reply) in replies {
                        positions
                            .get(at as usize)
                            .into_iter()
                            .zip([reply])
                            .for_each(|(&at, reply)| seats.take(at, reply));
                    }
                }
                // The node has refused the whole bundle, and run none of it. One request may be the cause, such as one that the node can't
                // decode, so each is retried by itself.
                Ok(_) => return positions.into_iter().for_each(|at| seats.send_back(at)),
                Err(e) => break e.to_string(),
            }
        };
        // The message may have arrived, so the requests that still have no answer are in doubt. The others ignore this.
        for at in positions {
            seats.answer(at, Err((Failure::Unknown(why.clone()), true)));
        }
    }

    /// Sends reads to a follower. Those that it doesn't answer soon go to the leader by themselves, which is safe since they have no effect.
    async fn ask_follower(&self, node: NodeId, group: GroupId, (positions, reads): Away, seats: &Seats) {
        if positions.is_empty() {
            return;
        }
        let (mut open, mut answered) = (positions.len(), 0);
        let asking = async {
            let mut parts = self.call_with(node, group, reads)?;
            while open > 0 {
                let PeerReply::Bundled(replies) = decoded(parts.next().await.ok()?).await.ok()? else {
                    return None;
                };
                open = open.checked_sub(replies.len())?;
                let seen = replies
                    .iter()
                    .filter(|(_, reply)| matches!(reply, BundledReply::Seen(_)));
                answered += seen.count();
                for (at, reply) in replies {
                    match (*positions.get(at as usize)?, reply) {
                        (at, reply @ BundledReply::Seen(_)) => seats.take(at, reply),
                        (at, _) => seats.send_back(at),
                    }
                }
            }
            Some(())
        };
        let has_ended = timeout(FOLLOWER_ANSWERS, asking).await == Ok(Some(()));
        self.readers()
            .note(group, positions.len(), has_ended.then_some(answered));
        if !has_ended {
            for at in positions {
                seats.send_back(at);
            }
        }
    }

    /// `None`: nothing was sent.
    fn call_with(&self, node: NodeId, group: GroupId, requests: Vec<Bundled>) -> Option<AnswerParts> {
        let count = Some(requests.len()).filter(|count| *count > 0)?;
        let bundle = PeerRequest::Bundle(requests);
        let message = Bytes::from(encode_request(group, &bundle).ok()?);
        let links = &self.inner.links;
        links
            .service_in_parts(node, bundle.since(), group, message, count)
            .ok()
    }

    /// Answers a bundle that has come from another node.
    pub(super) fn answer_bundle(
        &self,
        replica: &Group,
        from: NodeId,
        requests: Vec<Bundled>,
        responder: Responder,
    ) {
        let outbox = Arc::new_cyclic(|me| Outbox {
            me: Weak::clone(me),
            responder,
            state: Mutex::new(Collected {
                open: requests.len(),
                ..Collected::default()
            }),
        });
        self.hand_over(replica, from, requests.into_iter().enumerate().collect(), outbox);
    }

    /// Gives requests with their positions to the replica here. They have come from the clients of `gateway`.
    fn hand_over<D: Destination>(
        &self,
        replica: &Group,
        gateway: NodeId,
        requests: Vec<(usize, Bundled)>,
        to: Arc<D>,
    ) {
        let writes = requests.iter().filter_map(|(at, request)| match request {
            Bundled::Write(request) => Some((*at, request)),
            Bundled::Read(_) => None,
        });
        let mut ids = vec![None; requests.last().map_or(0, |(at, _)| at + 1)];
        writes.clone().for_each(|(at, request)| ids[at] = request.id);
        self.note_commands(
            replica.id(),
            gateway,
            writes.flat_map(|(_, request)| request.commands()),
        );
        let handed = Arc::new(Handed {
            group: replica.id(),
            at: Instant::now(),
            ids,
            slow: Arc::clone(self.slow_steps()),
            to,
        });
        let (written, read): (Arc<dyn Answers<Applied>>, Arc<dyn Answers<Seen>>) = (handed.clone(), handed);
        let as_follower = gateway == self.me() && self.reads_as_follower(replica);
        for (at, request) in requests {
            match request {
                Bundled::Write(request) => replica.propose_at(request, &written, at),
                Bundled::Read(one) => replica.read_at(one, as_follower, &read, at),
            }
        }
    }
}
