//! `quorate proxy` sends each step to the best node, and applications notice nothing of that.

use std::io::{Read, Write};
use std::net::Shutdown;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::proxy::Proxy;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, TIMEOUT, encode};

use super::proxy::{call, connected, text};
use super::proxy_sharing::listed;

/// How often a node has run a command for its clients and guests.
fn calls(nodes: &Nodes, node: u64, command: &str) -> u64 {
    let (info, start) = (
        text(&mut nodes.client(node), "INFO commandstats"),
        format!("cmdstat_{command}:calls="),
    );
    let count = info
        .lines()
        .find_map(|line| line.strip_prefix(&start)?.split(',').next()?.parse().ok());
    count.unwrap_or(0)
}

/// Waits until this node runs nearly all of 50 such commands.
fn goes_to(nodes: &Nodes, node: impl Fn() -> u64, client: &mut Client, line: &str) {
    let command = line.split(' ').next().expect("it has a name");
    eventually(&format!("{line} goes to the best node"), TIMEOUT, || {
        let node = node();
        let before = calls(nodes, node, command);
        (0..50).for_each(|_| assert!(!matches!(call(client, line), Reply::Error(_))));
        (calls(nodes, node, command) - before >= 45).then_some(())
    });
}

fn with_zones(text: String) -> String {
    let add = |text: String, id| {
        text.replace(
            &format!("\nid = {id}\n"),
            &format!("\nid = {id}\nzone = \"z{id}\"\n"),
        )
    };
    NODES.into_iter().fold(text, add)
}

#[test]
fn writes_go_to_their_leaders_and_reads_stay_in_the_zone() {
    allow_elections();
    let mut nodes = Nodes::start(with_zones);
    let proxy = Proxy::start(&nodes.addresses()[..1], &["--zone", "z2"]);
    let mut client = proxy.client();
    assert!(call(&mut client, "CLIENT SETNAME roams").is_ok());
    let id = call(&mut client, "CLIENT ID");
    for (shard, key) in nodes.key_per_shard("k").iter().enumerate() {
        let leader = || nodes.confirmed_leader(1, &format!("shard-{shard}"));
        goes_to(&nodes, leader, &mut client, &format!("incr {key}"));
        goes_to(&nodes, || 2, &mut client, &format!("get {key}"));
    }
    assert_eq!(
        (
            listed(&nodes, "roams", "id=").len(),
            call(&mut client, "CLIENT ID")
        ),
        (1, id)
    );
    nodes.kill(2);
    assert_eq!(call(&mut client, "GET k"), Reply::Nil);
    nodes.start_node(2);
    goes_to(&nodes, || 2, &mut client, "get k");
}

#[test]
fn the_proxy_uses_a_returned_node_and_outlives_its_given_ones() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses()[..1], &[]);
    eventually("it learns the nodes without any connection", TIMEOUT, || {
        let knows_all = proxy.get("/metrics").contains(&nodes.address(3).to_string());
        (knows_all && proxy.metric("given_nodes") == 1).then_some(())
    });
    nodes.kill(1);
    let mut clients = connected(&proxy, 40);
    eventually("it warns", TIMEOUT, || {
        proxy.said().contains("after a restart").then_some(())
    });
    assert_eq!(proxy.metric("given_nodes"), 0);
    nodes.start_node(1);
    eventually("the returned node gets reads", TIMEOUT, || {
        for client in &mut clients {
            assert_eq!(call(client, "GET k"), Reply::Nil);
        }
        (calls(&nodes, 1, "get") > 0).then_some(())
    });
}

/// Waits until a connection has guests. Returns a key whose writes go to one of them.
fn routed_key(nodes: &Nodes, proxy: &Proxy, client: &mut Client) -> String {
    let keys = nodes.key_per_shard("k");
    eventually("a step goes to a guest", TIMEOUT, || {
        keys.iter().find_map(|key| {
            let before = proxy.metric("routed_steps_total");
            assert!(call(client, &format!("SET {key} 0")).is_ok());
            (proxy.metric("routed_steps_total") > before).then(|| key.clone())
        })
    })
}

#[test]
fn a_write_runs_although_its_guest_is_outdated_and_its_client_has_closed() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    // On a busy machine, the client may seem to have waited before it closed, and a step may be due at the home. So it takes three in a row.
    let runs = |_| {
        let mut client = proxy.client();
        let key = routed_key(&nodes, &proxy, &mut client);
        assert!(call(&mut client, "SELECT 1").is_ok());
        let (mut socket, mut reply) = (client.sender().expect("it is open"), String::new());
        socket.write_all(&encode(&["SET", &key, "1"])).expect("it reads");
        socket.shutdown(Shutdown::Write).expect("it is open");
        socket.read_to_string(&mut reply).is_ok() && reply == "+OK\r\n"
    };
    eventually("the writes run", TIMEOUT, || (0..3).all(runs).then_some(()));
}

#[test]
fn a_lost_script_closes_a_connection_wherever_its_step_goes() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let mut client = proxy.client();
    let sha = client
        .call(&["SCRIPT", "LOAD", "return 1"])
        .expect("it answers")
        .text()
        .expect("a name");
    nodes.kill_all();
    nodes.start_all();
    let key = routed_key(&nodes, &proxy, &mut client);
    let reply = client.call(&["EVALSHA", &sha, "1", &key]);
    assert!(reply.is_err(), "{reply:?}");
}

#[test]
fn a_stream_of_large_values_keeps_its_home_from_getting_idle() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let mut client = proxy.client();
    let id = call(&mut client, "CLIENT ID");
    let request = encode(&[
        "SET",
        &routed_key(&nodes, &proxy, &mut client),
        &"x".repeat(20_000),
    ]);
    assert!(call(&mut nodes.client(1), "CONFIG SET timeout 10").is_ok());
    let (front, back) = request.split_at(15_000);
    client.send(front).expect("it reads");
    let mut idle = nodes.client(1);
    assert!(call(&mut idle, "CLIENT SETNAME idle").is_ok());
    eventually("an idle connection is closed", TIMEOUT, || {
        client.send(&[back, front].concat()).expect("it reads");
        assert!(client.receive().is_ok_and(|reply| reply.is_ok()));
        listed(&nodes, "idle", "id=").is_empty().then_some(())
    });
    client.send(back).expect("it reads");
    assert!(client.receive().is_ok_and(|reply| reply.is_ok()));
    assert_eq!(call(&mut client, "CLIENT ID"), id);
}

#[test]
fn a_proxy_that_was_stopped_blames_no_node() {
    let nodes = Nodes::start(|text| text);
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    let mut workers = connected(&proxy, 12);
    for worker in &mut workers {
        assert!(call(worker, "CLIENT SETNAME worker").is_ok());
        worker.send(&encode(&["BLPOP", "jobs", "0"])).expect("it reads");
    }
    let are_blocked = || {
        listed(&nodes, "worker", "flags=")
            .iter()
            .all(|(_, flags)| flags == "b")
    };
    eventually("the pops block", TIMEOUT, || are_blocked().then_some(()));
    proxy.signal("STOP");
    call(&mut nodes.client(1), "BLPOP none 4");
    proxy.signal("CONT");
    call(&mut proxy.client(), &format!("RPUSH jobs{}", " job".repeat(12)));
    for worker in &mut workers {
        assert!(matches!(worker.receive(), Ok(Reply::Array(_))));
    }
    assert_eq!(proxy.metric("failovers_total"), 0);
}
