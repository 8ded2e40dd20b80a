//! Answers linearizable reads at a follower. One task per group asks the leader for a read index, once for all reads that wait at that
//! moment, and then answers them from this node's memory. (Ongaro, "Consensus: Bridging Theory and Practice", 2014, section 6.4.)
//!
//! ```text
//!  reads ─▶ leader: a read index, confirmed by a quorum, and its clock
//!        ─▶ applied here up to the index, and no lock or expiry in the way? ─┬─▶ yes: answer from this replica
//!                                                                            └─▶ no: the caller has to ask the leader
//! ```
//!
//! This saves sending each read to the leader and its reply back. A follower learns a few milliseconds late what is committed, so reads
//! of a group that is being written go to its leader ([`Group::seems_current`](super::Group)).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::group::GroupError;
use super::links::link::Links;
use super::links::wire::{Call, Return};
use super::reader::Query;
use super::state::shared::Shared;
use super::waiter::Waiter;
use quorate_base::bounds::GROUP_QUEUE_MAX;
use quorate_base::limits::SMALL_VALUES_BYTES;
use quorate_base::spent::micros;
use quorate_base::{Millis, Mutant, NodeId, Spent, mutant};
use quorate_machine::{Machine, Read, ReadOutcome, Seen};
use quorate_storage::Journal;

/// How long a read of large values waits for this replica to catch up. Followers learn within a few milliseconds what is committed.
const CATCH_UP: Duration = Duration::from_millis(200);

/// What a read at a follower must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadIndex {
    /// All log entries up to this index.
    pub index: u64,
    /// The leader's time. Keys that have expired by then are absent.
    pub now: Millis,
}

pub(crate) struct FollowerReader {
    pub links: Links,
    pub shared: Arc<Shared>,
    pub journal: Journal,
    pub leader: Arc<Mutex<(Option<NodeId>, u64)>>,
    /// How long the leader may take to answer. After that, callers have to try another replica.
    pub timeout: Duration,
}

impl FollowerReader {
    /// Starts the task, which runs until all senders are dropped.
    pub(crate) fn start(self) -> mpsc::Sender<Query> {
        let (queries, queue) = mpsc::channel(GROUP_QUEUE_MAX.get());
        quorate_host::spawn(self.run(queue));
        queries
    }

    async fn run(self, mut queue: mpsc::Receiver<Query>) {
        let mut waiting = Vec::new();
        while queue.recv_many(&mut waiting, GROUP_QUEUE_MAX.get()).await > 0 {
            let (leader, asked) = (self.leader.lock().0, Instant::now());
            let told = match leader {
                Some(leader) => self.ask(leader).await,
                None => None,
            };
            let peers = asked.elapsed();
            // Another leader may have been elected in the meantime.
            let leader = self.leader.lock().0;
            if let Some(told) = told.filter(|told| told.index > self.applied()) {
                self.put_off(&mut waiting, told);
            }
            let is_long =
                |machine: &Machine, all: &Vec<Query>| machine.takes_long(all.iter().map(|one| &one.read));
            let look = move |machine: &Machine, applied, all| look(machine, applied, all, told);
            // The state is unlocked again before the answers are sent, because other tasks need it.
            for (answer, outcome) in self
                .shared
                .look(std::mem::take(&mut waiting), is_long, look)
                .await
            {
                send(answer, outcome, leader);
            }
            let spent = Spent {
                peers: micros(peers),
                run: micros(asked.elapsed().saturating_sub(peers)),
                ..Spent::default()
            };
            self.shared.slow.note(None, self.shared.group, "read", spent);
        }
    }

    fn applied(&self) -> u64 {
        self.shared.with(|state| state.applied.map_or(0, |id| id.index))
    }

    /// Lets reads of large values wait until this replica has applied what they must see, because sending the values from the leader
    /// would cost more than the delay.
    fn put_off(&self, waiting: &mut Vec<Query>, told: ReadIndex) {
        let patient = waiting.extract_if(.., |query| is_large(&query.read));
        for Query { read, answer } in patient {
            let (shared, leader) = (Arc::clone(&self.shared), Arc::clone(&self.leader));
            quorate_host::spawn(async move {
                let mut applied = shared.watch_applied();
                let there = applied.wait_for(|applied| *applied >= told.index);
                // If it takes too long, the caller has to ask the leader.
                let there = tokio::time::timeout(CATCH_UP, there).await.is_ok();
                let outcome = if there {
                    shared.with(|state| read_from(&state.machine, &read, told.now, told.index))
                } else {
                    ReadOutcome::Locked
                };
                send(answer, outcome, leader.lock().0);
            });
        }
    }

    async fn ask(&self, leader: NodeId) -> Option<ReadIndex> {
        if mutant::is(Mutant::FollowerReadsUnasked) {
            return Some(ReadIndex { index: 0, now: 0 });
        }
        if !self.shared.members.now().may_answer(self.shared.node) {
            return None;
        }
        let group = self.shared.group;
        let vote = self.journal.with(group.number(), |log| log.vote.clone())?;
        let answer = self.links.call(leader, Call::ReadIndex(group, vote)).ok()?;
        match tokio::time::timeout(self.timeout, answer).await.ok()? {
            Ok(Return::ReadIndex(told)) => Some(told),
            _ => None,
        }
    }
}

fn is_large(read: &Read) -> bool {
    matches!(read, Read::Values { most, .. } if *most > SMALL_VALUES_BYTES)
}

/// Reads a state that has applied the entry `applied`. A read of large values follows one at the leader, which has waited for the locks and
/// logged the expiries before it. If later ones counted, a key that keeps being locked or whose fields keep expiring would be sent whole.
fn read_from(machine: &Machine, read: &Read, now: Millis, applied: u64) -> ReadOutcome {
    if is_large(read) {
        return machine.read(read, 0, 0);
    }
    if machine.needs_watches(read) {
        // As for a lock, the leader has to be asked.
        return ReadOutcome::Locked;
    }
    machine.read(read, now, applied)
}

/// Answers reads from the current state, if the read index is applied.
fn look(
    machine: &Machine,
    applied: u64,
    queries: Vec<Query>,
    told: Option<ReadIndex>,
) -> Vec<(Waiter<Seen>, ReadOutcome)> {
    let told = told.filter(|told| told.index <= applied);
    let look = |read: &Read| match told {
        Some(told) => read_from(machine, read, told.now, applied),
        None => ReadOutcome::Locked,
    };
    queries
        .into_iter()
        .map(|query| (query.answer, look(&query.read)))
        .collect()
}

fn send(answer: Waiter<Seen>, outcome: ReadOutcome, leader: Option<NodeId>) {
    answer.send(match outcome {
        ReadOutcome::Ready(seen) => Ok(seen),
        ReadOutcome::Locked | ReadOutcome::Expired => Err(GroupError::NotLeader(leader)),
    });
}
