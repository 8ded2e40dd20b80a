//! The replies about the cluster's nodes and slots, as functions of what is to be shown.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::iter::once;
use std::net::IpAddr;

use crate::catalogue::errors::text;
use crate::observe::replies::{record, word};
use quorate_base::slot::SLOTS;
use quorate_base::{Millis, NodeId, Reply};
use quorate_cluster::{ShownNode, Topology};

/// The cluster as a node shows it.
pub(crate) struct Shown {
    /// The cluster's id.
    pub cluster: u128,
    pub me: NodeId,
    pub topology: Topology,
}

/// The field by which clients of Valkey find the nodes near them.
fn zone_of(node: &ShownNode) -> Option<(&'static str, Reply)> {
    node.zone.as_ref().map(|zone| ("availability-zone", word(zone)))
}

impl Shown {
    /// A node's id: 40 hexadecimal digits, which stay the same after a restart.
    fn id(&self, node: NodeId) -> String {
        format!("{:032x}{node:08x}", self.cluster)
    }

    pub(crate) fn my_id(&self) -> String {
        self.id(self.me)
    }

    /// A master and its replicas are a shard, so it has the master's id.
    pub(crate) fn my_shard_id(&self) -> String {
        let master = self.topology.node(self.me).and_then(|me| me.master);
        self.id(master.unwrap_or(self.me))
    }

    /// The node with this id.
    fn find(&self, id: &[u8]) -> Result<&ShownNode, Reply> {
        let mut nodes = self.topology.nodes.iter();
        nodes
            .find(|node| self.id(node.id).as_bytes().eq_ignore_ascii_case(id))
            .ok_or_else(|| Reply::err(format!("ERR Unknown node {}", text(id))))
    }

    fn masters(&self) -> impl Iterator<Item = &ShownNode> {
        self.topology.nodes.iter().filter(|node| node.master.is_none())
    }

    /// `CLUSTER SLOTS`.
    pub(crate) fn slots(&self) -> Reply {
        let endpoint = |node: &ShownNode| {
            Reply::Array(vec![
                word(&node.host),
                Reply::Int(node.port.into()),
                Reply::bulk(self.id(node.id)),
                record(zone_of(node)),
            ])
        };
        let of_master = |master: &ShownNode| {
            let replicas = self.topology.replicas(master.id).filter(|node| node.is_usable);
            let nodes: Vec<Reply> = once(master).chain(replicas).map(endpoint).collect();
            (master.id, nodes)
        };
        let nodes: BTreeMap<NodeId, Vec<Reply>> = self.masters().map(of_master).collect();
        let row = |&(first, last, master): &(u16, u16, NodeId)| {
            let mut row = vec![Reply::Int(first.into()), Reply::Int(last.into())];
            row.extend(nodes.get(&master).into_iter().flatten().cloned());
            Reply::Array(row)
        };
        Reply::Array(self.topology.ranges.iter().map(row).collect())
    }

    /// `CLUSTER SHARDS`.
    pub(crate) fn shards(&self) -> Reply {
        let shard = |master: &ShownNode| {
            let slots = self.topology.slots_of(master.id);
            let slots = slots.flat_map(|(first, last)| [first, last]);
            let slots = slots.map(|slot| Reply::Int(slot.into())).collect();
            let nodes = once(master).chain(self.topology.replicas(master.id));
            let nodes = nodes.map(|node| self.details(node)).collect();
            record([("slots", Reply::Array(slots)), ("nodes", Reply::Array(nodes))])
        };
        Reply::Array(self.masters().map(shard).collect())
    }

    /// A node in `CLUSTER SHARDS`.
    fn details(&self, node: &ShownNode) -> Reply {
        let mut fields = vec![
            ("id", Reply::bulk(self.id(node.id))),
            ("port", Reply::Int(node.port.into())),
            ("ip", word(&node.host)),
            ("endpoint", word(&node.host)),
        ];
        if !node.host.is_empty() && node.host.parse::<IpAddr>().is_err() {
            fields.push(("hostname", word(&node.host)));
        }
        let role = if node.master.is_some() {
            "replica"
        } else {
            "master"
        };
        let health = if node.is_usable { "online" } else { "fail" };
        fields.extend([
            ("role", Reply::bulk(role)),
            ("replication-offset", Reply::Int(0)),
            ("health", Reply::bulk(health)),
        ]);
        fields.extend(zone_of(node));
        record(fields)
    }

    /// `CLUSTER NODES`.
    pub(crate) fn nodes(&self) -> Reply {
        let lines = self.topology.nodes.iter().map(|node| self.line(node) + "\n");
        Reply::Verbatim(lines.collect::<String>().into())
    }

    /// A node in `CLUSTER NODES`: its id, addresses, flags, master, times of the last ping and pong, epoch, link and slots.
    fn line(&self, node: &ShownNode) -> String {
        let me = if node.id == self.me { "myself," } else { "" };
        let role = if node.master.is_some() { "slave" } else { "master" };
        let (failed, link) = if node.is_usable {
            ("", "connected")
        } else {
            (",fail", "disconnected")
        };
        let master = node.master.map_or_else(|| "-".into(), |master| self.id(master));
        let mut line = format!(
            "{} {}:{}@{} {me}{role}{failed} {master} 0 0 {} {link}",
            self.id(node.id),
            node.host,
            node.port,
            node.peer_port,
            self.topology.epoch
        );
        for (first, last) in self.topology.slots_of(node.id) {
            // Writing to a string does not fail.
            let _ = if first == last {
                write!(line, " {first}")
            } else {
                write!(line, " {first}-{last}")
            };
        }
        line
    }

    /// `CLUSTER REPLICAS id`.
    pub(crate) fn replicas(&self, id: &[u8]) -> Reply {
        match self.find(id) {
            Ok(node) if node.master.is_some() => Reply::err("ERR The specified node is not a master"),
            Ok(node) => {
                let replicas = self.topology.replicas(node.id);
                Reply::Array(replicas.map(|node| Reply::bulk(self.line(node))).collect())
            }
            Err(error) => error,
        }
    }

    /// `CLUSTER COUNT-FAILURE-REPORTS id`: only this node's own report is known.
    pub(crate) fn failure_reports(&self, id: &[u8]) -> Reply {
        self.find(id)
            .map_or_else(|error| error, |node| Reply::Int(i64::from(!node.is_usable)))
    }

    /// `CLUSTER LINKS`: one to each linked node and one from it, as in Redis. Links carry no date, so all have that of the node's start.
    pub(crate) fn links(&self, started_at: Millis) -> Reply {
        let others = self.topology.nodes.iter();
        let linked = others.filter(|node| node.is_usable && node.id != self.me);
        let since = i64::try_from(started_at).unwrap_or(i64::MAX);
        let link = |node: &ShownNode, direction: &'static str| {
            record([
                ("direction", Reply::bulk(direction)),
                ("node", Reply::bulk(self.id(node.id))),
                ("create-time", Reply::Int(since)),
                ("events", Reply::bulk("r")),
                ("send-buffer-allocated", Reply::Int(0)),
                ("send-buffer-used", Reply::Int(0)),
            ])
        };
        let both = linked.flat_map(|node| [link(node, "to"), link(node, "from")]);
        Reply::Array(both.collect())
    }

    /// `CLUSTER INFO`. `lost` slots have no leader.
    pub(crate) fn info(&self, is_ready: bool, lost: usize) -> Reply {
        let state = if is_ready { "ok" } else { "fail" };
        let (all, epoch) = (usize::from(SLOTS), self.topology.epoch);
        let (known, masters) = (self.topology.nodes.len(), self.masters().count());
        let text = format!(
            "cluster_state:{state}\r\n\
             cluster_slots_assigned:{all}\r\n\
             cluster_slots_ok:{}\r\n\
             cluster_slots_pfail:0\r\n\
             cluster_slots_fail:{lost}\r\n\
             cluster_known_nodes:{known}\r\n\
             cluster_size:{masters}\r\n\
             cluster_current_epoch:{epoch}\r\n\
             cluster_my_epoch:{epoch}\r\n\
             cluster_stats_messages_sent:0\r\n\
             cluster_stats_messages_received:0\r\n\
             total_cluster_links_buffer_limit_exceeded:0\r\n",
            all.saturating_sub(lost)
        );
        Reply::Verbatim(text.into())
    }

    /// `ROLE`.
    pub(crate) fn role(&self) -> Reply {
        let me = self.topology.node(self.me);
        let master = me.and_then(|me| self.topology.node(me.master?));
        if let Some(master) = master {
            return Reply::Array(vec![
                Reply::bulk("slave"),
                word(&master.host),
                Reply::Int(master.port.into()),
                Reply::bulk("connected"),
                Reply::Int(0),
            ]);
        }
        let replicas = self.topology.replicas(self.me).filter(|node| node.is_usable);
        let replica = |node: &ShownNode| {
            let port = Reply::bulk(node.port.to_string());
            Reply::Array(vec![word(&node.host), port, Reply::bulk("0")])
        };
        Reply::Array(vec![
            Reply::bulk("master"),
            Reply::Int(0),
            Reply::Array(replicas.map(replica).collect()),
        ])
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use quorate_base::resp::{Protocol, encode};

    const ID: &str = "000000000000000000000000000000090000000";

    /// Nodes 1 and 2 are masters, node 3 is a replica of node 1, and node 4, of node 2, is away.
    fn shown() -> Shown {
        let node = |id: NodeId, host: &str, master, is_usable| ShownNode {
            id,
            host: host.into(),
            port: 7401,
            peer_port: 7101,
            zone: None,
            master,
            is_usable,
        };
        Shown {
            cluster: 9,
            me: 1,
            topology: Topology {
                epoch: 5,
                nodes: vec![
                    node(1, "192.0.2.1", None, true),
                    node(2, "db2", None, true),
                    node(3, "::1", Some(1), true),
                    node(4, "db4", Some(2), false),
                ],
                masters: vec![1, 2],
                ranges: vec![(0, 99, 1), (100, 100, 2), (101, 16383, 1)],
            },
        }
    }

    /// The reply as it is sent, with spaces for line ends.
    fn sent(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        encode(reply, protocol, &mut out).expect("encodes");
        text(&out).replace("\r\n", " ").trim_end().into()
    }

    fn text_of(reply: Reply) -> String {
        match reply {
            Reply::Verbatim(bytes) | Reply::Bulk(bytes) => text(&bytes),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn slots_have_their_master_first_and_no_replica_that_is_away() {
        let reply = shown().slots();
        let Reply::Array(rows) = &reply else {
            panic!("{reply:?}");
        };
        assert_eq!(rows.len(), 3);
        let second = |empty: &str| format!("*3 :100 :100 *4 $3 db2 :7401 $40 {ID}2 {empty}0");
        assert_eq!(sent(&rows[1], Protocol::Resp2), second("*"));
        assert_eq!(sent(&rows[1], Protocol::Resp3), second("%"));
        let first = format!("*4 :0 :99 *4 $9 192.0.2.1 :7401 $40 {ID}1 *0 *4 $3 ::1 :7401 $40 {ID}3 *0");
        assert_eq!(sent(&rows[0], Protocol::Resp2), first);
    }

    #[test]
    fn shards_are_maps_with_all_of_their_nodes() {
        let reply = shown().shards();
        let Reply::Array(shards) = &reply else {
            panic!("{reply:?}");
        };
        assert_eq!(shards.len(), 2);
        let expected = format!(
            "%2 $5 slots *2 :100 :100 $5 nodes *2 \
             %8 $2 id $40 {ID}2 $4 port :7401 $2 ip $3 db2 $8 endpoint $3 db2 $8 hostname $3 db2 $4 role $6 master \
             $18 replication-offset :0 $6 health $6 online \
             %8 $2 id $40 {ID}4 $4 port :7401 $2 ip $3 db4 $8 endpoint $3 db4 $8 hostname $3 db4 $4 role $7 replica \
             $18 replication-offset :0 $6 health $4 fail"
        );
        assert_eq!(sent(&shards[1], Protocol::Resp3), expected);
        assert!(
            sent(&shards[0], Protocol::Resp2)
                .starts_with("*4 $5 slots *4 :0 :99 :101 :16383 $5 nodes *2 *14 ")
        );
    }

    #[test]
    fn nodes_are_lines_with_flags_masters_and_slots() {
        let expected = format!(
            "{ID}1 192.0.2.1:7401@7101 myself,master - 0 0 5 connected 0-99 101-16383\n\
             {ID}2 db2:7401@7101 master - 0 0 5 connected 100\n\
             {ID}3 ::1:7401@7101 slave {ID}1 0 0 5 connected\n\
             {ID}4 db4:7401@7101 slave,fail {ID}2 0 0 5 disconnected\n"
        );
        assert_eq!(text_of(shown().nodes()), expected);
    }

    #[test]
    fn nodes_are_found_by_their_ids() {
        let (shown, id) = (shown(), |node: u8| format!("{ID}{node}"));
        let Reply::Array(replicas) = shown.replicas(id(1).as_bytes()) else {
            panic!("no list");
        };
        assert_eq!(replicas.len(), 1);
        assert!(text_of(replicas[0].clone()).starts_with(&id(3)));
        let refused = Reply::err("ERR The specified node is not a master");
        assert_eq!(shown.replicas(id(3).as_bytes()), refused);
        assert_eq!(shown.replicas(b"x"), Reply::err("ERR Unknown node x"));
        let reports = [2, 4].map(|node| shown.failure_reports(id(node).as_bytes()));
        assert_eq!(reports, [Reply::Int(0), Reply::Int(1)]);
        assert_eq!((shown.my_id(), shown.my_shard_id()), (id(1), id(1)));
        let links = sent(&shown.links(70), Protocol::Resp3);
        assert!(
            links.starts_with(&format!(
                "*4 %6 $9 direction $2 to $4 node $40 {ID}2 $11 create-time :70 "
            )),
            "{links}"
        );
        let back = format!("$9 direction $4 from $4 node $40 {ID}2 ");
        assert!(links.contains(&back), "{links}");
    }

    #[test]
    fn a_replica_names_its_master() {
        let mut shown = shown();
        let replicas = sent(&shown.role(), Protocol::Resp2);
        assert_eq!(replicas, "*3 $6 master :0 *1 *3 $3 ::1 $4 7401 $1 0");
        shown.me = 3;
        assert_eq!(shown.my_shard_id(), format!("{ID}1"));
        let master = sent(&shown.role(), Protocol::Resp2);
        assert_eq!(master, "*5 $5 slave $9 192.0.2.1 :7401 $9 connected :0");
    }

    #[test]
    fn slots_without_a_leader_are_counted() {
        let text = text_of(shown().info(true, 384));
        for line in [
            "cluster_state:ok\r\n",
            "cluster_slots_assigned:16384\r\n",
            "cluster_slots_ok:16000\r\n",
            "cluster_slots_fail:384\r\n",
            "cluster_known_nodes:4\r\n",
            "cluster_size:2\r\n",
            "cluster_current_epoch:5\r\n",
        ] {
            assert!(text.contains(line), "{line:?} not in {text:?}");
        }
        assert!(text_of(shown().info(false, 0)).starts_with("cluster_state:fail\r\n"));
    }
}
