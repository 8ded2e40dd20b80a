//! Changes a group's members step by step. [`Group::change_members`] looks at what the log has and takes the next step from there, so any
//! leader can go on where an earlier one has stopped.
//!
//! A change of voters is finished, never undone: two leaders that ended the same joint configuration differently could split the group.
//!
//! Each one goes through a joint configuration. openraft would skip that if all old and new quorums overlap, which is enough for Raft. But
//! leases and `survivors.rs` need more: a quorum of the old voters must know of a change before any entry is committed without them. A
//! leader that went from two voters to one in a single step would commit alone, while its follower still answers reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::impls::EmptyNode;
use openraft::{ChangeMembers, EntryPayload, Precondition, ServerState};
use serde::{Deserialize, Serialize};

use super::set::Members;
use crate::group::{Group, GroupError};
use crate::upkeep::keeps_up;
use crate::{LogId, Membership, TypeConfig};
use quorate_base::{Mutant, NodeId, mutant};
use quorate_storage::GroupLog;

/// How long a call waits for a change to be committed. A later call finds out what has become of it.
const STEP_TIMEOUT: Duration = Duration::from_millis(500);

/// How far a change of a group's members is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changing {
    /// The new replica is being sent the state and the log. Contains how many entries it lacks, and an estimate of their bytes.
    Adds { entries: u64, bytes: u64 },
    /// A membership change is in the log, but not finished yet.
    Joint,
    /// The leader itself has to go, so this node is taking over, or will as soon as it has the whole log.
    HandsOver { to: NodeId },
    /// The members are as they should be. Contains the voters.
    Done(BTreeSet<NodeId>),
}

impl fmt::Display for Changing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Changing::Adds { entries, bytes } => {
                let mib = bytes.div_ceil(1 << 20);
                write!(
                    f,
                    "the new replica is {entries} log entries behind, about {mib} MiB"
                )
            }
            Changing::Joint => write!(f, "the membership change is being committed"),
            Changing::HandsOver { to } => write!(f, "node {to} is taking over as leader"),
            Changing::Done(voters) => write!(f, "done: the replicas are on nodes {voters:?}"),
        }
    }
}

/// The next step of a change.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    AddLearner(NodeId),
    /// Wait until this learner has caught up.
    CatchUp(NodeId),
    HandOver,
    /// Change the voters by a joint configuration.
    Change {
        add: Option<NodeId>,
        remove: Option<NodeId>,
    },
    /// Leave the joint configuration.
    Finish,
    RemoveLearner(NodeId),
    Done,
}

/// Chooses the next step from members that are committed. `me`: the leader. `is_current`: whether a learner has caught up.
fn next_step(
    members: &Members,
    me: NodeId,
    to: Option<NodeId>,
    from: Option<NodeId>,
    is_current: impl Fn(NodeId) -> bool,
) -> Step {
    let voters = members.next_voters();
    // A joint configuration is finished whatever was asked for. A leader that it removes leaves that to its successor.
    if members.is_joint() {
        return if voters.contains(&me) {
            Step::Finish
        } else {
            Step::HandOver
        };
    }
    let add = to.filter(|node| !voters.contains(node));
    match add {
        Some(node) if !members.learners().contains(&node) => return Step::AddLearner(node),
        // A voter that lags would count towards the quorum's size without helping to commit.
        Some(node) if !is_current(node) => return Step::CatchUp(node),
        _ => {}
    }
    let mut remove = from.filter(|node| voters.contains(node));
    if remove == Some(me) {
        if voters.len() > 1 {
            return Step::HandOver;
        }
        // Nobody can take over before the new replica is a voter.
        remove = None;
    }
    if add.is_some() || remove.is_some() {
        return Step::Change { add, remove };
    }
    let unused = from.filter(|node| members.learners().contains(node));
    unused.map_or(Step::Done, Step::RemoveLearner)
}

/// The entries and bytes that a replica lacks that has the log up to `matched`. `snapshot`: size of the snapshot that it gets if it needs
/// purged entries.
fn lacks(log: &GroupLog, matched: Option<u64>, snapshot: u64) -> (u64, u64) {
    let next = matched.map_or(0, |index| index + 1);
    let entries = log.end().saturating_sub(next);
    let bytes = log.bytes as u64;
    if next < log.first {
        return (entries, snapshot + bytes);
    }
    let there = log.end().saturating_sub(log.first).max(1);
    (entries, bytes.saturating_mul(entries) / there)
}

/// What the leader knows of its group.
struct LeaderView {
    members: Members,
    /// The log id of the entry with these members.
    id: Option<LogId>,
    is_committed: bool,
    /// For each other member, the last entry that it is known to have.
    matched: BTreeMap<NodeId, Option<LogId>>,
}

impl LeaderView {
    fn matched(&self, node: NodeId) -> Option<u64> {
        self.matched.get(&node).copied().flatten().map(|id| id.index)
    }
}

impl Group {
    /// The voters by the newest entry that changes them, committed or not. While they are being changed, the old and the new ones. Empty if
    /// this replica doesn't know any yet.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.inner.shared.members.now().voters()
    }

    /// The nodes whose replicas are sent the log but don't count yet.
    #[must_use]
    pub fn learners(&self) -> BTreeSet<NodeId> {
        self.inner.shared.members.now().learners().clone()
    }

    /// Takes the next step to give the group a replica on node `to`, and to take the one on node `from` away. To be called by the group's
    /// leader, about ten times a second, until it returns [`Changing::Done`]. With a learner as `from` and no `to`, undoes the addition of
    /// that learner. `electable`: the other nodes that can lead now.
    ///
    /// A change of voters that has begun is always finished, whatever the arguments are. Two callers can't interleave.
    ///
    /// # Errors
    /// [`GroupError::NotLeader`]: the new leader has to go on. After any other error, the next call tries again.
    pub async fn change_members(
        &self,
        to: Option<NodeId>,
        from: Option<NodeId>,
        electable: &BTreeSet<NodeId>,
    ) -> Result<Changing, GroupError> {
        self.inner.hibernation.wake();
        let known = self.known_members()?;
        let me = self.inner.shared.node;
        let number = self.inner.id.number();
        let is_current = |node| {
            let matched = known.matched(node);
            self.inner.journal.with(number, |log| keeps_up(log, matched))
        };
        let step = if known.is_committed {
            next_step(&known.members, me, to, from, is_current)
        } else {
            // openraft refuses another change until then.
            match to.filter(|node| known.members.learners().contains(node)) {
                Some(node) if !known.members.is_joint() => Step::CatchUp(node),
                _ => return Ok(Changing::Joint),
            }
        };
        let changes = match step {
            Step::AddLearner(node) => ChangeMembers::AddNodes([(node, EmptyNode::new())].into()),
            Step::RemoveLearner(node) => ChangeMembers::RemoveNodes([node].into()),
            Step::Change { add, remove } if mutant::is(Mutant::JointConfigurationSkipped) => {
                ChangeMembers::Batch(vec![
                    ChangeMembers::AddVoterIds(add.into_iter().collect()),
                    ChangeMembers::RemoveVoters(remove.into_iter().collect()),
                ])
            }
            // Without a change, a joint configuration ends, and its new voters remain.
            Step::Change { .. } | Step::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::CatchUp(node) => return Ok(self.progress(known.matched(node))),
            Step::HandOver => return Ok(self.hand_over(&known.members.next_voters(), electable).await),
            Step::Done => return Ok(Changing::Done(known.members.next_voters())),
        };
        tracing::info!(group = %self.inner.id, ?step, "changing the Raft membership");
        let joint = match step {
            Step::Change { add, remove } if !mutant::is(Mutant::JointConfigurationSkipped) => {
                Some(known.members.joint(add, remove))
            }
            _ => None,
        };
        self.log_change(joint, changes, known.id).await?;
        Ok(match step {
            Step::AddLearner(_) => self.progress(None),
            _ => Changing::Joint,
        })
    }

    fn known_members(&self) -> Result<LeaderView, GroupError> {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            let other = metrics
                .current_leader
                .filter(|&leader| leader != self.inner.shared.node);
            return Err(GroupError::NotLeader(other));
        }
        let id = *metrics.membership_config.log_id();
        Ok(LeaderView {
            members: Members::from(metrics.membership_config.membership()),
            id,
            is_committed: *metrics.committed_membership_config.log_id() == id,
            matched: metrics.replication.clone().unwrap_or_default(),
        })
    }

    /// Logs `joint`, if there is one, and then the `changes`, if the last members are still those of the entry `after`.
    async fn log_change(
        &self,
        joint: Option<Membership>,
        changes: ChangeMembers<NodeId, EmptyNode>,
        mut after: Option<LogId>,
    ) -> Result<(), GroupError> {
        let raft = &self.inner.raft;
        let unchanged = |last_membership_log_id| {
            [Precondition::<TypeConfig>::LastMembershipLogId {
                last_membership_log_id,
            }]
        };
        let changing = async {
            if let Some(joint) = joint {
                let committed = raft.append_membership(joint, EntryPayload::Blank, unchanged(after));
                after = Some(committed.await?.log_id);
            }
            // `false`: voters that are removed don't become learners.
            raft.change_membership_if(changes, false, unchanged(after)).await
        };
        let error = match tokio::time::timeout(STEP_TIMEOUT, changing).await {
            // It may be committed later. If only the joint configuration is, the next call finishes it.
            Err(_) | Ok(Ok(_)) => return Ok(()),
            Ok(Err(RaftError::Fatal(fatal))) => return Err(GroupError::Stopped(fatal.to_string())),
            Ok(Err(RaftError::APIError(error))) => error,
        };
        match error {
            // Another caller was faster, or this leader is too new.
            ClientWriteError::PreconditionFailed(_)
            | ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
            ) => Ok(()),
            ClientWriteError::ForwardToLeader(to) => Err(GroupError::NotLeader(to.leader_id)),
            other => Err(GroupError::Unknown(other.to_string())),
        }
    }

    fn progress(&self, matched: Option<u64>) -> Changing {
        let snapshot = self.inner.shared.with(|state| state.snapshot_bytes);
        let number = self.inner.id.number();
        let (entries, bytes) = self
            .inner
            .journal
            .with(number, |log| lacks(log, matched, snapshot));
        Changing::Adds { entries, bytes }
    }

    async fn hand_over(&self, voters: &BTreeSet<NodeId>, electable: &BTreeSet<NodeId>) -> Changing {
        let me = self.inner.shared.node;
        let asked = self.resign(electable).await;
        // If none can take over now, one of them has to later.
        let other = || voters.iter().copied().find(|&node| node != me);
        let to = asked.or_else(other).unwrap_or(me);
        Changing::HandsOver { to }
    }

    /// Hands leadership over to another voter: if possible, one that has space on its disk. It must be `electable`, or nobody could write
    /// until another one is elected. Returns the one that was asked, or `None` if no such voter has enough of the log.
    pub async fn resign(&self, electable: &BTreeSet<NodeId>) -> Option<NodeId> {
        let (room, me) = (&self.inner.shared.room, self.inner.shared.node);
        let voters = self.inner.shared.members.now().next_voters();
        let may_take_over = |node: &NodeId| *node != me && electable.contains(node);
        let mut others: Vec<NodeId> = voters.into_iter().filter(may_take_over).collect();
        others.sort_by_key(|&node| !room.may_lead(node));
        for to in others {
            if self.transfer_leader(to).await {
                return Some(to);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::set::tests::members;
    use quorate_storage::Record;

    /// The next step of node 1, which leads, to move a replica from `from` to `to`. Node 5 has not caught up.
    fn step(members: &Members, to: Option<NodeId>, from: Option<NodeId>) -> Step {
        next_step(members, 1, to, from, |node| node != 5)
    }

    #[test]
    fn a_replica_moves_by_way_of_a_learner_and_a_joint_configuration() {
        let old: &[NodeId] = &[1, 2, 3];
        let (to, from) = (Some(4), Some(3));
        assert_eq!(step(&members(&[old], &[]), to, from), Step::AddLearner(4));
        assert_eq!(step(&members(&[old], &[5]), Some(5), from), Step::CatchUp(5));
        let change = Step::Change {
            add: to,
            remove: from,
        };
        assert_eq!(step(&members(&[old], &[4]), to, from), change);
        assert_eq!(step(&members(&[old, &[1, 2, 4]], &[]), to, from), Step::Finish);
        assert_eq!(step(&members(&[&[1, 2, 4]], &[]), to, from), Step::Done);
    }

    #[test]
    fn a_leader_hands_over_before_it_is_removed() {
        let (to, from) = (Some(4), Some(1));
        assert_eq!(step(&members(&[&[1, 2, 3]], &[4]), to, from), Step::HandOver);
        // An earlier leader has begun to remove this one.
        let begun = members(&[&[1, 2, 3], &[2, 3, 4]], &[]);
        assert_eq!(step(&begun, to, from), Step::HandOver);
        // Alone, it needs a successor first.
        let add = Step::Change {
            add: to,
            remove: None,
        };
        assert_eq!(step(&members(&[&[1]], &[4]), to, from), add);
        assert_eq!(step(&members(&[&[1, 4]], &[]), to, from), Step::HandOver);
        assert_eq!(
            step(&members(&[&[1]], &[]), None, from),
            Step::Done,
            "the last replica stays"
        );
    }

    #[test]
    fn a_learner_can_be_taken_back_but_a_change_of_voters_is_finished() {
        let with_learner = members(&[&[1, 2, 3]], &[4]);
        assert_eq!(step(&with_learner, None, Some(4)), Step::RemoveLearner(4));
        assert_eq!(step(&members(&[&[1, 2, 3]], &[]), None, Some(4)), Step::Done);
        let joint = members(&[&[1, 2, 3], &[1, 2, 4]], &[]);
        assert_eq!(step(&joint, None, Some(4)), Step::Finish);
    }

    #[test]
    fn progress_counts_the_log_and_the_snapshot_that_are_still_to_be_sent() {
        let mut log = GroupLog::default();
        log.take(Record::Append {
            group: 3,
            first: 100,
            entries: (0..100).map(|_| vec![0; 10].into()).collect(),
        });
        assert_eq!(lacks(&log, Some(199), 5000), (0, 0));
        assert_eq!(lacks(&log, Some(149), 5000), (50, 500));
        assert_eq!(lacks(&log, Some(99), 5000), (100, 1000));
        assert_eq!(lacks(&log, Some(50), 5000), (149, 6000), "it gets a snapshot");
        assert_eq!(lacks(&log, None, 5000), (200, 6000));
        assert_eq!(lacks(&GroupLog::default(), None, 0), (0, 0));
    }
}
