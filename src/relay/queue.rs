//! The commits that wait, in their order: decides which rows to read, which commits to send together, and which one has failed.
//!
//! ```text
//! slot or search ─▶ turns ─ a page of rows ─▶ commits ─ a batch ─▶ ledger ─▶ done: their rows can go
//! ```

use std::collections::VecDeque;

use crate::Name;
use crate::batch::Batch;
use crate::commit::{CHUNK_BYTES, Collector, Commit, Entry};
use crate::error::{Error, Result};
use crate::ledger::{Census, Id, Ledger, Question};
use crate::wal::{Header, Lsn, Snapshot, Timestamp};

/// The slot isn't read while so many commits wait.
const TURNS_MAX: usize = 1 << 16;
/// Only a single commit makes a larger batch.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_COMMITS: usize = 1024;
/// These are checked before their whole transaction, so they wouldn't see the earlier commits of a batch.
const CONDITIONS: &str = "lockcheck xackcheck";
const SCRIPTS: &str = "eval evalsha eval_ro evalsha_ro fcall fcall_ro";
/// A commit with a script has failed if the cluster gives it up so many times in a row. Other commits are given up only in an outage.
const ABORTS_MAX: usize = 5;

/// A commit's place in the order.
#[derive(Debug, Clone, Copy)]
struct Turn {
    id: Id,
    time: Timestamp,
    /// `None` if a search has found it, and not the slot.
    header: Option<Header>,
}

/// The first rows of some commits.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// From before the rows were read.
    pub snapshot: Snapshot,
    /// The current one.
    pub era: i64,
    /// Each with the index of its commit.
    pub entries: Vec<(usize, Entry)>,
    /// Whether there may be further rows.
    pub is_full: bool,
}

/// What has become of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Applied,
    /// No effect, since this is stored instead of the expected ledger.
    Moved(Option<Ledger>),
    /// No effect, since a command has failed.
    Failed(String),
    /// No effect, since it has kept conflicting with other clients, or has taken too long.
    Aborted(String),
    /// No effect, since memory or a disk is full.
    Full(String),
    /// It may have been applied, or may still be. Another try is safe: only one of them can find the expected ledger.
    Unsure(String),
}

pub(crate) struct Queue {
    name: Name,
    writer: u64,
    /// What the cluster was last known to have.
    ledger: Ledger,
    /// See [`Ledger::noted`].
    pub noted: u64,
    /// The slot has announced all commits before this.
    received: Lsn,
    turns: VecDeque<Turn>,
    /// How many of them a search has found.
    found: usize,
    /// The first turns, as far as their rows were read.
    commits: VecDeque<Commit>,
    /// The turn after those.
    reading: Option<Collector>,
    /// Applied commits that may still have rows.
    done: Vec<Id>,
    /// The most commits for the next batch. Halving it finds the one that fails.
    limit: usize,
    aborts: usize,
    pub chunk_bytes: usize,
}

impl Queue {
    /// `writer` must be unique.
    pub(crate) fn new(name: Name, writer: u64, ledger: Ledger) -> Queue {
        Queue {
            name,
            writer,
            noted: 0,
            ledger,
            received: Lsn::default(),
            turns: VecDeque::new(),
            found: 0,
            commits: VecDeque::new(),
            reading: None,
            done: Vec::new(),
            // If a commit ends each session, those before it still get through.
            limit: 1,
            aborts: 0,
            chunk_bytes: CHUNK_BYTES,
        }
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(crate) fn is_full(&self) -> bool {
        self.turns.len() >= TURNS_MAX
    }

    /// The first commit that waits, with its time.
    pub(crate) fn first(&self) -> Option<(Id, Timestamp)> {
        self.turns.front().map(|turn| (turn.id, turn.time))
    }

    /// Whether commits from a search are waiting.
    pub(crate) fn has_found(&self) -> bool {
        self.found > 0
    }

    /// Nothing that the slot has announced before this is left to apply.
    pub(crate) fn finished(&self) -> Lsn {
        let first = self.turns.iter().find_map(|turn| turn.header);
        first.map_or(self.received, |header| header.lsn)
    }

    pub(crate) fn announce(&mut self, id: Id, header: Header) {
        if self
            .turns
            .back()
            .is_none_or(|last| (last.id, last.header) != (id, Some(header)))
        {
            self.turns.push_back(Turn {
                id,
                time: header.time,
                header: Some(header),
            });
        }
    }

    /// All commits before this were announced.
    pub(crate) fn reach(&mut self, lsn: Lsn) {
        self.received = self.received.max(lsn);
    }

    /// Adds commits that a search has found.
    pub(crate) fn add_found(&mut self, found: &[(Id, Timestamp)]) {
        self.found += found.len();
        self.turns.extend(found.iter().map(|&(id, time)| Turn {
            id,
            time,
            header: None,
        }));
    }

    /// The applied commits whose rows can go, since all names have noted them. The others are left to the last name that applies them.
    pub(crate) fn take_done(&mut self, noted: &[Ledger]) -> Vec<Id> {
        let is_noted = |id: &Id| noted.iter().all(|ledger| ledger.has(*id)) || mutant!(DeletesUnnoted);
        self.done.drain(..).filter(is_noted).collect()
    }

    fn read_again(&mut self) {
        self.commits.clear();
        self.reading = None;
    }

    fn end_turn(&mut self) {
        if let Some(turn) = self.turns.pop_front() {
            self.found -= usize::from(turn.header.is_none());
            self.done.extend(self.ledger.has(turn.id).then_some(turn.id));
        }
    }

    /// The commits whose rows are needed next, and after which row those of the first begin.
    pub(crate) fn wanted(&mut self) -> Option<(Vec<Id>, Lsn)> {
        if !self.commits.is_empty() {
            return None;
        }
        while self.reading.is_none()
            && self.first().is_some_and(|(id, _)| self.ledger.has(id))
            && !mutant!(NoSkipping)
        {
            self.end_turn();
        }
        let ids: Vec<Id> = self
            .turns
            .iter()
            .take(BATCH_COMMITS)
            .map(|turn| turn.id)
            .collect();
        (!ids.is_empty()).then(|| {
            (
                ids,
                self.reading.as_ref().map(Collector::last).unwrap_or_default(),
            )
        })
    }

    /// Takes the rows of the `count` commits that were [wanted](Queue::wanted). Returns false if the first isn't visible yet.
    ///
    /// A commit is in the WAL before other sessions see it. Until then it seems to have no rows, and must keep its turn.
    pub(crate) fn read(&mut self, count: usize, page: Page) -> bool {
        let unfinished = page
            .entries
            .last()
            .map(|(at, _)| *at)
            .filter(|_| page.is_full && !mutant!(PageEndsCommit));
        let mut entries = page.entries.into_iter().peekable();
        for (at, turn) in self.turns.iter().take(count).enumerate() {
            if turn.header.is_some_and(|header| !page.snapshot.shows(header.xid))
                && !mutant!(VisibilityIgnored)
            {
                return at > 0;
            }
            let mut collector = self.reading.take().unwrap_or_else(|| Collector::new(turn.id));
            while let Some((_, entry)) = entries.next_if(|(of, _)| *of == at) {
                collector.read(entry);
            }
            self.commits.extend(collector.take_chunk(self.chunk_bytes));
            if unfinished == Some(at) {
                self.reading = Some(collector);
                break;
            }
            let mut commit = collector.finish();
            let is_old = turn.id.era != page.era && commit.has_commands();
            if is_old
                && commit
                    .rows
                    .is_some_and(|(_, time)| self.ledger.may_have_forgotten(time))
            {
                commit.failure = Some(
                    "it comes from so old a backup that the cluster can't tell whether it was applied".into(),
                );
            }
            self.commits.push_back(commit);
        }
        true
    }

    /// What the next batch has to know. `None` if no commit is ready.
    pub(crate) fn questions(&self) -> Option<Vec<Question>> {
        let commits = self.commits.iter().take(self.limit);
        let ids = commits
            .filter(|commit| commit.rows.is_some() && !commit.is_chunk)
            .map(|commit| commit.id);
        (!self.commits.is_empty()).then(|| self.ledger.questions(ids))
    }

    /// `census` answers the [questions](Queue::questions).
    pub(crate) fn batch(&self, census: &Census) -> Batch {
        let mut batch = Batch::new(self.ledger.clone());
        for commit in self.commits.iter().take(self.limit) {
            if batch.count > 0 && (batch.size + commit.size > BATCH_BYTES || commit.has_one_of(CONDITIONS)) {
                break;
            }
            batch.add(commit, census.skipped.contains(&commit.id), &self.name);
        }
        if !batch.is_empty() {
            batch.next.add(&batch.applied, census);
            batch.next.version += 1;
            (batch.next.writer, batch.next.noted) = (self.writer, self.noted);
        }
        batch
    }

    /// Takes note of the ledger that the cluster has now. No batch may be in flight.
    pub(crate) fn observe(&mut self, found: Option<Ledger>) -> Result<()> {
        let is_later =
            |found: &Ledger| found.database == self.ledger.database && found.version > self.ledger.version;
        match found {
            Some(found) if found == self.ledger => {}
            // By another relay, or by a batch whose reply was lost. What was read may be applied, and may lack rows that were deleted then.
            Some(found) if is_later(&found) || mutant!(RestoreIgnored) => {
                self.ledger = found;
                self.read_again();
            }
            // The commits that it lacks have left this queue. A new session has them again, or finds the gap.
            _ => return Err(Error::Temporary("the cluster's position has gone back".into())),
        }
        Ok(())
    }

    /// Returns what keeps the relay from going on, if it has to pause.
    pub(crate) fn settle(
        &mut self,
        batch: &Batch,
        census: &Census,
        outcome: Outcome,
    ) -> Result<Option<String>> {
        let is_script = batch.count == 1
            && self
                .commits
                .front()
                .is_some_and(|commit| commit.has_one_of(SCRIPTS));
        self.aborts = if is_script && matches!(outcome, Outcome::Aborted(_)) {
            self.aborts + 1
        } else {
            0
        };
        match outcome {
            Outcome::Applied => {
                let has_forgotten =
                    batch.next.eras.keys().ne(self.ledger.eras.keys()) && batch.next.horizon.is_some();
                self.ledger = batch.next.clone();
                self.limit = (self.limit * 2).min(BATCH_COMMITS);
                for _ in 0..batch.count {
                    if self.commits.pop_front().is_some_and(|commit| !commit.is_chunk) {
                        self.end_turn();
                    }
                }
                if has_forgotten {
                    self.read_again();
                }
            }
            Outcome::Moved(found) => self.observe(found)?,
            Outcome::Failed(_) if batch.count > 1 && !mutant!(BlamesFirst) => self.limit = batch.count / 2,
            Outcome::Failed(why) => return Ok(self.fail_first(why, census)),
            Outcome::Aborted(why) if self.aborts == ABORTS_MAX => return Ok(self.fail_first(why, census)),
            Outcome::Unsure(_) if mutant!(UnsureIsFailed) => {
                return self.settle(batch, census, Outcome::Failed(String::new()));
            }
            Outcome::Aborted(why) | Outcome::Full(why) | Outcome::Unsure(why) => {
                // A smaller batch needs less room, and has fewer conflicts.
                self.limit = (batch.count / 2).max(1);
                return Ok(Some(format!("cannot write to the cluster: {why}")));
            }
        }
        Ok(None)
    }

    /// The first commit has failed alone, on the data that all earlier commits have left.
    fn fail_first(&mut self, why: String, census: &Census) -> Option<String> {
        let commit = self.commits.front_mut()?;
        if census.skipped.contains(&commit.id) {
            // Its rows stay, so these deletions are made when it is retried.
            commit.messages.clear();
        } else if commit.failure.is_none() && commit.has_commands() {
            commit.failure = Some(why);
        } else {
            // Going on without invalidations or a dead letter would lose them silently.
            return Some(format!(
                "the cluster refuses the relay's own commands: {why}. Check the permissions of its user"
            ));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::{Kind, Message};

    fn queue_of(commands: &[&'static str]) -> Queue {
        let mut queue = Queue::new(Name("test".into()), 1, Ledger::default());
        let mut page = Page::default();
        for (at, command) in commands.iter().enumerate() {
            queue.add_found(&[(
                Id {
                    era: 0,
                    xid: at as u64,
                },
                0,
            )]);
            let words = command.split(' ').map(Into::into).collect();
            let message = Some(Message {
                kind: Kind::Command,
                database: 0,
                words,
            });
            page.entries.push((
                at,
                Entry {
                    lsn: Lsn(1),
                    time: 0,
                    message,
                },
            ));
        }
        assert!(queue.read(commands.len(), page));
        queue
    }

    #[test]
    fn a_commit_with_a_condition_begins_a_batch() {
        let mut queue = queue_of(&["LOCKCHECK a 1", "INCR a", "LOCKCHECK a 1"]);
        queue.limit = 3;
        assert_eq!(queue.batch(&Census::default()).count, 2);
    }

    #[test]
    fn only_a_script_becomes_a_dead_letter_by_being_aborted() {
        for (command, letters) in [("EVAL x 0", 1), ("INCR a", 0)] {
            let (mut queue, census) = (queue_of(&[command]), Census::default());
            for _ in 0..ABORTS_MAX {
                let batch = queue.batch(&census);
                assert!(batch.dead.is_empty());
                queue
                    .settle(&batch, &census, Outcome::Aborted("busy".into()))
                    .unwrap();
            }
            assert_eq!(queue.batch(&census).dead.len(), letters, "{command}");
        }
    }
}
