//! Decides when a coordinator starts each transaction. Transactions that share a key run one after another in
//! order of arrival, so that they don't abort on each other's locks. One that involves a whole shard runs
//! alone.

use std::collections::{BTreeMap, VecDeque};

use smallvec::SmallVec;

use quorate_base::{Mutant, TxnId, mutant};
use quorate_machine::key_table::{self, KeyTable};

/// The hash of a key. Each has a queue of the transactions that use it.
pub(super) type Lane = u64;

/// What has a place in line.
#[derive(Debug, PartialEq)]
enum Entry {
    Keys(TxnId, Vec<Lane>),
    Alone(TxnId),
    /// It runs alone too, and only holds the others back (`reservation.rs`).
    Reservation,
}

impl Entry {
    fn txn(&self) -> Option<TxnId> {
        match self {
            Entry::Keys(txn, _) | Entry::Alone(txn) => Some(*txn),
            Entry::Reservation => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Admission {
    lanes: KeyTable<Lane, SmallVec<TxnId, 1>>,
    /// Transactions in these queues, running or not, with the number of queues in which they are not first.
    blocked: BTreeMap<TxnId, usize>,
    /// The next entry that has to run alone, and all that arrived after it.
    held: VecDeque<Entry>,
    alone: Option<Entry>,
}

impl Admission {
    /// Adds a transaction and returns those that may start now. `lanes` is `None` for one that has to run
    /// alone.
    pub(crate) fn enter(&mut self, txn: TxnId, lanes: Option<Vec<Lane>>) -> Vec<TxnId> {
        self.held
            .push_back(lanes.map_or(Entry::Alone(txn), |lanes| Entry::Keys(txn, lanes)));
        self.admit()
    }

    /// Removes a finished transaction and returns those that may start now.
    pub(crate) fn leave(&mut self, txn: TxnId, lanes: &[Lane]) -> Vec<TxnId> {
        let mut started = Vec::new();
        self.held.retain(|held| held.txn() != Some(txn));
        self.alone.take_if(|alone| alone.txn() == Some(txn));
        if self.blocked.remove(&txn).is_some() {
            started.extend(lanes.iter().filter_map(|lane| self.leave_lane(txn, *lane)));
            key_table::trim(&mut self.lanes);
        }
        started.extend(self.admit());
        started
    }

    /// Removes the reservation, and puts a new one in line if that `is_wanted`. Returns the transactions that may start now.
    pub(crate) fn reserve(&mut self, is_wanted: bool) -> Vec<TxnId> {
        self.held.retain(|held| *held != Entry::Reservation);
        self.alone.take_if(|alone| *alone == Entry::Reservation);
        self.held.extend(is_wanted.then_some(Entry::Reservation));
        self.admit()
    }

    /// Whether the reservation has its turn.
    pub(crate) fn is_reserved(&self) -> bool {
        self.alone == Some(Entry::Reservation)
    }

    /// Gives the reservation's turn to a new transaction, which may start at once.
    pub(crate) fn hand_over(&mut self, txn: TxnId) {
        self.alone = Some(Entry::Alone(txn));
    }

    /// Removes a transaction from a queue. Returns the next one if it may start now.
    fn leave_lane(&mut self, txn: TxnId, lane: Lane) -> Option<TxnId> {
        let queue = self.lanes.get_mut(&lane)?;
        let was_first = queue.first() == Some(&txn);
        queue.retain(|other| *other != txn);
        let Some(&next) = queue.first() else {
            self.lanes.remove(&lane);
            return None;
        };
        (was_first && self.advance(next)).then_some(next)
    }

    /// Notes that a transaction has become the first of a queue. Returns whether it is now first in all its queues.
    fn advance(&mut self, txn: TxnId) -> bool {
        if mutant::is(Mutant::LaneNeverFreed) {
            return false;
        }
        let behind = self.blocked.entry(txn).or_default();
        *behind = behind.saturating_sub(1);
        *behind == 0
    }

    /// The transactions that `txn` waits for, and the key they share; no key if one of the two has to run
    /// alone.
    pub(crate) fn ahead_of(&self, txn: TxnId, lanes: &[Lane]) -> Vec<(TxnId, Option<Lane>)> {
        if let Some(place) = self.held.iter().position(|held| held.txn() == Some(txn)) {
            let first = self.held.front().filter(|_| place > 0);
            let running = self.blocked.keys().copied().filter(|_| place == 0);
            let ahead = self
                .alone
                .as_ref()
                .or(first)
                .and_then(Entry::txn)
                .into_iter()
                .chain(running);
            return ahead.map(|ahead| (ahead, None)).collect();
        }
        let turn = |lane: &Lane| {
            let first = self.lanes.get(lane)?.first().copied()?;
            (first != txn).then_some((first, Some(*lane)))
        };
        lanes.iter().filter_map(turn).collect()
    }

    fn admit(&mut self) -> Vec<TxnId> {
        let mut started = Vec::new();
        while self.alone.is_none() {
            if !self.blocked.is_empty() && !matches!(self.held.front(), Some(Entry::Keys(..))) {
                break;
            }
            match self.held.pop_front() {
                Some(Entry::Keys(txn, lanes)) => {
                    let mut behind = 0;
                    for lane in lanes {
                        let queue = self.lanes.entry(lane).or_default();
                        // It may name a key twice.
                        if queue.last() != Some(&txn) {
                            behind += usize::from(!queue.is_empty());
                            queue.push(txn);
                        }
                    }
                    self.blocked.insert(txn, behind);
                    if behind == 0 {
                        started.push(txn);
                    }
                }
                Some(alone) => {
                    started.extend(alone.txn());
                    self.alone = Some(alone);
                }
                None => break,
            }
        }
        started
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn txn(seq: u64) -> TxnId {
        TxnId { session: 1, seq }
    }

    fn lanes(keys: &[&'static str]) -> Vec<Lane> {
        keys.iter()
            .map(|key| key_table::key_hash(key.as_bytes()))
            .collect()
    }

    #[test]
    fn transactions_that_share_a_key_run_in_order_of_arrival() {
        let mut admission = Admission::default();
        assert_eq!(admission.enter(txn(1), Some(lanes(&["a", "b"]))), [txn(1)]);
        assert_eq!(admission.enter(txn(2), Some(lanes(&["b", "c"]))), []);
        assert_eq!(
            admission.enter(txn(3), Some(lanes(&["c"]))),
            [],
            "it waits for 2, although c is free"
        );
        assert_eq!(admission.enter(txn(4), Some(lanes(&["d"]))), [txn(4)]);
        assert_eq!(admission.leave(txn(1), &lanes(&["a", "b"])), [txn(2)]);
        assert_eq!(admission.leave(txn(2), &lanes(&["b", "c"])), [txn(3)]);
        assert_eq!(admission.leave(txn(3), &lanes(&["c"])), []);
        assert!(admission.leave(txn(4), &lanes(&["d"])).is_empty() && admission.lanes.is_empty());
    }

    #[test]
    fn a_transaction_that_names_a_key_twice_does_not_wait_for_itself() {
        let (mut admission, twice) = (Admission::default(), lanes(&["a", "b", "a"]));
        assert_eq!(admission.enter(txn(1), Some(twice.clone())), [txn(1)]);
        assert_eq!(admission.enter(txn(2), Some(twice.clone())), []);
        assert_eq!(admission.leave(txn(1), &twice), [txn(2)]);
    }

    #[test]
    fn a_transaction_on_a_whole_shard_waits_for_earlier_ones_and_blocks_later_ones() {
        let mut admission = Admission::default();
        assert_eq!(admission.enter(txn(1), Some(lanes(&["a"]))), [txn(1)]);
        assert_eq!(admission.enter(txn(2), None), []);
        assert_eq!(admission.enter(txn(3), Some(lanes(&["z"]))), []);
        assert_eq!(admission.leave(txn(1), &lanes(&["a"])), [txn(2)]);
        assert_eq!(admission.leave(txn(2), &[]), [txn(3)]);
    }

    #[test]
    fn a_reservation_waits_in_line_also_if_it_is_renewed() {
        let mut admission = Admission::default();
        assert_eq!(admission.enter(txn(1), Some(lanes(&["a"]))), [txn(1)]);
        assert_eq!(admission.reserve(true), []);
        assert_eq!(admission.enter(txn(2), Some(lanes(&["z"]))), []);
        assert!(!admission.is_reserved());
        assert_eq!(admission.leave(txn(1), &lanes(&["a"])), []);
        assert!(admission.is_reserved());
        assert_eq!(admission.reserve(true), [txn(2)]);
        assert_eq!(admission.enter(txn(3), Some(lanes(&["b"]))), []);
        assert_eq!(admission.leave(txn(2), &lanes(&["z"])), []);
        admission.hand_over(txn(4));
        assert_eq!(admission.reserve(false), [], "the transaction has the turn now");
        assert_eq!(admission.leave(txn(4), &[]), [txn(3)]);
    }
}
