//! Keeps busy keys readable. A read of several keys needs a moment at which it misses no transaction on any of them
//! (`machine/read/waiting.rs`), and overlapping transactions may never leave one. So a read that they have overtaken *claims* its keys, and
//! the leader holds back new prepares on them until the read is answered.
//!
//! ```text
//!  read waits for T1 ─▶ T1 ends, but T2 has locked another key ─▶ claim ─▶ T2 ends ─▶ the read is answered
//!                                                                   └─ the prepare of T3 is held back ─────┴─▶ proposed
//! ```
//!
//! A prepare that is held back may have locks on other shards, so waits could form a cycle. [`KeyClaim::stops`] avoids the likely ones, and
//! the time limit of a claim ends the others.

use std::sync::Arc;
use std::time::Duration;

use quorate_base::{Mutant, mutant};
use quorate_machine::key_table::KeySet;
use quorate_machine::{Age, Body, Machine, Prepare, Read, Request, Scope, Shard};

/// A claim lasts twice as long as its read has waited before, within these limits. So it adapts to slow disks and links.
const LASTS_MIN: Duration = Duration::from_millis(10);
const LASTS_MAX: Duration = Duration::from_secs(1);

/// The reads that wait for locks at the leader.
#[derive(Default)]
pub struct LockedReads {
    /// Whether any read waits for a lock.
    pub any: bool,
    pub claims: Vec<KeyClaim>,
}

#[derive(Clone)]
pub struct KeyClaim {
    /// `None`: all keys.
    keys: Option<Arc<KeySet>>,
    /// The youngest of the transactions that the read waits for.
    youngest: Age,
    since: Duration,
    until: Duration,
}

impl KeyClaim {
    fn stops(&self, prepare: &Prepare, shard: &Shard) -> bool {
        let overlaps = || match (&self.keys, &prepare.scope) {
            (Some(claimed), Scope::Keys(keys)) => keys.iter().any(|key| claimed.contains(key)),
            _ => true,
        };
        // Only younger transactions wait, so claims on several shards form no cycle. The older ones are few, and end. A transaction that
        // competes for a lock goes on as well: the owner may wait for it on another shard, and wait-die has to decide between them.
        prepare.age > self.youngest && overlaps() && !shard.has_rival(prepare)
    }
}

/// The state of a read that has met a lock.
pub struct Claimant {
    scope: Scope,
    began: Duration,
    /// It claims nothing while it waits for transactions that were prepared up to this log entry. One of them may be stuck, for example
    /// without its coordinator, and must not hold up the writers of the read's other keys.
    awaits: u64,
    claim: Option<KeyClaim>,
}

impl Claimant {
    /// `None` for a read that no transaction can overtake.
    #[must_use]
    pub fn of(read: &Read, applied: u64, now: Duration) -> Option<Claimant> {
        Some(Claimant {
            scope: read.scope().filter(|_| !mutant::is(Mutant::ReadsClaimNothing))?,
            began: now,
            awaits: applied,
            claim: None,
        })
    }

    /// To be called each time that the read has found a lock. Returns its claim, if it has one now.
    pub fn claim(&mut self, machine: &Machine, applied: u64, now: Duration) -> Option<KeyClaim> {
        let shard = machine.as_shard()?;
        if self.claim.take_if(|claim| claim.until <= now).is_some() {
            self.awaits = applied;
        }
        if !shard.is_decided(&self.scope, self.awaits) {
            return None;
        }
        let youngest = shard.youngest_owner(&self.scope)?;
        let claim = self.claim.get_or_insert_with(|| KeyClaim {
            keys: match &self.scope {
                Scope::Keys(keys) => Some(Arc::new(keys.iter().cloned().collect())),
                Scope::All => None,
            },
            youngest,
            since: now,
            until: now + (2 * now.saturating_sub(self.began)).clamp(LASTS_MIN, LASTS_MAX),
        });
        claim.youngest = youngest;
        Some(claim.clone())
    }
}

impl LockedReads {
    /// The end of a claim that holds a request which has `arrived` then, if any does.
    pub(super) fn hold_until(
        &self,
        request: &Request,
        arrived: Duration,
        machine: &Machine,
        now: Duration,
    ) -> Option<Duration> {
        let (Body::Prepare(prepare), Some(shard)) = (&request.body, machine.as_shard()) else {
            return None;
        };
        // Claims that came after the prepare don't count, or a stream of reads would starve it. A timed commit would miss its time.
        let holds = |claim: &&KeyClaim| {
            claim.since <= arrived
                && now < claim.until
                && request.at().is_none()
                && claim.stops(prepare, shard)
        };
        self.claims.iter().find(holds).map(|claim| claim.until)
    }
}
