//! What a node keeps in its data directory about the cluster that it has joined.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use quorate_base::{Mutant, NodeId, codec, mutant};
use quorate_config::{Config, NodeFile, NodeSection, SharedSettings};
use quorate_host::{blocking, random_u64};
use quorate_machine::map::{ClusterMap, Member};
use quorate_machine::settings::StoredSettings;
use quorate_machine::users::Users;
use quorate_raft::{Refills, address_hash};
use quorate_storage::{Identity, Store};

/// Names of the records.
const SETTINGS: &str = "settings";
const MAP: &str = "map";
const NONCE: &str = "nonce";
const SEEDS: &str = "seeds";
const ADDRESSES: &str = "addresses";
const PHASE: &str = "phase";
const REFILLS: &str = "refills";
const OUTDATED: &str = "outdated";
const USERS: &str = "users";
const STORED_SETTINGS: &str = "stored-settings";

/// A node's place in a cluster, and what a config file would otherwise tell about that cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Joined {
    pub node: NodeId,
    pub cluster_id: u128,
    pub settings: SharedSettings,
    /// The last map that the node has seen.
    pub map: ClusterMap,
}

/// What the node with this data directory knows of its cluster. `None` if no other node has told it.
#[must_use]
pub fn remembered(store: &Store) -> Option<Joined> {
    let look = || {
        let identity = Identity::find(store).map_err(io::Error::other)?;
        let settings: Option<SharedSettings> = read(store, SETTINGS)?;
        let known = identity.zip(settings).zip(last_map(store)?);
        io::Result::Ok(known.map(|((identity, settings), map)| Joined {
            node: identity.node_id,
            cluster_id: identity.cluster_id,
            settings,
            map,
        }))
    };
    look().unwrap_or_else(|e| {
        tracing::warn!("cannot read the saved cluster state, so the node will fetch it from its peers: {e}");
        None
    })
}

/// Uses the store in a blocking thread.
pub(crate) async fn with_store<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&Store) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let store = store.clone();
    blocking(move || work(&store)).await
}

/// Keeps the node's identity. Durable when this returns.
pub(crate) async fn keep_identity(store: &Store, identity: &Identity) -> io::Result<()> {
    let identity = identity.clone();
    with_store(store, move |store| identity.save(store)).await
}

fn read<T: serde::de::DeserializeOwned>(store: &Store, name: &str) -> io::Result<Option<T>> {
    match store.record(name)? {
        Some(value) => codec::decode_whole(&value).map(Some).map_err(io::Error::other),
        None => Ok(None),
    }
}

fn write<T: Serialize>(store: &Store, name: &str, value: &T) -> io::Result<()> {
    store.keep(name, &codec::encode(value).map_err(io::Error::other)?)
}

/// The last cluster map that the node has kept.
///
/// # Errors
/// It can't be read.
pub fn last_map(store: &Store) -> io::Result<Option<ClusterMap>> {
    read(store, MAP)
}

/// Keeps a cluster map for the next start. Durable when this returns.
///
/// # Errors
/// I/O errors.
pub fn keep_map(store: &Store, map: &ClusterMap) -> io::Result<()> {
    write(store, MAP, map)
}

/// The last users that the node has kept.
///
/// # Errors
/// They can't be read.
pub fn last_users(store: &Store) -> io::Result<Option<Users>> {
    read(store, USERS)
}

/// Keeps the users for the next start, so that a node that was away doesn't begin without any. Durable when this returns.
///
/// # Errors
/// I/O errors.
pub(crate) fn keep_users(store: &Store, users: &Users) -> io::Result<()> {
    write(store, USERS, users)
}

/// The last stored settings that the node has kept.
///
/// # Errors
/// They can't be read.
pub(crate) fn last_settings(store: &Store) -> io::Result<Option<StoredSettings>> {
    read(store, STORED_SETTINGS)
}

/// Keeps the stored settings for the next start. Durable when this returns.
///
/// # Errors
/// I/O errors.
pub(crate) fn keep_settings(store: &Store, settings: &StoredSettings) -> io::Result<()> {
    write(store, STORED_SETTINGS, settings)
}

/// A part of the config that the node has last applied (`metadata/config_edits.rs`).
pub(crate) fn last_config(store: &Store, part: &str) -> io::Result<Option<BTreeMap<String, String>>> {
    read(store, part)
}

pub(crate) fn keep_config(store: &Store, part: &str, values: &BTreeMap<String, String>) -> io::Result<()> {
    write(store, part, values)
}

/// What is unfinished about a node's place in its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    #[default]
    Settled,
    /// Since it began with an empty directory, it has not seen all groups with all their replicas.
    New,
    /// An earlier cluster has claimed it (`claims.rs`), when it had keys.
    Claimed,
    /// The same, when it had none. Or its directory is from before the cluster has grown (`start/volumes.rs`).
    Abandoned,
}

pub(crate) fn last_phase(store: &Store) -> io::Result<Phase> {
    Ok(read(store, PHASE)?.unwrap_or_default())
}

pub(crate) fn keep_phase(store: &Store, phase: Phase) -> io::Result<()> {
    write(store, PHASE, &phase)
}

/// The refills that the node has seen in this cluster. `quorate recover` changes the cluster's id, so it can use an outdated directory.
pub(crate) fn last_refills(store: &Store, cluster_id: u128) -> io::Result<Refills> {
    let kept = read::<(u128, Refills)>(store, REFILLS)?.filter(|(id, _)| *id == cluster_id);
    Ok(kept.unwrap_or_default().1)
}

pub(crate) fn keep_refills(store: &Store, cluster_id: u128, refills: &Refills) -> io::Result<()> {
    write(store, REFILLS, &(cluster_id, refills))
}

/// The cluster whose nodes have found this directory outdated. As above, `quorate recover` makes it usable again.
pub(crate) fn last_outdated(store: &Store) -> io::Result<Option<u128>> {
    Ok(read(store, OUTDATED)?.unwrap_or_default())
}

pub(crate) fn keep_outdated(store: &Store, cluster_id: Option<u128>) -> io::Result<()> {
    write(store, OUTDATED, &cluster_id)
}

/// The seeds that the node had when its cluster last admitted it.
pub(super) fn last_seeds(store: &Store) -> io::Result<Vec<String>> {
    Ok(read(store, SEEDS)?.unwrap_or_default())
}

pub(super) fn keep_seeds(store: &Store, seeds: &[String]) -> io::Result<()> {
    write(store, SEEDS, &seeds)
}

/// Hashes of the peer addresses that the node has known as its cluster's, the newest last.
pub(super) fn last_addresses(store: &Store) -> io::Result<Vec<u64>> {
    let mut addresses: Vec<u64> = read(store, ADDRESSES)?.unwrap_or_default();
    // Other nodes may have the same seeds, which may be spelled otherwise than in the map, or were removed under 0.3.0.
    for seed in last_seeds(store)?.iter().map(|seed| address_hash(seed)) {
        if !addresses.contains(&seed) {
            addresses.push(seed);
        }
    }
    Ok(addresses)
}

pub(super) fn keep_addresses(store: &Store, addresses: &[u64]) -> io::Result<()> {
    write(store, ADDRESSES, &addresses)
}

/// Keeps the settings that the node inherits. Returns whether they have changed.
pub(crate) fn keep_inherited(store: &Store, settings: &SharedSettings) -> io::Result<bool> {
    if read::<SharedSettings>(store, SETTINGS).is_ok_and(|kept| kept.as_ref() == Some(settings)) {
        return Ok(false);
    }
    write(store, SETTINGS, settings).map(|()| true)
}

/// The random number by which the cluster recognises this node if it asks again, because an answer was lost.
pub(super) fn nonce(store: &Store) -> io::Result<u64> {
    if let Some(nonce) = read(store, NONCE)?.filter(|nonce| *nonce != 0) {
        return Ok(nonce);
    }
    // 0 stands for no number.
    let nonce = random_u64().max(1);
    write(store, NONCE, &nonce)?;
    Ok(nonce)
}

/// The number with which this node has joined. 0: it is one of the cluster's config file.
///
/// # Errors
/// It can't be read.
pub(crate) fn known_nonce(store: &Store) -> io::Result<u64> {
    Ok(read(store, NONCE)?.unwrap_or(0))
}

/// A node as the cluster map describes it.
#[must_use]
pub fn member_of(section: &NodeSection) -> Member {
    let mut member = Member {
        zone: section.announced_zone().map(String::from),
        ..Member::default()
    };
    for (key, address) in section.reached_at() {
        match key {
            "client" => member.client = address,
            "peer" => member.peer = address,
            "admin" => member.admin = address,
            "memcached" => member.memcached = Some(address),
            "redis_cluster" => member.redis_cluster = Some(address),
            // The others are for clients alone, which know them from their own settings.
            _ => {}
        }
    }
    member
}

/// The opposite of [`member_of`].
pub(super) fn section_of(id: NodeId, member: &Member) -> Result<NodeSection, String> {
    let addresses = [&member.client, &member.peer, &member.admin].map(String::as_str);
    let optional = [&member.memcached, &member.redis_cluster].map(Option::as_deref);
    NodeSection::elsewhere(id, addresses, optional, member.zone.as_deref())
}

impl Joined {
    /// The configuration with which the node starts: the cluster's settings and nodes, and the node's own file, which may change some of
    /// the settings.
    #[must_use]
    pub fn config(&self, own: &NodeFile) -> Config {
        let mut me = own.section.clone();
        me.id = self.node;
        let others = self.map.nodes.iter().filter(|(id, _)| **id != self.node);
        // Nodes are only admitted with usable addresses.
        let mut nodes: Vec<NodeSection> = others
            .filter_map(|(id, member)| section_of(*id, member).ok())
            .collect();
        nodes.push(me);
        nodes.sort_by_key(|node| node.id);
        let mut config = own.changes.config(
            &self.settings,
            nodes,
            self.map.groups.clone(),
            own.data_dir.clone(),
        );
        config.access.clone_from(&own.access);
        config.tls.clone_from(&own.tls);
        config.peers.clone_from(&own.peers);
        config
    }

    /// Keeps the settings and the map.
    pub(super) fn save(&self, store: &Store) -> io::Result<()> {
        keep_inherited(store, &self.settings)?;
        keep_map(store, &self.map)
    }

    /// Makes an empty data directory that of this member. `was_emptied`: the member had another one before.
    pub(super) fn settle_in(&self, store: &Store, was_emptied: bool) -> io::Result<()> {
        self.save(store)?;
        write(
            store,
            NONCE,
            &self.map.nodes.get(&self.node).map_or(0, |me| me.nonce),
        )?;
        // After a crash at this point, the cluster knows the node by its nonce, and only the replicas tell that it isn't new.
        let refilling = was_emptied || !self.map.groups_of(self.node).is_empty();
        let refilling = refilling && !mutant::is(Mutant::TakenPlaceNotRefilled);
        keep_phase(store, Phase::New)?;
        let layout = self
            .settings
            .config(Vec::new(), self.map.groups.clone(), PathBuf::new())
            .layout();
        // The identity comes last: without it, the node asks again.
        Identity::new(self.cluster_id, self.node, layout, refilling).save(store)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use quorate_storage::open_store;

    /// What node 4 is told when it joins a cluster of three.
    pub(crate) fn joined() -> Joined {
        let shipped = include_str!("../../../../cluster-configs/three-nodes.toml");
        let config = Config::parse(shipped, "t.toml").expect("valid");
        let nodes = config.nodes.iter().map(|node| (node.id, member_of(node)));
        let mut map = ClusterMap {
            epoch: 2,
            replication: 3,
            nodes: nodes.collect(),
            groups: config.placement(),
            ..ClusterMap::default()
        };
        map.nodes.insert(4, member_of(&own().section));
        Joined {
            node: 4,
            cluster_id: 9,
            settings: config.shared(),
            map,
        }
    }

    pub(crate) fn own() -> NodeFile {
        let shipped = include_str!("../../../../cluster-configs/new-node.toml");
        let text = shipped.replace("# announce_peer = ", "announce_peer = ");
        NodeFile::parse(&text, "n.toml").expect("valid")
    }

    #[test]
    fn a_node_that_has_joined_starts_again_without_anybody() {
        let dir = tempfile::tempdir().expect("temp dir");
        let store = open_store(dir.path()).expect("opens");
        let (mut joined, own) = (joined(), own());
        assert_eq!(remembered(&store), None);
        let number = nonce(&store).expect("writes");
        joined.map.nodes.entry(4).or_default().nonce = number;
        joined.settle_in(&store, false).expect("writes");
        drop(store);
        let store = open_store(dir.path()).expect("opens again");
        assert_eq!(nonce(&store).expect("reads"), number);
        assert_eq!(remembered(&store), Some(joined.clone()));
        let config = joined.config(&own);
        assert_eq!(config.nodes.len(), 4);
        assert_eq!(config.node(4).expect("it is there").peer, own.section.peer);
        assert_eq!(
            config.node(2).expect("it is there").peer_address(),
            "127.0.0.1:7102"
        );
        assert_eq!(config.cluster.data_dir, own.data_dir);
        let identity = Identity::load(&store, 4, &config.layout()).expect("it fits");
        assert_eq!(identity.map(|identity| identity.cluster_id), Some(9));
        let mut newer = joined.map.clone();
        newer.epoch += 1;
        keep_map(&store, &newer).expect("writes");
        assert_eq!(remembered(&store).map(|joined| joined.map), Some(newer));
    }

    #[test]
    fn an_announced_zone_reaches_the_map_and_not_the_placement() {
        let shipped = include_str!("../../../../cluster-configs/five-nodes.toml");
        let mut config = Config::parse(shipped, "t.toml").expect("valid");
        let placement = config.placement();
        for node in &mut config.nodes {
            node.announce_zone("a".into());
        }
        assert_eq!(member_of(&config.nodes[0]).zone.as_deref(), Some("a"));
        assert_eq!(config.placement(), placement);
    }

    #[test]
    fn members_and_sections_say_the_same() {
        let mut member = joined().map.nodes.remove(&4).expect("it is there");
        assert_eq!(
            (member.peer.as_str(), member.client.as_str()),
            ("db4.example.com:7104", "127.0.0.1:7004")
        );
        member.redis_cluster = Some("db4.example.com:7404".into());
        let section = section_of(4, &member).expect("usable");
        assert_eq!(member_of(&section), member);
    }
}
