//! `INFO replication` and `ROLE`: the replication stream of the cluster (`session/backlog.rs`), and the replicas that follow it at this node.
//! `INFO` also lists the healthy peers as replicas, so that monitoring for Redis notices when one is lost.

use std::time::Duration;

use tokio::time::timeout;

use super::{Line, Source, line};
use crate::commands::sentinel::masters::Endpoint;
use crate::connections::following::Following;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::limits::BACKLOG_BYTES;
use quorate_cluster::{Node, Topology, status};
use quorate_machine::feed::{Description, Filter, replication_key, standby_key};

/// Health checks use these commands, so they don't wait for an election.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The replication id, which has 40 characters.
pub(crate) fn replication_id(node: &Node, stream: &Filter) -> String {
    format!("{:024x}{:016x}", node.cluster_id() >> 32, stream.id)
}

/// The stream of Redis replicas, or else that of standbys. `None` if there is no stream, or its shard doesn't answer.
pub(super) async fn stream(node: &Node) -> Option<Description> {
    if status::lacks_nodes(node) && !status::readiness(node).can_serve {
        return None;
    }
    let finding = async {
        for key in [replication_key(), standby_key()] {
            let found = node.feeds().describe_feed(&key).await.ok()?;
            if found.as_ref().is_some_and(|it| it.feed.progress.ended.is_none()) {
                return found;
            }
        }
        None
    };
    timeout(TIMEOUT, finding).await.ok()?
}

/// `ROLE`. Clients of Sentinel send it on each new connection, so only a node with replicas asks for the offset.
pub(crate) async fn role(node: &Node, shared: &Shared, is_proxied: bool) -> Reply {
    let mut replicas = shared.clients.replicas();
    replicas.retain(|_| !is_proxied);
    let stream = if replicas.is_empty() {
        None
    } else {
        stream(node).await
    };
    let offset = stream.map_or(0, |stream| stream.last.seq);
    let row = |it: Following| {
        let words = [it.host, it.port.to_string(), it.offset.unwrap_or(0).to_string()];
        Reply::Array(words.map(Reply::bulk).into())
    };
    Reply::Array(vec![
        Reply::bulk("master"),
        Reply::Int(i64::try_from(offset).unwrap_or(i64::MAX)),
        Reply::Array(replicas.into_iter().map(row).collect()),
    ])
}

/// The node's role for clients in cluster mode, and its offset.
fn in_cluster_mode(node: &Node, topology: &Topology) -> (Vec<Line>, u64) {
    let master = topology.node(node.id()).and_then(|me| me.master);
    // Lettuce takes a replica whose offset is 0 for empty, and doesn't read from it.
    let offset = u64::from(master.is_some());
    let lines = match master.and_then(|master| topology.node(master)) {
        Some(master) => vec![
            line("role", "slave"),
            line("master_host", &master.host),
            line("master_port", master.port),
            line("connected_slaves", 0),
        ],
        None => vec![
            line("role", "master"),
            line(
                "connected_slaves",
                topology.replicas(node.id()).filter(|it| it.is_usable).count(),
            ),
        ],
    };
    (lines, offset)
}

/// Redis replicas come first, so that their numbers don't depend on the peers. A peer has no stale reads, so it has the `last` offset.
fn as_master(node: &Node, replicas: &[Following], last: u64) -> Vec<Line> {
    let replicas = replicas.iter().map(|replica| {
        let Following { host, port, .. } = replica;
        let state = replica.offset.map_or("send_bulk", |_| "online");
        let (offset, lag) = (replica.offset.unwrap_or(0), replica.heard.elapsed().as_secs());
        format!("ip={host},port={port},state={state},offset={offset},lag={lag}")
    });
    let map = node.known_map();
    let usable = node.usable();
    let peers = (map.nodes.keys().copied()).filter(|&id| id != node.id() && usable.counts(id));
    let peers = peers.filter_map(|id| {
        let Endpoint { host, port } = Endpoint::of(map.nodes.get(&id)?);
        Some(format!("ip={host},port={port},state=online,offset={last},lag=0"))
    });
    let all: Vec<String> = replicas.chain(peers).collect();
    let mut lines = vec![line("role", "master"), line("connected_slaves", all.len())];
    lines.extend(
        all.into_iter()
            .enumerate()
            .map(|(number, shown)| (format!("slave{number}"), shown)),
    );
    lines
}

pub(super) fn replication(source: &Source<'_>) -> Vec<Line> {
    let (node, stream) = (source.node, source.stream.as_ref());
    let (trimmed, last) = stream.map_or((0, 0), |it| (it.feed.trimmed.seq, it.last.seq));
    let (mut lines, offset) = match source.topology {
        Some(topology) => in_cluster_mode(node, topology),
        // Lettuce and StackExchange.Redis would connect to the replicas.
        None if source.proxy.is_some() => (vec![line("role", "master"), line("connected_slaves", 0)], last),
        None => (as_master(node, &source.shared.clients.replicas(), last), last),
    };
    // redis_exporter reads this field whatever the role.
    if !status::readiness(node).can_serve {
        lines.push(line("master_link_status", "down"));
    } else if source
        .topology
        .and_then(|it| it.node(node.id())?.master)
        .is_some()
    {
        lines.push(line("master_link_status", "up"));
    }
    let id = match stream {
        Some(stream) => replication_id(node, &stream.feed.filter),
        None => format!("{:032x}{:08x}", node.cluster_id(), 0),
    };
    // `quorate import` sees by this whether it can follow the cluster.
    let sends_changes = source.topology.is_none();
    lines.extend([
        line("master_failover_state", "no-failover"),
        line("master_replid", id),
        line("master_replid2", "0".repeat(40)),
        line("master_repl_offset", offset),
        line("second_repl_offset", -1),
        line("repl_backlog_active", u8::from(stream.is_some())),
        line("repl_backlog_size", if sends_changes { BACKLOG_BYTES } else { 0 }),
        line(
            "repl_backlog_first_byte_offset",
            stream.map_or(0, |_| trimmed + 1),
        ),
        line("repl_backlog_histlen", last.saturating_sub(trimmed)),
    ]);
    lines
}
