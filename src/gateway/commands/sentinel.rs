//! `SENTINEL`: answers clients of Redis Sentinel as if each node were a Sentinel, and one of the nodes their master. The channel
//! `+switch-master` belongs to it.
//!
//! The other nodes that could be the master are shown as its replicas. `ROLE` and `INFO` say `master` there too, since every node is the
//! master of some clients. A client behind a proxy sees only that, as its master and its only Sentinel.

pub(crate) mod masters;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use self::masters::{Endpoint, Masters, host_of};
use crate::catalogue::help;
use crate::connections::clients::Client;
use crate::observe::replies::record;
use crate::shared::Shared;
use quorate_base::{NodeId, Reply};
use quorate_cluster::Node;
use quorate_machine::map::Member;

/// When a silent node counts as down. The same on all nodes, so only for display.
const DOWN_AFTER_MS: &str = "2000";

type Fields = Vec<(&'static str, String)>;

/// `SENTINEL MASTERS | MASTER name | GET-MASTER-ADDR-BY-NAME name | REPLICAS name | SENTINELS name | CKQUORUM name | MYID | HELP`, and
/// Valkey's and older names of these.
pub(crate) async fn sentinel(node: &Node, shared: &Shared, client: &Client, args: &[Bytes]) -> Reply {
    match args[0].to_ascii_lowercase().as_slice() {
        b"help" => help::reply("sentinel"),
        b"myid" => Reply::bulk(run_id(node, node.id())),
        sub => {
            let names = &node.config().cluster.sentinel_names;
            let view = match client.proxy() {
                Some(proxy) => View::of_proxy(node, proxy),
                None => View::new(node, shared, client.address()).await,
            };
            match view {
                Some(view) => view.answer(sub, args.get(1), names),
                // After nil, redis-rb asks the next node. It would raise an error.
                None if sub.starts_with(b"get-") => Reply::NilArray,
                None => unknown_master(),
            }
        }
    }
}

fn unknown_master() -> Reply {
    Reply::err("ERR No such master with that name")
}

/// Like a Sentinel's id, and unlike the one in `INFO`, it stays the same after a restart.
fn run_id(node: &Node, id: NodeId) -> String {
    format!("{:032x}{id:08x}", node.cluster_id())
}

/// The cluster as one client gets to see it.
#[derive(Debug)]
struct View {
    me: NodeId,
    master: NodeId,
    /// The other nodes to which clients may be sent.
    replicas: Vec<NodeId>,
    epoch: u64,
    nodes: BTreeMap<NodeId, Shown>,
}

#[derive(Debug)]
struct Shown {
    place: Endpoint,
    run_id: String,
    /// For how long the node has been down. `None`: it is up.
    down: Option<Duration>,
}

impl View {
    /// `None` if this node is cut off, or was just removed.
    async fn new(node: &Node, shared: &Shared, client: &str) -> Option<View> {
        let map = node.known_map();
        let mut up = shared.alive.among(&node.connected());
        up.insert(node.id());
        let known = node.usable();
        let masters = Masters::of(&map, &up, &node.connected()).without(|id| known.is_drained(id));
        let usable: BTreeSet<NodeId> = masters.ids().collect();
        let master = node.master_for(&host_of(client), &usable).await?;
        let now = Instant::now();
        let shown = |(&id, member): (&NodeId, &Member)| {
            let down = (!up.contains(&id)).then(|| shared.alive.unchanged_for(id, now));
            let (place, run_id) = (Endpoint::of(member), run_id(node, id));
            (id, Shown { place, run_id, down })
        };
        Some(View {
            me: node.id(),
            master,
            replicas: masters.ids().filter(|id| *id != master).collect(),
            epoch: map.epoch,
            nodes: map.nodes.iter().map(shown).collect(),
        })
    }

    /// `None` for a Unix socket, which Sentinel can't name.
    fn of_proxy(node: &Node, address: &str) -> Option<View> {
        let proxy = Shown {
            place: Endpoint::at(address),
            run_id: run_id(node, 0),
            down: None,
        };
        (!address.is_empty()).then(|| View {
            me: 0,
            master: 0,
            replicas: Vec::new(),
            epoch: 0,
            nodes: [(0, proxy)].into(),
        })
    }

    /// Answers a subcommand about masters. `names` are those that are known.
    fn answer(&self, sub: &[u8], name: Option<&Bytes>, names: &[String]) -> Reply {
        let is_it = |known: &&String| name.is_some_and(|name| known.as_bytes() == name.as_ref());
        let known = names.iter().find(is_it);
        match (sub, known) {
            (b"masters" | b"primaries", _) => {
                Reply::Array(names.iter().map(|name| self.master(name)).collect())
            }
            (b"get-master-addr-by-name" | b"get-primary-addr-by-name", None) => Reply::NilArray,
            (b"get-master-addr-by-name" | b"get-primary-addr-by-name", Some(_)) => {
                let Endpoint { host, port } = self.nodes[&self.master].place.clone();
                Reply::Array(vec![Reply::bulk(host), Reply::bulk(port)])
            }
            (_, None) => unknown_master(),
            (b"master" | b"primary", Some(name)) => self.master(name),
            (b"replicas" | b"slaves", Some(_)) => {
                Reply::Array(self.replicas.iter().map(|id| self.replica(*id)).collect())
            }
            (b"sentinels", Some(_)) => self.sentinels(),
            (_, Some(_)) => self.check_quorum(),
        }
    }

    fn quorum(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    fn master(&self, name: &str) -> Reply {
        let mut fields = instance(name, &self.nodes[&self.master], "master");
        fields.extend([
            ("info-refresh", "0".into()),
            ("role-reported", "master".into()),
            ("role-reported-time", "0".into()),
            ("config-epoch", self.epoch.to_string()),
            ("num-slaves", self.replicas.len().to_string()),
            ("num-other-sentinels", (self.nodes.len() - 1).to_string()),
            ("quorum", self.quorum().to_string()),
            ("failover-timeout", "180000".into()),
            ("parallel-syncs", "1".into()),
        ]);
        map(fields)
    }

    fn replica(&self, id: NodeId) -> Reply {
        let (node, master) = (&self.nodes[&id], &self.nodes[&self.master].place);
        let Endpoint { host, port } = &node.place;
        let mut fields = instance(&format!("{host}:{port}"), node, "slave");
        // Predis sends its reads to replicas unasked, and fails if their `ROLE` isn't `slave`. It takes the fifth field for the flags,
        // whatever its name, so this keeps it at the master. Other clients find the flags by their name.
        fields.insert(4, ("flags-if-role-is-checked", "slave,disconnected".into()));
        fields.extend([
            ("info-refresh", "0".into()),
            ("role-reported", "slave".into()),
            ("role-reported-time", "0".into()),
            ("master-link-down-time", "0".into()),
            ("master-link-status", "ok".into()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.clone()),
            ("slave-priority", "100".into()),
            ("slave-repl-offset", "0".into()),
            ("replica-announced", "1".into()),
        ]);
        map(fields)
    }

    /// All nodes but this one.
    fn sentinels(&self) -> Reply {
        let others = self.nodes.iter().filter(|(id, _)| **id != self.me);
        let shown = |(_, node): (&NodeId, &Shown)| {
            let mut fields = instance(&node.run_id, node, "sentinel");
            fields.extend([
                ("last-hello-message", silence(node)),
                ("voted-leader", "?".into()),
                ("voted-leader-epoch", "0".into()),
            ]);
            map(fields)
        };
        Reply::Array(others.map(shown).collect())
    }

    /// `CKQUORUM`: whether a majority of the nodes is up.
    fn check_quorum(&self) -> Reply {
        let up = self.nodes.values().filter(|node| node.down.is_none()).count();
        if up >= self.quorum() {
            let text = format!("OK {up} usable Sentinels. Quorum and failover authorization can be reached");
            return Reply::Simple(text.into());
        }
        Reply::err(format!(
            "NOQUORUM {up} usable Sentinels. Not enough available Sentinels to reach the specified quorum for this master. Not enough \
             available Sentinels to reach the majority and authorize a failover"
        ))
    }
}

fn map(fields: Fields) -> Reply {
    record(fields.into_iter().map(|(name, value)| (name, Reply::bulk(value))))
}

/// Milliseconds since the node was last heard.
fn silence(node: &Shown) -> String {
    node.down.unwrap_or_default().as_millis().to_string()
}

/// The fields that Sentinel has for masters, replicas and Sentinels.
fn instance(name: &str, node: &Shown, kind: &str) -> Fields {
    let flags = match node.down {
        None => kind.into(),
        Some(_) => format!("s_down,{kind},disconnected"),
    };
    let mut fields = vec![
        ("name", name.into()),
        ("ip", node.place.host.clone()),
        ("port", node.place.port.clone()),
        ("runid", node.run_id.clone()),
        ("flags", flags),
        ("link-pending-commands", "0".into()),
        ("link-refcount", "1".into()),
        ("last-ping-sent", silence(node)),
        ("last-ok-ping-reply", silence(node)),
        ("last-ping-reply", silence(node)),
    ];
    if node.down.is_some() {
        fields.push(("s-down-time", silence(node)));
    }
    fields.push(("down-after-milliseconds", DOWN_AFTER_MS.into()));
    fields
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use quorate_base::resp::{Protocol, encode};

    /// Node 1 of three. Node 2 is the master, and node 3 down.
    fn view() -> View {
        let node = |id: NodeId| {
            let place = Endpoint {
                host: format!("db{id}"),
                port: "7001".into(),
            };
            let down = (id == 3).then(|| Duration::from_millis(1_500));
            let run_id = format!("{id:040x}");
            (id, Shown { place, run_id, down })
        };
        View {
            me: 1,
            master: 2,
            replicas: vec![1],
            epoch: 9,
            nodes: (1..=3).map(node).collect(),
        }
    }

    fn ask(view: &View, request: &str) -> Reply {
        let (sub, name) = request.split_once(' ').unwrap_or((request, ""));
        let name = Bytes::copy_from_slice(name.as_bytes());
        view.answer(sub.as_bytes(), Some(&name), &["mymaster".into(), "other".into()])
    }

    fn text(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        encode(reply, protocol, &mut out).expect("it encodes");
        String::from_utf8_lossy(&out).replace("\r\n", " ")
    }

    /// The fields of a master or Sentinel, as `name=value`.
    fn fields(reply: &Reply) -> Vec<String> {
        let Reply::Map(fields) = reply else {
            unreachable!("{reply:?}")
        };
        let word = |reply: &Reply| match reply {
            Reply::Bulk(word) => String::from_utf8_lossy(word).into_owned(),
            other => unreachable!("{other:?}"),
        };
        let pairs = fields.iter();
        pairs
            .map(|(field, value)| format!("{}={}", word(field), word(value)))
            .collect()
    }

    #[test]
    fn a_master_is_described_as_by_sentinel() {
        let view = view();
        let master = ask(&view, "master other");
        let expected = "name=other ip=db2 port=7001 runid=0000000000000000000000000000000000000002 flags=master link-pending-commands=0 \
                        link-refcount=1 last-ping-sent=0 last-ok-ping-reply=0 last-ping-reply=0 down-after-milliseconds=2000 info-refresh=0 \
                        role-reported=master role-reported-time=0 config-epoch=9 num-slaves=1 num-other-sentinels=2 \
                        quorum=2 failover-timeout=180000 parallel-syncs=1";
        assert_eq!(fields(&master).join(" "), expected);
        assert!(text(&master, Protocol::Resp2).starts_with("*40 $4 name $5 other "));
        assert!(text(&master, Protocol::Resp3).starts_with("%20 $4 name $5 other "));
        let masters = Reply::Array(vec![ask(&view, "master mymaster"), master]);
        assert_eq!(ask(&view, "masters"), masters);
        let address = ask(&view, "get-master-addr-by-name mymaster");
        assert_eq!(text(&address, Protocol::Resp2), "*2 $3 db2 $4 7001 ");
    }

    #[test]
    fn the_other_nodes_are_sentinels() {
        let view = view();
        let Reply::Array(others) = ask(&view, "sentinels mymaster") else {
            unreachable!("a list")
        };
        let others: Vec<String> = others.iter().map(|other| fields(other).join(" ")).collect();
        assert_eq!(others.len(), 2);
        assert!(others[0].contains(" ip=db2 ") && others[0].contains(" flags=sentinel "));
        assert!(
            others[1].contains(" flags=s_down,sentinel,disconnected ")
                && others[1].contains(" s-down-time=1500 ")
        );
    }

    #[test]
    fn a_replica_is_up_by_the_name_of_its_flags_and_down_by_their_position() {
        let replicas = ask(&view(), "replicas mymaster");
        assert_eq!(ask(&view(), "slaves mymaster"), replicas);
        let Reply::Array(replicas) = replicas else {
            unreachable!("a list")
        };
        assert_eq!(replicas.len(), 1);
        let fields = fields(&replicas[0]);
        assert_eq!(fields[..3], ["name=db1:7001", "ip=db1", "port=7001"]);
        assert!(fields[4].ends_with("=slave,disconnected"), "{fields:?}");
        for field in ["flags=slave", "master-link-status=ok", "master-host=db2"] {
            assert!(fields.iter().any(|shown| shown == field), "{field} in {fields:?}");
        }
    }

    #[test]
    fn unknown_names_get_the_errors_of_sentinel() {
        let view = view();
        assert_eq!(ask(&view, "get-master-addr-by-name none"), Reply::NilArray);
        for sub in ["master", "replicas", "slaves", "sentinels", "ckquorum"] {
            assert_eq!(ask(&view, &format!("{sub} none")), unknown_master());
        }
    }

    #[test]
    fn the_quorum_is_a_majority_of_the_nodes() {
        let mut view = view();
        let ok = "OK 2 usable Sentinels. Quorum and failover authorization can be reached";
        assert_eq!(ask(&view, "ckquorum mymaster"), Reply::Simple(ok.into()));
        for node in view.nodes.values_mut().skip(1) {
            node.down = Some(Duration::ZERO);
        }
        let refused = ask(&view, "ckquorum mymaster");
        assert!(matches!(refused, Reply::Error(why) if why.starts_with("NOQUORUM 1 usable Sentinels. ")));
    }
}
