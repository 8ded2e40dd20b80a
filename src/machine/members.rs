//! The numbered requests that staged transactions commit. A gateway commits many requests as one transaction, a *batch*, and the
//! coordinator records the outcome of each numbered one under its own number, as if it had been a transaction by itself.
//!
//! ```text
//!  new ─its batch is staged─▶ claimed ─┬─ the batch commits ─▶ recorded, with its share of the replies
//!   ▲                                  └─ the batch aborts ──┐
//!   └────────────────────────────────────────────────────────┘
//! ```
//!
//! A batch is staged only if all its members are new. While a number is claimed, nothing else is staged or decided under it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use quorate_base::{GroupId, Reply, RequestId, TxnId};

/// A numbered request in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: RequestId,
    /// All requests of its session with smaller numbers are finished.
    pub below: u64,
    /// Which replies of which participants are its own.
    pub share: Vec<(GroupId, Range<usize>)>,
}

impl Member {
    /// Its own among the replies to its batch.
    pub(crate) fn replies(&self, all: &[(GroupId, Vec<Reply>)]) -> Vec<(GroupId, Vec<Reply>)> {
        let own = |(shard, range): &(GroupId, Range<usize>)| {
            let (_, replies) = all.iter().find(|(other, _)| other == shard)?;
            Some((*shard, replies.get(range.clone())?.to_vec()))
        };
        self.share.iter().filter_map(own).collect()
    }
}

/// The members of all staged batches.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Claims {
    batches: BTreeMap<TxnId, Vec<Member>>,
    claimed: BTreeSet<RequestId>,
}

impl Claims {
    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn contains(&self, id: RequestId) -> bool {
        self.claimed.contains(&id)
    }

    pub(crate) fn claim(&mut self, batch: TxnId, members: Vec<Member>) {
        if !members.is_empty() {
            self.claimed.extend(members.iter().map(|member| member.id));
            self.batches.insert(batch, members);
        }
    }

    /// Ends the claims of a batch, and returns its members.
    pub(crate) fn release(&mut self, batch: TxnId) -> Vec<Member> {
        let members = self.batches.remove(&batch).unwrap_or_default();
        for member in &members {
            self.claimed.remove(&member.id);
        }
        members
    }
}
