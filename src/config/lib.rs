//! Reads and validates TOML files: those of whole clusters, whose keys `cluster-configs/three-nodes.toml` explains, and those of single
//! nodes (`node_file.rs`).

#![warn(unreachable_pub)]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use addresses::Names;
use check::Wrong;

use quorate_base::{GroupId, NodeId, Policy};
use quorate_ring::{Placement, Ring, VIRTUAL_NODES_DEFAULT, place};

mod access;
mod addresses;
mod archive;
mod changes;
mod check;
mod keys;
mod memory;
mod node_file;
mod overrides;
mod security;
mod settings;
mod shards;
mod shared;
#[cfg(test)]
mod tests;
mod text;
mod threads;
mod timeouts;

pub use access::{AccessSection, Secret};
#[doc(hidden)]
pub use addresses::check_address;
pub use archive::{ArchiveSection, url_scheme};
#[doc(hidden)]
pub use changes::Changes;
#[doc(hidden)]
pub use node_file::{ClientEndpoints, ConfigFile, NodeFile};
#[doc(hidden)]
pub use overrides::{Base, NO_FILE, Override};
pub use security::{ClientCertificates, PeersSection, Port, TlsSection};
pub use settings::{Setting, SettingValue, SettingsSection};
pub use shared::SharedSettings;
pub use timeouts::Timeouts;

/// Groups hibernate only if `election_max_ms` is at least this; see [`Config::hibernate_ms`].
const HIBERNATION_ELECTION_MS_MIN: u64 = 500;

/// Why a configuration cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {key}: {reason}")]
pub struct ConfigError {
    pub file: String,
    pub key: String,
    pub reason: String,
}

/// The configuration of a whole cluster, shared by all nodes.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub cluster: ClusterSection,
    #[serde(default)]
    pub timeouts: Timeouts,
    #[serde(default)]
    pub limits: LimitsSection,
    #[serde(default)]
    pub settings: SettingsSection,
    #[serde(default)]
    pub archive: ArchiveSection,
    /// Not among the settings that nodes tell each other.
    #[serde(default)]
    pub access: AccessSection,
    #[serde(default)]
    pub tls: TlsSection,
    #[serde(default)]
    pub peers: PeersSection,
    #[serde(rename = "node")]
    pub nodes: Vec<NodeSection>,
    /// Only for a node that has joined the cluster.
    #[serde(skip)]
    joined: Option<Box<shared::Joined>>,
    #[serde(skip)]
    auto_shards: bool,
    /// All nodes run in one process, for trying and testing. Such a cluster begins without listening for an earlier one.
    #[serde(skip)]
    #[doc(hidden)]
    pub is_dev: bool,
    /// `--existing`, or the node has joined: with an empty data directory, the node waits for its cluster, and never creates one.
    #[serde(skip)]
    #[doc(hidden)]
    pub is_existing: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    pub name: String,
    /// Tells this cluster from others, for nodes whose data directory is empty. Empty: they go by the nodes' addresses.
    #[serde(default)]
    pub token: String,
    /// The number with which the cluster is created. See also [`Config::has_auto_shards`].
    #[serde(default = "default_shards", deserialize_with = "shards::number_or_auto")]
    pub shards: u16,
    #[serde(default = "default_coordinators")]
    pub coordinators: u16,
    #[serde(default = "default_replication")]
    pub replication: usize,
    /// Whether a cluster that began with fewer than three nodes gives its second and third node a replica of all keys when they join.
    #[serde(default = "default_grow_replicas")]
    pub grow_replicas: bool,
    #[serde(default = "default_virtual_nodes")]
    pub virtual_nodes: u32,
    #[serde(default)]
    pub reads: Reads,
    /// Other nodes have other directories, so it isn't stored with the shared settings.
    #[serde(default = "default_data_dir", skip_serializing)]
    pub data_dir: PathBuf,
    #[serde(default)]
    pub leaders: Leading,
    /// Allows clients to use `DEBUG`.
    #[serde(default)]
    pub debug_commands: bool,
    /// How many databases clients can `SELECT`.
    #[serde(default = "default_databases")]
    pub databases: u16,
    /// The database with the keys of memcached's clients.
    #[serde(default)]
    pub memcached_database: u16,
    /// The names under which clients of Redis Sentinel find the cluster.
    #[serde(default = "default_sentinel_names")]
    pub sentinel_names: Vec<String>,
}

/// How a replica makes sure that it has the latest data before it answers a read. The order is that of [`Setting::Reads`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reads {
    /// Read index: asks a majority, once for all reads that wait at that moment.
    #[default]
    Index,
    /// Leaders hold leases. Requires monotonic clocks that each run at most 10 % too fast or too slow.
    Lease,
    /// All voters hold leases while clients read them. Requires the same.
    Local,
}

/// Which replica leads a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Leading {
    /// The one on the node whose clients send most of the group's writes; `Spread` if there is no such node. Leaders avoid busy nodes.
    #[default]
    Near,
    /// Leaders are spread evenly over the nodes.
    Spread,
}

/// A node. If the file has a host name in place of an IP address, the field for that address is `0.0.0.0` with the port until the node
/// itself starts; [`NodeSection::addresses`] has the name.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(from = "addresses::WrittenNode")]
pub struct NodeSection {
    pub id: NodeId,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub admin: SocketAddr,
    /// `None`: the memcached protocol is not served.
    pub memcached: Option<SocketAddr>,
    /// Serves Redis clients in cluster mode. `None`: there is no such port.
    pub redis_cluster: Option<SocketAddr>,
    pub tls: TlsPorts,
    pub zone: Option<String>,
    /// Threads for clients and groups; 0: the node's share of its machine's processors.
    pub threads: usize,
    /// The memory that the node's process may take, in bytes, where the system doesn't show its limit; 0: not stated.
    pub container_memory: u64,
    /// Directory of this node's archive, in place of the cluster's ([`ArchiveSection`]). Empty: the node archives nothing.
    pub archive: Option<PathBuf>,
    /// How many days can be restored from that directory.
    pub archive_days: u32,
    names: Names,
    announced: Names,
    /// Only of a node that announces another zone than the file has.
    announced_zone: Option<String>,
}

/// Further ports of a node, which take only TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TlsPorts {
    pub client: Option<SocketAddr>,
    pub memcached: Option<SocketAddr>,
    pub admin: Option<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsSection {
    pub connections: usize,
    #[serde(deserialize_with = "memory::bytes")]
    pub snapshot_log_bytes: u64,
    /// Limit for the keys and values on a node, in bytes; 0: none.
    #[serde(deserialize_with = "memory::bytes")]
    pub maxmemory: u64,
    #[serde(deserialize_with = "memory::policy")]
    pub maxmemory_policy: Policy,
    /// Largest item that memcached clients may store, in bytes.
    #[serde(deserialize_with = "memory::bytes")]
    pub memcached_item_bytes: u64,
}

impl Default for LimitsSection {
    fn default() -> Self {
        LimitsSection {
            connections: quorate_base::limits::CONNECTIONS_MAX,
            snapshot_log_bytes: 16 << 20,
            maxmemory: 0,
            maxmemory_policy: Policy::NoEviction,
            memcached_item_bytes: 1 << 20,
        }
    }
}

fn default_shards() -> u16 {
    4
}

fn default_databases() -> u16 {
    16
}

/// The name in Sentinel's own example, which most of its users keep.
fn default_sentinel_names() -> Vec<String> {
    vec!["mymaster".into()]
}

fn default_coordinators() -> u16 {
    3
}

fn default_replication() -> usize {
    3
}

fn default_grow_replicas() -> bool {
    true
}

fn default_virtual_nodes() -> u32 {
    VIRTUAL_NODES_DEFAULT
}

fn default_data_dir() -> PathBuf {
    PathBuf::from("./quorate-data")
}

/// The text of a file.
fn read(path: &Path) -> Result<String, ConfigError> {
    let fail = |key: String, reason: String| ConfigError {
        file: path.display().to_string(),
        key,
        reason,
    };
    let bytes = std::fs::read(path).map_err(|e| fail("(file)".into(), format!("cannot be read: {e}")))?;
    text::decode(&bytes).map_err(|line| {
        let reason = "is not UTF-8 text; save the file as UTF-8";
        fail(format!("line {line}"), reason.into())
    })
}

fn unparsable(text: &str, file: &str, error: &toml::de::Error) -> ConfigError {
    let place = error.span().map(|span| text::place(text, span.start));
    ConfigError {
        file: file.into(),
        key: place.unwrap_or_else(|| "(file)".into()),
        reason: error.message().to_string(),
    }
}

impl Wrong {
    /// The error, with the line of the file that has the key.
    fn in_file(self, text: &str, file: &str) -> ConfigError {
        let line = text::line_of(text, &self.key, self.node);
        ConfigError {
            file: file.into(),
            key: line.map_or(self.key.clone(), |line| format!("line {line}: {}", self.key)),
            reason: self.reason,
        }
    }
}

impl Config {
    /// Reads and validates a file.
    ///
    /// # Errors
    /// An unreadable or malformed file, unknown keys, or values that are out of range or don't fit together.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Config::read(path, true)
    }

    /// As [`Config::load`], for programs that run none of the nodes: `data_dir` need not fit this machine.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load_for_client(path: &Path) -> Result<Config, ConfigError> {
        Config::read(path, false)
    }

    /// As [`Config::load`], for the text of a file. `file` is its name for error messages.
    pub fn parse(text: &str, file: &str) -> Result<Config, ConfigError> {
        Config::of_text(text, file, true)
    }

    fn read(path: &Path, runs_nodes: bool) -> Result<Config, ConfigError> {
        Config::of_text(&read(path)?, &path.display().to_string(), runs_nodes)
    }

    fn of_text(text: &str, file: &str, runs_nodes: bool) -> Result<Config, ConfigError> {
        let config: Config = toml::from_str(text).map_err(|e| unparsable(text, file, &e))?;
        config
            .checked(file, runs_nodes)
            .map_err(|wrong| wrong.in_file(text, file))
    }

    /// Validates what was read from a file, and lets relative names start there.
    fn checked(mut self, file: &str, runs_nodes: bool) -> Result<Config, Wrong> {
        let dir = Path::new(file).parent().unwrap_or(Path::new(""));
        self.tls.start_at(dir);
        self.peers.start_at(dir);
        self.resolve_auto_shards();
        self.check()?;
        if runs_nodes {
            self.check_data_dir()?;
        }
        Ok(self)
    }

    /// The configuration for `quorate dev`: `nodes` nodes on this machine, with ports from `base`.
    ///
    /// # Errors
    /// Too many nodes, ports above 65535, and whatever [`Config::parse`] refuses.
    pub fn dev(nodes: u16, shards: u16, base: u16, data_dir: PathBuf) -> Result<Config, ConfigError> {
        let fail = |key: &str, reason: String| ConfigError {
            file: "(dev)".into(),
            key: key.into(),
            reason,
        };
        if nodes == 0 || nodes > 99 {
            return Err(fail("nodes", format!("{nodes}: must be 1 to 99")));
        }
        if base == 0 || base.checked_add(300 + nodes).is_none() {
            return Err(fail(
                "base-port",
                format!("{base}: ports up to base + 300 + nodes are used"),
            ));
        }
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let section = |i: u16| NodeSection {
            id: NodeId::from(i) + 1,
            client: at(base + i),
            peer: at(base + 100 + i),
            admin: at(base + 200 + i),
            memcached: Some(at(base + 300 + i)),
            redis_cluster: None,
            tls: TlsPorts::default(),
            zone: None,
            threads: 0,
            container_memory: 0,
            archive: None,
            archive_days: addresses::default_archive_days(),
            names: Names::default(),
            announced: Names::default(),
            announced_zone: None,
        };
        let config = Config {
            cluster: ClusterSection {
                name: "dev".into(),
                token: String::new(),
                shards,
                // So that each node can lead one.
                coordinators: nodes.min(64),
                replication: if nodes >= 3 { 3 } else { 1 },
                grow_replicas: default_grow_replicas(),
                virtual_nodes: VIRTUAL_NODES_DEFAULT,
                reads: Reads::Local,
                leaders: Leading::default(),
                data_dir,
                debug_commands: false,
                databases: default_databases(),
                memcached_database: 0,
                sentinel_names: default_sentinel_names(),
            },
            timeouts: Timeouts::default(),
            limits: LimitsSection::default(),
            settings: SettingsSection::default(),
            archive: ArchiveSection::default(),
            access: AccessSection::default(),
            tls: TlsSection::default(),
            peers: PeersSection::default(),
            nodes: (0..nodes).map(section).collect(),
            joined: None,
            auto_shards: false,
            is_dev: true,
            is_existing: false,
        };
        let checked = config.check().and_then(|()| config.check_data_dir());
        checked.map_err(|wrong| fail(&wrong.key, wrong.reason))?;
        Ok(config)
    }

    /// The node with this id, or an error if there is none.
    pub fn node(&self, id: NodeId) -> Result<&NodeSection, ConfigError> {
        self.nodes
            .iter()
            .find(|node| node.id == id)
            .ok_or_else(|| ConfigError {
                file: "(config)".into(),
                key: "node".into(),
                reason: format!(
                    "there is no node {id}; one that has joined later has a config file of its own"
                ),
            })
    }

    /// All groups, coordinators first.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        let coordinators = (0..self.cluster.coordinators).map(GroupId::Coordinator);
        coordinators
            .chain((0..self.cluster.shards).map(GroupId::Shard))
            .collect()
    }

    #[must_use]
    pub fn ring(&self) -> Ring {
        Ring::new(1, self.cluster.shards, self.cluster.virtual_nodes)
    }

    /// The nodes that hold each group's replicas. For a node that has joined the cluster, as its map was then.
    #[must_use]
    pub fn placement(&self) -> Placement {
        if let Some(joined) = &self.joined {
            return joined.placement.clone();
        }
        let nodes: Vec<_> = self
            .nodes
            .iter()
            .map(|node| (node.id, node.zone.clone()))
            .collect();
        place(&self.groups(), &nodes, self.cluster.replication)
    }

    /// Idle time after which a group hibernates. `None` if it never does: the setting is 0, or elections are
    /// so quick that checking a hibernating leader's heartbeats every 100 ms would be too seldom.
    #[must_use]
    pub fn hibernate_ms(&self) -> Option<u64> {
        let t = &self.timeouts;
        (t.hibernate_ms > 0 && t.election_max_ms >= HIBERNATION_ELECTION_MS_MIN).then_some(t.hibernate_ms)
    }

    /// Time after which a node that is away is replaced. `None`: never.
    #[must_use]
    pub fn replace_after_ms(&self) -> Option<u64> {
        let after = self.timeouts.replace_after_ms;
        (after > 0).then_some(after)
    }

    /// All settings that decide where keys are stored. Nodes compare it with each other and their data
    /// directory.
    #[must_use]
    pub fn layout(&self) -> String {
        let c = &self.cluster;
        let ids: Vec<String> = self.founders().iter().map(ToString::to_string).collect();
        format!(
            "{}: {} shards{}, {} coordinators, {} virtual nodes, {} replicas, nodes {}",
            c.name,
            c.shards,
            if self.auto_shards { " (auto)" } else { "" },
            c.coordinators,
            c.virtual_nodes,
            c.replication,
            ids.join(",")
        )
    }
}
