//! The values that this node has pinned for the transactions of other gateways.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::rpc::remote::{Content, Operand};
use quorate_base::NodeId;
use quorate_base::bounds::{COPIED_VALUE_BYTES_MAX, PINNED_VALUES_MAX};
use quorate_host::{free, random_u64};
use quorate_machine::KeyContent;
use quorate_machine::values::{Outline, Value};

/// For whom a value is pinned, and when it is dropped even if that gateway says nothing.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub gateway: NodeId,
    pub until: Instant,
}

/// The values by their ids.
#[derive(Default)]
pub(super) struct PinTable(Mutex<BTreeMap<u64, (Value, Lease)>>);

impl PinTable {
    pub(super) fn is_full(&self) -> bool {
        PINNED_VALUES_MAX.is_reached(self.0.lock().len())
    }

    /// What to send for a value: itself if it is small, or else its id.
    pub(super) fn pin_if_large(&self, content: KeyContent, lease: Lease) -> Content {
        let (value, expires) = content?;
        if !COPIED_VALUE_BYTES_MAX.is_exceeded(value.weight()) {
            return Some((Operand::Whole(value), expires));
        }
        // Random, so that no id from before a restart names another value.
        let (id, outline) = (random_u64(), Outline::of(value.view()));
        self.0.lock().insert(id, (value, lease));
        Some((Operand::Pinned(id, outline), expires))
    }

    pub(super) fn get(&self, id: u64) -> Option<(Value, Lease)> {
        self.0.lock().get(&id).cloned()
    }

    pub(super) fn unpin(&self, id: u64) {
        // It may be the last pointer to a key that was deleted meanwhile.
        free(self.0.lock().remove(&id));
    }

    /// Drops the values whose gateway is gone, and those whose time is over, as after a lost message.
    pub(super) fn tidy(&self, now: Instant, is_linked: impl Fn(NodeId) -> bool) {
        let is_over = |lease: Lease| lease.until <= now || !is_linked(lease.gateway);
        let over: Vec<_> = self
            .0
            .lock()
            .extract_if(.., |_, (_, lease)| is_over(*lease))
            .collect();
        if !over.is_empty() {
            free(over);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_machine::values::Blob;

    #[test]
    fn large_values_are_pinned_until_they_are_given_back_or_their_time_is_over() {
        let string = |len: usize| Value::Str(Blob::from(&vec![0; len][..]));
        let (table, now, most) = (PinTable::default(), Instant::now(), COPIED_VALUE_BYTES_MAX.get());
        let pin = |value: &Value, seconds| {
            let until = now + Duration::from_secs(seconds);
            match table.pin_if_large(Some((value.clone(), None)), Lease { gateway: 2, until }) {
                Some((Operand::Pinned(id, _), _)) => Some(id),
                _ => None,
            }
        };
        assert_eq!(pin(&string(most), 1), None);
        let large = string(most + 1);
        let (given_back, lasting) = (pin(&large, 2).unwrap(), pin(&large, 2).unwrap());
        let forgotten: Vec<u64> = (2..PINNED_VALUES_MAX.get())
            .filter_map(|_| pin(&large, 1))
            .collect();
        assert!(table.is_full());
        table.unpin(given_back);
        assert!(!table.is_full() && table.get(given_back).is_none());
        table.tidy(now + Duration::from_secs(1), |_| true);
        assert!(table.get(forgotten[0]).is_none() && table.get(lasting).is_some());
        table.tidy(now, |gateway| gateway != 2);
        assert!(table.get(lasting).is_none());
        COPIED_VALUE_BYTES_MAX.assert_reached();
        PINNED_VALUES_MAX.assert_reached();
    }
}
