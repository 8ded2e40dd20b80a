//! The writes of a client that has given up are dropped, and those of one that closes at once are not. `tests/sim/abandoned.rs` has more
//! outages; these tests have real sockets, large requests and memcached's protocol.

use std::net::{Shutdown, SocketAddr};
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{Nodes, READY, free_port};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

/// Three nodes, and the address of the first for memcached clients.
pub fn start() -> (Nodes, SocketAddr) {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let line = format!("memcached = \"{address}\"");
    let nodes = Nodes::start(|text| {
        text.replacen("# memcached = \"127.0.0.1:7301\"", &line, 1)
            .replace(
                "# memcached_item_bytes = \"1mb\"",
                "memcached_item_bytes = \"2mb\"",
            )
    });
    (nodes, address)
}

fn send(address: SocketAddr, bytes: &[u8]) -> Client {
    let mut client = Client::open(address).expect("the node is up");
    client.send(bytes).expect("the node reads");
    client
}

/// Sends writes of each kind to node 1, each on a connection of its own. Together they create 12 keys.
fn send_writes(nodes: &Nodes, memcached: SocketAddr) -> impl Iterator<Item = Client> {
    let requests = [
        encode(&["INCR", "counter"]),
        encode(&["MSET", "a", "1", "b", "1", "c", "1"]),
        b"MULTI\r\nSET d 1\r\nSET e 1\r\nEXEC\r\n".to_vec(),
        b"SET f 1\r\nSET g 1\r\nSET h 1\r\n".to_vec(),
        encode(&["EVAL", "redis.call('set', KEYS[1], 1)", "1", "script"]),
        encode(&["SET", "large", &"x".repeat(2 << 20)]),
    ];
    let all = requests.map(|bytes| (nodes.address(1), bytes)).into_iter();
    let all = all.chain([(memcached, b"set item 0 0 1\r\nx\r\n".to_vec())]);
    all.map(|(address, bytes)| send(address, &bytes))
}

/// The end of its connection is behind more than a node reads at once.
fn send_long_pipeline(nodes: &Nodes) -> Client {
    send(
        nodes.address(1),
        &encode(&["SET", "long", &"x".repeat(1000)]).repeat(1000),
    )
}

pub fn close_sending_side(client: &Client) {
    let closed = client
        .sender()
        .and_then(|socket| socket.shutdown(Shutdown::Write));
    closed.expect("it is open");
}

fn count_keys(nodes: &Nodes) -> Option<i64> {
    nodes.client(1).call(&["DBSIZE"]).ok()?.number()
}

/// Waits until the sessions of all other clients of node 1 have ended.
fn wait_until_alone(nodes: &Nodes) {
    eventually("the other sessions end", READY, || {
        let list = nodes.client(1).call(&["CLIENT", "LIST"]).ok()?.text()?;
        (list.lines().count() == 1).then_some(())
    });
}

fn give_up(mut clients: Vec<Client>) {
    let last = clients.last_mut().expect("there is one");
    last.wait_for(Duration::from_millis(1500)).expect("it is open");
    assert!(last.receive().is_err(), "a write is answered");
}

#[test]
fn writes_are_dropped_if_their_clients_give_up_without_a_quorum() {
    allow_elections();
    let (mut nodes, memcached) = start();
    nodes.kill(2);
    nodes.kill(3);
    // Until then, the leaders on node 1 would put the writes into their logs.
    give_up(vec![send(nodes.address(1), b"DEL nothing\r\n")]);
    let mut clients: Vec<Client> = send_writes(&nodes, memcached).collect();
    clients.push(send_long_pipeline(&nodes));
    clients.push(send(nodes.address(1), b"ACL SETUSER late on\r\n"));
    give_up(clients);
    nodes.start_node(2);
    wait_until_alone(&nodes);
    assert_eq!(eventually("the cluster serves", READY, || count_keys(&nodes)), 0);
    assert_eq!(
        nodes.client(1).call(&["ACL", "GETUSER", "late"]).ok(),
        Some(Reply::Nil)
    );
}

#[test]
fn writes_are_dropped_if_their_clients_give_up_during_a_pause() {
    let (nodes, memcached) = start();
    let tell = |words: &[&str]| assert!(nodes.client(2).call(words).is_ok_and(|reply| reply.is_ok()));
    tell(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    give_up(
        send_writes(&nodes, memcached)
            .chain([send_long_pipeline(&nodes)])
            .collect(),
    );
    tell(&["CLIENT", "UNPAUSE"]);
    wait_until_alone(&nodes);
    assert_eq!(count_keys(&nodes), Some(0));
}

#[test]
fn a_healthy_cluster_executes_the_writes_of_clients_that_close_at_once() {
    let (nodes, memcached) = start();
    send_writes(&nodes, memcached).for_each(drop);
    eventually("all keys are there", READY, || {
        count_keys(&nodes).filter(|&keys| keys == 12)
    });
    // Its own slow script is no reason to drop them.
    let mut client = nodes.client_for_slow_scripts(1);
    let slow = encode(&[
        "EVAL",
        "for i = 1, 1e8 do end return redis.call('incr', KEYS[1])",
        "1",
        "slow",
    ]);
    client.send(&slow).expect("the node reads");
    close_sending_side(&client);
    assert_eq!(client.receive().ok(), Some(Reply::Int(1)));
}
