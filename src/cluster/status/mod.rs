//! The state of a node, for `quorate status` and the admin port.

pub(crate) mod diagnosis;
pub(crate) mod figures;
pub(crate) mod measured;
pub(crate) mod readiness;
pub(crate) mod slow;
pub(crate) mod transactions;
pub(crate) mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use self::diagnosis::{FullGroup, LostGroup};
use crate::node::Node;
use crate::rpc::payloads::Slowness;
use crate::settings::SettingStatus;
use crate::upkeep::delays::Delay;
use quorate_base::{GroupId, NodeId, Policy};
use quorate_host::tls::Credentials;
use quorate_machine::Machine;
use quorate_raft::GroupStatus;

#[derive(Debug, Clone, Serialize)]
pub struct NodeStatus {
    pub node: NodeId,
    pub version: &'static str,
    pub cluster_id: String,
    /// Number of nodes in the cluster.
    pub nodes: usize,
    /// Nodes that were removed from it.
    pub removed: Vec<NodeId>,
    pub connected: Vec<NodeId>,
    pub refilling: bool,
    pub groups: Vec<GroupStatus>,
    pub ring: Vec<ShardShare>,
    pub memory: MemoryStatus,
    pub disk: DiskStatus,
    /// How many seconds this node's clock is ahead of the others (negative: behind), if it is too wrong for the
    /// node to lead.
    pub clock_off_s: Option<i64>,
    /// In how many seconds the node's certificate expires (negative: it has expired). `None`: it has none.
    pub certificate_expires_s: Option<i64>,
    /// Groups that this node can't use.
    pub lost: Vec<LostGroup>,
    /// Groups that refuse writes because of full disks.
    pub unwritable: Vec<FullGroup>,
    pub slow: Slowness,
    /// Nodes that have joined later and aren't linked, each with the reason. The cluster's config file doesn't tell of them.
    pub missing_newcomers: BTreeMap<NodeId, String>,
    /// The settings that were given a value, by `CONFIG SET` or in the config file.
    pub settings: Vec<SettingStatus>,
    /// Groups that no node archives, in a cluster with an archive.
    pub unarchived: Vec<String>,
    /// The age of the newest complete backup, in seconds. `None`: none is recorded.
    pub backup_age_s: Option<u64>,
}

/// Memory that keys and values take on a node, and what was removed to limit it.
#[derive(Debug, Clone, Serialize)]
pub struct MemoryStatus {
    /// Bytes.
    pub used: u64,
    /// Bytes; 0 means no limit.
    pub limit: u64,
    pub policy: &'static str,
    /// Whether writes that need memory are refused, or evict keys.
    pub full: bool,
    /// Whether they are refused, because no key may be evicted.
    pub refuses: bool,
    /// Keys that this node's replicas have evicted or expired since the node started.
    pub evicted: u64,
    pub expired: u64,
}

/// The disk of a node's data directory.
#[derive(Debug, Clone, Serialize)]
pub struct DiskStatus {
    /// Bytes.
    pub free: u64,
    /// Bytes that must stay free for snapshots and the log.
    pub reserve: u64,
    /// Whether writes are refused because less than that is free.
    pub refuses: bool,
}

/// A shard's part of the ring, and the content of its replica here.
#[derive(Debug, Clone, Serialize)]
pub struct ShardShare {
    pub shard: u16,
    pub slots: usize,
    /// Percentage of the 16384 slots.
    pub share: f64,
    /// Keys in the replica on this node; `None` if there is none, or if it is being filled.
    pub keys: Option<usize>,
    /// Whether the replica on this node still gets its data from the others.
    pub filling: bool,
    /// Prepared transactions without a decision, in that replica.
    pub prepared: Option<usize>,
}

impl Node {
    /// The current state, as this node sees it.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        let map = self.known_map();
        let disk = self.disk_level();
        NodeStatus {
            node: self.id(),
            version: env!("CARGO_PKG_VERSION"),
            cluster_id: format!("{:032x}", self.cluster_id()),
            nodes: map.nodes.len(),
            removed: map.removed.iter().copied().collect(),
            connected: self.connected(),
            refilling: self.is_refilling(),
            groups: self
                .local_groups()
                .iter()
                .map(|group| GroupStatus {
                    // Only a confirmed leader: the one that the replica believes in may have lost its quorum.
                    leader: self.leader(group.id()),
                    ..group.status()
                })
                .collect(),
            ring: self.shares(),
            memory: self.memory_status(),
            disk: DiskStatus {
                free: disk.free,
                reserve: disk.reserve,
                refuses: disk.refuses,
            },
            clock_off_s: self.clock_off().map(|ms| ms / 1000),
            certificate_expires_s: self.node_state().certificate_expires_s(),
            lost: self.lost(),
            unwritable: self.unwritable(),
            slow: self
                .node_state()
                .leader_watch
                .delays()
                .slowness(&self.connected()),
            missing_newcomers: self.missing_newcomers(),
            settings: self.settings().status(),
            unarchived: self.unarchived(),
            backup_age_s: self.backup_age_s(),
        }
    }

    /// The groups that no node archives, in a cluster with an archive.
    #[must_use]
    pub fn unarchived(&self) -> Vec<String> {
        let groups = self.node_state().coverage.unarchived();
        groups.iter().map(ToString::to_string).collect()
    }

    fn backup_age_s(&self) -> Option<u64> {
        let time = self.settings().stored().last_backup()?;
        Some(self.now().saturating_sub(time) / 1000)
    }

    fn shares(&self) -> Vec<ShardShare> {
        let (ring, map) = (self.ring(), self.known_map());
        // A replica that moves here becomes a voter when it has the data.
        let votes = |group| {
            map.groups
                .get(&group)
                .is_some_and(|voters| voters.contains(&self.id()))
        };
        let share = |shard: u16| {
            let group = GroupId::Shard(shard);
            let held = self.group(group).and_then(|group| {
                group.peek(|machine| {
                    machine
                        .as_shard()
                        .map(|s| (s.keyspace().len(), s.prepared().count()))
                })
            });
            let slots = ring.slots_of(shard);
            let filling = held.is_some() && (self.is_refilling() || !votes(group));
            ShardShare {
                shard,
                slots,
                share: slots as f64 * 100.0 / f64::from(quorate_ring::SLOTS),
                keys: held.filter(|_| !filling).map(|(keys, _)| keys),
                filling,
                prepared: held.map(|(_, prepared)| prepared),
            }
        };
        (0..ring.shards()).map(share).collect()
    }

    fn missing_newcomers(&self) -> BTreeMap<NodeId, String> {
        let map = self.known_map();
        let has_joined = |node| map.nodes.get(&node).is_some_and(|member| member.nonce != 0);
        let missing = self.missing().into_iter().filter(|peer| has_joined(peer.node));
        missing.map(|peer| (peer.node, peer.why)).collect()
    }

    /// The shortest of the last few round trips to a peer.
    #[must_use]
    pub fn round_trip(&self, peer: NodeId) -> Option<Duration> {
        self.node_state()
            .leader_watch
            .delays()
            .shortest(Delay::RoundTrip(peer))
    }

    fn memory_status(&self) -> MemoryStatus {
        let (evicted, expired) = self.gone();
        MemoryStatus {
            used: self.memory_used(),
            limit: self.settings().maxmemory(),
            policy: self.settings().maxmemory_policy().name(),
            full: self.memory_is_full(),
            refuses: self.memory_refuses_writes(),
            evicted,
            expired,
        }
    }

    fn memory_is_full(&self) -> bool {
        let limit = self.settings().maxmemory();
        // Without any command to judge, the machine's memory alone decides.
        limit > 0 && self.memory_used() >= limit || self.node_state().memory.refuses(&[])
    }

    /// Whether writes that need memory are refused, because it is full and no key may be evicted.
    #[must_use]
    pub fn memory_refuses_writes(&self) -> bool {
        self.memory_is_full() && !self.may_evict()
    }

    /// Whether the policy allows to evict any key of the replicas here.
    fn may_evict(&self) -> bool {
        let policy = self.settings().maxmemory_policy();
        if !policy.only_volatile() {
            return policy != Policy::NoEviction;
        }
        let expires = |machine: &Machine| {
            machine
                .as_shard()
                .is_some_and(|shard| shard.keyspace().has_expiries())
        };
        // Health checks must not wait for a replica that is occupied, so such a one is taken to have keys that expire.
        let groups = self.local_groups();
        groups
            .iter()
            .any(|group| group.is_occupied() || group.peek(expires))
    }

    /// Lets this node and the others tell when its certificate expires.
    pub fn show_certificate(&self, certificate: Arc<Credentials>) {
        // Can't fail: this is called once.
        let _ = self.node_state().certificate.set(certificate);
    }

    /// The groups with a leader that refuse writes: without the full disks, no majority is left.
    #[must_use]
    pub fn unwritable(&self) -> Vec<FullGroup> {
        let full = self.router().full_disks().into_iter();
        let full: BTreeSet<NodeId> = full.map(|(node, _)| node).collect();
        if full.is_empty() {
            return Vec::new();
        }
        let (map, linked) = (self.known_map(), self.connected());
        let takes_writes =
            |node: &&NodeId| !full.contains(*node) && (**node == self.id() || linked.contains(*node));
        let refuses = |voters: &[NodeId]| {
            let has_full = voters.iter().any(|node| full.contains(node));
            has_full && voters.iter().filter(takes_writes).count() * 2 <= voters.len()
        };
        let groups = map.groups.iter();
        let groups = groups.filter(|(group, voters)| refuses(voters) && self.leader(**group).is_some());
        groups
            .map(|(group, voters)| FullGroup {
                group: group.to_string(),
                full: voters
                    .iter()
                    .copied()
                    .filter(|node| full.contains(node))
                    .collect(),
            })
            .collect()
    }

    /// The groups that this node can't use, with the replicas that it has no link to.
    #[must_use]
    pub fn lost(&self) -> Vec<LostGroup> {
        let (map, linked) = (self.known_map(), self.connected());
        let is_away = |node: &NodeId| *node != self.id() && !linked.contains(node);
        let all = self.all_groups().into_iter();
        let lost = all.filter(|&group| self.leader(group).is_none());
        lost.map(|group| {
            // Sorted, because the map has them in the order in which they should lead.
            let mut replicas = map.replicas(group);
            replicas.sort_unstable();
            LostGroup {
                group: group.to_string(),
                absent: replicas.iter().copied().filter(is_away).collect(),
                replicas,
            }
        })
        .collect()
    }
}
