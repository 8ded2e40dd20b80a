//! Runs the real decisions against models of a slot and a cluster, with racing relays, redeliveries, crashes, lost and late requests,
//! failing commands and restores. After each transaction, the cluster must hold exactly the effects of the commits before its position.

use std::cell::Cell;
use std::collections::BTreeSet;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::Name;
use crate::batch::Batch;
use crate::commit::{Event, Header, Kind, Message};
use crate::position::{History, Lsn, Position};
use crate::queue::{Outcome, Queue, Snapshot};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutant {
    NoSkipping,
    Unconditional,
    UnsureIsApplied,
    GapIgnored,
    RestoreIgnored,
    ConfirmsUnstored,
    ProgressInsideCommit,
    IdlePassesCommits,
    VisibilityIgnored,
    BlamesFirst,
    FailureKeepsCache,
    CommandsInChunks,
    ChunksUncounted,
    InvalidationOvertakes,
}

thread_local! {
    pub(crate) static MUTANT: Cell<Option<Mutant>> = const { Cell::new(None) };
}

const SEEDS: u64 = 300;
const STEPS: usize = 1500;

/// The promise that was broken.
type Verdict<T = ()> = Result<T, &'static str>;

fn ensure(holds: bool, promise: &'static str) -> Verdict {
    holds.then_some(()).ok_or(promise)
}

#[derive(Clone, Default)]
struct Data {
    jobs: Vec<Bytes>,
    /// All other cache keys are stale.
    deleted: BTreeSet<Bytes>,
    /// Their keys, and whether they say `applied`.
    receipts: Vec<(Bytes, bool)>,
    dead_xids: Vec<Bytes>,
}

impl Data {
    /// False if the command fails. Whether `EVEN` does depends on the earlier commits.
    fn execute(&mut self, words: &[Bytes]) -> bool {
        match &words[0][..] {
            b"JOB" => self.jobs.push(words[1].clone()),
            b"EVEN" => return self.jobs.len().is_multiple_of(2),
            b"SET" => drop(self.deleted.remove(&words[1])),
            b"DEL" => self.deleted.extend(words[1..].iter().cloned()),
            b"RPUSH" => self.receipts.push((words[1].clone(), words[2] == "applied")),
            b"XADD" => self.dead_xids.push(words[6].clone()),
            name => return name == b"EXPIRE",
        }
        true
    }

    /// What a SQL commit is meant to do.
    fn after(&self, xid: u32, messages: &[Message]) -> Data {
        let (mut trial, mut data) = (self.clone(), self.clone());
        let works = messages
            .iter()
            .all(|message| message.kind != Kind::Command || trial.execute(&message.words));
        for Message { kind, words, .. } in messages {
            match kind {
                Kind::Command => assert!(!works || data.execute(words)),
                Kind::Receipt => data.receipts.push((words[0].clone(), works)),
                _ => drop(data.deleted.insert(words[0].clone())),
            }
        }
        data.dead_xids.extend((!works).then(|| xid.to_string().into()));
        data
    }
}

struct Relay {
    queue: Queue,
    /// The index of its next event.
    cursor: usize,
    in_flight: Option<(Batch, Outcome)>,
}

struct World {
    random: SmallRng,
    /// The events of transaction `xid`, whose commit record is the byte at that LSN.
    wal: Vec<(u32, Event)>,
    /// The data that belongs to each LSN.
    expected: Vec<Data>,
    snapshot: Snapshot,
    confirmed: Lsn,
    /// The other relay may go on with what it has read, but can't confirm.
    holder: usize,
    relays: [Option<Relay>; 2],
    cluster: (Position, Data),
    backup: (Position, Data),
    has_restored: bool,
    /// Requests that their relays have given up, and that may still arrive.
    late: Vec<Batch>,
}

impl World {
    fn new(seed: u64) -> World {
        let cluster = (
            Position {
                system: 1,
                timeline: 1,
                lsn: Lsn(0),
                time: 0,
                ahead: 0,
            },
            Data::default(),
        );
        World {
            random: SmallRng::seed_from_u64(seed),
            wal: Vec::new(),
            expected: vec![Data::default()],
            snapshot: Snapshot::default(),
            confirmed: Lsn(0),
            holder: 0,
            relays: [None, None],
            backup: cluster.clone(),
            cluster,
            has_restored: false,
            late: Vec::new(),
        }
    }

    fn wal_end(&self) -> Lsn {
        Lsn(self.snapshot.xmax.into())
    }

    fn commit(&mut self) {
        let (xid, lsn) = (self.snapshot.xmax, self.wal_end());
        let mut messages = Vec::new();
        for at in 0..self.random.random_range(0..8) {
            let key = format!("{xid}:{}", self.random.random_range(0..2));
            let (kind, text) = match self.random.random_range(0..30) {
                0 => (Kind::Command, "SELECT 1".into()),
                1..4 => (Kind::Command, "EVEN".into()),
                4..7 => (Kind::Command, format!("SET {key}")),
                7..10 => (Kind::Receipt, format!("{xid}:receipt:{at}")),
                10..18 => (Kind::Command, format!("JOB {xid}:job:{at}")),
                _ => (Kind::Invalidation, key),
            };
            messages.push(Message {
                kind,
                database: 0,
                words: text.split(' ').map(|word| word.to_owned().into()).collect(),
            });
        }
        self.expected
            .push(self.expected[xid as usize].after(xid, &messages));
        self.snapshot.xmax += 1;
        self.snapshot.running.push(xid);
        // Commit times are not quite in the order of the WAL.
        let (time, end) = (i64::from(xid) + self.random.random_range(0..5), self.wal_end());
        let mut events = vec![Event::Progress(end)];
        // PostgreSQL 14 sends empty transactions, and later versions don't.
        if !messages.is_empty() || self.random.random() {
            events.insert(0, Event::Begin(Header { lsn, time, xid }));
            events.extend(
                messages
                    .into_iter()
                    .map(Event::Message)
                    .chain([Event::Commit(end)]),
            );
        }
        self.wal.extend(events.into_iter().map(|event| (xid, event)));
    }

    fn start(&mut self, id: usize) -> Verdict {
        let history = History {
            system: 1,
            timeline: 1,
            ends: vec![(1, self.wal_end())],
        };
        if history.check(self.confirmed, Some(self.cluster.0)).is_err() {
            ensure(self.has_restored, "no false gap")?;
            // The operator repairs the data and resumes.
            let now = i64::from(self.snapshot.xmax) + 5;
            self.cluster = (
                history.at(self.confirmed, now),
                self.expected[self.confirmed.0 as usize].clone(),
            );
        }
        let mut queue = Queue::new(Name("test".into()), 1, self.confirmed, self.cluster.0);
        queue.chunk_bytes = self.random.random_range(1..3000);
        let cursor = self
            .wal
            .partition_point(|(xid, _)| u64::from(*xid) < self.confirmed.0);
        self.relays[id] = Some(Relay {
            queue,
            cursor,
            in_flight: None,
        });
        (self.holder, self.has_restored) = (id, false);
        Ok(())
    }

    fn execute(&mut self, batch: &Batch) -> Verdict<Outcome> {
        if !batch.follows(Some(self.cluster.0)) {
            return Ok(Outcome::Moved(Some(self.cluster.0)));
        }
        let mut data = self.cluster.1.clone();
        if !batch.commands.iter().all(|command| data.execute(&command.words)) {
            return Ok(Outcome::Failed("ERR".into()));
        }
        for xid in &self.snapshot.running {
            let prefix = format!("{xid}:");
            ensure(
                !data
                    .jobs
                    .iter()
                    .chain(&data.deleted)
                    .any(|name| name.starts_with(prefix.as_bytes())),
                "not before it is visible",
            )?;
        }
        let expected = &self.expected[batch.next.lsn.0 as usize];
        ensure(data.jobs == expected.jobs, "once, atomically and in order")?;
        ensure(
            data.dead_xids == expected.dead_xids,
            "one dead letter for each failure",
        )?;
        ensure(data.receipts == expected.receipts, "true receipts")?;
        ensure(data.deleted.is_superset(&expected.deleted), "no stale keys")?;
        self.cluster = (batch.next, data);
        Ok(Outcome::Applied)
    }

    fn send(&mut self, batch: Batch, has_faults: bool) -> Verdict<(Batch, Outcome)> {
        let lost = Outcome::Unsure("lost".into());
        let outcome = match self.random.random_range(0..12) {
            0 if has_faults => Outcome::Full("OOM".into()),
            1 if has_faults => self.execute(&batch).map(|_| lost)?,
            2 if has_faults => {
                self.late.push(batch.clone());
                lost
            }
            _ => self.execute(&batch)?,
        };
        Ok((batch, outcome))
    }

    fn step_relay(&mut self, id: usize, has_faults: bool) -> Verdict {
        let Some(mut relay) = self.relays[id].take() else {
            return self.start(id);
        };
        let (queue, mut result) = (&mut relay.queue, Ok(()));
        match self.random.random_range(0..20) {
            0 if self.holder == id => self.confirmed = queue.confirmable(),
            action @ 1..8 => {
                if let Some((batch, outcome)) = relay.in_flight.take() {
                    result = queue.settle(&batch, outcome).map(drop);
                } else if action == 1 {
                    result = queue.observe(Some(self.cluster.0));
                } else {
                    let batch = if action == 2 {
                        queue.idle_batch()
                    } else {
                        queue.batch(&self.snapshot)
                    };
                    relay.in_flight = batch.map(|batch| self.send(batch, has_faults)).transpose()?;
                }
            }
            _ => {
                if let Some((_, event)) = self.wal.get(relay.cursor) {
                    relay.cursor += 1;
                    result = queue.receive(event.clone());
                }
            }
        }
        ensure(
            matches!(result, Ok(()) | Err(crate::Error::Temporary(_))),
            "no false gap",
        )?;
        self.relays[id] = result.is_ok().then_some(relay);
        Ok(())
    }

    fn run(mut self) -> Verdict {
        for _ in 0..STEPS {
            let id = self.random.random_range(0..2);
            match self.random.random_range(0..500) {
                0 => (self.cluster, self.has_restored) = (self.backup.clone(), true),
                1..4 => self.backup = self.cluster.clone(),
                4..7 => self.relays[id] = None,
                // PostgreSQL crashes, and has only an older state of the slot on its disk.
                7 => (self.confirmed, self.relays) = (Lsn(self.confirmed.0.saturating_sub(3)), [None, None]),
                8..20 => self.commit(),
                20..40 => self.snapshot.running.retain(|_| self.random.random()),
                40..45 => drop(self.late.pop().map(|batch| self.execute(&batch)).transpose()?),
                _ => self.step_relay(id, true)?,
            }
        }
        self.snapshot.running.clear();
        for _ in 0..10 * STEPS {
            if [self.confirmed, self.cluster.0.lsn] == [self.wal_end(); 2] {
                return Ok(());
            }
            self.step_relay(self.holder, false)?;
        }
        Err("all is applied and confirmed in the end")
    }
}

#[test]
fn commits_take_effect_once_atomically_and_in_order() {
    // `tests/long` names a fresh one.
    let first = std::env::var("QUORATE_SIM_FIRST").map_or(0, |text| text.parse().expect("a number"));
    for seed in first..first + SEEDS {
        assert_eq!(World::new(seed).run(), Ok(()), "seed {seed}");
    }
}

#[test]
fn the_checker_catches_each_mutant() {
    let once = "once, atomically and in order";
    for (mutant, promise) in [
        (Mutant::NoSkipping, once),
        (Mutant::Unconditional, once),
        (Mutant::UnsureIsApplied, "no false gap"),
        (Mutant::GapIgnored, once),
        (Mutant::RestoreIgnored, once),
        (Mutant::ConfirmsUnstored, "no false gap"),
        (Mutant::ProgressInsideCommit, once),
        (Mutant::IdlePassesCommits, once),
        (Mutant::VisibilityIgnored, "not before it is visible"),
        (Mutant::BlamesFirst, once),
        (Mutant::FailureKeepsCache, "no stale keys"),
        (Mutant::CommandsInChunks, once),
        (Mutant::ChunksUncounted, "no stale keys"),
        (Mutant::InvalidationOvertakes, "no stale keys"),
    ] {
        MUTANT.set(Some(mutant));
        let is_caught = (0..SEEDS).any(|seed| World::new(seed).run() == Err(promise));
        MUTANT.set(None);
        assert!(is_caught, "{mutant:?} never breaks: {promise}");
    }
}
