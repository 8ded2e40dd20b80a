//! A group's second replica. It receives each entry before that is committed, as the holder of a read lease does, and applies it later.

use std::collections::VecDeque;

use quorate_base::Millis;
use quorate_machine::{Batch, Condition, Footprint, KeyContent, Machine, Read, ReadOutcome, Seen};

use super::checks::check;
use super::log::thawed;
use super::world::World;
use test_support::rng::Rng;

pub struct Follower {
    pub machine: Machine,
    applied: u64,
    received: VecDeque<(Footprint, Batch)>,
}

impl Follower {
    pub fn new(machine: Machine) -> Follower {
        Follower {
            machine,
            applied: 0,
            received: VecDeque::new(),
        }
    }

    pub fn receive(&mut self, batch: &Batch) {
        self.received.push_back((Footprint::of(batch), batch.clone()));
    }

    /// Applies all entries but the `last` ones.
    pub fn catch_up(&mut self, last: usize) {
        for (_, batch) in self.received.drain(..self.received.len().saturating_sub(last)) {
            self.applied += 1;
            self.machine.apply(self.applied, batch);
        }
    }

    /// As `src/raft/lease/holding.rs`. `None`: the read has to ask the leader.
    fn read(&self, read: &Read, now: Millis) -> Option<(KeyContent, u64)> {
        let unapplied = self.received.iter().map(|(footprint, _)| footprint);
        if self.machine.as_shard()?.may_change(read, unapplied.clone()) {
            return None;
        }
        let now = unapplied.map(|entry| entry.time).fold(now, Millis::max);
        found(self.machine.read(read, now, self.applied))
    }
}

/// The value and version of the key that was read.
fn found(outcome: ReadOutcome) -> Option<(KeyContent, u64)> {
    let ReadOutcome::Ready(Seen::Values { mut held, touched }) = outcome else {
        return None;
    };
    match touched.conditions.first()? {
        Condition::Key { version, .. } => Some((held.pop()?, *version)),
        _ => Some((held.pop()?, 0)),
    }
}

impl World {
    /// After each entry of a shard: whatever its follower would answer under a lease, the leader answers, too.
    pub fn check_leased_reads(&mut self, shard: usize, seed: u64) {
        let (log, mut rng) = (&mut self.shards[shard], Rng::new(seed));
        // A holder has its time from a leader, which may have been another one.
        let now = self.now + rng.below(self.profile.skew + 1);
        let Some(follower) = &mut log.follower else { return };
        match rng.below(100) {
            0 => follower.machine = thawed(&follower.machine, 700),
            1..40 => follower.catch_up(1 + rng.index(3)),
            _ => {}
        }
        for key in self.model.cells(shard).keys() {
            let read = Read::Values {
                keys: vec![key.clone()],
                most: u64::MAX,
            };
            let Some(local) = follower.read(&read, now) else {
                self.stats.add("reads that a lease can't answer");
                continue;
            };
            self.stats.add("reads under a lease");
            let latest = log.machine.read(&read, now, u64::MAX);
            check(found(latest.clone()).as_ref() == Some(&local), "leases", || {
                format!(
                    "a follower of shard {shard} reads {key:?} as {local:?}, and its leader as {latest:?}"
                )
            });
        }
    }
}
