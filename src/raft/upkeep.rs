//! Methods of [`Group`] for periodic work and monitoring: sleep, snapshots, log purging, disk space, digests, status.

use std::io;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::LogId;
use super::group::Group;
use super::links::network::payload_bytes;
use super::links::wire::Call;
use super::state::next_size::next_size;
use super::state::pace::Copying;
use quorate_base::NodeId;
use quorate_base::bounds::APPEND_ENTRIES_MAX;
use quorate_base::limits::APPEND_BYTES_MAX;
use quorate_machine::{Digest, Machine, Request, Rules};
use quorate_storage::{GroupLog, Snapshots};

/// Disk space of a snapshot besides its contents.
const SNAPSHOT_OVERHEAD_BYTES: u64 = 2 << 20;
/// For followers that still need it, the log may grow to this many times `keep_bytes`, even if a snapshot is smaller.
const KEPT_FOR_FOLLOWERS: usize = 16;

/// The status of a replica.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct GroupStatus {
    pub group: String,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub role: String,
    pub asleep: bool,
    pub last_log: u64,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    /// Size of the log entries on disk. The newest ones are also in memory.
    pub log_bytes: usize,
}

impl Group {
    /// Lets an idle replica fall asleep, or wakes it, and silences a leader without a quorum. To be called about every 100 ms.
    pub async fn tick(&self) {
        if self.inner.past.has_ended() {
            self.abstain(false);
        }
        let leads = self.is_leader();
        let has_leader = self.leader().0.is_some();
        let was_asleep = self.is_asleep();
        self.inner
            .hibernation
            .look(leads, has_leader, self.check_quorum())
            .await;
        if self.is_asleep() && !was_asleep {
            self.inner.journal.release(self.id().number());
        }
    }

    /// Whether the replica has stopped its timers because its group is idle.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.inner.hibernation.is_asleep()
    }

    /// Whether a snapshot of this replica is being written.
    #[must_use]
    pub fn writes_snapshot(&self) -> bool {
        self.inner.shared.with(|state| state.writes_snapshot)
    }

    /// Returns the bytes of log since the last snapshot, if a new snapshot is due. It is if they are at least `least` and half of the
    /// last snapshot's size, so that a large state isn't written again after a little log. A sleeping replica needs less, so that it has
    /// little log to apply after a restart. After a failed snapshot there is a pause.
    #[must_use]
    pub fn snapshot_is_due(&self, least: u64) -> Option<u64> {
        let (since, last, rests) = self.inner.shared.with(|state| {
            let retry = state.snapshot_retry.as_ref();
            let rests = retry.is_some_and(|retry| Instant::now() < retry.at);
            (state.bytes_since_snapshot, state.snapshot_bytes, rests)
        });
        let room = &self.inner.shared.room;
        // On a nearly full disk, a snapshot helps because the log can be purged then.
        let early = self.is_asleep() || room.own().refuses;
        let due = !rests && snapshot_is_due(since, last, room.log_bytes(least), early);
        // The last snapshot may still have many keys that were removed since.
        let shrunk = !rests && since > 0 && room.own().refuses && last > 2 * self.snapshot_needs();
        ((due || shrunk) && room.takes_snapshot(self.snapshot_needs())).then_some(since)
    }

    /// The disk space that the next snapshot may take, in bytes. An estimate.
    #[must_use]
    pub fn snapshot_needs(&self) -> u64 {
        let bytes = self.inner.shared.with(|state| next_size(state));
        Snapshots::space_for(bytes) + SNAPSHOT_OVERHEAD_BYTES
    }

    /// By how many bytes the next snapshot may be larger than the last one. An estimate.
    #[must_use]
    pub fn snapshot_growth(&self) -> u64 {
        let growth = self.inner.shared.with(|state| {
            let more = next_size(state).saturating_sub(state.snapshot_bytes);
            // Keys take more memory than disk space, so the log is often the closer bound. It counts from the start of a snapshot.
            if state.writes_snapshot {
                more
            } else {
                more.min(state.bytes_since_snapshot)
            }
        });
        Snapshots::space_for(growth)
    }

    /// Whether this replica has applied its whole log. Then it is probably almost up to date, unless its disk is too full for more log.
    /// Never true for a learner, which may not answer reads.
    #[must_use]
    pub fn seems_current(&self) -> bool {
        let last = self.inner.journal.with(self.inner.id.number(), GroupLog::end);
        let shared = &self.inner.shared;
        last <= self.applied() + 1 && shared.room.takes_log() && shared.members.now().may_answer(shared.node)
    }

    /// Why this leader refuses a client's write, if disks are too full for it. `None` at a follower, which names the leader.
    pub(super) fn has_no_room_to_write(&self, request: &Request) -> Option<String> {
        let (room, me) = (&self.inner.shared.room, self.inner.shared.node);
        if room.is_ample() || !self.is_leader() {
            return None;
        }
        room.admit(me, &self.inner.shared.members.now(), request).err()
    }

    /// Whether this leader refuses a request that another replica's program may be unable to decode.
    pub(super) fn is_too_new(&self, request: &Request) -> bool {
        let since = request.since();
        since > Rules::FIRST && self.is_leader() && since > self.peek(Machine::rules)
    }

    /// Why this replica refuses a peer's call, if its disk is too full for it.
    pub(super) fn has_no_room_for(&self, call: &Call) -> Option<String> {
        let (room, me) = (&self.inner.shared.room, self.inner.shared.node);
        let takes = match call {
            Call::Append(_, rpc) if !rpc.entries.is_empty() => {
                let bytes = rpc.entries.iter().map(payload_bytes).sum();
                let takes = room.takes_append(me, &self.inner.shared.members.now(), bytes);
                room.note_taken(bytes);
                takes
            }
            Call::Snapshot(_, part) => room.takes_snapshot(SNAPSHOT_OVERHEAD_BYTES + part.data.len() as u64),
            _ => true,
        };
        (!takes).then(|| format!("the disk of node {me} is full"))
    }

    /// The index of the last applied entry, and a checksum of the state. Walks over a copy of the state, in another thread.
    ///
    /// # Errors
    /// The state cannot be encoded.
    pub async fn digest(&self) -> io::Result<(u64, u32)> {
        let shared = &self.inner.shared;
        let frozen = shared.with_loaded(|state| (state.applied, state.machine.freeze()));
        let (applied, copy) = frozen.await;
        let walk = move || {
            quorate_base::fail_point!("digest-walks");
            copy.digest().map_err(io::Error::other)
        };
        Ok((
            applied.map_or(0, |id| id.index),
            quorate_host::blocking(walk).await?,
        ))
    }

    /// Whether anything was applied since the last digest.
    #[must_use]
    pub fn changed_since_digest(&self) -> bool {
        self.inner.shared.with(|state| state.digests.changed)
    }

    /// The last digest and its log index.
    #[must_use]
    pub fn last_digest(&self) -> Option<(u64, Digest)> {
        self.inner
            .shared
            .with(|state| state.digests.noted.back().copied())
    }

    /// The digest at a log index, if it is still remembered.
    #[must_use]
    pub fn digest_at(&self, index: u64) -> Option<Digest> {
        let of_index = |&(at, digest): &(u64, Digest)| (at == index).then_some(digest);
        self.inner
            .shared
            .with(|state| state.digests.noted.iter().find_map(of_index))
    }

    /// Stops the replica for good, because its state is wrong.
    pub async fn fail(&self, why: String) {
        self.inner.shared.with(|state| {
            state.digests.failure.get_or_insert(why);
        });
        self.shutdown().await;
    }

    /// Runs one step of a copy of this group's data, and then pauses if clients use the group.
    pub async fn paced<T>(&self, copying: Copying, step: impl Future<Output = T>) -> T {
        self.inner.shared.pace.step(copying, step).await
    }

    /// Purges the log up to the current snapshot, except for its last `keep_bytes`, so that a follower that is a little behind needs no
    /// snapshot. The leader also keeps what the `linked` followers still need, as long as the log isn't larger than a snapshot. Otherwise a
    /// follower that has just received a snapshot could need another one at once, again and again. For a learner that is being sent one,
    /// the leader keeps all of the log behind it.
    pub async fn purge_behind_snapshot(&self, keep_bytes: usize, linked: &[NodeId]) {
        let (sent, snapshot_bytes) = self
            .inner
            .shared
            .with(|state| (state.snapshots_sent.clone(), state.snapshot_bytes));
        let members = self.inner.shared.members.now();
        let (snapshot, have, sending) = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = |node| metrics.replication.as_ref()?.get(node).copied().flatten();
            let have = |node| {
                matched(node)
                    .map(|id: LogId| id.index)
                    .max(sent.get(node).copied())
            };
            let leads = metrics.replication.is_some();
            let have: Vec<u64> = linked.iter().filter(|_| leads).filter_map(have).collect();
            let learners = linked
                .iter()
                .filter(|&node| leads && members.learners().contains(node));
            let sending = learners.filter_map(|node| {
                let sent = sent.get(node).copied()?;
                matched(node).is_none_or(|id| id.index < sent).then_some(sent)
            });
            (metrics.snapshot.map(|id| id.index), have, sending.min())
        };
        let Some(snapshot) = snapshot else { return };
        let most = usize::try_from(snapshot_bytes).unwrap_or(usize::MAX);
        let most = most.max(keep_bytes.saturating_mul(KEPT_FOR_FOLLOWERS));
        let number = self.inner.id.number();
        let upto = self.inner.journal.with(number, |log| {
            purgeable(log, snapshot, keep_bytes, &have, sending, most)
        });
        if let Some(upto) = upto
            && let Err(e) = self.inner.raft.trigger().purge_log(upto).await
        {
            tracing::warn!(group = %self.inner.id, upto, "cannot purge the log: {e}");
        }
    }

    /// Why the replica has stopped. `None` if it is running.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        if let Some(why) = self.inner.shared.with(|state| state.digests.failure.clone()) {
            return Some(format!("{}: {why}", self.inner.id));
        }
        let metrics = self.inner.raft.metrics();
        let state = &metrics.borrow_watched().running_state;
        let error = state.as_ref().err();
        error.map(|e| format!("{}: {e}", self.inner.id))
    }

    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        GroupStatus {
            group: self.inner.id.to_string(),
            leader: metrics.current_leader,
            term: metrics.current_term,
            role: format!("{:?}", metrics.state).to_lowercase(),
            asleep: self.is_asleep(),
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: index(metrics.local_committed),
            applied: index(metrics.last_applied),
            snapshot: index(metrics.snapshot),
            log_bytes: self.inner.journal.with(self.inner.id.number(), |log| log.bytes),
        }
    }
}

/// Whether one append is enough for a member that has the log up to `matched`.
pub(super) fn keeps_up(log: &GroupLog, matched: Option<u64>) -> bool {
    let Some(matched) = matched else { return false };
    let lacks = matched + 1..log.end();
    if matched + 1 < log.first || lacks.end.saturating_sub(lacks.start) > APPEND_ENTRIES_MAX.get_u64() {
        return false;
    }
    let bytes: usize = lacks.filter_map(|index| log.size(index)).sum();
    bytes <= APPEND_BYTES_MAX
}

/// The last entry that can be purged behind a snapshot. The last `keep` bytes stay. So does what followers need that have the log up to
/// the indexes in `have`, unless the log has more than `most` bytes. All entries after `sending` stay.
fn purgeable(
    log: &GroupLog,
    snapshot: u64,
    keep: usize,
    have: &[u64],
    sending: Option<u64>,
    most: usize,
) -> Option<u64> {
    let mut kept = 0;
    let mut behind = (log.first..=snapshot.min(log.end().saturating_sub(1))).rev();
    let upto = behind.find(|&index| {
        kept += log.size(index).unwrap_or(0);
        kept > keep
    })?;
    let upto = sending.map_or(upto, |index| upto.min(index));
    if log.bytes > most {
        return (upto >= log.first).then_some(upto);
    }
    // Followers that need purged entries get a snapshot anyway.
    let helped = have.iter().copied().filter(|&index| index + 1 >= log.first);
    let upto = helped.min().map_or(upto, |index| upto.min(index));
    (upto >= log.first).then_some(upto)
}

/// Whether `since` bytes of log are enough for a snapshot after one of `last` bytes. A third of `last` wouldn't save memory.
fn snapshot_is_due(since: u64, last: u64, least: u64, asleep: bool) -> bool {
    if asleep {
        since >= (least / 16).max(last / 8)
    } else {
        since >= least.max(last / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_storage::Record;

    #[test]
    fn a_large_state_needs_more_log_before_the_next_snapshot() {
        assert!(!snapshot_is_due(99, 0, 100, false));
        assert!(snapshot_is_due(100, 0, 100, false));
        assert!(snapshot_is_due(100, 200, 100, false));
        assert!(!snapshot_is_due(100, 1000, 100, false));
        assert!(snapshot_is_due(500, 1000, 100, false));
    }

    fn log_of(entries: std::ops::Range<u64>, bytes: usize) -> GroupLog {
        let mut log = GroupLog::default();
        log.take(Record::Append {
            group: 3,
            first: entries.start,
            entries: entries.map(|_| vec![0; bytes].into()).collect(),
        });
        log
    }

    #[test]
    fn leadership_is_transferred_only_to_members_that_are_nearly_up_to_date() {
        let log = log_of(100..1000, 10);
        assert!(keeps_up(&log, Some(999)));
        assert!(keeps_up(&log, Some(999 - APPEND_ENTRIES_MAX.get_u64())));
        assert!(!keeps_up(&log, Some(998 - APPEND_ENTRIES_MAX.get_u64())));
        assert!(!keeps_up(&log, None), "it is unknown what the member has");
        assert!(!keeps_up(&log_of(100..110, 10), Some(98)), "it needs a snapshot");
        assert!(keeps_up(&log_of(100..110, 10), Some(99)));
        let large = log_of(100..110, APPEND_BYTES_MAX / 2);
        assert!(keeps_up(&large, Some(107)) && !keeps_up(&large, Some(106)));
    }

    #[test]
    fn log_that_a_follower_needs_is_kept_unless_it_is_larger_than_a_snapshot() {
        let log = log_of(100..200, 10);
        let upto = |have: &[u64], most| purgeable(&log, 179, 100, have, None, most);
        assert_eq!(upto(&[], 5000), Some(169));
        assert_eq!(upto(&[199, 190], 5000), Some(169), "they lack nothing of it");
        assert_eq!(upto(&[199, 150], 5000), Some(150));
        assert_eq!(upto(&[199, 150], 999), Some(169), "the log is too large");
        assert_eq!(upto(&[50], 5000), Some(169), "it needs a snapshot anyway");
        assert_eq!(upto(&[99], 5000), None);
    }

    #[test]
    fn log_behind_a_snapshot_that_a_learner_is_sent_is_kept_however_large_it_is() {
        let log = log_of(100..200, 10);
        let upto = |sending| purgeable(&log, 179, 100, &[], Some(sending), 999);
        assert_eq!(upto(150), Some(150));
        assert_eq!(upto(175), Some(169));
        assert_eq!(upto(99), None);
    }

    #[test]
    fn a_sleeping_replica_writes_a_snapshot_after_less_log() {
        assert!(!snapshot_is_due(99, 0, 1600, true));
        assert!(snapshot_is_due(100, 0, 1600, true));
        assert!(!snapshot_is_due(100, 1000, 1600, true));
        assert!(snapshot_is_due(125, 1000, 1600, true));
    }
}
