//! The leader's part: grants leases to followers, and keeps entries from being committed before those followers know of them.
//!
//! openraft can't commit an entry without a follower's acknowledgement, so the network holds acknowledgements back. A receipt needs
//! neither the holder's disk nor its openraft. So a holder that lags delays only its own reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::{PROMISE, SLOW};
use crate::follower::ReadIndex;
use crate::links::link::Links;
use crate::links::wire::{Call, Return};
use crate::{Group, LogId, Vote, format};
use quorate_base::measures::Count;
use quorate_base::{GroupId, Mutant, NodeId, mutant};

/// After this time, a request for a receipt counts as lost.
const LOST: Duration = Duration::from_secs(2);

/// The followers with leases.
#[derive(Default)]
pub(crate) struct Holders {
    by_node: watch::Sender<BTreeMap<NodeId, Holder>>,
    /// The highest commit index that this replica has sent to a follower.
    told: AtomicU64,
    waits: Arc<Count>,
}

struct Holder {
    /// The vote by which the lease was granted.
    vote: Vote,
    until: Instant,
    /// It knows that the log reaches this index.
    knows: u64,
    /// The last index for which it was asked for a receipt.
    asked: u64,
    /// Since when it has owed a receipt without sending any.
    owes: Option<Instant>,
}

impl Holder {
    fn lacks(&self, vote: &Vote, index: u64) -> bool {
        self.vote == *vote && self.knows < index && Instant::now() < self.until
    }
}

impl Holders {
    pub(super) fn new(waits: Arc<Count>) -> Holders {
        Holders {
            waits,
            ..Holders::default()
        }
    }

    /// Must be called before a commit index is sent. A follower may apply it before the leader does, and show the entries to clients.
    pub(crate) fn tell(&self, committed: Option<LogId>) {
        self.told
            .fetch_max(committed.map_or(0, |id| id.index), Ordering::AcqRel);
    }

    /// The index up to which followers may have applied entries.
    pub(super) fn told(&self) -> u64 {
        self.told.load(Ordering::Acquire)
    }

    pub(crate) fn has_lease(&self, node: NodeId) -> bool {
        self.by_node
            .borrow()
            .get(&node)
            .is_some_and(|holder| Instant::now() < holder.until)
    }

    /// Registers a lease, and returns the log's last index. Entries up to there may be committed without a receipt.
    fn grant(&self, node: NodeId, vote: Vote, last_index: impl FnOnce() -> u64) -> Option<u64> {
        let (now, mut granted) = (Instant::now(), None);
        self.by_node.send_if_modified(|holders| {
            let before = holders.get_mut(&node).filter(|holder| holder.vote == vote);
            if before
                .as_ref()
                .and_then(|it| it.owes)
                .is_some_and(|since| now > since + SLOW)
            {
                return false;
            }
            let (last, until) = (*granted.insert(last_index()), now + PROMISE);
            match before.filter(|holder| now < holder.until) {
                // This answer may be lost, so the holder can't be taken to know more than before.
                Some(holder) => holder.until = until,
                None => drop(holders.insert(
                    node,
                    Holder {
                        vote,
                        until,
                        knows: last,
                        asked: last,
                        owes: None,
                    },
                )),
            }
            false
        });
        granted
    }

    /// Asks a follower for a receipt of the entries up to `index`, if it has a lease and wasn't asked yet.
    pub(crate) fn ask(self: &Arc<Self>, links: &Links, group: GroupId, node: NodeId, vote: Vote, index: u64) {
        let mut is_due = false;
        self.by_node.send_if_modified(|holders| {
            let holder = holders.get_mut(&node);
            if let Some(holder) = holder.filter(|it| it.lacks(&vote, index) && it.asked < index) {
                (is_due, holder.asked) = (true, index);
                holder.owes.get_or_insert_with(Instant::now);
            }
            false
        });
        if !is_due {
            return;
        }
        let (holders, sent) = (
            Arc::clone(self),
            links.call(node, Call::Receipt(group, vote, index)),
        );
        quorate_host::spawn(async move {
            let has_come = match sent {
                Ok(answer) => matches!(timeout(LOST, answer).await, Ok(Ok(Return::Done))),
                Err(_) => false,
            };
            holders.note(node, &vote, has_come.then_some(index));
        });
    }

    /// Records that a follower knows of the entries up to an index. `None`: a request for a receipt has failed.
    fn note(&self, node: NodeId, vote: &Vote, index: Option<u64>) {
        self.by_node.send_if_modified(|holders| {
            let Some(holder) = holders.get_mut(&node).filter(|holder| holder.vote == *vote) else {
                return false;
            };
            match index {
                Some(index) => holder.knows = holder.knows.max(index),
                None => holder.asked = holder.knows,
            }
            holder.owes = (holder.knows < holder.asked).then(Instant::now);
            true
        });
    }

    /// Waits until `from`'s acknowledgement of the entries up to `index` may count: all other holders know of them, or their leases have
    /// ended. Later grants needn't be waited for, because they tell where the log ends.
    pub(crate) async fn wait(
        self: &Arc<Self>,
        links: &Links,
        group: GroupId,
        from: NodeId,
        vote: Vote,
        index: u64,
    ) {
        let lacking: SmallVec<(NodeId, Instant), 2> = {
            let holders = self.by_node.borrow();
            let lacking = holders
                .iter()
                .filter(|(node, it)| **node != from && it.lacks(&vote, index));
            lacking.map(|(node, holder)| (*node, holder.until)).collect()
        };
        if lacking.is_empty() || mutant::is(Mutant::CommitIgnoresHolders) {
            return;
        }
        for &(node, _) in &lacking {
            self.ask(links, group, node, vote, index);
        }
        let mut holders = self.by_node.subscribe();
        for (node, until) in lacking {
            let knows = holders.wait_for(|all| all.get(&node).is_none_or(|it| !it.lacks(&vote, index)));
            if timeout_at(until, knows).await.is_err() {
                self.waits.add(1);
                tracing::debug!(%group, node, index, "a write has waited for the end of a read lease");
            }
        }
    }
}

impl Group {
    /// Answers a peer's [`Call::Lease`].
    pub(crate) async fn promise(&self, to: NodeId, encoded: &Bytes) -> Return {
        let (inner, refused) = (&self.inner, |why: &str| Return::Refused(why.into()));
        let (shared, leases) = (&inner.shared, &inner.shared.leases);
        let Ok(vote) = format::decode::<Vote>(encoded) else {
            return refused("the vote cannot be decoded");
        };
        if vote.leader_id.node_id != shared.node {
            let is_given = leases.promises.give(|| self.holds(encoded));
            return if is_given {
                Return::Done
            } else {
                refused("the vote has changed")
            };
        }
        inner.clocks.sure().await;
        shared.pace.note_use();
        let leads = || self.holds(encoded) && !inner.leadership.was_found(encoded);
        if !shared.members.now().is_voter(to) || !leases.promises.give(leads) {
            return refused("this replica doesn't lead that voter, or hands over");
        }
        let now = self.now();
        let last_index = || {
            inner
                .journal
                .with(inner.id.number(), |log| log.end().saturating_sub(1))
        };
        match leases.holders.grant(to, vote, last_index) {
            Some(index) => Return::ReadIndex(ReadIndex { index, now }),
            None => refused("a receipt is overdue"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacks(holders: &Holders, vote: Vote, index: u64) -> bool {
        holders.by_node.borrow()[&2].lacks(&vote, index)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_receipt_or_the_end_of_its_lease_frees_an_entry_from_a_holder() {
        let (holders, vote) = (Holders::default(), Vote::new_committed(1, 1));
        assert_eq!(holders.grant(2, vote, || 10), Some(10));
        assert!(!lacks(&holders, vote, 10) && lacks(&holders, vote, 11));
        assert_eq!(holders.grant(2, vote, || 12), Some(12));
        assert!(lacks(&holders, vote, 11), "the renewal may be lost");
        holders.note(2, &Vote::new_committed(0, 1), Some(11));
        assert!(lacks(&holders, vote, 11), "that receipt is of another log");
        holders.note(2, &vote, Some(11));
        assert!(!lacks(&holders, vote, 11) && lacks(&holders, vote, 12));
        tokio::time::advance(PROMISE).await;
        assert!(!lacks(&holders, vote, 12));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_owes_a_receipt_gets_no_lease() {
        let (holders, vote) = (Holders::default(), Vote::new_committed(1, 1));
        holders.grant(2, vote, || 10);
        holders.by_node.send_modify(|all| {
            let holder = all.get_mut(&2).expect("it has a lease");
            (holder.asked, holder.owes) = (11, Some(Instant::now()));
        });
        tokio::time::advance(2 * PROMISE).await;
        assert_eq!(holders.grant(2, vote, || 11), None);
        holders.note(2, &vote, Some(11));
        assert_eq!(holders.grant(2, vote, || 11), Some(11));
    }
}
