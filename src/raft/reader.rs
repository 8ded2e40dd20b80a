//! Answers linearizable reads at the leader. One task per group confirms that this replica still leads, once for all reads that wait at
//! that moment. With a lease it needn't ask.
//!
//! ```text
//!  reads ─▶ a quorum confirms the leader ─▶ read index applied ─▶ machine.read ─┬─▶ Ready: answer
//!                                                                               ├─▶ Locked: read again after the next entry
//!                                                                               └─▶ Expired: log the expiry, read again
//! ```
//!
//! # Why reads are linearizable
//!
//! A read must show every write that was acknowledged, or shown to another read, before it began. It reads only applied state, so it shows
//! nothing that could be undone. Four things could still hide a write from it.
//!
//! 1. **Another leader.** This replica may have been deposed without knowing it. So after the read has arrived, it notes its commit index,
//!    the *read index*, and then asks whether a quorum still holds its vote (`confirm.rs`). A later leader needs the vote of one of them,
//!    so there was none when the index was noted. A read that arrives during a round waits for the next one, since the peers may have
//!    answered before it began. A lease gives the same assurance in advance (`lease/`).
//! 2. **Entries that are committed but not applied.** The read waits until the read index is applied. A new leader doesn't know the commit
//!    index until it has committed an entry of its own, so it takes the end of its log, which has all committed entries.
//! 3. **Transactions that are committed but still locked here.** Their clients are answered once all shards have prepared them, so the old
//!    value of a locked key may be outdated. The read waits for the locks that it finds at its first try. It passes a later lock only if it
//!    sees nothing that was written after it (`machine/read/waiting.rs`). If transactions keep overtaking it, it claims its keys
//!    (`claims.rs`).
//! 4. **Clocks.** If a read hid an expired key by this node's clock alone, a next leader with a slower clock would show it again. So the
//!    read waits until the expiry is logged.
//!
//! A read that waits needs no second confirmation, even if this replica is deposed meanwhile. Each state after the read index was the
//! newest committed one at some moment since the read began, and the read linearizes there. For the same reason a follower may answer once
//! it has applied the leader's read index (`follower.rs`).
//!
//! Not here: reads of several shards (`cluster/data_plane/executor/shards/reader.rs`), and the order of a pipeline's reads (`gateway/burst/shards.rs`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftState, ServerState};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::clocks::Clocks;
use super::confirm::{Confirmer, Leadership};
use super::follower::ReadIndex;
use super::format;
use super::group::GroupError;
use super::hibernation::Hibernation;
use super::lease::LeaseOptions;
use super::proposer::Proposal;
use super::state::shared::Shared;
use super::waiter::Waiter;
use super::{Raft, TypeConfig};
use quorate_base::bounds::GROUP_QUEUE_MAX;
use quorate_base::spent::micros;
use quorate_base::{Millis, Mutant, Spent, mutant};
use quorate_machine::{Body, Machine, Read, ReadOutcome, Request, Seen};
use quorate_txn::sequencer::{Claimant, LockedReads};

/// A read, and where its result goes.
pub(crate) struct Query {
    pub read: Read,
    pub answer: Waiter<Seen>,
}

/// A question to the leader's task.
pub(crate) enum Question {
    Read(Query),
    /// A follower needs a read index, to answer reads itself.
    Index(Waiter<ReadIndex>),
}

/// A read whose leader is confirmed. `asked` has the applied log index and the time when it was first tried. It waits for no later
/// expiries, of which there may always be some.
struct ConfirmedRead {
    query: Query,
    asked: Option<(u64, Millis)>,
    claimant: Option<Claimant>,
}

pub(crate) struct Reader {
    pub raft: Raft,
    pub hibernation: Arc<Hibernation>,
    pub shared: Arc<Shared>,
    pub clocks: Clocks,
    pub proposer: mpsc::Sender<Proposal>,
    /// Tells the proposer of the reads that wait for locks.
    pub locked: watch::Sender<LockedReads>,
    pub leases: LeaseOptions,
    pub confirmer: Confirmer,
    pub leadership: Leadership,
    /// How long a confirmation may take. After that, callers have to try another replica.
    pub timeout: Duration,
}

impl Reader {
    /// Runs until all senders are dropped.
    pub(crate) async fn run(self, mut queue: mpsc::Receiver<Question>) {
        let mut fresh = Vec::new();
        let mut waiting: Vec<ConfirmedRead> = Vec::new();
        let mut applied = self.shared.watch_applied();
        // Since when reads have been waiting for locks.
        let mut locked = None;
        loop {
            let (mut began, mut peers) = (None, Duration::ZERO);
            tokio::select! {
                biased;
                taken = queue.recv_many(&mut fresh, GROUP_QUEUE_MAX.get()) => {
                    if taken == 0 {
                        return;
                    }
                    applied.mark_unchanged();
                    began = Some(Instant::now());
                    peers = self.admit(&mut fresh, &mut waiting).await;
                }
                changed = applied.changed(), if !waiting.is_empty() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
            let free = Instant::now();
            waiting = self.serve(waiting).await;
            let queue = began.map_or(Duration::ZERO, |began| {
                free.duration_since(began).saturating_sub(peers)
            });
            let mut spent = Spent {
                queue: micros(queue),
                peers: micros(peers),
                run: micros(free.elapsed()),
                ..Spent::default()
            };
            if !waiting.is_empty() {
                locked.get_or_insert(free);
            } else if let Some(since) = locked.take() {
                spent.locks = micros(free.duration_since(since));
            }
            self.shared.slow.note(None, self.shared.group, "read", spent);
        }
    }

    /// Confirms the leader once for all `fresh` questions, and moves the reads among them to `waiting`. Returns how long the peers took.
    async fn admit(&self, fresh: &mut Vec<Question>, waiting: &mut Vec<ConfirmedRead>) -> Duration {
        self.hibernation.wake();
        self.shared.pace.note_use();
        let asked = Instant::now();
        self.clocks.sure().await;
        // Only reads rely on clocks. Transactions and moves of slots also ask for indexes.
        let is_of_data =
            |question: &Question| matches!(question, Question::Read(query) if query.read.is_of_data());
        let leased = fresh
            .iter()
            .all(is_of_data)
            .then(|| self.shared.leases.holding.read_index(&self.shared, &self.leases));
        let confirmed = self.confirm(leased.flatten()).await;
        let peers = asked.elapsed();
        let now = self.now();
        for question in fresh.drain(..) {
            match (question, &confirmed) {
                (Question::Read(query), Ok(_)) => waiting.push(ConfirmedRead {
                    query,
                    asked: None,
                    claimant: None,
                }),
                (Question::Read(query), Err(error)) => refuse(query, error),
                (Question::Index(answer), &Ok(index)) => answer.send(Ok(ReadIndex { index, now })),
                (Question::Index(answer), Err(error)) => answer.send(Err(error.clone())),
            }
        }
        peers
    }

    fn now(&self) -> Millis {
        self.shared.now(self.clocks.now())
    }

    fn believes_to_lead(&self) -> bool {
        self.raft.metrics().borrow_watched().current_leader == Some(self.shared.node)
    }

    /// Makes sure that this replica leads, and returns the read index: reads that began before the call must see the log up to there.
    /// `leased`: that index, if a lease tells it.
    async fn confirm(&self, leased: Option<u64>) -> Result<u64, GroupError> {
        if self.asks_nobody() {
            return Ok(self.shared.with(|state| state.applied.map_or(0, |id| id.index)));
        }
        let round = async {
            let index = match leased {
                Some(index) => index,
                None => self.with_quorum().await?,
            };
            let mut applied = self.shared.watch_applied();
            let ready = applied.wait_for(|&applied| applied >= index).await;
            ready
                .map(|_| index)
                .map_err(|_| GroupError::Stopped("the state is gone".into()))
        };
        tokio::time::timeout(self.timeout, round)
            .await
            .map_err(|_| GroupError::NotLeader(None))?
    }

    /// Whether a mutant answers reads without a confirmation.
    fn asks_nobody(&self) -> bool {
        if mutant::is(Mutant::ReadWithoutQuorum) {
            return self.believes_to_lead();
        }
        mutant::is(Mutant::ReadAnywhere)
    }

    /// Raft's read index, without a lease. The index is taken first: if a quorum still holds this leader's vote afterwards, it led at that
    /// moment.
    async fn with_quorum(&self) -> Result<u64, GroupError> {
        let (vote, index) = match self.leadership.settled() {
            Some(settled) => settled,
            None => self.vote_and_index().await?,
        };
        let members = self.shared.members.now();
        let confirmed = self.confirmer.confirm(self.shared.group, vote, members);
        confirmed
            .await
            .then_some(index)
            .ok_or(GroupError::NotLeader(None))
    }

    /// The vote by which this replica leads, and the commit index.
    async fn vote_and_index(&self) -> Result<(Bytes, u64), GroupError> {
        let me = self.shared.node;
        let leads = move |state: &RaftState<TypeConfig>| {
            let vote = *state.vote_ref();
            if state.server_state != ServerState::Leader || vote.leader_id.node_id != me || !vote.committed {
                let leader = vote.committed.then_some(vote.leader_id.node_id);
                return Err(GroupError::NotLeader(leader.filter(|&node| node != me)));
            }
            // Until a leader has committed an entry of its term, it doesn't know the commit index. Its last entry is an upper limit.
            let committed = state.cluster_committed().copied();
            let own = committed.filter(|id| id.leader_id == vote.leader_id);
            let index = own.or(state.log_ids.last().copied()).map_or(0, |id| id.index);
            Ok((vote, index))
        };
        let state = self.raft.with_raft_state(leads).await;
        let (vote, index) = state.map_err(|fatal| GroupError::Stopped(fatal.to_string()))??;
        let vote = format::encode(&vote).map_err(|e| GroupError::Stopped(e.to_string()))?;
        Ok((vote, index))
    }

    /// Answers the reads that can be answered, and returns those that have to wait for the next applied entry.
    async fn serve(&self, mut looked_at: Vec<ConfirmedRead>) -> Vec<ConfirmedRead> {
        self.shared.with(|state| {
            for waiting in &mut looked_at {
                state.machine.watch(&mut waiting.query.read);
            }
        });
        let (now, steady) = (self.now(), self.shared.steady());
        let is_long = |machine: &Machine, all: &Vec<ConfirmedRead>| {
            machine.takes_long(all.iter().map(|one| &one.query.read))
        };
        let look = move |machine: &Machine, applied, all| look(machine, applied, now, steady, all);
        let Looked {
            answers,
            mut waiting,
            expired,
            locked,
        } = self.shared.look(looked_at, is_long, look).await;
        // The state is unlocked again before the answers are sent, because other tasks need it.
        for (answer, seen) in answers {
            answer.send(Ok(seen));
        }
        self.locked.send_if_modified(|told| {
            let is_news = told.any != locked.any || !told.claims.is_empty();
            *told = locked;
            is_news
        });
        // A read may report a key as expired only once the log has passed that time (point 4 above). Applying the sweep wakes it again.
        if expired {
            let (answer, _) = oneshot::channel();
            let sweep = Proposal {
                request: Request::anonymous(Body::Sweep),
                answer: Waiter::Task(answer),
                presence: None,
            };
            if self.proposer.send(sweep).await.is_err() {
                waiting
                    .drain(..)
                    .for_each(|waiting| refuse(waiting.query, &GroupError::NotLeader(None)));
            }
        }
        waiting
    }
}

/// What remains after [`look`].
struct Looked {
    answers: Vec<(Waiter<Seen>, Seen)>,
    waiting: Vec<ConfirmedRead>,
    expired: bool,
    locked: LockedReads,
}

/// Answers the reads that the current state can answer.
fn look(
    machine: &Machine,
    applied: u64,
    now: Millis,
    steady: Duration,
    looked_at: Vec<ConfirmedRead>,
) -> Looked {
    let (mut waiting, mut answers) = (Vec::new(), Vec::with_capacity(looked_at.len()));
    let (mut expired, mut locked) = (false, LockedReads::default());
    machine.warm_for(looked_at.iter().map(|waiting| &waiting.query.read));
    for ConfirmedRead {
        query,
        asked,
        mut claimant,
    } in looked_at
    {
        if query.answer.is_closed() {
            continue;
        }
        // Keeps the index and time of the first try. Otherwise new locks and expiries could hold the read up for ever.
        let (asked, now) = asked.unwrap_or((applied, now));
        let outcome = machine.read(&query.read, now, asked);
        if let ReadOutcome::Ready(seen) = outcome {
            answers.push((query.answer, seen));
            continue;
        }
        expired |= outcome == ReadOutcome::Expired;
        if outcome == ReadOutcome::Locked {
            locked.any = true;
            claimant = claimant.or_else(|| Claimant::of(&query.read, applied, steady));
        }
        let claim = claimant
            .as_mut()
            .and_then(|it| it.claim(machine, applied, steady));
        locked.claims.extend(claim);
        waiting.push(ConfirmedRead {
            query,
            asked: Some((asked, now)),
            claimant,
        });
    }
    Looked {
        answers,
        waiting,
        expired,
        locked,
    }
}

fn refuse(query: Query, error: &GroupError) {
    query.answer.send(Err(error.clone()));
}
