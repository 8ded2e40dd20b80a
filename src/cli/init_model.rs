//! Finds out what a new node should have in common with the others: from one of their config files, or by asking the cluster.

use std::path::Path;

use clap::{Args, Command, FromArgMatches};
use quorate::cluster::member_of;
use quorate::config::{AccessSection, ConfigFile, NodeSection, PeersSection, TlsSection};
use redis_protocol::resp2::types::BytesFrame;

use super::nodes::NodeOptions;
use super::source::{BASE_PORT, PORT_STEP, host_and_base};
use super::{out, successors};

/// What a new node copies. The cluster gives it all other settings when it joins.
#[derive(Debug, Default)]
pub struct Model {
    /// By their keys. `client` is the first.
    pub ports: Vec<(&'static str, u16)>,
    pub tls: TlsSection,
    pub peers: PeersSection,
    /// `protected_mode` is copied, and the password if the node needs it to join.
    pub access: AccessSection,
    /// The cluster's `token`. Empty if it has none, or was asked.
    pub token: String,
    /// The peer addresses of the nodes that the file knows of.
    pub seeds: Vec<String>,
    pub has_zones: bool,
}

impl Model {
    /// The first node of a config file.
    pub fn of_file(file: &Path) -> Result<Model, String> {
        let loaded = ConfigFile::load_for_client(file).map_err(|e| format!("--like: {e}"))?;
        let mut seeds = match &loaded {
            ConfigFile::Cluster(config) => config.nodes.iter().map(|node| member_of(node).peer).collect(),
            ConfigFile::Node(node) => [vec![member_of(&node.section).peer], node.join.clone()].concat(),
        };
        // They come first, since the others may be gone.
        seeds.splice(..0, successors::read(file)?.into_iter().map(|later| later.peer));
        let (token, section, tls, peers, access) = match loaded {
            ConfigFile::Cluster(mut config) => (
                config.cluster.token,
                config.nodes.swap_remove(0),
                config.tls,
                config.peers,
                config.access,
            ),
            ConfigFile::Node(node) => (
                node.changes.token().into(),
                node.section,
                node.tls,
                node.peers,
                node.access,
            ),
        };
        Ok(Model {
            ports: ports(&section),
            tls,
            peers,
            access,
            token,
            seeds,
            has_zones: section.zone.is_some(),
        })
    }

    /// The usual ports that go with a seed's peer port.
    pub fn usual(seed: &str) -> Model {
        let base = host_and_base(seed).map_or(BASE_PORT, |(_, base)| base);
        Model {
            ports: vec![
                ("client", base),
                ("peer", base + PORT_STEP),
                ("admin", base + 2 * PORT_STEP),
            ],
            ..Model::default()
        }
    }

    /// Asks a seed at its usual client port.
    ///
    /// # Errors
    /// Why that node doesn't tell.
    pub async fn ask(seed: &str) -> Result<Model, String> {
        let (host, base) = host_and_base(seed)?;
        let address = format!("{host}:{base}");
        // By way of clap, which reads the variables for the user and the password.
        let given =
            NodeOptions::augment_args(Command::new("")).try_get_matches_from(["", "--addr", &address]);
        let options = given.and_then(|given| NodeOptions::from_arg_matches(&given));
        let nodes = options.map_err(|e| e.to_string())?.nodes();
        let nodes = nodes
            .inspect_err(|failure| out::error(&failure.why))
            .map_err(|_| "the password can't be read")?;
        let reply = nodes.ask(&address, "QUORATE NODES").await;
        let found = reply.and_then(|reply| match reply {
            BytesFrame::Array(rows) => {
                let mut all = rows.iter().filter_map(section);
                let seed = all.find(|node| node.peer.port() == base + PORT_STEP);
                seed.ok_or_else(|| "it lists no node with this peer port".into())
            }
            BytesFrame::Error(why) => Err(why.to_string()),
            _ => Err("it is no node of Quorate".into()),
        });
        let found = found.map_err(|why| format!("{address}: {why}"))?;
        Ok(Model {
            ports: ports(&found),
            has_zones: found.zone.is_some(),
            ..Model::default()
        })
    }
}

/// The node in a row of `QUORATE NODES`, in which names and values take turns.
fn section(row: &BytesFrame) -> Option<NodeSection> {
    let BytesFrame::Array(fields) = row else {
        return None;
    };
    let field = |name: &str| {
        fields.chunks(2).find_map(|pair| match pair {
            [BytesFrame::BulkString(key), BytesFrame::BulkString(value)] if key == name => {
                str::from_utf8(value).ok()
            }
            _ => None,
        })
    };
    let required = [field("client")?, field("peer")?, field("admin")?];
    NodeSection::elsewhere(
        0,
        required,
        [field("memcached"), field("redis_cluster")],
        field("zone"),
    )
    .ok()
}

fn ports(section: &NodeSection) -> Vec<(&'static str, u16)> {
    let port = |(key, address): (_, String)| Some((key, address.rsplit_once(':')?.1.parse().ok()?));
    section.addresses().into_iter().filter_map(port).collect()
}
