//! Holds back plain writes to some keys for a moment, so that a transaction that has lost against them again and again gets its turn. It reads
//! these keys, runs at its gateway, and commits if they have not changed.
//!
//! ```text
//!  Group::reserve ─▶ writes proposed before are applied ─▶ the gateway reads, runs, commits ─▶ writes that came meanwhile
//! ```
//!
//! Transactions over several shards are never held back: they may hold locks on another shard already, for which the other one would wait. Those
//! that run at gateways take turns instead (`cluster/execute/batches/turns.rs`), and for a script on all keys they wait at their coordinators
//! (`txn/reservation.rs`).
//!
//! Only the leader's memory has the reservation, and only the order of writes depends on it. If it is lost, the transaction tries again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::group::{Group, GroupError};
use super::proposer::Proposal;
use quorate_base::limits::RESERVED_MS_MAX;
use quorate_machine::{Body, Condition, Request, Scope, scope_of};

/// The reservation of a group, and the writes that wait for its end.
#[derive(Default)]
pub(crate) struct Reservations {
    current: Mutex<Option<Reservation>>,
}

#[derive(Debug)]
struct Reservation {
    /// `None`: all keys.
    keys: Option<BTreeSet<Bytes>>,
    until: Instant,
    /// Shared with [`Group::reserve`] while that waits for its log entry. The reservation doesn't expire meanwhile.
    beginning: Arc<()>,
}

/// How often to look whether a reservation that is still beginning was given up.
const LOOK: Duration = Duration::from_millis(10);

/// Whether a pipeline of plain transactions has this condition.
fn is_of_pipeline(condition: &Condition) -> bool {
    matches!(
        condition,
        Condition::Segments(_) | Condition::RepliesWithin(_) | Condition::Yield(_)
    )
}

impl Reservation {
    /// When to look at the reservation again. `None`: it has expired.
    fn next_look(&self) -> Option<Instant> {
        let now = Instant::now();
        if Arc::strong_count(&self.beginning) > 1 {
            return Some(now + LOOK);
        }
        (now < self.until).then_some(self.until)
    }

    /// Whether the request is a plain write of any of these keys. If all keys are reserved, the commits of others on this shard alone count
    /// too, since they take no turns with the transaction.
    fn holds_back(&self, request: &Request) -> bool {
        match &request.body {
            Body::Run {
                commands, conditions, ..
            } if self.keys.is_some() => {
                conditions.iter().all(is_of_pipeline) && self.touches(&scope_of(commands, &[]))
            }
            Body::Run { .. } => !self.ends_with(request),
            _ => false,
        }
    }

    /// Whether a transaction that depends on these keys commits with this request.
    fn ends_with(&self, request: &Request) -> bool {
        let conditions = match &request.body {
            Body::Run { conditions, .. } => conditions,
            Body::Prepare(prepare) => &prepare.conditions,
            _ => return false,
        };
        match (&self.keys, scope_of(&[], conditions)) {
            (None, scope) => scope == Scope::All,
            (Some(_), scope) => self.touches(&scope),
        }
    }

    fn touches(&self, scope: &Scope) -> bool {
        match (&self.keys, scope) {
            (Some(reserved), Scope::Keys(keys)) => keys.iter().any(|key| reserved.contains(key)),
            _ => true,
        }
    }
}

impl Reservations {
    /// Moves the proposals that have to wait from `waiting` to `held`, and those that need not wait any more back. Returns when to call
    /// this again.
    pub(crate) fn hold_back(&self, waiting: &mut Vec<Proposal>, held: &mut Vec<Proposal>) -> Option<Instant> {
        let mut current = self.current.lock();
        if let Some(reservation) = &*current
            && let Some(next_look) = reservation.next_look()
        {
            let ends = waiting
                .iter()
                .any(|proposal| reservation.ends_with(&proposal.request));
            held.extend(waiting.extract_if(.., |proposal| reservation.holds_back(&proposal.request)));
            if !ends {
                return Some(next_look);
            }
        }
        *current = None;
        waiting.append(held);
        None
    }
}

impl Group {
    /// Holds back plain writes of these keys, or of all for `None`. Returns when all writes that were proposed before are applied. The reservation
    /// ends with the next transaction that depends on these keys, or `lasts` and a few log entries' time later. It replaces an earlier one.
    ///
    /// # Errors
    /// [`GroupError`]. The reservation may have begun.
    pub async fn reserve(&self, keys: Option<Vec<Bytes>>, lasts: Duration) -> Result<(), GroupError> {
        let (current, began, beginning) = (
            &self.inner.shared.reservations.current,
            Instant::now(),
            Arc::new(()),
        );
        *current.lock() = Some(Reservation {
            keys: keys.map(BTreeSet::from_iter),
            until: began,
            beginning: Arc::clone(&beginning),
        });
        // An entry behind all that were proposed before.
        self.propose(Request::anonymous(Body::Sweep)).await?;
        // The transaction's read and its commit may each have to wait for another entry, which takes long on slow disks.
        let lasts = (lasts + 2 * began.elapsed()).min(Duration::from_millis(RESERVED_MS_MAX));
        if let Some(reservation) = &mut *current.lock() {
            reservation.until = reservation.until.max(Instant::now() + lasts);
        }
        Ok(())
    }
}
