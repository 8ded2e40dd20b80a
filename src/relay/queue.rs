//! The commits that were read but not applied: decides which to skip, which to send together, which has failed, and what to confirm.

use std::collections::VecDeque;

use crate::Name;
use crate::batch::Batch;
use crate::commit::{CHUNK_BYTES, Collector, Commit, Event};
use crate::error::{Error, Result};
use crate::position::{Lsn, Position, Timestamp};

/// Reading pauses at this size.
const QUEUE_BYTES: usize = 8 << 20;
/// Only a single commit makes a larger batch.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_COMMITS: usize = 1024;
/// These are checked before their whole transaction, so they wouldn't see the earlier commits of a batch.
const CONDITIONS: &str = "lockcheck xackcheck";

/// Which transactions PostgreSQL's sessions see as finished, by the low 32 bits of their ids.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    pub xmax: u32,
    pub running: Vec<u32>,
}

impl Snapshot {
    /// Parses `xmin:xmax:xid,xid`.
    pub(crate) fn parse(text: &str) -> Option<Snapshot> {
        let xid = |text: &str| text.parse::<u64>().ok().map(|xid| xid as u32);
        let (xmax, running) = text.split_once(':')?.1.split_once(':')?;
        Some(Snapshot {
            xmax: xid(xmax)?,
            running: running.split_terminator(',').map(xid).collect::<Option<_>>()?,
        })
    }

    /// Ids wrap around, but PostgreSQL keeps those that a slot needs within 2^31 of the newest.
    fn shows(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.xmax).cast_signed() < 0 && !self.running.contains(&xid)
    }
}

/// What has become of a batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Applied,
    /// No effect, since this is stored instead of the expected position.
    Moved(Option<Position>),
    /// No effect, since a command has failed.
    Failed(String),
    /// No effect, since memory or a disk is full.
    Full(String),
    /// It may have been applied, or may still be. Another try is safe: only one of them can find the expected position.
    Unsure(String),
}

/// What the caller has to report after a batch.
#[derive(Debug)]
pub(crate) enum Settled {
    /// These are applied. There are none if the next batch has to find out more.
    Done(Vec<Commit>),
    /// Try again after a pause.
    Stuck(String),
}

pub(crate) struct Queue {
    name: Name,
    timeline: u32,
    /// What the cluster was last known to have.
    stored: Position,
    /// All commits before this have arrived.
    received: Lsn,
    arriving: Option<Collector>,
    commits: VecDeque<Commit>,
    size: usize,
    /// The most commits for the next batch. Halving it finds the one that fails.
    limit: usize,
    pub chunk_bytes: usize,
}

impl Queue {
    /// For a stream that begins at `confirmed`, which [`History::check`](crate::position::History::check) has accepted.
    pub(crate) fn new(name: Name, timeline: u32, confirmed: Lsn, stored: Position) -> Queue {
        Queue {
            name,
            timeline,
            stored,
            received: confirmed,
            arriving: None,
            commits: VecDeque::new(),
            size: 0,
            limit: BATCH_COMMITS,
            chunk_bytes: CHUNK_BYTES,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.size >= QUEUE_BYTES
    }

    /// The time of the first commit that waits.
    pub(crate) fn oldest(&self) -> Option<Timestamp> {
        self.commits.front().map(|commit| commit.header.time)
    }

    /// Nothing before this is left to apply.
    pub(crate) fn finished(&self) -> Lsn {
        self.commits
            .front()
            .map_or(self.received, |commit| commit.header.lsn)
    }

    /// What PostgreSQL may forget. It is never more than the cluster has stored, not even if the WAL between has no commands. So a slot
    /// that is ahead of the cluster always means a gap.
    pub(crate) fn confirmable(&self) -> Lsn {
        if mutant!(ConfirmsUnstored) {
            return self.finished();
        }
        self.finished().min(self.stored.lsn)
    }

    pub(crate) fn receive(&mut self, event: Event) -> Result<()> {
        let mut ready = None;
        match (event, &mut self.arriving) {
            (Event::Begin(header), None) => self.arriving = Some(Collector::new(header)),
            (Event::Message(message), Some(collector)) => {
                ready = collector.take_chunk(self.chunk_bytes);
                collector.add(message);
            }
            (Event::Oversized, Some(collector)) => collector.overflow(),
            (Event::Commit(end), Some(_)) => {
                ready = self.arriving.take().and_then(|collector| collector.finish(end));
                self.received = self.received.max(end);
            }
            // Only between transactions does it prove that all earlier ones have arrived whole.
            (Event::Progress(_), Some(_)) if !mutant!(ProgressInsideCommit) => {}
            (Event::Progress(lsn), _) => self.received = self.received.max(lsn),
            _ => return Err(Error::protocol("the slot's messages are out of order")),
        }
        if let Some(commit) = ready {
            self.size += commit.size;
            self.commits.push_back(commit);
        }
        self.skip_applied()
    }

    fn pop(&mut self) -> Option<Commit> {
        self.commits
            .pop_front()
            .inspect(|commit| self.size -= commit.size)
    }

    /// Never takes a commit of a batch in flight, since `stored` changes only between batches.
    fn skip_applied(&mut self) -> Result<()> {
        while let Some(commit) = self.commits.front()
            && commit.progress <= self.stored.progress()
            && !mutant!(NoSkipping)
        {
            if commit.header.time > self.stored.time {
                return Err(self.stored.diverged());
            }
            self.pop();
        }
        Ok(())
    }

    /// The next commits, as far as they are visible. A commit is in the WAL before other sessions see it. If it were applied then, a reader
    /// could cache the old row after the invalidation, and a worker could miss the row of its job.
    pub(crate) fn batch(&self, snapshot: &Snapshot) -> Option<Batch> {
        let mut batch = Batch::new(self.stored, self.timeline);
        for commit in self.commits.iter().take(self.limit) {
            let must_be_first = batch.size + commit.size > BATCH_BYTES
                || commit
                    .messages
                    .iter()
                    .any(|message| message.is_one_of(CONDITIONS));
            let is_visible = snapshot.shows(commit.header.xid) || mutant!(VisibilityIgnored);
            if !is_visible || must_be_first && batch.count > 0 {
                break;
            }
            batch.add(commit, &self.name);
        }
        (batch.count > 0).then_some(batch)
    }

    /// A batch that only moves the position over WAL without commands, so that it can be confirmed.
    pub(crate) fn idle_batch(&self) -> Option<Batch> {
        let mut batch = Batch::new(self.stored, self.timeline);
        batch.next.lsn = if mutant!(IdlePassesCommits) {
            self.received
        } else {
            self.finished()
        };
        batch.next.ahead = 0;
        (batch.next.lsn > self.stored.lsn).then_some(batch)
    }

    /// Takes note of the position that the cluster has now. No batch may be in flight.
    pub(crate) fn observe(&mut self, found: Option<Position>) -> Result<()> {
        let is_later = |found: &Position| {
            (found.system, found.timeline) == (self.stored.system, self.timeline)
                && found.progress() >= self.stored.progress()
        };
        match found {
            // By another relay, or by a batch whose reply was lost.
            Some(found) if found == self.stored || is_later(&found) || mutant!(RestoreIgnored) => {
                self.stored = found;
                self.skip_applied()
            }
            // The commits that it lacks have left this queue. A new stream has them again, or finds the gap.
            _ => Err(Error::Temporary("the cluster's position has gone back".into())),
        }
    }

    pub(crate) fn settle(&mut self, batch: &Batch, outcome: Outcome) -> Result<Settled> {
        match outcome {
            Outcome::Applied => {
                self.stored = batch.next;
                self.limit = (self.limit * 2).min(BATCH_COMMITS);
                return Ok(Settled::Done(
                    (0..batch.count).filter_map(|_| self.pop()).collect(),
                ));
            }
            Outcome::Moved(found) => self.observe(found)?,
            Outcome::Failed(_) if batch.count > 1 && !mutant!(BlamesFirst) => self.limit = batch.count / 2,
            Outcome::Failed(why) => match self.commits.front_mut() {
                // It has failed alone, on the data that all earlier commits have left.
                Some(commit) if batch.count > 0 && commit.failure.is_none() && commit.has_commands() => {
                    commit.failure = Some(why);
                }
                // Going on without invalidations or a dead letter would lose them silently.
                _ => {
                    return Ok(Settled::Stuck(format!(
                        "the cluster refuses the relay's own commands: {why}. Check the permissions of its user"
                    )));
                }
            },
            Outcome::Unsure(_) if mutant!(UnsureIsApplied) => return self.settle(batch, Outcome::Applied),
            Outcome::Full(why) | Outcome::Unsure(why) => {
                // A smaller batch needs less room, and has fewer conflicts.
                self.limit = (batch.count / 2).max(1);
                return Ok(Settled::Stuck(format!("cannot write to the cluster: {why}")));
            }
        }
        Ok(Settled::Done(Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::{Header, Kind, Message};

    const STORED: Position = Position {
        system: 1,
        timeline: 1,
        lsn: Lsn(10),
        time: 10,
        ahead: 0,
    };

    fn receive(commits: &[(u64, Timestamp, &'static str)]) -> Result<Queue> {
        let mut queue = Queue::new(Name("test".into()), 1, Lsn(0), STORED);
        for &(lsn, time, command) in commits {
            let words = command.split(' ').map(Into::into).collect();
            queue.receive(Event::Begin(Header {
                lsn: Lsn(lsn),
                time,
                xid: 1,
            }))?;
            queue.receive(Event::Message(Message {
                kind: Kind::Command,
                database: 0,
                words,
            }))?;
            queue.receive(Event::Commit(Lsn(lsn + 1)))?;
        }
        Ok(queue)
    }

    #[test]
    fn a_new_commit_at_an_applied_lsn_is_not_skipped() {
        assert_eq!(
            receive(&[(5, 10, "INCR a")]).map(|queue| queue.oldest()),
            Ok(None)
        );
        assert_eq!(receive(&[(5, 11, "INCR a")]).err(), Some(STORED.diverged()));
    }

    #[test]
    fn a_commit_with_a_condition_begins_a_batch() {
        let queue = receive(&[
            (10, 0, "LOCKCHECK a 1"),
            (11, 0, "INCR a"),
            (12, 0, "LOCKCHECK a 1"),
        ])
        .unwrap();
        assert_eq!(queue.batch(&Snapshot::parse("2:2:").unwrap()).unwrap().count, 2);
    }

    #[test]
    fn visibility_survives_the_wraparound_of_ids() {
        let snapshot = Snapshot::parse("4294967295:4294967301:4294967295,4294967299").unwrap();
        assert_eq!(
            [u32::MAX - 1, u32::MAX, 3, 4, 5].map(|xid| snapshot.shows(xid)),
            [true, false, false, true, false]
        );
    }
}
