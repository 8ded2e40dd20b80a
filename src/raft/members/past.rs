//! Keeps a replica from voting that was removed from this node and has come back with an empty log.
//!
//! Its old entries may have counted towards a quorum, so it must not help to elect a node that lacks them. And on its way through the log
//! it meets old configurations of the group, by one of which it might even be the only voter. Both would split the group. So until it has as
//! much log as it had when it was removed, it doesn't stand for election, and votes only for candidates that have that much. From then on
//! it is in no other state than a replica that was away for a while, since its vote was kept, too. If vote and last entry were lost with
//! the disk, the replica gets both from its group first (`term.rs`).

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::LogId;

/// What a replica had before it was removed from this node.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// The last entry that it had.
    had: Mutex<Option<LogId>>,
    lacks: AtomicBool,
    /// True if the replica has got that far since the last [`Past::has_ended`].
    ended: AtomicBool,
    /// True while it is unknown what the replica had.
    lacks_term: AtomicBool,
}

impl Past {
    /// `had`: the last entry that the replica had, if it lacks that now.
    pub(crate) fn begin(&self, had: Option<LogId>) {
        *self.had.lock() = had;
        self.lacks.store(had.is_some(), Ordering::Release);
    }

    pub(crate) fn set_lacks_term(&self, lacks: bool) {
        self.lacks_term.store(lacks, Ordering::Release);
    }

    /// Whether the replica may have forgotten its votes: see `term.rs`.
    pub(crate) fn lacks_term(&self) -> bool {
        self.lacks_term.load(Ordering::Acquire)
    }

    /// Whether the replica has less log than it once had.
    pub(crate) fn is_lacking(&self) -> bool {
        self.lacks.load(Ordering::Acquire)
    }

    /// Whether the replica lacks entries that it once had, and a log that ends with `last` does, too.
    pub(crate) fn is_lacking_like(&self, last: Option<LogId>) -> bool {
        self.is_lacking() && last < *self.had.lock()
    }

    /// To be called when the log gets a new last entry. Returns whether the replica has with it, for the first time, as much as it once
    /// had.
    pub(crate) fn reach(&self, last: LogId) -> bool {
        if !self.is_lacking() || self.had.lock().is_some_and(|had| last < had) {
            return false;
        }
        self.lacks.store(false, Ordering::Release);
        self.ended.store(true, Ordering::Release);
        true
    }

    /// Whether the replica may stand for election now and could not at the last call.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.swap(false, Ordering::AcqRel)
    }
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;
    use crate::TypeConfig;

    #[test]
    fn a_replica_votes_again_when_it_has_as_much_log_as_before() {
        let id = |term, index| log_id::<TypeConfig>(term, 1, index);
        let past = Past::default();
        assert!(!past.is_lacking() && !past.reach(id(1, 1)));
        past.begin(Some(id(5, 100)));
        assert!(!past.reach(id(1, 1)) && !past.reach(id(5, 99)));
        assert!(past.is_lacking() && !past.has_ended());
        assert!(past.is_lacking_like(None) && past.is_lacking_like(Some(id(5, 99))));
        assert!(
            !past.is_lacking_like(Some(id(5, 100))),
            "it may vote for that one"
        );
        // A later leader has replaced the last entries, which were not committed.
        assert!(past.reach(id(6, 98)) && !past.reach(id(6, 99)));
        assert!(!past.is_lacking() && past.has_ended() && !past.has_ended());
    }
}
