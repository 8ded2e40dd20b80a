//! The Rust client and the tools use only the cluster that they were given, wherever its announced addresses lead.

mod client;
mod forward;
mod tools;

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use quorate::testing::Cluster;

use self::forward::{Forward, To};
use test_support::elections::allow_elections;
use test_support::nodes::{Nodes, free_port};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

use crate::in_process;

const SOON: Duration = Duration::from_secs(30);

fn say(node: SocketAddr, line: &str) -> Reply {
    let mut client = Client::open(node).expect("the node runs");
    client
        .call(&line.split(' ').collect::<Vec<_>>())
        .expect("it answers")
}

/// Starts a cluster that has a node for each of these addresses, which it announces to clients.
fn announcing(addresses: &[SocketAddr]) -> Nodes {
    let count = addresses.len();
    let mut nodes = Nodes::prepare(|text| {
        let text = text.replace("\nreplication = 3", &format!("\nreplication = {count}"));
        let mut parts: Vec<String> = text
            .split("\n[[node]]\n")
            .take(count + 1)
            .map(String::from)
            .collect();
        for (part, address) in parts[1..].iter_mut().zip(addresses) {
            *part = format!("announce_client = \"{address}\"\n{part}");
        }
        parts.join("\n[[node]]\n")
    });
    start(&mut nodes, addresses);
    nodes
}

/// Starts all nodes, and waits until the first one names these addresses.
fn start(nodes: &mut Nodes, addresses: &[SocketAddr]) {
    for node in nodes.members() {
        nodes.launch(node, None);
    }
    for node in nodes.members() {
        nodes.wait_ready(node);
    }
    eventually("the current addresses are announced", SOON, || {
        let Reply::Array(routes) = say(nodes.address(1), "QUORATE ROUTES") else {
            return None;
        };
        let named = format!("{:?}", routes[1]);
        let is_named = |address: &SocketAddr| named.contains(&address.port().to_string());
        (routes[0].number() > Some(0) && addresses.iter().all(is_named)).then_some(())
    });
}

/// Another cluster, and its address.
fn another() -> (Cluster, SocketAddr) {
    let cluster = in_process::start(1, 1);
    let address = cluster.addrs()[0];
    (cluster, address)
}

/// A Redis that accepts any password.
fn redis() -> To {
    To::Played(vec![
        (
            "CLUSTER-ID",
            "-ERR Protocol version is not an integer or out of range\r\n".into(),
        ),
        ("HELLO", "%0\r\n".into()),
        ("", "+OK\r\n".into()),
    ])
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// Fails if a server got anything but the question for its cluster, such as a password.
#[track_caller]
fn assert_only_asked(server: &Forward) {
    let question = encode(&["HELLO", "CLUSTER-ID"]);
    let rest = server.heard().replace(&*String::from_utf8_lossy(&question), "");
    assert!(rest.is_empty(), "a foreign server got {rest:.200}");
}

#[test]
fn restarted_nodes_announce_their_current_addresses() {
    allow_elections();
    for count in [3, 1] {
        let free = |_| SocketAddr::from(([127, 0, 0, 1], free_port()));
        let [old, new]: [Vec<_>; 2] = [(); 2].map(|()| (0..count).map(free).collect());
        let mut nodes = announcing(&old);
        nodes.kill_all();
        let mut text = fs::read_to_string(nodes.config_file()).expect("it exists");
        for (old, new) in old.iter().zip(&new) {
            text = text.replace(&old.to_string(), &new.to_string());
        }
        fs::write(nodes.config_file(), text).expect("it can be written");
        start(&mut nodes, &new);
    }
}
