//! Drives a queue as `run`, `recovery`, `session` and `worker` do, one step at a time.

use rand::RngExt;

use super::{Verdict, World, ensure};
use crate::Name;
use crate::batch::Batch;
use crate::error::Error;
use crate::ledger::{Census, Ledger};
use crate::postgres::outbox::Scope;
use crate::queue::{Outcome, Queue};
use crate::wal::{Lsn, Snapshot};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    WithoutSlot,
    CatchingUp(Lsn),
    /// With the position of the next event.
    Streaming(Lsn),
}

pub(super) struct Relay {
    pub mode: Mode,
    queue: Queue,
    confirmable: Lsn,
    lookout: Option<(Snapshot, Lsn)>,
    /// With its outcome, once it is sent.
    batch: Option<(Batch, Census, Option<Outcome>)>,
}

impl World {
    fn start(&mut self, id: usize) -> Verdict {
        if Ledger::check(
            Some(self.cluster.ledger.clone()),
            "",
            Some(&self.database.noted[0]),
        )
        .is_err()
        {
            ensure(self.has_restored, "no false gap")?;
            // The operator repairs the data and resumes.
            let noted = self
                .states
                .iter()
                .find(|state| state.ledger == self.database.noted[0]);
            self.cluster = noted.ok_or("only stored ledgers are noted")?.clone();
        }
        let mode = match self.database.slot {
            None => Mode::WithoutSlot,
            Some((_, confirmed)) if self.database.is_slot_new && !mutant!(OldCommitsLast) => {
                Mode::CatchingUp(confirmed)
            }
            Some((_, confirmed)) => Mode::Streaming(confirmed),
        };
        let mut queue = Queue::new(
            Name("test".into()),
            self.random.random(),
            self.cluster.ledger.clone(),
        );
        queue.chunk_bytes = self.random.random_range(1..3000);
        self.relays[id] = Some(Relay {
            mode,
            queue,
            confirmable: Lsn(0),
            lookout: None,
            batch: None,
        });
        (self.holder, self.has_restored) = (id, false);
        Ok(())
    }

    pub(super) fn step_relay(&mut self, id: usize) -> Verdict {
        let Some(mut relay) = self.relays[id].take() else {
            return self.start(id);
        };
        let goes_on = match self.random.random_range(0..20) {
            0 => {
                if let Some((_, confirmed)) = self.database.slot.as_mut().filter(|_| self.holder == id) {
                    *confirmed = if mutant!(ConfirmsUnnoted) {
                        relay.queue.finished()
                    } else {
                        relay.confirmable
                    }
                    .max(*confirmed);
                }
                true
            }
            1..6 => {
                self.receive(&mut relay);
                true
            }
            6 if relay.batch.is_none() => self.tidy(&mut relay)?,
            7 | 8 if relay.batch.is_none() => {
                (!matches!(relay.mode, Mode::CatchingUp(_)) || self.tidy(&mut relay)?)
                    && self.search(&mut relay)
            }
            _ => self.work(&mut relay)?,
        };
        self.relays[id] = goes_on.then_some(relay);
        Ok(())
    }

    fn receive(&self, relay: &mut Relay) {
        let Mode::Streaming(next) = &mut relay.mode else {
            return;
        };
        *next = match self.database.wal.iter().find(|(_, header)| header.lsn >= *next) {
            Some((id, header)) => {
                relay.queue.announce(*id, *header);
                Lsn(header.lsn.0 + 1)
            }
            None => self.database.wal_end,
        };
        relay.queue.reach(*next);
    }

    /// Returns whether the session goes on.
    fn search(&mut self, relay: &mut Relay) -> bool {
        let (database, queue) = (&mut self.database, &mut relay.queue);
        let most = self.random.random_range(1..6);
        let found = match (relay.mode, relay.lookout.take()) {
            _ if queue.has_found() => return true,
            (Mode::WithoutSlot, _) => database.search(&Scope::All, queue.ledger(), most),
            (Mode::CatchingUp(start), _) => database.search(&Scope::Before(start), queue.ledger(), most),
            (Mode::Streaming(_), Some((snapshot, end)))
                if queue.finished() >= end || mutant!(SearchOvertakes) =>
            {
                database.search(&Scope::Ended(&snapshot), queue.ledger(), most)
            }
            (Mode::Streaming(_), lookout) => {
                relay.lookout = lookout.or(Some((database.snapshot(), database.wal_end)));
                return true;
            }
        };
        queue.add_found(&found);
        let has_caught_up = found.is_empty() && matches!(relay.mode, Mode::CatchingUp(_));
        database.is_slot_new &= !has_caught_up;
        !has_caught_up
    }

    fn tidy(&mut self, relay: &mut Relay) -> Verdict<bool> {
        let (database, queue) = (&mut self.database, &mut relay.queue);
        let stored = Ledger::check(Some(self.cluster.ledger.clone()), "", Some(&database.noted[0]));
        if stored.and_then(|stored| queue.observe(Some(stored))).is_err() {
            return Ok(false);
        }
        database.noted[0] = queue.ledger().clone();
        for id in queue.take_done(&database.noted) {
            ensure(database.noted[1].has(id), "rows stay for other names")?;
            database.outbox.remove(&id);
            database.skipped.remove(&id);
        }
        relay.confirmable = queue.finished();
        Ok(true)
    }

    fn work(&mut self, relay: &mut Relay) -> Verdict<bool> {
        let queue = &mut relay.queue;
        match relay.batch.take() {
            Some((batch, census, Some(outcome))) => {
                let settled = queue.settle(&batch, &census, outcome);
                ensure(
                    matches!(settled, Ok(_) | Err(Error::Temporary(_))),
                    "no false gap",
                )?;
                return Ok(settled.is_ok());
            }
            Some((batch, census, None)) => {
                self.database
                    .skipped
                    .extend(batch.to_skip.iter().map(|(id, _)| *id));
                let outcome = if batch.is_empty() {
                    Outcome::Applied
                } else {
                    self.send(&batch)?
                };
                relay.batch = Some((batch, census, Some(outcome)));
            }
            None => {
                if let Some((ids, after)) = queue.wanted() {
                    queue.read(
                        ids.len(),
                        self.database.page(&ids, after, self.random.random_range(1..30)),
                    );
                } else if let Some(questions) = queue.questions() {
                    let census = self.database.census(&questions);
                    relay.batch = Some((queue.batch(&census), census, None));
                }
            }
        }
        Ok(true)
    }

    fn send(&mut self, batch: &Batch) -> Verdict<Outcome> {
        let lost = Outcome::Unsure("lost".into());
        match self.random.random_range(0..12) {
            0 if self.has_faults => Ok(Outcome::Full("OOM".into())),
            1 if self.has_faults => self.execute(batch).map(|_| lost),
            2 if self.has_faults => {
                self.late.push(batch.clone());
                Ok(lost)
            }
            _ => self.execute(batch),
        }
    }
}
