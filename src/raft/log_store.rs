//! Implements openraft's log storage with the node's journal ([`quorate_storage::Journal`]), which keeps each group's log and its newest
//! entries in memory.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use tokio::time::Instant;

use super::format::Formatted;
use super::halting::Gate;
use super::lease::Promises;
use super::linger::{Linger, Stage};
use super::members::{KnownMembers, Past};
use super::state::syncs::Syncs;
use super::{Entry, LogId, SnapshotMeta, TypeConfig, Vote, entry, format};
use quorate_base::bounds::APPEND_ENTRIES_MAX;
use quorate_base::limits::{APPEND_BYTES_MAX, LARGE_BYTES};
use quorate_base::{Mutant, mutant};
use quorate_host::{blocking, elsewhere, is_shortage};
use quorate_storage::{GroupLog, Journal, Record};

/// How long reads are retried after errors of the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);
/// Pauses between retries, doubled each time.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The log of one group. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: u32,
    journal: Journal,
    purged_reads: PurgedReads,
    members: Arc<KnownMembers>,
    past: Arc<Past>,
    /// Is told when entries are on disk.
    pub(super) syncs: Arc<Syncs>,
    pub(super) promises: Arc<Promises>,
    pub(super) gate: Arc<Gate>,
    pub(super) linger: Arc<Linger>,
}

/// A flag that is set when a replication stream has asked for purged entries.
///
/// This happens if a follower has lost its log, and a heartbeat notices that while the follower's stream pauses after an error. Then
/// openraft sends a snapshot and purges the entries, but doesn't stop the stream, which would ask for them for ever. So the network ends
/// the stream when it finds the flag set.
#[derive(Debug, Clone, Default)]
pub(crate) struct PurgedReads(Arc<AtomicBool>);

impl PurgedReads {
    fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns the flag and clears it. If the stream to another follower takes it, that one restarts needlessly, and the flag is soon
    /// set again.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Retries a read that fails, since openraft stops the replica at the first error. A lack of file descriptors, memory or threads is
/// retried without limit, other errors of the disk for [`DISK_TIMEOUT`], and damaged data not at all.
async fn with_retries<T, F>(mut read: impl FnMut() -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let begun = Instant::now();
    let mut pause = PAUSE_MIN;
    loop {
        let error = match read().await {
            Ok(read) => return Ok(read),
            Err(error) => error,
        };
        let is_final = error.kind() == io::ErrorKind::InvalidData || begun.elapsed() > DISK_TIMEOUT;
        if is_final && !is_shortage(&error) {
            return Err(error);
        }
        if pause == PAUSE_MIN {
            tracing::warn!("cannot read log entries from the journal: {error}. Retrying");
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

impl LogStore {
    /// `members`: is told of all entries that change the group's members.
    #[must_use]
    pub(crate) fn new(group: u32, journal: Journal, members: Arc<KnownMembers>) -> LogStore {
        LogStore {
            group,
            journal,
            purged_reads: PurgedReads::default(),
            members,
            past: Arc::default(),
            syncs: Arc::default(),
            promises: Arc::default(),
            gate: Arc::default(),
            linger: Arc::default(),
        }
    }

    /// Finds out whether an earlier replica on this node had more log, or may have had a vote that is lost. Must be called before openraft
    /// starts.
    pub(crate) async fn look_back(&self, may_have_forgotten: bool) -> io::Result<Arc<Past>> {
        let has_vote = self.journal.with(self.group, |log| log.vote.is_some());
        self.past.set_lacks_term(may_have_forgotten && !has_vote);
        if has_vote || may_have_forgotten {
            self.promises.inherit();
        }
        let last = self.last_id().await?;
        self.past.begin(self.had()?.filter(|had| last < Some(*had)));
        Ok(Arc::clone(&self.past))
    }

    /// The last entry of an earlier replica on this node, until this one has got that far.
    fn had(&self) -> io::Result<Option<LogId>> {
        self.stored(|log| log.had.as_ref())
    }

    /// Decodes a value that the journal has for the group.
    fn stored<T: Formatted>(&self, value: fn(&GroupLog) -> Option<&Bytes>) -> io::Result<Option<T>> {
        self.journal
            .with(self.group, |log| value(log).map(format::decode).transpose())
    }

    pub(crate) fn snapshot_meta(&self) -> io::Result<Option<SnapshotMeta>> {
        self.stored(|log| log.snapshot.as_ref().map(|(_, meta)| meta))
    }

    /// Records an entry that is no earlier than the last one of an earlier replica on this node, as far as that was committed.
    pub(crate) async fn keep_had(&self, had: Option<LogId>) -> io::Result<()> {
        let (group, id) = (self.group, had.as_ref().map(format::encode).transpose()?);
        self.journal.append_durably(vec![Record::Had { group, id }]).await
    }

    /// Deletes everything but the vote, and records the last entry that there was. The caller has stopped the replica.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        let meta = self.snapshot_meta()?;
        // After a crash, the log may end before a snapshot that was installed.
        let last = self.last_id().await?.max(meta.and_then(|meta| meta.last_log_id));
        let had = last.max(self.had()?);
        let group = self.group;
        let id = had.as_ref().map(format::encode).transpose()?;
        self.journal
            .append_durably(vec![Record::Remove { group }, Record::Had { group, id }])
            .await
    }

    /// The record that an earlier replica's last entry needn't be remembered any more, if that is so with `last` as the last entry.
    fn caught_up(&self, last: LogId) -> Option<Record> {
        let group = self.group;
        self.past.reach(last).then_some(Record::Had { group, id: None })
    }

    /// The flag that this log's readers set; see [`PurgedReads`].
    #[must_use]
    pub(crate) fn purged_reads(&self) -> PurgedReads {
        self.purged_reads.clone()
    }

    /// Reads the entries of the range that `choose` returns, with substitutes for skipped ones.
    async fn read(&self, choose: impl Fn(&GroupLog) -> Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = self.read_stored(choose).await?;
        self.gate.replace_skipped(&mut entries).await?;
        Ok(entries)
    }

    /// Reads entries as they are in memory or on disk.
    async fn read_stored(&self, choose: impl Fn(&GroupLog) -> Range<u64>) -> io::Result<Vec<Entry>> {
        loop {
            let chosen = self.journal.with(self.group, |log| {
                let Range { start, end } = choose(log);
                log.in_memory(start, end)
                    .map(|entries| entries.map(entry::decode).collect())
                    .ok_or_else(|| log.stretch(start, end))
            });
            let stretch = match chosen {
                Ok(entries) => return entries,
                Err(stretch) => stretch,
            };
            let (journal, group, stretch) = (self.journal.clone(), self.group, Arc::new(stretch));
            let read = with_retries(|| {
                let (journal, stretch) = (journal.clone(), Arc::clone(&stretch));
                blocking(move || journal.read(group, &stretch))
            });
            // `None`: some of them were purged or replaced meanwhile, so the range has to be chosen again.
            if let Some(entries) = read.await? {
                return entries.iter().map(entry::decode).collect();
            }
        }
    }

    /// The id of the last entry. If the log is empty, that of the last purged one.
    async fn last_id(&self) -> io::Result<Option<LogId>> {
        let last = self.read(|log| log.end().saturating_sub(1)..log.end()).await?;
        match last.last() {
            Some(entry) => Ok(Some(entry.log_id)),
            None => self.purged_id(),
        }
    }

    fn purged_id(&self) -> io::Result<Option<LogId>> {
        self.stored(|log| log.purged.as_ref().map(|(_, id)| id))
    }

    /// Appends records, and reports when they are on disk. `last` is the index of the last entry in them.
    fn write(&self, records: Vec<Record>, last: u64, callback: IOFlushed<TypeConfig>) -> io::Result<()> {
        if mutant::is(Mutant::AcknowledgedBeforeWrite) {
            callback.io_completed(Ok(()));
            return self.journal.append(records, None);
        }
        let syncs = Arc::clone(&self.syncs);
        syncs.begin();
        let done = Box::new(move |result| {
            syncs.note(last);
            callback.io_completed(result);
        });
        self.journal.queue(records, Some(done))?;
        self.linger.note_input(Stage::Sync);
        if !self.journal.claim_flush() {
            return Ok(());
        }
        if self.linger.skips(Stage::Sync) {
            self.journal.flush();
        } else {
            // Other groups' entries often come with the same message. They would have to wait for a second sync.
            let (journal, linger) = (self.journal.clone(), Arc::clone(&self.linger));
            quorate_host::spawn(async move {
                linger.always_until_quiet(Stage::Sync).await;
                journal.flush();
            });
        }
        Ok(())
    }
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&i) => i,
        Bound::Excluded(&i) => i + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&i) => i.saturating_add(1),
        Bound::Excluded(&i) => i,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let range = indexes(&range);
        self.read(|_| range.clone()).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.stored(|log| log.vote.as_ref())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        let fitting = |log: &GroupLog| {
            if start < log.first && start < end {
                // Return none of the entries that are left: openraft would send them with the wrong previous log id, and a
                // follower with an empty log would accept them.
                self.purged_reads.note();
                return start..start;
            }
            let end = end.min(log.end()).min(start + APPEND_ENTRIES_MAX.get_u64());
            APPEND_ENTRIES_MAX.note_if(end == start + APPEND_ENTRIES_MAX.get_u64());
            let mut bytes = 0;
            // The first entry is always included, however large it is.
            let fits = |&index: &u64| {
                let size = log.size(index).unwrap_or(0);
                let fits = bytes == 0 || bytes + size <= APPEND_BYTES_MAX;
                bytes += size;
                fits
            };
            let count = (start..end).take_while(fits).count() as u64;
            start..start + count
        };
        self.gate.decided(start..end).await;
        self.read(fitting).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        Ok(LogState {
            last_purged_log_id: self.purged_id()?,
            last_log_id: self.last_id().await?,
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let is_for_another = self
            .read_vote()
            .await?
            .is_some_and(|held| held.leader_id != vote.leader_id);
        let _change = if is_for_another {
            Some(self.promises.end().await)
        } else {
            None
        };
        let record = Record::Vote {
            group: self.group,
            vote: format::encode(vote)?,
        };
        if mutant::is(Mutant::VoteNotWaitedFor) {
            return self.journal.append(vec![record], None);
        }
        self.journal.append_durably(vec![record]).await
    }

    /// Saves the commit index with the journal's next frame, without a sync of its own. A restart then applies the entries up to it
    /// without waiting for a leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(id) = committed else { return Ok(()) };
        let (group, id) = (self.group, format::encode(&id)?);
        self.journal.queue(vec![Record::Committed { group, id }], None)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let committed: Option<LogId> = self.stored(|log| log.committed.as_ref())?;
        // A crash may have lost unsynced entries before this index.
        Ok(committed.min(self.last_id().await?))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut ends = None;
        let mut encoded = Vec::new();
        for entry in entries {
            let (first, _) = ends.unwrap_or((entry.log_id.index, entry.log_id));
            ends = Some((first, entry.log_id));
            if let EntryPayload::Membership(membership) = &entry.payload {
                // Before anybody can read the entry: see `members/known.rs`.
                self.members.append(entry.log_id.index, membership);
            }
            encoded.push(match &entry.payload {
                EntryPayload::Normal(payload) if payload.0.len() > LARGE_BYTES => {
                    Box::pin(elsewhere(async move { entry::encode(&entry) })).await?
                }
                _ => entry::encode(&entry)?,
            });
        }
        let Some((first, last)) = ends else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let record = Record::Append {
            group: self.group,
            first,
            entries: encoded,
        };
        let records = std::iter::once(record).chain(self.caught_up(last));
        self.write(records.collect(), last.index, callback)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index + 1);
        self.members.truncate(from);
        let record = Record::Truncate {
            group: self.group,
            from,
        };
        self.journal.append_durably(vec![record]).await
    }

    async fn purge(&mut self, id: LogId) -> Result<(), io::Error> {
        let record = Record::Purge {
            group: self.group,
            upto: id.index,
            id: format::encode(&id)?,
        };
        // A snapshot may have replaced the whole log. Then this is the last entry.
        let records = std::iter::once(record).chain(self.caught_up(id));
        self.journal.append_durably(records.collect()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a read that fails `failures` times and then succeeds. Returns whether it succeeded, and the number of attempts.
    async fn read_after(failures: u32, error: impl Fn() -> io::Error) -> (bool, u32) {
        let mut tries = 0;
        let read = with_retries(|| {
            tries += 1;
            std::future::ready(if tries > failures { Ok(()) } else { Err(error()) })
        });
        let read = read.await.is_ok();
        (read, tries)
    }

    #[tokio::test(start_paused = true)]
    async fn reads_are_retried_without_limit_only_while_descriptors_are_short() {
        let no_descriptor = || io::Error::from(rustix::io::Errno::MFILE);
        assert_eq!(read_after(1000, no_descriptor).await, (true, 1001));
        let failing = || io::Error::from(rustix::io::Errno::IO);
        assert_eq!(read_after(3, failing).await, (true, 4));
        assert!(!read_after(1000, failing).await.0, "a broken disk");
        let damaged = || io::ErrorKind::InvalidData.into();
        assert_eq!(read_after(1, damaged).await, (false, 1));
    }
}
