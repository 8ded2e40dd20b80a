//! Brings up what is left of a cluster whose majority is lost for good. Works on the data directory of each node that is left, while that
//! node is stopped.
//!
//! The groups go on with the replicas that are left (`raft/members/survivors.rs`), and the cluster gets another id. So a lost node that
//! comes back with its old data is a stranger: it gets no link, and neither votes nor leads. With an empty directory it is refilled as
//! usual. When the nodes start, they make the groups fit together again (`repair.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::control_plane::membership::remembered::last_map;
use quorate_base::{GroupId, NodeId, codec};

use quorate_raft::{Remainder, last_batch, remainder};
use quorate_ring::recovery::LastEntries;
use quorate_storage::{Identity, Journal, Store};

/// Name of the record with the cluster's id before, and the lost nodes, until all is done and repaired.
const BEGUN: &str = "salvage";
/// Name of the record with the [`Pending`] repair.
const PENDING: &str = "repair";
/// Name of the record with [`Pending::last_entries`].
const LAST_ENTRIES: &str = "last-entries";
/// Each repair lifts the map's epoch to the next multiple of this. So it is higher than any epoch or id of a move from before.
const EPOCHS: u64 = 1 << 32;

/// A repair that the node has to see done before it serves clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    pub lost: BTreeSet<NodeId>,
    /// It is done when the map has this epoch or a later one.
    pub epoch: u64,
    /// Where the logs of this node's shards ended. It has a record of its own, which release 0.4.0 didn't write.
    #[serde(skip)]
    pub last_entries: LastEntries,
}

impl Pending {
    pub(crate) fn load(store: &Store) -> io::Result<Option<Pending>> {
        let last_entries = read(store, LAST_ENTRIES)?.unwrap_or_default();
        Ok(read(store, PENDING)?.map(|pending| Pending {
            last_entries,
            ..pending
        }))
    }

    /// The id that the cluster had before.
    pub(crate) fn former_id(store: &Store) -> io::Result<Option<u128>> {
        let begun: Option<(u128, BTreeSet<NodeId>)> = read(store, BEGUN)?;
        Ok(begun.map(|(before, _)| before))
    }

    pub(crate) fn clear(store: &Store) -> io::Result<()> {
        store.keep(BEGUN, &[])?;
        store.keep(LAST_ENTRIES, &[])?;
        store.keep(PENDING, &[])
    }

    /// The id of the repair by the first coordinator's leader of this term. A later leader's is higher.
    pub(crate) fn id(&self, term: u64) -> u64 {
        self.epoch + term % EPOCHS
    }
}

/// Reads a record. An empty one counts as none.
fn read<T: DeserializeOwned>(store: &Store, name: &str) -> io::Result<Option<T>> {
    let record = store.record(name)?.filter(|record| !record.is_empty());
    let decoded = record.map(|record| codec::decode_whole(&record));
    decoded.transpose().map_err(io::Error::other)
}

/// What is left of a cluster.
#[derive(Debug)]
pub struct Salvaged {
    /// The groups with a replica on this node that have lost others.
    pub groups: Vec<Remainder>,
    /// Groups of which no replica is left on any node.
    pub gone: Vec<GroupId>,
    /// Whether the node will repair the cluster when it starts.
    pub is_changed: bool,
    /// Whether only nodes are left that have joined later, which the cluster's config file doesn't name.
    pub has_only_newcomers: bool,
}

/// Why nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(String),
}

/// Lets the node with this data directory go on without the nodes in `lost`. May be repeated.
///
/// # Errors
/// [`SalvageError`]. After an error of the disk, the same call goes on.
pub fn salvage<'a>(
    store: &'a Store,
    lost: &'a BTreeSet<NodeId>,
) -> futures::future::LocalBoxFuture<'a, Result<Salvaged, SalvageError>> {
    Box::pin(rewrite_groups(store, lost))
}

async fn rewrite_groups(store: &Store, lost: &BTreeSet<NodeId>) -> Result<Salvaged, SalvageError> {
    let refuse = |why: String| Err(SalvageError::Refused(why));
    let Some(identity) = Identity::find(store).map_err(io::Error::other)? else {
        return refuse("the directory has no data of a node".into());
    };
    let Some(map) = last_map(store)? else {
        return refuse("this node doesn't know yet which nodes its cluster has".into());
    };
    let me = identity.node_id;
    if identity.refilling {
        return refuse(format!("node {me} was still being refilled from its peers"));
    }
    if lost.contains(&me) {
        return refuse(format!("node {me} is the one that you want to recover"));
    }
    if let Some(node) = lost
        .iter()
        .find(|node| !map.nodes.contains_key(*node) && !map.removed.contains(*node))
    {
        return refuse(format!("there is no node {node}"));
    }
    let journal = Journal::open(store.clone())?;
    let (mut groups, mut records) = (Vec::new(), Vec::new());
    for group in journal.groups().into_iter().filter_map(GroupId::of_number) {
        if let Some((left, changes)) = remainder(group, me, lost, &journal).await? {
            groups.push(left);
            records.extend(changes);
        }
    }
    // A node without a replica in any affected group needs the cluster's new id, too.
    let mut affected = map
        .groups
        .values()
        .filter(|voters| voters.iter().any(|node| lost.contains(node)))
        .peekable();
    let is_bystander = affected.peek().is_some() && affected.all(|voters| !voters.contains(&me));
    let is_changed = !records.is_empty() || is_bystander || Pending::load(store)?.is_some();
    if is_changed {
        keep_last_entries(store, &journal).await?;
        rename(store, identity, lost)?;
        let pending = Pending {
            lost: lost.clone(),
            epoch: (map.epoch / EPOCHS + 1) * EPOCHS,
            last_entries: LastEntries::new(),
        };
        store.keep(PENDING, &codec::encode(&pending).map_err(io::Error::other)?)?;
    }
    if !records.is_empty() {
        // One frame of the journal holds all records, so after a crash either all of them are there or none.
        journal.append_durably(records).await?;
    }
    let mut left = map.nodes.iter().filter(|(node, _)| !lost.contains(node));
    let is_gone = |voters: &Vec<NodeId>| voters.iter().all(|node| lost.contains(node));
    let gone = map.groups.iter().filter(|(_, voters)| is_gone(voters));
    Ok(Salvaged {
        groups,
        gone: gone.map(|(group, _)| *group).collect(),
        is_changed,
        has_only_newcomers: left.all(|(_, member)| member.nonce != 0),
    })
}

/// Records where the shards' logs end, before the survivors add to them. A repeated recovery keeps the first record, since the lost nodes
/// went on from there.
async fn keep_last_entries(store: &Store, journal: &Journal) -> io::Result<()> {
    if Pending::load(store)?.is_some() {
        return Ok(());
    }
    let mut last: LastEntries = BTreeMap::new();
    for group in journal.groups().into_iter().filter_map(GroupId::of_number) {
        if let GroupId::Shard(shard) = group {
            last.extend(last_batch(group, journal).await?.map(|entry| (shard, entry)));
        }
    }
    store.keep(LAST_ENTRIES, &codec::encode(&last).map_err(io::Error::other)?)
}

/// Gives the cluster another id. It is the same on all nodes that are left, and after a repetition, also with more lost nodes.
fn rename(store: &Store, identity: Identity, lost: &BTreeSet<NodeId>) -> io::Result<()> {
    let before = Pending::former_id(store)?.unwrap_or(identity.cluster_id);
    let record = codec::encode(&(before, lost)).map_err(io::Error::other)?;
    store.keep(BEGUN, &record)?;
    let now = id_without(before, lost);
    Identity::new(now, identity.node_id, identity.layout, identity.refilling).save(store)
}

fn id_without(cluster_id: u128, lost: &BTreeSet<NodeId>) -> u128 {
    let mut bytes = cluster_id.to_le_bytes().to_vec();
    bytes.extend(lost.iter().flat_map(|node| node.to_le_bytes()));
    xxh3_128(&bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_storage::open_store;

    #[test]
    fn all_nodes_that_are_left_get_the_same_new_id_even_if_one_begins_again() {
        let lost = BTreeSet::from([2, 3]);
        let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory can be made"));
        let ids = dirs.iter().zip([1, 2]).map(|(dir, times)| {
            let store = open_store(dir.path()).expect("opens");
            Identity::new(9, 1, "a".into(), false)
                .save(&store)
                .expect("saves");
            let id = || Identity::find(&store).expect("reads").expect("it was saved");
            for _ in 0..times {
                rename(&store, id(), &lost).expect("writes");
            }
            id().cluster_id
        });
        let ids: Vec<u128> = ids.collect();
        assert_eq!(ids[0], ids[1]);
        assert_ne!(ids[0], 9);
        assert_ne!(ids[0], id_without(9, &[2].into()));
    }
}
