//! Reads under leases at every node, what a holder that hangs costs, and elections that don't wait for their timeout.

use std::time::Duration;

use test_support::admin_port::metric;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

fn lease_reads(nodes: &Nodes, node: u64) -> u64 {
    metric(nodes, node, "quorate_lease_reads_total").expect("the metric exists")
}

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("the node answers")
}

/// Repeats `read` until the node answers it with at least `shards` reads under leases.
fn wait_until_local(nodes: &Nodes, node: u64, shards: usize, read: impl Fn(&mut Client)) {
    let mut client = nodes.client(node);
    eventually(&format!("node {node} reads under a lease"), READY, || {
        let before = lease_reads(nodes, node);
        read(&mut client);
        (lease_reads(nodes, node) >= before + shards as u64).then_some(())
    });
}

#[test]
fn every_node_reads_under_leases_and_sees_each_acknowledged_write() {
    let nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("leased");
    let mut mget = vec!["MGET"];
    mget.extend(keys.iter().map(String::as_str));
    let gets: Vec<_> = keys.iter().map(|key| words(&["GET", key])).collect();
    // A `WATCH` of an absent key goes to the leader.
    assert!(call(&mut nodes.client(1), &["SET", &keys[0], "there"]).is_ok());
    for node in NODES {
        // Each shard is read, and then checked for changes.
        wait_until_local(&nodes, node, 2 * keys.len(), |client| drop(call(client, &mget)));
        wait_until_local(&nodes, node, 2 * keys.len(), |client| {
            drop(client.multi(&gets).expect("it answers"));
        });
        wait_until_local(&nodes, node, 1, |client| {
            assert!(call(client, &["WATCH", &keys[0]]).is_ok());
        });
        let script = ["EVAL", "return redis.call('GET', KEYS[1])", "1", &keys[0]];
        wait_until_local(&nodes, node, 1, |client| drop(call(client, &script)));
    }
    let mut clients = NODES.map(|node| nodes.client(node));
    for n in 0..300 {
        let (key, value) = (&keys[n % keys.len()], n.to_string());
        assert!(call(&mut clients[n % NODES.len()], &["SET", key, &value]).is_ok());
        for client in &mut clients {
            assert_eq!(call(client, &["GET", key]).text(), Some(value.clone()));
        }
    }
}

#[test]
fn the_mode_changes_while_the_cluster_runs_and_a_file_without_one_asks_a_majority() {
    let nodes = Nodes::start(|text| text.replace("reads = \"local\"", ""));
    let (key, mut client) = (nodes.key_per_shard("mode").remove(0), nodes.client(1));
    let uses_no_lease = |node| {
        let (before, mut client) = (lease_reads(&nodes, node), nodes.client(node));
        (0..200).for_each(|_| assert_eq!(call(&mut client, &["GET", &key]), Reply::Nil));
        lease_reads(&nodes, node) == before
    };
    let mode = Reply::Array(["reads", "index"].map(|word| Reply::Bulk(word.into())).into());
    assert_eq!(call(&mut client, &["CONFIG", "GET", "reads"]), mode);
    assert!(NODES.into_iter().all(uses_no_lease));
    assert!(call(&mut client, &["CONFIG", "SET", "reads", "local"]).is_ok());
    for node in NODES {
        wait_until_local(&nodes, node, 1, |client| drop(call(client, &["GET", &key])));
    }
    assert!(call(&mut client, &["CONFIG", "SET", "reads", "index"]).is_ok());
    assert!(NODES.into_iter().all(uses_no_lease));
    let refused = format!("{:?}", call(&mut client, &["CONFIG", "SET", "reads", "stale"]));
    assert!(refused.contains("index, lease, local"), "{refused}");
}

#[test]
fn a_holder_that_was_paused_reads_what_was_written_meanwhile() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let key = nodes.key_per_shard("paused").remove(0);
    let leader = nodes.confirmed_leader(1, "shard-0");
    let holder = leader % 3 + 1;
    let (mut writer, mut reader) = (nodes.client(leader), nodes.client(holder));
    wait_until_local(&nodes, holder, 1, |client| drop(call(client, &["GET", &key])));
    nodes.signal(holder, "STOP");
    assert!(call(&mut writer, &["SET", &key, "new"]).is_ok());
    // The read waits in the socket, so the node may see it before the write.
    reader
        .send(&test_support::wire::encode(&["GET", &key]))
        .expect("it can be sent");
    nodes.signal(holder, "CONT");
    assert_eq!(
        reader.receive().expect("it answers").text().as_deref(),
        Some("new")
    );
}

#[test]
fn a_killed_leader_is_replaced_without_an_election_timeout() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let key = nodes.key_per_shard("failover").remove(0);
    let leader = nodes.confirmed_leader(1, "shard-0");
    let survivor = leader % 3 + 1;
    let mut client = nodes.client(survivor);
    assert_eq!(call(&mut client, &["INCR", &key]).number(), Some(1));
    wait_until_local(&nodes, survivor, 1, |client| drop(call(client, &["GET", &key])));
    nodes.kill(leader);
    assert_eq!(call(&mut client, &["INCR", &key]).number(), Some(2));
    let has_noticed = |node| {
        nodes
            .said(node)
            .contains("a quorum has lost its link to the leader")
    };
    assert!(
        NODES.into_iter().any(has_noticed),
        "the election has waited for its timeout"
    );
}

/// Links counted as broken after 1.5 s of silence, and that started an election whatever the config said.
#[test]
fn a_pause_below_the_election_timeout_replaces_no_leader() {
    allow_elections();
    let mut nodes = Nodes::start(|text| {
        text.replace("# election_min_ms = 400", "election_min_ms = 10000")
            .replace("# election_max_ms = 800", "election_max_ms = 12000")
            .replace("# txn_ms = 5000", "txn_ms = 12000")
            .replace("# request_ms = 10000", "request_ms = 20000")
    });
    let leader = nodes.confirmed_leader(1, "shard-0");
    nodes.signal(leader, "STOP");
    // The length of the fault.
    std::thread::sleep(Duration::from_millis(2500));
    nodes.signal(leader, "CONT");
    for node in NODES {
        let said = nodes.said(node);
        assert!(!said.contains("has lost its link to the leader"), "{said}");
    }
}

#[test]
fn no_write_waits_for_the_lease_of_a_node_that_was_told_to_stop() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let key = nodes.key_per_shard("stop").remove(0);
    // Tried several times, since a holder that stalls on a busy machine is waited for, too.
    let has_not_waited = (0..3).any(|_| {
        let leader = nodes.confirmed_leader(1, "shard-0");
        let (holder, mut writer) = (leader % 3 + 1, nodes.client(leader));
        let waits = |nodes: &Nodes| metric(nodes, leader, "quorate_lease_waits_total").expect("it exists");
        wait_until_local(&nodes, holder, 1, |client| drop(call(client, &["GET", &key])));
        let before = waits(&nodes);
        nodes.signal(holder, "TERM");
        eventually("the holder ends", READY, || {
            let ended = nodes.try_end(holder);
            assert!(call(&mut writer, &["SET", &key, "v"]).is_ok());
            ended
        });
        let after = waits(&nodes);
        nodes.start_node(holder);
        after == before
    });
    assert!(has_not_waited);
}
