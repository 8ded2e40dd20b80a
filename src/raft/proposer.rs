//! Puts requests into a group's log. One task per group turns all requests that wait at a moment into one log entry.
//!
//! Only a few entries are in flight at a time (`depth.rs`), and requests that arrive meanwhile make the next entry larger. This adaptive
//! batching causes no delay without load. If rounds are short, the next entry also waits for the clients that the last one has answered
//! (`linger.rs`).
//!
//! The sequencer (`txn/sequencer/`) decides which requests have to wait, and in which order the others go.

use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::error::ClientWriteError;
use openraft::impls::ProgressResponder;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::Raft;
use super::admission::Admission;
use super::clocks::Clocks;
use super::depth::Rounds;
use super::entry::Payload;
use super::group::{Group, GroupError};
use super::hibernation::Hibernation;
use super::linger::{Linger, Presence, Stage};
use super::options::GroupOptions;
use super::state::figures::Figures;
use super::state::shared::{Proposed, Shared};
use super::state::slow::Applied;
use super::waiter::Waiter;
use quorate_base::Millis;
use quorate_base::bounds::BATCH_REQUESTS_MAX;
use quorate_base::codec::{self, CodecError};
use quorate_base::limits::{BATCH_BYTES_MAX, ENTRY_BYTES_MAX};
use quorate_host::{elsewhere, random_u64};
use quorate_machine::{Batch, Body, Condition, Origin, Request, Room, Shard};
use quorate_txn::sequencer::{Hold, LockedReads, Sequenced, Sequencer, View};

/// A request for the log, and where its response goes.
pub(crate) struct Proposal {
    pub request: Request,
    pub answer: Waiter<Applied>,
    /// Counts the request as present for [`Linger`]. `None` if no client waits for it.
    pub presence: Option<Presence>,
}

impl Proposal {
    pub(crate) fn new(request: Request, answer: Waiter<Applied>, linger: &Arc<Linger>) -> Proposal {
        let presence = (!request.is_follow_up()).then(|| linger.note_request(clients(&request)));
        Proposal {
            request,
            answer,
            presence,
        }
    }
}

impl Sequenced for Proposal {
    fn request(&self) -> &Request {
        &self.request
    }

    fn request_mut(&mut self) -> &mut Request {
        &mut self.request
    }

    /// Adds the wait to the answer, for the slow log. Wrapping the callback here keeps that cost away from requests that are never held.
    fn has_waited(&mut self, hold: Hold, took: Duration) {
        if hold != Hold::Piggyback {
            let answer = std::mem::replace(&mut self.answer, Waiter::nobody());
            self.answer = answer.after(move |applied| applied.holds.push((hold, took)));
        }
    }
}

/// Estimates how many clients wait for a request. A batch of scripts counts once for each key that it has read, so the sum stays the same
/// however the scripts are divided into batches.
fn clients(request: &Request) -> usize {
    match &request.body {
        Body::Run { commands, .. } if request.is_joined() => commands.len(),
        Body::Run { terms, .. } => terms.conditions.iter().filter_map(Condition::key).count().max(1),
        _ => 1,
    }
}

/// The proposals of one log entry.
type EntryProposals = (Vec<Request>, Vec<Waiter<Applied>>, Option<Presence>);

pub(crate) struct Proposer {
    raft: Raft,
    shared: Arc<Shared>,
    clocks: Clocks,
    next_nonce: u64,
    locked_reads: watch::Receiver<LockedReads>,
    hibernation: Arc<Hibernation>,
    admission: Arc<dyn Admission>,
    linger: Arc<Linger>,
    rounds: Rounds,
    figures: Figures,
    sequencer: Sequencer<Proposal>,
}

struct Encoded {
    bytes: Result<Vec<u8>, CodecError>,
    /// The batch itself, if this replica may apply it without decoding the entry: see [`Request::leaves_nothing`].
    batch: Option<Batch>,
}

impl Encoded {
    fn of(batch: Batch) -> Encoded {
        Encoded {
            bytes: codec::encode(&batch),
            batch: batch
                .requests
                .iter()
                .all(Request::leaves_nothing)
                .then_some(batch),
        }
    }
}

/// The result of a log entry, and how long it took.
struct Ended {
    nonce: u64,
    took: Duration,
    result: Result<(), GroupError>,
}

impl Group {
    /// To be called when a blocked client has joined its queues. The follow-up that frees its key must not wait for an entry to piggyback on any longer.
    pub fn note_blocked_client(&self) {
        if self.peek(|machine| machine.as_shard().is_some_and(Shard::are_locks_awaited)) {
            self.inner.shared.lock_awaited.notify_one();
        }
    }
}

impl Proposer {
    /// Nonces start with the number of this process, so they differ from those of earlier ones.
    pub(crate) fn new(
        raft: Raft,
        shared: Arc<Shared>,
        locked_reads: watch::Receiver<LockedReads>,
        hibernation: Arc<Hibernation>,
        options: &GroupOptions,
    ) -> Proposer {
        Proposer {
            raft,
            shared,
            clocks: options.clocks.clone(),
            next_nonce: u64::from(options.boot) << 32,
            locked_reads,
            hibernation,
            admission: Arc::clone(&options.admission),
            linger: Arc::clone(&options.linger),
            rounds: Rounds::default(),
            figures: options.figures.clone(),
            sequencer: Sequencer::default(),
        }
    }

    /// Runs until all senders are dropped.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<Proposal>) {
        let mut waiting = Vec::new();
        let mut under_way = FuturesUnordered::new();
        let mut lacks_quorum = self.shared.lacks_quorum.subscribe();
        loop {
            // The sequencer sees only applied state. If its decision depends on that, no entry may be in flight that could still change it.
            let depth = if self.sequencer.depends_on_state() {
                1
            } else {
                self.rounds.depth()
            };
            // Without a quorum, the entries in flight don't end. Requests that queued behind them would run after the outage, even if their
            // clients have given up by then. So they go on to openraft, which refuses them.
            let free = under_way.len() < depth || *lacks_quorum.borrow_and_update();
            tokio::select! {
                biased;
                Some(Ended { nonce, took, result }) = under_way.next(), if !under_way.is_empty() => {
                    if result.is_ok() {
                        self.figures.committed(took);
                        self.rounds.note(took);
                    }
                    self.ended(nonce, result);
                    if under_way.is_empty() && depth == 1 {
                        take_queued(&mut queue, &mut waiting);
                        self.linger.for_clients(waiting.iter().map(|one| clients(&one.request)).sum(), took).await;
                    }
                    if waiting.is_empty() {
                        continue;
                    }
                }
                taken = queue.recv_many(&mut waiting, BATCH_REQUESTS_MAX.get()), if free => {
                    if taken == 0 {
                        return;
                    }
                }
                Ok(()) = lacks_quorum.changed(), if !free => continue,
                () = until(self.sequencer.wake_at().map(|at| self.shared.started + at)), if free => {}
                Ok(()) = self.locked_reads.changed(), if free && self.sequencer.depends_on_reads() => {}
                () = self.shared.turns.changed.notified(), if free && self.sequencer.depends_on_turns() => {}
                () = self.shared.lock_awaited.notified(), if free && self.sequencer.depends_on_blocked_clients() => {}
            }
            if !waiting.is_empty() {
                self.linger.until_quiet(Stage::Entries).await;
                take_queued(&mut queue, &mut waiting);
            }
            let is_full = self.sequence(&mut waiting);
            while !waiting.is_empty() {
                let batch = Self::take_apart(take_batch(&mut waiting));
                let outcome = self.propose(batch, is_full).await;
                under_way.extend(outcome);
            }
        }
    }

    /// Replaces the proposals that have arrived by those that go into the log now. Returns whether memory is full.
    fn sequence(&mut self, proposals: &mut Vec<Proposal>) -> bool {
        let (shared, admission) = (&*self.shared, &*self.admission);
        let (clock, now) = (self.clocks.now(), shared.steady());
        shared.with(|state| {
            for proposal in proposals.iter_mut() {
                if let (Body::Evict(keys), Some(shard)) =
                    (&mut proposal.request.body, state.machine.as_shard())
                {
                    shard.keyspace().keep_evictable(&admission.eviction(), keys);
                }
            }
            shared.turns.with(|turns| {
                let view = View {
                    machine: &state.machine,
                    now,
                    entry_time: shared.now_in(state, clock),
                    reads: &self.locked_reads.borrow_and_update(),
                    turns,
                    next_entry: self.next_nonce,
                };
                self.sequencer.examine(proposals.drain(..), view);
            });
        });
        let memory = |growths: &[u64]| admission.admit(shared.group, growths);
        self.sequencer
            .admit(proposals, (!admission.has_plenty(shared.group)).then_some(memory))
    }

    async fn propose(
        &mut self,
        (mut requests, mut waiters, present): EntryProposals,
        is_full: bool,
    ) -> Option<impl Future<Output = Ended> + use<>> {
        self.hibernation.wake();
        self.shared.pace.note_use();
        let nonce = self.next_nonce;
        self.next_nonce += 1;
        self.clocks.sure().await;
        let limits = [is_full.then_some(Body::Full), self.room_for(&requests)];
        for limit in limits.into_iter().flatten() {
            waiters.insert(0, Waiter::nobody());
            requests.insert(0, Request::anonymous(limit));
        }
        let time = self.time_of(&requests);
        let origin = Origin {
            node: self.shared.node,
            nonce,
        };
        let batch = Batch {
            origin,
            time,
            seed: random_u64(),
            requests,
        };
        let Encoded { bytes, batch } = if batch.is_long() {
            elsewhere(async move { Encoded::of(batch) }).await
        } else {
            Encoded::of(batch)
        };
        let bytes = match bytes {
            Ok(bytes) if bytes.len() <= ENTRY_BYTES_MAX => Bytes::from(bytes),
            other => {
                // No replica could apply such an entry.
                let why = other.map_or_else(|e| e.to_string(), |bytes| format!("{} bytes", bytes.len()));
                tracing::error!(group = %self.shared.group, "a batch cannot be an entry: {why}");
                for waiter in waiters {
                    waiter.send(Err(GroupError::Busy));
                }
                return None;
            }
        };
        self.figures.requests.add(waiters.len() as u64, 1);
        let proposed = Proposed::new(waiters, batch, present);
        // Registered before openraft gets the entry, since it may be applied before the call returns.
        self.shared.expect(nonce, proposed);
        let (responder, outcome) = ProgressResponder::complete_only();
        let began = Instant::now();
        let sent = self.raft.client_write_ff(Payload(bytes), Some(responder)).await;
        Some(async move {
            let result = match (sent, outcome.await) {
                (Err(fatal), _) => Err(GroupError::Stopped(fatal.to_string())),
                (Ok(()), Ok(Ok(_))) => Ok(()),
                (Ok(()), Ok(Err(ClientWriteError::ForwardToLeader(to)))) => {
                    Err(GroupError::NotLeader(to.leader_id))
                }
                // The entry may be in the log, and a later leader may commit it, so the caller must not assume that nothing happened.
                (Ok(()), Ok(Err(other))) => Err(GroupError::Unknown(other.to_string())),
                (Ok(()), Err(_)) => Err(GroupError::Unknown("the replica has stopped".into())),
            };
            Ended {
                nonce,
                took: began.elapsed(),
                result,
            }
        })
    }

    /// The memory limit to put in front of these requests, if they need one. It is logged so that all replicas refuse the same writes.
    fn room_for(&self, requests: &[Request]) -> Option<Body> {
        if !requests.iter().any(Request::needs_room) {
            return None;
        }
        let from = self
            .shared
            .with(|state| Some(state.machine.as_shard()?.used_memory()))?;
        let room = self.admission.room(self.shared.group);
        (room != Room::UNLIMITED).then_some(Body::Room { room, from })
    }

    /// The time of an entry with these requests. It is earlier than the clock only for a timed request, which is the last one.
    fn time_of(&self, requests: &[Request]) -> Millis {
        let timed = requests
            .last()
            .and_then(Request::at)
            .into_iter()
            .chain(self.sequencer.next_time());
        timed.fold(self.shared.now(self.clocks.now()), Millis::min)
    }

    fn take_apart(batch: Drain<'_, Proposal>) -> EntryProposals {
        let mut present: Option<Presence> = None;
        let (mut requests, mut waiters) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        for proposal in batch {
            requests.push(proposal.request);
            waiters.push(proposal.answer);
            match (&mut present, proposal.presence) {
                (Some(all), Some(one)) => all.add(one),
                (none @ None, one) => *none = one,
                (Some(_), None) => {}
            }
        }
        (requests, waiters, present)
    }

    fn ended(&self, nonce: u64, result: Result<(), GroupError>) {
        self.shared.turns.with(|turns| turns.entry_ended(nonce));
        // Waiters that were answered when the entry was applied are no longer registered. The others get an error.
        let error = result.err();
        for waiter in self.shared.give_up(nonce) {
            let skipped = || GroupError::Unknown("its log entry was skipped".into());
            waiter.send(Err(error.clone().unwrap_or_else(skipped)));
        }
    }
}

fn take_queued(queue: &mut mpsc::Receiver<Proposal>, waiting: &mut Vec<Proposal>) {
    while !BATCH_REQUESTS_MAX.is_reached(waiting.len())
        && let Ok(more) = queue.try_recv()
    {
        waiting.push(more);
    }
}

async fn until(end: Option<Instant>) {
    match end {
        Some(end) => tokio::time::sleep_until(end).await,
        None => std::future::pending().await,
    }
}

/// `waiting` keeps its memory for the next entry.
fn take_batch(waiting: &mut Vec<Proposal>) -> Drain<'_, Proposal> {
    let (mut bytes, mut is_timed, mut has_clients) = (0, false, false);
    let fitting = waiting.iter().take_while(|proposal| {
        let request = &proposal.request;
        // Only follow-ups share the entry of a timed request: the expiries that clients set must count from the present.
        let is_apart = is_timed || has_clients && request.at().is_some();
        let with_it = bytes + request.weight();
        // The first request always goes, or one above the limit would block the queue for ever.
        let fits = bytes == 0 || with_it <= BATCH_BYTES_MAX;
        (bytes, is_timed) = (with_it, request.at().is_some());
        has_clients |= !request.is_follow_up();
        fits && !is_apart
    });
    let count = fitting.count();
    waiting.drain(..count)
}
