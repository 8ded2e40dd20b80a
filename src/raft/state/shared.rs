//! The state of a replica in memory, and the callers that wait for their requests to be applied.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::pace::Pace;
use super::slow::{Applied, SlowSteps, Timed};
use super::snapshot::Written;
use super::syncs::Syncs;
use crate::clocks::AdvancingTime;
use crate::disk_space::DiskSpace;
use crate::halting::Gate;
use crate::lease::Leases;
use crate::linger::Presence;
use crate::members::KnownMembers;
use crate::state::outbox::Pending;
use crate::turns::SharedTurns;
use crate::used::{Share, Used};
use crate::waiter::Waiter;
use crate::{LogId, StoredMembership};
use quorate_base::bounds::{DIGESTS_KEPT, PARKED_WAITERS_KEPT};
use quorate_base::{GroupId, Millis, NodeId};
use quorate_host::elsewhere;
use quorate_machine::{Batch, Digest, Machine, Response, Ticket, WriteWatch};
use quorate_storage::archive::Archive;

mod applying;
mod retiring;

/// The largest replicated time of all replicas of a node. Every request needs it, so it is stored here instead of being computed from all
/// replicas. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Latest(Arc<AtomicU64>, Arc<AdvancingTime>);

impl Latest {
    #[must_use]
    pub fn get(&self) -> Millis {
        self.0.load(Ordering::Relaxed)
    }

    /// The later of `clock` and this time, which keeps advancing while it is ahead.
    #[must_use]
    pub fn now(&self, clock: Millis) -> Millis {
        self.1.now(clock, self.get())
    }

    fn note(&self, time: Millis) {
        self.0.fetch_max(time, Ordering::Relaxed);
    }
}

/// The state of one replica. Its state machine, proposer and readers share it.
pub(crate) struct Shared {
    pub group: GroupId,
    pub node: NodeId,
    state: Mutex<State>,
    /// Index of the last applied entry. Reads that wait for a lock watch it.
    applied: watch::Sender<u64>,
    /// Notified when a key was written that a blocking command waits for.
    pub written: Notify,
    /// Notified when a blocked client has begun to wait for a key that a transaction has locked.
    pub lock_awaited: Notify,
    used: Used,
    latest: Latest,
    advancing: AdvancingTime,
    /// Notified when a key was written that a client caches.
    pub tracked: Notify,
    /// Notified when there are messages to publish.
    pub noticed: Notify,
    /// Whether the replica leads, but has lost its quorum.
    pub lacks_quorum: watch::Sender<bool>,
    /// The disk space of all nodes, as far as it is known here.
    pub room: DiskSpace,
    pub members: Arc<KnownMembers>,
    pub leases: Leases,
    pub pace: Pace,
    /// Keys that only one transaction may write for the moment.
    pub turns: SharedTurns,
    /// The origin of [`Shared::steady`].
    pub started: Instant,
    /// The log entries that are on this node's disk.
    pub syncs: Arc<Syncs>,
    /// Slow requests of all groups of this node.
    pub slow: Arc<SlowSteps>,
    /// Takes the entries that are applied here.
    pub archive: Option<Archive>,
    pub gate: Arc<Gate>,
    /// See [`Shared::retire`].
    is_retired: watch::Sender<bool>,
}

pub(crate) struct State {
    pub machine: Machine,
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    /// Bytes of entries applied since the last snapshot was begun.
    pub bytes_since_snapshot: u64,
    /// Size of the last snapshot that was written or installed.
    pub snapshot_bytes: u64,
    /// The memory that the keys of that snapshot took.
    pub snapshot_memory: u64,
    /// Whether a snapshot is being written.
    pub writes_snapshot: bool,
    /// When this process last wrote a snapshot, and how long that took.
    pub snapshot_written: Option<(Instant, Duration)>,
    /// Set if the last snapshot could not be written.
    pub snapshot_retry: Option<Retry>,
    /// A finished snapshot that openraft doesn't know of yet.
    pub snapshot_offered: Option<Written>,
    /// For each follower, the last log index of the snapshot that it is being sent or was sent last.
    pub snapshots_sent: BTreeMap<NodeId, u64>,
    /// Batches that this process has proposed, by nonce.
    proposed: BTreeMap<u64, Proposed>,
    /// The callers of requests that are parked on locks, and the times of their entries.
    parked: BTreeMap<Ticket, (Waiter<Applied>, Timed)>,
    /// The last executed entry that this process had proposed.
    timed: Option<Timed>,
    pub(super) pending: Pending,
    pub digests: Digests,
    /// As last reported to `used`. It stays while a snapshot is loaded, so that no other shard takes the memory.
    share: Share,
}

impl State {
    /// Finds the callers whose requests have got a response by the entry at `index`, and keeps those whose requests wait for locks.
    /// `waiters` are the callers of the entry's own requests, and `timed` its times, if this process has proposed it.
    fn answers(
        &mut self,
        index: u64,
        responses: Vec<(Ticket, Response)>,
        waiters: Vec<Waiter<Applied>>,
        timed: Option<Timed>,
    ) -> Vec<(Waiter<Applied>, Applied)> {
        let mut waiters: Vec<Option<Waiter<Applied>>> = waiters.into_iter().map(Some).collect();
        let mut answers = Vec::with_capacity(waiters.len());
        for (ticket, response) in responses {
            answers.extend(if ticket.index == index {
                let waiter = waiters.get_mut(ticket.at as usize).and_then(Option::take);
                waiter
                    .zip(timed)
                    .map(|(waiter, timed)| (waiter, timed.answer(response)))
            } else {
                let parked = self.parked.remove(&ticket);
                parked.map(|(waiter, timed)| (waiter, timed.answer_parked(response)))
            });
        }
        for (at, waiter) in (0..).zip(waiters) {
            if let Some(parked) = waiter.zip(timed) {
                self.parked.insert(Ticket { index, at }, parked);
            }
        }
        if PARKED_WAITERS_KEPT.is_exceeded(self.parked.len()) {
            self.parked.retain(|_, (waiter, _)| !waiter.is_closed());
        }
        answers
    }
}

/// When to write the next snapshot after a failure.
#[derive(Debug)]
pub(crate) struct Retry {
    /// Number of failures in a row.
    pub failures: u32,
    /// The next attempt.
    pub at: Instant,
}

/// A batch that was proposed and isn't applied yet.
pub(crate) struct Proposed {
    pub waiters: Vec<Waiter<Applied>>,
    /// The batch itself, if this replica may apply it without decoding the entry.
    pub batch: Option<Batch>,
    pub present: Option<Presence>,
    at: Instant,
}

impl Proposed {
    /// A batch that is proposed now.
    pub(crate) fn new(
        waiters: Vec<Waiter<Applied>>,
        batch: Option<Batch>,
        present: Option<Presence>,
    ) -> Proposed {
        Proposed {
            waiters,
            batch,
            present,
            at: Instant::now(),
        }
    }
}

/// Digests of this replica's state, at the log entries that asked for them. They are compared with the other replicas' digests.
#[derive(Default)]
pub(crate) struct Digests {
    /// The last [`DIGESTS_KEPT`] digests, with their log indexes.
    pub noted: VecDeque<(u64, Digest)>,
    /// Whether anything was applied since the last digest.
    pub changed: bool,
    /// Why this replica must stop: its state differs from the other replicas'.
    pub failure: Option<String>,
}

impl Digests {
    fn note(&mut self, index: u64, digest: Digest) {
        self.changed = false;
        self.noted.push_back((index, digest));
        if DIGESTS_KEPT.is_exceeded(self.noted.len()) {
            self.noted.pop_front();
        }
    }
}

/// Which tasks have to be notified after an entry.
struct Wakeups {
    written: bool,
    tracked: bool,
    noticed: bool,
}

impl Wakeups {
    fn of(interest: &WriteWatch) -> Wakeups {
        Wakeups {
            written: interest.has_written(),
            tracked: interest.tracked.has_changes(),
            noticed: !interest.notices.is_empty(),
        }
    }
}

impl Shared {
    #[must_use]
    pub(crate) fn new(group: GroupId, node: NodeId, used: Used, latest: Latest) -> Shared {
        let state = State {
            machine: Machine::at_start_of_log(group),
            applied: None,
            membership: StoredMembership::default(),
            bytes_since_snapshot: 0,
            snapshot_bytes: 0,
            snapshot_memory: 0,
            writes_snapshot: false,
            snapshot_written: None,
            snapshot_retry: None,
            snapshot_offered: None,
            snapshots_sent: BTreeMap::new(),
            proposed: BTreeMap::new(),
            parked: BTreeMap::new(),
            timed: None,
            pending: Pending::default(),
            digests: Digests::default(),
            share: Share::default(),
        };
        Shared {
            group,
            node,
            state: Mutex::new(state),
            applied: watch::Sender::new(0),
            written: Notify::new(),
            lock_awaited: Notify::new(),
            used,
            latest,
            advancing: AdvancingTime::default(),
            tracked: Notify::new(),
            noticed: Notify::new(),
            lacks_quorum: watch::Sender::new(false),
            room: DiskSpace::default(),
            members: Arc::default(),
            leases: Leases::default(),

            pace: Pace::default(),
            turns: SharedTurns::default(),
            started: Instant::now(),
            syncs: Arc::default(),
            slow: Arc::default(),
            archive: None,
            gate: Arc::default(),
            is_retired: watch::Sender::new(false),
        }
    }

    fn add_up(&self, state: &mut State) {
        let share = Share::of(&state.machine);
        self.used.apply(std::mem::replace(&mut state.share, share), share);
    }

    pub(crate) fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock())
    }

    /// As [`Shared::with`], but waits while the state has no keys because a snapshot is being loaded.
    pub(crate) async fn with_loaded<T>(&self, f: impl FnOnce(&State) -> T) -> T {
        let mut applied = self.watch_applied();
        loop {
            {
                let state = self.state.lock();
                if !state.machine.is_unloaded() {
                    return f(&state);
                }
            }
            // Can't fail, because `self` has the sender.
            let _ = applied.changed().await;
        }
    }

    /// Calls `look` with the state, the index of its last entry, and `work`. If that takes long, it gets a copy of the state in another thread, so
    /// that neither this thread nor the state's lock is held up.
    pub(crate) async fn look<W: Send + 'static, T: Send + 'static>(
        &self,
        work: W,
        is_long: impl FnOnce(&Machine, &W) -> bool,
        look: impl FnOnce(&Machine, u64, W) -> T + Send + 'static,
    ) -> T {
        let (copy, applied) = {
            let mut state = self.state.lock();
            let applied = state.applied.map_or(0, |id| id.index);
            if !is_long(&state.machine, &work) {
                return look(&state.machine, applied, work);
            }
            (state.machine.copy_for_reads(), applied)
        };
        elsewhere(async move {
            quorate_base::fail_point!("long-read");
            look(&copy, applied, work)
        })
        .await
    }

    /// The time that a new log entry would get: the later of `clock` and replicated time.
    pub(crate) fn now(&self, clock: Millis) -> Millis {
        self.now_in(&self.state.lock(), clock)
    }

    /// As [`Shared::now`], for a caller that has locked the state.
    pub(crate) fn now_in(&self, state: &State, clock: Millis) -> Millis {
        self.advancing.now(clock, state.machine.time())
    }

    /// The steady time of the group's sequencer.
    pub(crate) fn steady(&self) -> Duration {
        self.started.elapsed()
    }

    /// Registers a batch that is about to be proposed.
    pub(crate) fn expect(&self, nonce: u64, proposed: Proposed) {
        self.state.lock().proposed.insert(nonce, proposed);
    }

    /// Removes a batch whose proposal has failed, and returns its waiters.
    pub(crate) fn give_up(&self, nonce: u64) -> Vec<Waiter<Applied>> {
        let proposed = self.state.lock().proposed.remove(&nonce);
        proposed.map(|proposed| proposed.waiters).unwrap_or_default()
    }

    /// Index of the last applied entry. Changes a moment after the state.
    #[must_use]
    pub(crate) fn applied(&self) -> u64 {
        *self.applied.borrow()
    }

    #[must_use]
    pub(crate) fn watch_applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    fn wake(&self, heard: Option<Wakeups>) {
        let Some(heard) = heard else { return };
        if heard.written {
            self.written.notify_one();
        }
        if heard.tracked {
            self.tracked.notify_one();
        }
        if heard.noticed {
            self.noticed.notify_one();
        }
    }

    /// Tells the gate and the archive of an executed entry. The archive must not get it earlier, since it may yet be skipped.
    fn note_executed(&self, index: u64, payload: Bytes) {
        self.gate.finish(index);
        if let Some(archive) = &self.archive {
            archive.note(self.group.number(), index, payload);
        }
    }

    /// Records an entry that has no requests.
    pub(crate) fn skip(&self, id: LogId, membership: Option<StoredMembership>) {
        self.note_executed(id.index, Bytes::new());
        let mut state = self.state.lock();
        state.applied = Some(id);
        if let Some(membership) = membership {
            state.membership = membership;
        }
        drop(state);
        self.applied.send_replace(id.index);
    }

    /// Replaces the state by a snapshot's. The callers of parked requests time out and repeat them.
    pub(crate) fn install(&self, mut machine: Machine, applied: Option<LogId>, membership: StoredMembership) {
        self.gate.finish(applied.map_or(0, |id| id.index));
        let mut state = self.state.lock();
        let interest = state.machine.interest().map(std::mem::take);
        let mut heard = None;
        if let (Some(new), Some(mut interest)) = (machine.interest(), interest) {
            interest.note_other_state();
            heard = Some(Wakeups::of(&interest));
            *new = interest;
        }
        machine.keep_tally(&state.machine);

        state.machine = machine;
        state.applied = applied;
        self.members
            .install(applied.map_or(0, |id| id.index), &membership);
        state.membership = membership;
        state.bytes_since_snapshot = 0;
        state.digests.changed = true;
        // The replica may have been removed while the snapshot was loaded.
        if !*self.is_retired.borrow() {
            let share = Share::of(&state.machine);
            self.used
                .replace(std::mem::replace(&mut state.share, share), share);
        }
        self.latest.note(state.machine.time());
        drop(state);
        self.applied.send_replace(applied.map_or(0, |id| id.index));
        self.wake(heard);
    }
}

#[cfg(test)]
mod tests;
