//! Clients of Redis Sentinel: every node names them the same live node, and tells them when that one is gone.

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

/// The node that `asked` names to clients on this machine.
fn named_by(nodes: &Nodes, asked: u64) -> Option<u64> {
    let request = ["SENTINEL", "get-master-addr-by-name", "mymaster"];
    let Ok(Reply::Array(parts)) = nodes.client(asked).call(&request) else {
        return None;
    };
    let parts: Vec<String> = parts.iter().filter_map(Reply::text).collect();
    let address = parts.join(":");
    NODES
        .into_iter()
        .find(|&node| nodes.address(node).to_string() == address)
}

/// The node that all of `asked` name.
pub fn agreed(nodes: &Nodes, asked: &[u64]) -> Option<u64> {
    let named: Vec<Option<u64>> = asked.iter().map(|&node| named_by(nodes, node)).collect();
    named[0].filter(|_| named.iter().all(|other| *other == named[0]))
}

/// The value of a field of `SENTINEL`'s replies, which are flat lists in RESP2.
fn field(instance: &Reply, name: &str) -> Option<String> {
    let Reply::Array(parts) = instance else {
        return None;
    };
    let mut pairs = parts.chunks(2);
    let pair = pairs.find(|pair| pair[0].text().as_deref() == Some(name))?;
    pair[1].text()
}

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("the node is up")
}

#[test]
fn clients_are_sent_to_a_live_node_and_told_when_it_is_gone() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let first = eventually("all nodes name the same one", READY, || agreed(&nodes, &NODES));
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != first).collect();
    let mut client = nodes.client(first);
    assert!(call(&mut client, &["SET", "k", "before"]).is_ok());
    assert!(
        matches!(call(&mut client, &["ROLE"]), Reply::Array(role) if role[0].text().as_deref() == Some("master"))
    );
    let mut listening = nodes.client(others[0]);
    call(&mut listening, &["SUBSCRIBE", "+switch-master"]);

    nodes.kill(first);
    let Reply::Array(told) = listening.receive().expect("a message") else {
        panic!("a message is a list")
    };
    let second = eventually("the others name another one", READY, || {
        agreed(&nodes, &others).filter(|named| *named != first)
    });
    let [from, to] = [first, second].map(|node| nodes.address(node).to_string().replace(':', " "));
    let message = format!("mymaster {from} {to}");
    assert_eq!(told[2].text(), Some(message));
    let mut client = nodes.client(second);
    assert_eq!(call(&mut client, &["APPEND", "k", " after"]), Reply::Int(12));
    assert_eq!(
        call(&mut client, &["GET", "k"]).text().as_deref(),
        Some("before after")
    );

    let Reply::Array(sentinels) = call(&mut client, &["SENTINEL", "SENTINELS", "mymaster"]) else {
        panic!("the other nodes are a list")
    };
    let flags_of = |node: u64| {
        let port = nodes.address(node).port().to_string();
        let found = sentinels
            .iter()
            .find(|other| field(other, "port").as_ref() == Some(&port));
        field(found?, "flags")
    };
    assert_eq!(flags_of(first).as_deref(), Some("s_down,sentinel,disconnected"));
    assert_eq!(sentinels.len(), 2);
}

#[test]
fn clients_stay_at_their_second_node_until_that_is_gone() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let all_are_up = |nodes: &Nodes| {
        let sees_all = |node: u64| {
            let quorum = call(&mut nodes.client(node), &["SENTINEL", "CKQUORUM", "mymaster"]);
            matches!(quorum, Reply::Simple(text) if text.starts_with("OK 3 "))
        };
        NODES.into_iter().all(sees_all).then_some(())
    };
    eventually("all nodes are up", READY, || all_are_up(&nodes));
    let first = eventually("all nodes name the same one", READY, || agreed(&nodes, &NODES));
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != first).collect();
    let mut listeners = [others[0], others[1]].map(|node| nodes.client(node));
    for listener in &mut listeners {
        call(listener, &["SUBSCRIBE", "+switch-master"]);
    }
    nodes.kill(first);
    for listener in &mut listeners {
        listener.receive().expect("a message about the first node");
    }
    let second = eventually("the others name another one", READY, || agreed(&nodes, &others));
    nodes.start_node(first);
    eventually("all nodes are up again", READY, || all_are_up(&nodes));
    assert_eq!(agreed(&nodes, &others), Some(second));
    eventually("the node that is back agrees", READY, || {
        named_by(&nodes, first).filter(|named| *named == second)
    });

    nodes.kill(second);
    let left = &mut listeners[usize::from(others[0] == second)];
    let Reply::Array(told) = left.receive().expect("a message about the second node") else {
        panic!("a message is a list")
    };
    let [from, to] = [second, first].map(|node| nodes.address(node).to_string().replace(':', " "));
    assert_eq!(told[2].text(), Some(format!("mymaster {from} {to}")));
}

#[test]
fn the_other_live_nodes_are_replicas() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let master = eventually("all nodes name the same one", READY, || agreed(&nodes, &NODES));
    let wait_for_replicas = |nodes: &Nodes, expected: &[u64]| {
        let port = |node: &u64| Some(nodes.address(*node).port().to_string());
        eventually("the live nodes are listed", READY, || {
            let Reply::Array(replicas) =
                call(&mut nodes.client(master), &["SENTINEL", "REPLICAS", "mymaster"])
            else {
                return None;
            };
            let listed = replicas.iter().map(|replica| field(replica, "port"));
            listed.eq(expected.iter().map(port)).then_some(())
        });
    };
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != master).collect();
    wait_for_replicas(&nodes, &others);
    nodes.kill(others[0]);
    wait_for_replicas(&nodes, &others[1..]);
}

#[test]
fn each_configured_name_means_the_cluster_and_others_are_unknown() {
    let nodes = Nodes::start(|text| {
        let shipped = "# sentinel_names = [\"mymaster\"]";
        assert!(text.contains(shipped), "the shipped config has the names");
        text.replace(shipped, "sentinel_names = [\"cache\", \"queue\"]")
    });
    let mut client = nodes.client(2);
    let Reply::Array(masters) = call(&mut client, &["SENTINEL", "MASTERS"]) else {
        panic!("masters are a list")
    };
    let names: Vec<Option<String>> = masters.iter().map(|master| field(master, "name")).collect();
    assert_eq!(names, ["cache", "queue"].map(|name| Some(name.to_owned())));
    let unknown = call(&mut client, &["SENTINEL", "get-master-addr-by-name", "mymaster"]);
    assert_eq!(unknown, Reply::NilArray);
    let unknown = call(&mut client, &["SENTINEL", "MASTER", "mymaster"]);
    assert_eq!(unknown, Reply::Error("ERR No such master with that name".into()));
    eventually("all nodes are up", READY, || {
        let quorum = call(&mut client, &["SENTINEL", "CKQUORUM", "queue"]);
        matches!(quorum, Reply::Simple(text) if text.starts_with("OK 3 usable Sentinels.")).then_some(())
    });
    let refused = call(&mut client, &["SENTINEL", "FAILOVER", "queue"]);
    assert!(matches!(refused, Reply::Error(text) if text.contains("is not supported")));
}
