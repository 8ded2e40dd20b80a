//! The port for Redis clients in cluster mode shows live nodes as masters, also after a node has died. Every node serves all keys there.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate::base::slot::{SLOTS, slot_of};

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, free_port};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

/// How long after a death the others may need to elect leaders and to show them.
const TIMEOUT: Duration = Duration::from_secs(20);
const KEYS: usize = 300;

fn start() -> Nodes {
    start_with(|text| text)
}

fn start_with(edit: fn(String) -> String) -> Nodes {
    Nodes::start(|text| {
        let add = |text: String, node: u64| {
            let id = format!("\nid = {node}\n");
            assert!(text.contains(&id), "the config has no node {node}");
            text.replace(
                &id,
                &format!("{id}redis_cluster = \"127.0.0.1:{}\"\n", free_port()),
            )
        };
        NODES.into_iter().fold(edit(text), add)
    })
}

fn port_of(nodes: &Nodes, node: u64) -> SocketAddr {
    let section = nodes.config.node(node).expect("the config has it");
    section.redis_cluster.expect("the test has added it")
}

fn client(nodes: &Nodes, node: u64) -> Client {
    Client::open(port_of(nodes, node)).expect("a running node takes connections")
}

fn call(nodes: &Nodes, node: u64, request: &[&str]) -> Reply {
    client(nodes, node).call(request).expect("a running node answers")
}

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(items) => items,
        other => panic!("no list: {other:?}"),
    }
}

fn texts(reply: Reply) -> Vec<String> {
    let texts = items(reply).into_iter().map(|item| item.text());
    texts.map(|text| text.expect("a string")).collect()
}

/// The keys that a node lists, page by page, each over a new connection.
fn scanned(nodes: &Nodes, node: u64) -> Vec<String> {
    let (mut cursor, mut keys) = (String::from("0"), Vec::new());
    loop {
        let page = items(call(nodes, node, &["SCAN", &cursor, "COUNT", "50"]));
        cursor = page[0].text().expect("a cursor");
        keys.extend(texts(page[1].clone()));
        if cursor == "0" {
            return keys;
        }
    }
}

/// The port of each slot's master, as a node tells it. Every slot must have one.
fn masters(nodes: &Nodes, node: u64) -> Vec<u16> {
    let mut masters = Vec::new();
    for row in items(call(nodes, node, &["CLUSTER", "SLOTS"])) {
        let row = items(row);
        let number = |item: &Reply| item.number().and_then(|number| u16::try_from(number).ok());
        let (first, last) = (number(&row[0]), number(&row[1]));
        let (first, last) = first.zip(last).expect("a range of slots");
        assert_eq!(usize::from(first), masters.len(), "no slot is left out");
        let master = items(row[2].clone());
        assert_eq!(master[0].text().as_deref(), Some("127.0.0.1"));
        let port = number(&master[1]).expect("a port");
        masters.extend((first..=last).map(|_| port));
    }
    assert_eq!(masters.len(), usize::from(SLOTS));
    masters
}

/// Waits until these nodes agree that they are the masters, and returns their ports.
fn settled(nodes: &Nodes, among: &[u64]) -> BTreeSet<u16> {
    let ports: BTreeSet<u16> = among.iter().map(|&node| port_of(nodes, node).port()).collect();
    eventually("the nodes show the same masters", TIMEOUT, || {
        let first = masters(nodes, among[0]);
        let agree = among.iter().all(|&node| masters(nodes, node) == first);
        let shown: BTreeSet<u16> = first.into_iter().collect();
        (agree && shown == ports).then_some(shown)
    })
}

#[test]
fn a_scan_of_all_masters_is_complete_although_a_leader_moves() {
    let nodes = start_with(|text| text.replace("leaders = \"spread\"", "leaders = \"near\""));
    settled(&nodes, &NODES);
    let (before, mut keys) = (masters(&nodes, 1), nodes.key_per_shard("k"));
    for key in &keys {
        assert!(call(&nodes, 1, &["SET", key, "0"]).is_ok());
    }
    let slot_of_key = |key: &str| slot_of(key.as_bytes());
    let is_elsewhere = |key: &&String| before[usize::from(slot_of_key(key))] != port_of(&nodes, 1).port();
    let hot = keys
        .iter()
        .find(is_elsewhere)
        .expect("there are other masters")
        .clone();
    let shard = format!("shard-{}", nodes.config.ring().shard_of_slot(slot_of_key(&hot)));
    let (mut listed, mut writer) = (scanned(&nodes, 1), nodes.client(1));
    eventually("the writes attract the leader", 3 * TIMEOUT, || {
        writer
            .send(&encode(&["INCR", hot.as_str()]).repeat(500))
            .expect("sent");
        for _ in 0..500 {
            writer.receive().expect("answered");
        }
        NODES
            .into_iter()
            .all(|node| nodes.leader(node, &shard) == Some(1))
            .then_some(())
    });
    listed.extend([2, 3].into_iter().flat_map(|node| scanned(&nodes, node)));
    listed.sort_unstable();
    keys.sort_unstable();
    assert_eq!(listed, keys);
}

#[test]
fn slots_show_live_nodes_before_and_after_a_nodes_death() {
    allow_elections();
    let mut nodes = start();
    settled(&nodes, &NODES);
    let set = |nodes: &Nodes, node, key: &str| call(nodes, node, &["SET", key, key]);
    for dies in NODES {
        let left: Vec<u64> = NODES.into_iter().filter(|&node| node != dies).collect();
        nodes.kill(dies);
        let dead = port_of(&nodes, dies).port();
        eventually("no slot is shown at the dead node", TIMEOUT, || {
            let shows_it = |&node: &u64| masters(&nodes, node).contains(&dead);
            (!left.iter().any(shows_it)).then_some(())
        });
        for (at, key) in nodes.key_per_shard("k").iter().enumerate() {
            assert!(
                set(&nodes, left[at % left.len()], key).is_ok(),
                "{key} without {dies}"
            );
        }
        settled(&nodes, &left);
        nodes.start_node(dies);
        settled(&nodes, &NODES);
    }
}

#[test]
fn every_node_serves_all_keys() {
    let nodes = start();
    let keys: BTreeSet<String> = (0..KEYS).map(|n| format!("key:{n}")).collect();
    for (key, node) in keys.iter().zip(NODES.into_iter().cycle()) {
        assert!(call(&nodes, node, &["SET", key, "v"]).is_ok());
    }
    let (first, slot) = ("key:0", slot_of(b"key:0").to_string());
    for node in NODES {
        let call = |request: &[&str]| call(&nodes, node, request);
        assert_eq!(call(&["GET", first]).text().as_deref(), Some("v"));
        let here = texts(call(&["CLUSTER", "GETKEYSINSLOT", &slot, "10"]));
        assert!(here.iter().any(|key| key == first), "{here:?}");
        let count = call(&["CLUSTER", "COUNTKEYSINSLOT", &slot]).number();
        assert_eq!(count, i64::try_from(here.len()).ok());
        for request in ["READONLY", "READWRITE", "ASKING"] {
            assert!(call(&[request]).is_ok(), "{request}");
        }
        let info = call(&["INFO"]).text().expect("a text");
        assert!(info.contains("\r\nredis_mode:cluster\r\n") && info.contains("\r\ncluster_enabled:1\r\n"));
        assert!(matches!(call(&["SELECT", "1"]), Reply::Error(_)));
    }
    eventually("the masters' answers make up the whole", TIMEOUT, || {
        let ports = settled(&nodes, &NODES);
        let is_master = |node: &u64| ports.contains(&port_of(&nodes, *node).port());
        let masters: Vec<u64> = NODES.into_iter().filter(is_master).collect();
        let count = |&node: &u64| call(&nodes, node, &["DBSIZE"]).number();
        let count: Option<i64> = masters.iter().map(count).sum();
        let mut listed: Vec<String> = masters.iter().flat_map(|&node| scanned(&nodes, node)).collect();
        listed.sort_unstable();
        (count == i64::try_from(KEYS).ok() && listed.iter().eq(&keys)).then_some(())
    });
}

#[test]
fn what_clients_send_to_every_master_has_its_effect_once() {
    let nodes = start();
    libraries_are_changed_at_every_master(&nodes);
    assert!(call(&nodes, 1, &["CONFIG", "SET", "notify-keyspace-events", "KE$"]).is_ok());
    let keys = nodes.key_per_shard("k");
    // Again if a master has changed meanwhile.
    eventually("each event comes from one master", TIMEOUT, || {
        let ports = settled(&nodes, &NODES);
        let masters = NODES
            .into_iter()
            .filter(|node| ports.contains(&port_of(&nodes, *node).port()));
        let mut subscribers: Vec<Client> = masters.map(|node| client(&nodes, node)).collect();
        for subscriber in &mut subscribers {
            subscriber.call(&["PSUBSCRIBE", "*"]).ok()?;
        }
        for key in &keys {
            assert!(call(&nodes, 1, &["SET", key, "v"]).is_ok());
        }
        call(&nodes, 1, &["PUBLISH", "end", "of events"]);
        let mut heard = Vec::new();
        for subscriber in &mut subscribers {
            while let [_, _, channel, message] = &texts(subscriber.receive().ok()?)[..]
                && channel != "end"
            {
                heard.push(format!("{channel} {message}"));
            }
        }
        let events = |key| {
            [
                format!("__keyspace@0__:{key} set"),
                format!("__keyevent@0__:set {key}"),
            ]
        };
        let mut expected: Vec<String> = keys.iter().flat_map(events).collect();
        heard.sort_unstable();
        expected.sort_unstable();
        (ports.len() > 1 && heard == expected).then_some(())
    });
}

fn libraries_are_changed_at_every_master(nodes: &Nodes) {
    let code = "#!lua name=shop\nredis.register_function('f', function() return 1 end)";
    for node in NODES {
        assert_eq!(
            call(nodes, node, &["FUNCTION", "LOAD", code]).text().as_deref(),
            Some("shop")
        );
    }
    let exists = Reply::Error("ERR Library 'shop' already exists".into());
    assert_eq!(
        call(nodes, 1, &["FUNCTION", "LOAD", &code.replace('1', "2")]),
        exists
    );
    let at_ordinary_port = nodes.client(1).call(&["FUNCTION", "LOAD", code]);
    assert_eq!(at_ordinary_port.expect("it answers"), exists);
    for node in NODES {
        assert!(call(nodes, node, &["FUNCTION", "DELETE", "shop"]).is_ok());
    }
    assert_eq!(items(call(nodes, 1, &["FUNCTION", "LIST"])), []);
}

/// Lettuce reads only from replicas whose offset isn't 0.
#[test]
fn a_node_that_leads_nothing_is_a_replica_that_clients_read_from() {
    let nodes = start_with(|text| text.replace("\nshards = 4\n", "\nshards = 1\n"));
    assert!(call(&nodes, 1, &["SET", "k", "v"]).is_ok());
    let is_replica = |node: &u64| {
        let info = call(&nodes, *node, &["INFO", "replication"]).text();
        info.is_some_and(|info| info.contains("role:slave\r\n") && info.contains("master_repl_offset:1\r\n"))
    };
    let replica = eventually("a node is a replica", TIMEOUT, || {
        NODES.into_iter().find(is_replica)
    });
    let mut client = client(&nodes, replica);
    assert!(client.call(&["READONLY"]).expect("it answers").is_ok());
    let value = client.call(&["GET", "k"]).expect("it answers");
    assert_eq!(value.text().as_deref(), Some("v"));
}

#[test]
fn the_ordinary_port_stays_without_cluster_mode() {
    let nodes = start();
    let refused = Reply::Error("ERR This instance has cluster support disabled".into());
    let mut client = nodes.client(1);
    for request in [&["CLUSTER", "SLOTS"][..], &["CLUSTER", "NODES"], &["READONLY"]] {
        let reply = client.call(request).expect("a running node answers");
        assert_eq!(reply, refused, "{request:?}");
    }
    let info = client.call(&["INFO"]).expect("a running node answers");
    assert!(
        info.text()
            .is_some_and(|info| info.contains("\r\ncluster_enabled:0\r\n"))
    );
}

#[test]
fn begin_is_refused_because_cluster_clients_would_write_beside_it() {
    let begun = call(&start(), 1, &["BEGIN", "PINNED"]);
    assert!(
        matches!(&begun, Reply::Error(why) if why.contains("Use the client port")),
        "{begun:?}"
    );
}
