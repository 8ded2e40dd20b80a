//! Lets a group go on with the replicas that are left, without asking the majority, because that is lost for good. Each replica that is
//! left gets another last entry while it is stopped:
//!
//! ```text
//!  … (term 5, entry 17) (term 5, entry 18) │ (term 5 + TERMS, entry 19): the voters are those that are left
//! ```
//!
//! - All terms rise by the same number. So the replicas' last entries are in the same order as before, and the one that has most of the log
//!   wins the election. The others drop their new entry and get its log. Replicas with equal logs get equal entries.
//! - No lost node can have reached such a term, so nothing that it has logged or voted for since then counts more.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use openraft::storage::RaftLogStorage;
use openraft::{EntryPayload, RaftLogReader};

use super::set::Members;
use crate::log_store::LogStore;
use crate::{Entry, LogId, Membership, SnapshotMeta, Vote, entry, format};
use quorate_base::{GroupId, Millis, NodeId, codec};
use quorate_host::BoxFuture;
use quorate_machine::Batch;
use quorate_storage::{Journal, Record};

/// More elections than there can have been since the last entry.
const TERMS: u64 = 1 << 32;
/// Entries that are read at a time.
const STEP: u64 = 64;

/// What is left of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Remainder {
    pub group: GroupId,
    /// The voters from now on.
    pub voters: BTreeSet<NodeId>,
    /// Whether they have all acknowledged writes. Otherwise only the lost ones may have had the last of them.
    pub is_whole: bool,
}

/// The newest members that a replica knows, committed or not. `end`: the index after its last entry.
async fn newest_members(
    log: &mut LogStore,
    mut end: u64,
    snapshot: Option<&SnapshotMeta>,
) -> io::Result<Members> {
    let covered = snapshot.and_then(|meta| meta.last_log_id);
    let covered = covered.map_or(0, |id| id.index + 1);
    while end > covered {
        let start = end.saturating_sub(STEP).max(covered);
        let entries = log.try_get_log_entries(start..end).await?;
        let members = entries.iter().rev().find_map(|entry| match &entry.payload {
            EntryPayload::Membership(members) => Some(Members::from(members)),
            _ => None,
        });
        if let Some(members) = members {
            return Ok(members);
        }
        end = start;
    }
    Ok(snapshot.map_or_else(Members::default, |meta| {
        Members::from(meta.last_membership.membership())
    }))
}

/// The index and the time of the last entry with requests in a stopped replica's log. `None`: it has none.
///
/// # Errors
/// The journal's.
pub fn last_batch(group: GroupId, journal: &Journal) -> BoxFuture<'_, io::Result<Option<(u64, Millis)>>> {
    Box::pin(async move {
        let mut log = LogStore::new(group.number(), journal.clone(), Arc::default());
        let state = log.get_log_state().await?;
        let [first, end] =
            [state.last_purged_log_id, state.last_log_id].map(|id| id.map_or(0, |id| id.index + 1));
        for index in (first..end).rev() {
            for entry in log.try_get_log_entries(index..=index).await? {
                if let EntryPayload::Normal(payload) = entry.payload {
                    let batch: Batch = codec::decode_shared(&payload.0).map_err(io::Error::other)?;
                    return Ok(Some((index, batch.time)));
                }
            }
        }
        Ok(None)
    })
}

type WithRecords = (Remainder, Vec<Record>);

/// What is left of a group without the nodes in `lost`, and the records by which the stopped replica of node `me` goes on with that.
/// `None`: the group has lost no member, or the replica doesn't vote.
///
/// # Errors
/// The journal's.
pub fn remainder<'a>(
    group: GroupId,
    me: NodeId,
    lost: &'a BTreeSet<NodeId>,
    journal: &'a Journal,
) -> BoxFuture<'a, io::Result<Option<WithRecords>>> {
    Box::pin(read_remainder(group, me, lost, journal))
}

async fn read_remainder(
    group: GroupId,
    me: NodeId,
    lost: &BTreeSet<NodeId>,
    journal: &Journal,
) -> io::Result<Option<WithRecords>> {
    let number = group.number();
    let mut log = LogStore::new(number, journal.clone(), Arc::default());
    let snapshot = log.snapshot_meta()?;
    let in_log = log.get_log_state().await?.last_log_id;
    // After a crash, the log may end before a snapshot that was installed.
    let in_snapshot = snapshot.as_ref().and_then(|meta| meta.last_log_id);
    let Some(last) = in_log.max(in_snapshot) else {
        return Ok(None);
    };
    let members = newest_members(&mut log, last.index + 1, snapshot.as_ref()).await?;
    let (before, learners) = (members.voters(), members.learners());
    if !before.contains(&me) || before.is_disjoint(lost) && learners.is_disjoint(lost) {
        return Ok(None);
    }
    let voters: BTreeSet<NodeId> = before.difference(lost).copied().collect();
    let learners = learners.difference(lost).copied();
    let membership = Membership::new_with_defaults(vec![voters.clone()], learners);
    let mut records = Vec::new();
    if in_log < Some(last) {
        let (upto, id) = (last.index, format::encode(&last)?);
        records.push(Record::Purge {
            group: number,
            upto,
            id,
        });
    }
    records.extend(going_on(number, last, membership)?);
    let remainder = Remainder {
        group,
        voters,
        is_whole: members.is_quorum(|node| !lost.contains(&node)) || before.len() == 2 && !members.is_joint(),
    };
    Ok(Some((remainder, records)))
}

/// The entry with the new members after the entry `last`, and a vote that is no older.
fn going_on(group: u32, last: LogId, members: Membership) -> io::Result<[Record; 2]> {
    let mut leader = last.leader_id;
    leader.term += TERMS;
    let first = last.index + 1;
    let entry = Entry {
        log_id: LogId::new(leader, first),
        payload: EntryPayload::Membership(members),
    };
    let vote = Vote::new(leader.term, leader.node_id);
    Ok([
        Record::Append {
            group,
            first,
            entries: vec![entry::encode(&entry)?],
        },
        Record::Vote {
            group,
            vote: format::encode(&vote)?,
        },
    ])
}

#[cfg(test)]
mod tests {
    use openraft::testing::log_id;

    use super::*;
    use crate::TypeConfig;
    use quorate_storage::open_store;

    const GROUP: GroupId = GroupId::Shard(3);

    /// A journal in which the group of nodes 1, 2 and 3 has entries with these terms.
    fn journal(dir: &tempfile::TempDir, terms: &[u64]) -> Journal {
        let journal = Journal::open(open_store(dir.path()).expect("opens")).expect("opens");
        let entries = terms.iter().zip(0..).map(|(&term, index)| {
            let log_id = log_id::<TypeConfig>(term, 2, index);
            let members = Membership::new_with_defaults(vec![[1, 2, 3].into()], []);
            let payload = if index == 0 {
                EntryPayload::Membership(members)
            } else {
                EntryPayload::Blank
            };
            entry::encode(&Entry { log_id, payload }).expect("it can be encoded")
        });
        let append = Record::Append {
            group: GROUP.number(),
            first: 0,
            entries: entries.collect(),
        };
        journal.append(vec![append], None).expect("it is open");
        journal
    }

    /// Carries out what is planned for node `me`, and returns its last entry.
    async fn go_on(journal: &Journal, me: NodeId, lost: &BTreeSet<NodeId>) -> (Remainder, LogId) {
        let found = remainder(GROUP, me, lost, journal).await.expect("it can be read");
        let (left, records) = found.expect("the group has lost nodes");
        journal.append(records, None).expect("it follows the log");
        let mut log = LogStore::new(GROUP.number(), journal.clone(), Arc::default());
        let last = log.get_log_state().await.expect("it can be read").last_log_id;
        let (last, vote) = (last.expect("it has entries"), log.read_vote().await);
        let vote = vote.expect("it can be read").expect("there is one");
        assert!(vote.leader_id >= last.leader_id && !vote.committed);
        (left, last)
    }

    #[tokio::test]
    async fn the_replica_with_most_of_the_log_stays_ahead_and_old_terms_are_over() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().expect("a directory can be made"));
        let lost = BTreeSet::from([3]);
        let mut ends = Vec::new();
        for (dir, terms) in dirs.iter().zip([&[1, 1, 4][..], &[1, 1, 1, 1, 1], &[1, 1, 4, 4]]) {
            let journal = journal(dir, terms);
            let (left, end) = go_on(&journal, 1, &lost).await;
            assert_eq!((left.voters, left.is_whole), ([1, 2].into(), true));
            assert_eq!(end.index, terms.len() as u64);
            ends.push(end);
            let again = remainder(GROUP, 1, &lost, &journal).await;
            assert_eq!(
                again.expect("it can be read"),
                None,
                "node 3 is no member any more"
            );
        }
        assert!(ends[1] < ends[0] && ends[0] < ends[2]);
        assert!(
            ends.iter()
                .all(|end| *end > log_id::<TypeConfig>(1_000_000, 3, 1_000_000))
        );
    }

    #[tokio::test]
    async fn a_minority_may_lack_writes_and_a_group_without_lost_nodes_stays_as_it_is() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let journal = journal(&dir, &[1, 1]);
        for (me, lost) in [(1, [4, 5]), (6, [2, 3])] {
            let found = remainder(GROUP, me, &lost.into(), &journal).await;
            assert_eq!(found.expect("it can be read"), None);
        }
        let (left, _) = go_on(&journal, 1, &[2, 3].into()).await;
        assert_eq!((left.voters, left.is_whole), ([1].into(), false));
    }
}
