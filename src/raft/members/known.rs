//! A group's members by the newest entries of this replica's log, committed or not. openraft calls them the effective membership.
//!
//! The log store records a change *before* it passes the entry to the journal, and followers are sent entries from there. So no other node
//! can know, let alone use, a configuration that this node doesn't count by already. That makes it safe to confirm reads by these members:
//!
//! - A leader takes the read index first and then the members. Suppose that another leader was elected before that. The first such leader
//!   has all committed entries, and no later ones than this node had sent. So it was elected by the members known here, or by those of the
//!   change before or after. Two changes in a row share a set of voters, because the voters are changed by a joint configuration, which is
//!   always finished and never undone. Hence the two quorums have a node in common. That node has given up this leader's vote, so it
//!   doesn't confirm it.
//! - Members that change while the peers are being asked do no harm: a leader elected after the read index was taken can't have
//!   acknowledged anything before the read began.

use std::sync::Arc;

use parking_lot::Mutex;

use super::set::Members;
use crate::{Membership, StoredMembership};
use quorate_base::{Mutant, mutant};

/// The members of a group, as far as this replica's log tells.
#[derive(Debug, Default)]
pub(crate) struct KnownMembers(Mutex<MembershipLog>);

#[derive(Debug, Default)]
struct MembershipLog {
    /// The members by the last two entries that change them, with the indexes of these entries. Earlier ones are never needed again: a
    /// change is logged only when the one before is committed, and committed entries aren't truncated.
    logged: Vec<(u64, Arc<Members>)>,
    now: Arc<Members>,
}

impl MembershipLog {
    /// To be called after each change of `logged`.
    fn refresh(&mut self) {
        let last = self.logged.last();
        self.now = last.map(|(_, members)| Arc::clone(members)).unwrap_or_default();
    }
}

fn dated(stored: &StoredMembership) -> (u64, Arc<Members>) {
    let index = stored.log_id().as_ref().map_or(0, |id| id.index);
    (index, Arc::new(Members::from(stored.membership())))
}

impl KnownMembers {
    pub(crate) fn now(&self) -> Arc<Members> {
        Arc::clone(&self.0.lock().now)
    }

    /// Sets what openraft has found in the log and the snapshot at a start.
    pub(crate) fn begin(&self, committed: &StoredMembership, effective: &StoredMembership) {
        let mut known = self.0.lock();
        let (committed, effective) = (dated(committed), dated(effective));
        // While nothing is committed, `committed` is empty and has index 0, as the group's first members do. These must count.
        let earlier = (committed.0 < effective.0).then_some(committed);
        known.logged = earlier.into_iter().chain([effective]).collect();
        known.refresh();
    }

    /// Records an entry that changes the members. Must be called before the entry is appended to the log.
    pub(crate) fn append(&self, index: u64, membership: &Membership) {
        let mut known = self.0.lock();
        if mutant::is(Mutant::OldQuorumCounted) && !known.now.is_unknown() {
            return;
        }
        known.logged.retain(|(at, _)| *at < index);
        known.logged.push((index, Arc::new(Members::from(membership))));
        let old = known.logged.len().saturating_sub(2);
        known.logged.drain(..old);
        known.refresh();
    }

    /// Forgets the entries from index `from`, which are removed from the log.
    pub(crate) fn truncate(&self, from: u64) {
        let mut known = self.0.lock();
        known.logged.retain(|(at, _)| *at < from);
        known.refresh();
    }

    /// Records the members in a snapshot that replaces the log up to `upto`.
    pub(crate) fn install(&self, upto: u64, membership: &StoredMembership) {
        let mut known = self.0.lock();
        known.logged.retain(|(at, _)| *at > upto);
        known.logged.insert(0, dated(membership));
        known.refresh();
    }

    /// Forgets all members. From then on, nobody is a quorum.
    pub(crate) fn forget(&self) {
        let mut known = self.0.lock();
        known.logged.clear();
        known.refresh();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::testing::log_id;

    use super::*;
    use crate::TypeConfig;
    use quorate_base::NodeId;

    fn membership(voters: &[&[NodeId]], learners: &[NodeId]) -> Membership {
        let sets = voters.iter().map(|set| set.iter().copied().collect());
        Membership::new_with_defaults(sets.collect(), learners.iter().copied())
    }

    fn stored(index: u64, voters: &[NodeId]) -> StoredMembership {
        let id = log_id::<TypeConfig>(1, 1, index);
        StoredMembership::new(Some(id), membership(&[voters], &[]))
    }

    #[test]
    fn the_newest_entry_counts_until_it_is_truncated() {
        let known = KnownMembers::default();
        assert!(known.now().is_unknown());
        known.begin(&stored(0, &[1, 2, 3]), &stored(0, &[1, 2, 3]));
        known.append(5, &membership(&[&[1, 2, 3], &[1, 2, 4]], &[]));
        assert!(known.now().is_joint());
        known.truncate(5);
        assert_eq!(known.now().voters(), BTreeSet::from([1, 2, 3]));
        known.append(5, &membership(&[&[1, 2, 3], &[1, 2, 4]], &[]));
        known.append(6, &membership(&[&[1, 2, 4]], &[]));
        assert_eq!(known.now().voters(), BTreeSet::from([1, 2, 4]));
        known.truncate(6);
        assert!(known.now().is_joint(), "the change is still under way");
    }

    /// Fails if a group whose nodes all stop just after its founding can never confirm a read again.
    #[test]
    fn the_first_members_count_after_a_restart_although_nothing_was_committed() {
        let known = KnownMembers::default();
        known.begin(&StoredMembership::default(), &stored(0, &[1, 2, 3]));
        assert_eq!(known.now().voters(), BTreeSet::from([1, 2, 3]));
    }

    #[test]
    fn a_snapshot_replaces_only_what_the_log_had_before_it() {
        let known = KnownMembers::default();
        known.append(0, &membership(&[&[1, 2, 3]], &[]));
        known.install(50, &stored(40, &[2, 3, 4]));
        assert_eq!(known.now().voters(), BTreeSet::from([2, 3, 4]));
        known.append(60, &membership(&[&[3, 4, 5]], &[]));
        known.install(55, &stored(40, &[2, 3, 4]));
        assert_eq!(known.now().voters(), BTreeSet::from([3, 4, 5]));
        known.forget();
        assert!(!known.now().is_quorum(|_| true));
    }
}
