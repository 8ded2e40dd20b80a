//! What the order of a pipeline demands. Its transactions overlap in real time, since all are sent before the first reply.
//!
//! - A write takes effect only after all earlier transactions of its pipeline, so the writes that took effect are a prefix.
//! - A read comes after the earlier transactions whose commit was known when it ended. It may be answered after one has failed, and one
//!   with an unknown outcome may still take effect after it.
//!
//! Takes time and memory quadratic in the length of a pipeline.

use std::iter::successors;

use super::orders::Orders;
use super::report::{Anomaly, Kind, Violations};
use super::{Op, Outcome, Txn, explain};

fn writes(txn: &Txn) -> bool {
    txn.ops.iter().any(|op| matches!(op, Op::Append { .. }))
}

/// The transactions that were sent before `txn` in its pipeline, the last one first.
fn sent_before(history: &[Txn], txn: usize) -> impl Iterator<Item = usize> {
    successors(history[txn].follows, |earlier| history[*earlier].follows)
}

/// The transactions that must have taken effect if `txn` has.
pub(super) fn required_by(history: &[Txn], txn: usize) -> impl Iterator<Item = usize> {
    sent_before(history, txn).take_while(move |_| writes(&history[txn]))
}

/// The transactions that come before `txn` if both took effect.
pub(super) fn ordered_before(history: &[Txn], txn: usize) -> impl Iterator<Item = usize> {
    let later = &history[txn];
    sent_before(history, txn).filter(move |earlier| match (history[*earlier].outcome, later.outcome) {
        _ if writes(later) => true,
        (Outcome::Committed { at }, Outcome::Committed { at: read }) => at <= read,
        _ => false,
    })
}

/// Reports writes that took effect after an aborted transaction of their pipeline. A gap that an unknown transaction leaves shows as a
/// cycle instead, since it counts as committed and a later read lacks its element.
pub(super) fn find_gaps(history: &[Txn], orders: &Orders, violations: &mut Violations) {
    let is_aborted = |txn: &usize| matches!(history[*txn].outcome, Outcome::Aborted { .. });
    for write in (0..history.len()).filter(|txn| orders.happened[*txn]) {
        if let Some(aborted) = required_by(history, write).find(is_aborted) {
            let anomaly = || Anomaly {
                kind: Kind::Gap,
                txns: vec![aborted, write],
                steps: vec![explain::gap(aborted, write)],
            };
            violations.push(anomaly, Kind::Gap);
        }
    }
}
