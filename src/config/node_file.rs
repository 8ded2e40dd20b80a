//! Reads the file of a single node. It has what is the node's own, and may change some settings; the cluster gives it the others.
//! `cluster-configs/new-node.toml` explains every key.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::addresses::{Address, WrittenNode, default_archive_days};
use super::changes::{Changes, Keys};
use super::check::{Wrong, bad, check_directory, check_node};
use super::{
    AccessSection, Config, ConfigError, NodeSection, PeersSection, Port, Secret, TlsSection, check_address,
    read, unparsable,
};
use quorate_base::NodeId;

/// A file of either kind.
#[derive(Debug, Clone, PartialEq)]
pub enum ConfigFile {
    Cluster(Box<Config>),
    Node(Box<NodeFile>),
}

/// The settings of a node that joins a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct NodeFile {
    /// Its id is 0, because the cluster chooses one.
    pub section: NodeSection,
    /// The directory for this node's data alone.
    pub data_dir: PathBuf,
    /// Peer addresses of nodes that are asked to let it join.
    pub join: Vec<String>,
    /// The name that the cluster must have.
    pub name: Option<String>,
    pub access: AccessSection,
    pub tls: TlsSection,
    pub peers: PeersSection,
    /// Settings that count in place of the cluster's.
    pub changes: Changes,
}

/// How the Redis clients of the nodes in a file connect.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientEndpoints {
    /// `host:port`, for each node.
    pub addresses: Vec<String>,
    /// The nodes' ids, in the same order. Empty: the file of a single node, which doesn't tell.
    pub ids: Vec<NodeId>,
    pub is_by_tls: bool,
    /// The authorities of the nodes' certificates.
    pub authority: Option<PathBuf>,
    /// The first password of the user `default`.
    pub password: Option<Secret>,
}

impl ClientEndpoints {
    fn new(addresses: Vec<String>, tls: &TlsSection, access: &AccessSection) -> ClientEndpoints {
        ClientEndpoints {
            addresses,
            ids: Vec::new(),
            is_by_tls: tls.covers(Port::Client),
            authority: tls.authority.clone(),
            password: access.password().cloned(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Written {
    node: WrittenOwn,
    #[serde(default)]
    access: AccessSection,
    #[serde(default)]
    tls: TlsSection,
    #[serde(default)]
    peers: PeersSection,
    #[serde(default)]
    cluster: Keys,
    #[serde(default)]
    timeouts: Keys,
    #[serde(default)]
    limits: Keys,
    #[serde(default)]
    settings: Keys,
    #[serde(default)]
    archive: Keys,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenOwn {
    client: Address,
    peer: Address,
    admin: Address,
    memcached: Option<Address>,
    redis_cluster: Option<Address>,
    tls_client: Option<Address>,
    tls_memcached: Option<Address>,
    tls_admin: Option<Address>,
    announce_client: Option<Address>,
    announce_peer: Option<Address>,
    announce_admin: Option<Address>,
    announce_memcached: Option<Address>,
    announce_redis_cluster: Option<Address>,
    zone: Option<String>,
    #[serde(default)]
    threads: usize,
    #[serde(default, deserialize_with = "super::memory::bytes")]
    container_memory: u64,
    archive: Option<PathBuf>,
    #[serde(default = "default_archive_days")]
    archive_days: u32,
    data_dir: PathBuf,
    #[serde(default)]
    join: Vec<Address>,
    name: Option<String>,
}

impl From<Written> for NodeFile {
    fn from(written: Written) -> NodeFile {
        let Written { node, tls, peers, .. } = written;
        let section = WrittenNode {
            id: 0,
            client: node.client,
            peer: node.peer,
            admin: node.admin,
            memcached: node.memcached,
            redis_cluster: node.redis_cluster,
            tls_client: node.tls_client,
            tls_memcached: node.tls_memcached,
            tls_admin: node.tls_admin,
            announce_client: node.announce_client,
            announce_peer: node.announce_peer,
            announce_admin: node.announce_admin,
            announce_memcached: node.announce_memcached,
            announce_redis_cluster: node.announce_redis_cluster,
            zone: node.zone,
            threads: node.threads,
            container_memory: node.container_memory,
            archive: node.archive,
            archive_days: node.archive_days,
        };
        NodeFile {
            section: section.into(),
            data_dir: node.data_dir,
            join: node.join.into_iter().map(Address::into_text).collect(),
            name: node.name,
            access: written.access,
            tls,
            peers,
            changes: Changes::new([
                ("cluster", written.cluster),
                ("timeouts", written.timeouts),
                ("limits", written.limits),
                ("settings", written.settings),
                ("archive", written.archive),
            ]),
        }
    }
}

/// Whether the text describes a single node. Text that isn't TOML counts as a cluster's. So does a `[node]` beside a `[cluster]` with a
/// name, which is a mistyped `[[node]]`.
pub(super) fn is_of_one_node(text: &str) -> bool {
    let file = toml::from_str::<toml::Table>(text);
    file.is_ok_and(|file| {
        let cluster = file.get("cluster");
        let has_name = cluster.is_some_and(|cluster| cluster.get("name").is_some());
        !has_name && file.get("node").is_some_and(toml::Value::is_table)
    })
}

impl ConfigFile {
    /// Reads and validates a file of either kind.
    ///
    /// # Errors
    /// As [`Config::load`].
    pub fn load(path: &Path) -> Result<ConfigFile, ConfigError> {
        ConfigFile::of_text(&read(path)?, &path.display().to_string(), true)
    }

    /// As [`ConfigFile::load`], for programs that run none of its nodes.
    ///
    /// # Errors
    /// As [`Config::load_for_client`].
    pub fn load_for_client(path: &Path) -> Result<ConfigFile, ConfigError> {
        ConfigFile::of_text(&read(path)?, &path.display().to_string(), false)
    }

    /// How Redis clients connect to the nodes in a file.
    ///
    /// # Errors
    /// As [`Config::load_for_client`].
    pub fn way_for_clients(path: &Path) -> Result<ClientEndpoints, ConfigError> {
        Ok(match ConfigFile::load_for_client(path)? {
            ConfigFile::Cluster(config) => {
                let nodes = config.nodes.iter().map(NodeSection::client_address);
                ClientEndpoints {
                    ids: config.nodes.iter().map(|node| node.id).collect(),
                    ..ClientEndpoints::new(nodes.collect(), &config.tls, &config.access)
                }
            }
            ConfigFile::Node(node) => {
                ClientEndpoints::new(vec![node.section.client_address()], &node.tls, &node.access)
            }
        })
    }

    fn of_text(text: &str, file: &str, runs_nodes: bool) -> Result<ConfigFile, ConfigError> {
        if is_of_one_node(text) {
            let node = NodeFile::of_text(text, file, runs_nodes)?;
            return Ok(ConfigFile::Node(Box::new(node)));
        }
        let config = Config::of_text(text, file, runs_nodes)?;
        Ok(ConfigFile::Cluster(Box::new(config)))
    }
}

impl NodeFile {
    /// Reads and validates the text of a file. `file` is its name for error messages.
    ///
    /// # Errors
    /// As [`Config::parse`].
    pub fn parse(text: &str, file: &str) -> Result<NodeFile, ConfigError> {
        NodeFile::of_text(text, file, true)
    }

    fn of_text(text: &str, file: &str, runs_node: bool) -> Result<NodeFile, ConfigError> {
        let written: Written = toml::from_str(text).map_err(|e| unparsable(text, file, &e))?;
        let checked = NodeFile::from(written).checked(file, runs_node);
        checked.map_err(|wrong| wrong.in_file(text, file))
    }

    /// Validates what was read from a file, and lets relative names start there.
    pub(super) fn checked(mut self, file: &str, runs_node: bool) -> Result<NodeFile, Wrong> {
        let dir = Path::new(file).parent().unwrap_or(Path::new(""));
        self.tls.start_at(dir);
        self.peers.start_at(dir);
        self.check()?;
        if runs_node {
            check_directory("node.data_dir", &self.data_dir)?;
        }
        Ok(self)
    }

    /// Checks all values except the data directory.
    fn check(&self) -> Result<(), Wrong> {
        let bad = |key: &str, reason: String| bad(format!("node.{key}"), reason);
        check_node(&self.section, "node.", &mut BTreeMap::new())?;
        self.tls.check(std::slice::from_ref(&self.section))?;
        self.changes.check()?;
        let peer = self.section.peer_address();
        let listens_everywhere = |peer: SocketAddr| peer.ip().is_unspecified();
        if peer.parse::<SocketAddr>().is_ok_and(listens_everywhere) {
            let reason =
                format!("{peer}: other nodes can't connect to this address; set `announce_peer`, too");
            return bad("peer", reason);
        }
        for seed in &self.join {
            check_address(seed).or_else(|reason| bad("join", reason))?;
            // All nodes may share one list.
            if self.join.iter().all(|seed| seed.eq_ignore_ascii_case(&peer)) {
                return bad("join", format!("{seed} is the address of this node itself"));
            }
        }
        match &self.name {
            Some(name) if name.is_empty() || name.len() > 64 => bad("name", "must have 1 to 64 bytes".into()),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "[node]\nclient = \"0.0.0.0:7004\"\npeer = \"[::]:7104\"\nadmin = \"127.0.0.1:7204\"\n\
                        announce_peer = \"db4:17104\"\ndata_dir = \"data\"\njoin = [\"db1:7101\", \"[2001:db8::2]:7101\"]\n";

    #[test]
    fn a_node_is_reached_where_it_says() {
        let node = NodeFile::parse(NODE, "n.toml").expect("valid");
        let (client, peer) = (node.section.client_address(), node.section.peer_address());
        assert_eq!((client.as_str(), peer.as_str()), ("db4:7004", "db4:17104"));
        assert_eq!(node.section.reached_at()[2].1, "127.0.0.1:7204");
        assert_eq!(node.section.peer, "[::]:7104".parse().expect("an address"));
        assert_eq!(node.join, ["db1:7101", "[2001:db8::2]:7101"]);
        let nat = NODE.replace("[node]", "[node]\nannounce_client = \"[2001:db8::4]:1\"");
        let node = NodeFile::parse(&nat, "n.toml").expect("valid");
        assert_eq!(node.section.client_address(), "[2001:db8::4]:1");
    }

    /// Text to replace in a valid file, its replacement, and the expected error.
    const MISTAKES: &[(&str, &str, &str)] = &[
        ("[node]", "[node]\nid = 4", "unknown field `id`"),
        (
            "[node]",
            "[node]\nthreads = 65",
            "line 2: node.threads: 65: must be",
        ),
        (
            "[node]",
            "[node]\narchive_days = 0",
            "line 2: node.archive_days: 0: must be",
        ),
        ("[node]", "[node]\nname = \"\"", "line 2: node.name: must have"),
        (
            "\"0.0.0.0:7004\"",
            "\"db4\"",
            "line 2: node.client: \"db4\" is not an",
        ),
        (
            "0.0.0.0:7004",
            "0.0.0.0:0",
            "line 2: node.client: 0.0.0.0:0: a port",
        ),
        (
            "127.0.0.1:7204",
            "0.0.0.0:7004",
            "line 4: node.admin: 0.0.0.0:7004 is also the address of node.client",
        ),
        (
            "announce_peer = \"db4:17104\"\n",
            "",
            "line 3: node.peer: [::]:7104: other",
        ),
        (
            "db4:17104",
            "0.0.0.0:1",
            "line 5: node.announce_peer: 0.0.0.0:1: not an address",
        ),
        ("db4:17104", "db4:0", "line 5: node.announce_peer: db4:0: a port"),
        (
            "db1:7101\", \"[2001:db8::2]:7101",
            "DB4:17104",
            "line 7: node.join: DB4:17104 is the address of this",
        ),
        ("db1:7101", "db1", "line 7: node.join: \"db1\" is not an address"),
        (
            "[node]",
            "[node]\nannounce_memcached = \"a:1\"",
            "line 2: node.announce_memcached",
        ),
        (
            "[node]",
            "[node]\nannounce_redis_cluster = \"a:1\"",
            "line 2: node.announce_redis_cluster: `redis_cluster` is not set",
        ),
        (
            "\"data\"",
            "\"/no/such/dir/data\"",
            "line 6: node.data_dir: its parent",
        ),
        ("data_dir = \"data\"\n", "", "missing field `data_dir`"),
        ("[node]", "[users]\n[node]", "unknown field `users`"),
        (
            "[node]",
            "[limits]\nconections = 5\n[node]",
            "line 2: limits.conections: unknown field `conections`",
        ),
        (
            "[node]",
            "[timeouts]\ntxn_ms = \"5 s\"\n[node]",
            "line 2: timeouts.txn_ms: invalid type",
        ),
        (
            "[node]",
            "[cluster]\nshards = 8\n[node]",
            "line 2: cluster.shards: a node's own file",
        ),
    ];

    #[test]
    fn errors_name_the_line_and_the_key() {
        for (from, to, expected) in MISTAKES {
            let text = NODE.replacen(from, to, 1);
            assert_ne!(text, NODE, "{from:?} is not in the file");
            let error = NodeFile::parse(&text, "n.toml").expect_err(expected).to_string();
            assert!(
                error.starts_with("n.toml: ") && error.contains(expected),
                "{expected:?} not in {error:?}"
            );
        }
    }

    #[test]
    fn both_kinds_of_files_are_told_apart() {
        let cluster = include_str!("../../cluster-configs/three-nodes.toml");
        let read = |text: &str| ConfigFile::of_text(text, "t.toml", false);
        assert!(matches!(read(cluster), Ok(ConfigFile::Cluster(_))));
        assert!(matches!(read(NODE), Ok(ConfigFile::Node(_))));
        let single = cluster.replacen("[[node]]", "[node]", 1);
        for mistake in [
            "",
            "[node",
            "[cluster]\nname = \"t\"\n[node]\nid = 1\n",
            single.as_str(),
        ] {
            let of_cluster = Config::of_text(mistake, "t.toml", false).expect_err("wrong");
            assert_eq!(read(mistake), Err(of_cluster), "{mistake}");
        }
    }
}
