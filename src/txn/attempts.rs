//! Starts transactions: puts them in line for their keys, and begins their attempts.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::admission::Lane;
use super::coordinator::{Active, Coordinator, Effect, Part, Phase, Txn};
use super::now::Now;
use super::shared_time::ShardClock;
use quorate_base::bounds::ATTEMPTS_BEFORE_WRAP;
use quorate_base::{AttemptId, GroupId, Mutant, TxnId, mutant};
use quorate_machine::key_table::key_hash;
use quorate_machine::{Age, Prepare, Scope, Stage};

impl Coordinator {
    /// Starts a transaction. Does nothing if it is already active, so a gateway may repeat the call.
    pub fn begin(&mut self, txn: Txn, now: impl Into<Now>) -> Vec<Effect> {
        if self.is_active(txn.id) {
            return Vec::new();
        }
        self.enter(txn, now.into())
    }

    fn enter(&mut self, txn: Txn, now: Now) -> Vec<Effect> {
        if mutant::is(Mutant::AttemptNamesReused) {
            self.attempts = 0;
        }
        let id = txn.id;
        let lanes = lanes(&txn.parts);
        let (retried, is_awaited) = (self.retried.remove(&id), self.take_reservation(&txn));
        let active = Active {
            ends: now.steady + txn.deadline.saturating_sub(now.replicated),
            clock: ShardClock::of(&txn, now),
            txn,
            lanes: lanes.clone().unwrap_or_default(),
            first: retried.as_ref().map_or(0, |retried| retried.first),
            number: retried.as_ref().map_or(0, |retried| retried.attempt.number),
            tries: 0,
            refused: retried.map(|retried| retried.attempt),
            phase: Phase::Queued,
        };
        self.active.insert(id, active);
        if is_awaited {
            return self.start(id, now);
        }
        let started = self.admission.enter(id, lanes);
        self.start_all(&started, now)
    }

    pub(super) fn start_all(&mut self, started: &[TxnId], now: Now) -> Vec<Effect> {
        started.iter().flat_map(|&txn| self.start(txn, now)).collect()
    }

    /// Begins the next attempt.
    pub(super) fn start(&mut self, id: TxnId, now: Now) -> Vec<Effect> {
        let (group, term) = (self.group, self.term);
        let Some(active) = self.active.get_mut(&id) else {
            return Vec::new();
        };
        if active.is_late(now) {
            return self.give_up(id, "the deadline passed before the transaction could start", now);
        }
        ATTEMPTS_BEFORE_WRAP.note_if(self.attempts == u32::MAX);
        // 0 stands for no attempt.
        self.attempts = self.attempts.checked_add(1).unwrap_or(1);
        active.begin_attempt(self.attempts, now);
        let attempt = AttemptId {
            txn: id,
            term,
            number: active.number,
        };
        let prepares = active.prepares(attempt, group);
        prepares.chain(active.stage(attempt)).collect()
    }
}

impl Active {
    /// The key and the shard that each of its lanes stands for.
    pub(super) fn keys_by_lane(&self) -> BTreeMap<Lane, (GroupId, Bytes)> {
        let mut all = BTreeMap::new();
        for part in &self.txn.parts {
            if let Scope::Keys(keys) = &part.scope {
                all.extend(keys.iter().map(|key| (key_hash(key), (part.shard, key.clone()))));
            }
        }
        all
    }

    fn begin_attempt(&mut self, number: u32, now: Now) {
        if let Some(clock) = self.clock {
            for part in &mut self.txn.parts {
                part.terms.options.set_shared_time(clock.shared_time(now));
            }
        }
        self.number = number;
        if self.first == 0 {
            self.first = number;
        }
        self.tries += 1;
        self.phase = Phase::Preparing {
            votes: BTreeMap::new(),
            staged: false,
        };
    }

    /// Asks each participant to prepare the attempt.
    fn prepares(&self, attempt: AttemptId, coordinator: GroupId) -> impl Iterator<Item = Effect> {
        let prepare = move |part: &Part| Effect::Prepare {
            shard: part.shard,
            prepare: Box::new(Prepare {
                attempt,
                age: Age(self.txn.started, attempt.txn),
                coordinator,
                deadline: self.txn.deadline,
                scope: part.scope.clone(),
                terms: part.terms.clone(),
                commands: part.commands.clone(),
                strict: self.txn.strict,
            }),
        };
        self.txn.parts.iter().map(prepare)
    }

    /// Stages the attempt in the log.
    fn stage(&self, attempt: AttemptId) -> Option<Effect> {
        if mutant::is(Mutant::CommitWithoutRecord) {
            return None;
        }
        let stage = Box::new(Stage {
            staged: self.staged_as(attempt),
            refused: self.refused,
        });
        let (members, below) = (self.txn.members.clone(), self.txn.below);
        Some(Effect::Stage {
            stage,
            members,
            below,
        })
    }
}

/// The keys that a transaction locks; `None` if it involves a whole shard.
fn lanes(parts: &[Part]) -> Option<Vec<Lane>> {
    let mut lanes = Vec::new();
    for part in parts {
        match &part.scope {
            Scope::Keys(keys) => lanes.extend(keys.iter().map(|key| key_hash(key))),
            Scope::All => return None,
        }
    }
    Some(lanes)
}
