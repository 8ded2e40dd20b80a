//! How a transaction lets blocked clients go first. The leader can't hold it back like a plain write (`raft/precedence.rs`): it has keys in
//! a scheduler, a coordinator or another shard, which the woken client's command may need. So it is refused, and frees them all.
//!
//! ```text
//!  gateway: Offered ─▶ leader: it would take a woken client's element ─┬─ Later ─▶ the gateway tries again after a pause
//!                                                                      └─ Apart ─▶ the gateway runs its parts one by one
//! ```
//!
//! Only the leader knows who waits, so it writes its verdict into the request.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::commands::Need;
use crate::keyspace::{Keyspace, Stored};
use crate::values::ValueRef;
use crate::{Condition, Failed, Writes};
use quorate_base::Reply;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Yield {
    /// The leader may refuse the request. Gateways offer that only for the first tries, so that none starves.
    Offered,
    /// Between two independent jobs or scripts, this list or sorted set had more elements than their effects leave.
    Peak { key: Bytes, len: usize },
    /// The request is refused as if its keys were moving.
    Later,
    /// The request fails as if its replies were too large. One of its independent parts may have pushed what another takes.
    Apart,
}

impl Yield {
    pub(super) fn is_in(&self, conditions: &[Condition]) -> bool {
        conditions
            .iter()
            .any(|one| matches!(one, Condition::Yield(one) if one == self))
    }

    pub(super) fn failure(conditions: &[Condition]) -> Option<Failed> {
        Yield::Apart.is_in(conditions).then(|| Failed {
            at: 0,
            reply: Reply::too_large(0),
        })
    }
}

/// The number of elements that can be popped from a value.
pub(super) fn elements(value: Option<ValueRef<'_>>) -> usize {
    Need::List.served_by(value, 0) + Need::SortedSet.served_by(value, 0)
}

/// Finds the [`Yield::Peak`]s of a batch that runs at a gateway.
#[derive(Debug, Default)]
pub struct Peaks(BTreeMap<Bytes, usize>);

impl Peaks {
    /// To be called wherever Redis would serve blocked clients.
    pub fn note(&mut self, writes: &Writes) {
        for (key, write) in &writes.keys {
            let len = elements(write.as_ref().map(|(value, _)| value.view()));
            if len > 0 && len > self.0.get(key).copied().unwrap_or(0) {
                self.0.insert(key.clone(), len);
            }
        }
    }

    /// The keys that are shorter in the end, with their greatest lengths.
    #[must_use]
    pub fn above(mut self, end: &Keyspace) -> BTreeMap<Bytes, usize> {
        self.0
            .retain(|key, len| *len > elements(end.get(key).map(Stored::value)));
        self.0
    }
}
