//! Shards that are added and emptied, while nodes are away, lose their data, and come back.

use std::fs;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wait::eventually;
use test_support::wire::{Reply, words};

const KEYS: usize = 3000;
/// Time for all slots to move, on a busy machine.
const MOVES: Duration = Duration::from_secs(90);

fn key(i: usize) -> String {
    format!("shards:{i}")
}

/// Changes the number of shards, and waits until all keys have moved.
fn set(nodes: &Nodes, shards: u16) {
    let ran = nodes.command(&["shards", "set", &shards.to_string()]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    eventually(&format!("the keys are on {shards} shards"), MOVES, || {
        (nodes.command(&["shards"]).code == Some(0)).then_some(())
    });
}

/// Asserts that a node serves all keys, and has a replica of each of so many shards.
fn check(nodes: &Nodes, node: u64, shards: u16) {
    let gets: Vec<_> = (0..KEYS).map(|i| words(&["GET", &key(i)])).collect();
    let replies = nodes.client(node).pipeline(&gets).expect("the node is up");
    for (i, reply) in replies.iter().enumerate() {
        assert_eq!(reply.text(), Some(i.to_string()), "{} at node {node}", key(i));
    }
    let size = nodes.client(node).call(&["DBSIZE"]).expect("the node is up");
    assert_eq!(size.number(), i64::try_from(KEYS).ok(), "at node {node}");
    let groups = usize::from(nodes.config.cluster.coordinators + shards);
    eventually(&format!("node {node} has {groups} replicas"), MOVES, || {
        let status = nodes.status(node)?;
        (status["groups"].as_array()?.len() == groups).then_some(())
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn shards_are_added_while_a_node_is_away_and_all_nodes_get_their_replicas() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let sets: Vec<_> = (0..KEYS)
        .map(|i| words(&["SET", &key(i), &i.to_string()]))
        .collect();
    let replies = nodes.client(1).pipeline(&sets).expect("the cluster is up");
    assert!(replies.iter().all(Reply::is_ok));
    nodes.kill(3);
    set(&nodes, 8);
    check(&nodes, 1, 8);
    // It learns of the new groups only now.
    nodes.start_node(3);
    check(&nodes, 3, 8);
    nodes.kill(2);
    fs::remove_dir_all(nodes.node_dir(2)).expect("a dead node's data can be removed");
    nodes.start_node(2);
    nodes.wait_member(2);
    check(&nodes, 2, 8);
    set(&nodes, 3);
    // The empty groups stay.
    check(&nodes, 3, 8);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_shard_with_far_more_data_than_the_others_hands_over_slots_by_itself() {
    let nodes = Nodes::start(|text| text.replace("# relieve_after_ms = 900000", "relieve_after_ms = 1500"));
    let ring = nodes.config.ring();
    let on_one_shard = (0..).map(key).filter(|key| ring.shard_of(key.as_bytes()) == 0);
    let keys: Vec<String> = on_one_shard.take(140).collect();
    let value = "v".repeat(256 << 10);
    let mut client = nodes.client(1);
    for key in &keys {
        assert!(
            client
                .call(&["SET", key, &value])
                .is_ok_and(|reply| reply.is_ok())
        );
    }
    eventually("a third of the keys has left shard 0", MOVES, || {
        let mut shard_of = |key: &str| client.call(&["QUORATE", "SHARDS", "OF", key]).ok()?.text();
        let moved = keys
            .iter()
            .filter(|key| shard_of(key).is_some_and(|shard| shard != "shard-0"));
        (moved.count() > keys.len() / 3).then_some(())
    });
    for key in &keys {
        let read = client.call(&["GET", key]).expect("the node is up");
        assert!(read.text().is_some_and(|text| text == value), "{key}");
    }
}
