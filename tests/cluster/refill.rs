//! A node that has lost its disk gets all data back by snapshots, and is a full replica again.

use std::fs;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, group_of};
use test_support::wait::eventually;
use test_support::wire::{Client, words};

const KEYS: usize = 4000;
const VALUE_BYTES: usize = 200;
/// Keys in one pipeline. A low number makes many log entries, more than a group keeps after a snapshot.
const WRITE_CHUNK: usize = 4;
const READ_CHUNK: usize = 500;
const REFILL: Duration = Duration::from_secs(60);
const WIPED: u64 = 2;

fn key(i: usize) -> String {
    format!("refill:{i}")
}

/// A value of `VALUE_BYTES` bytes that is different for each key and round.
fn value(i: usize, round: usize) -> String {
    format!("{:>VALUE_BYTES$}", format!("{i}/{round}"))
}

fn write_all(client: &mut Client, round: usize) {
    for from in (0..KEYS).step_by(WRITE_CHUNK) {
        let sets: Vec<_> = (from..from + WRITE_CHUNK)
            .map(|i| words(&["SET", &key(i), &value(i, round)]))
            .collect();
        let replies = client.pipeline(&sets).expect("the cluster is up");
        let failed = replies.iter().find(|reply| !reply.is_ok());
        assert!(failed.is_none(), "{failed:?}");
    }
}

fn read_all(client: &mut Client, round: usize) {
    for from in (0..KEYS).step_by(READ_CHUNK) {
        let gets: Vec<_> = (from..from + READ_CHUNK)
            .map(|i| words(&["GET", &key(i)]))
            .collect();
        let replies = client.pipeline(&gets).expect("the cluster is up");
        for (i, reply) in (from..).zip(replies) {
            assert_eq!(reply.text(), Some(value(i, round)), "{}", key(i));
        }
    }
}

/// The log index that each group's replica at `node` has applied.
fn applied(nodes: &Nodes, node: u64) -> Option<Vec<(String, u64)>> {
    let status = nodes.status(node)?;
    let groups = status["groups"].as_array()?.iter();
    groups
        .map(|group| Some((group["group"].as_str()?.to_string(), group["applied"].as_u64()?)))
        .collect()
}

fn wait_refilled(nodes: &Nodes, node: u64) {
    let goals = applied(nodes, node % 3 + 1).expect("the other nodes are up");
    eventually(&format!("node {node} is refilled"), REFILL, || {
        let status = nodes.status(node)?;
        (status["refilling"] == false).then_some(())
    });
    eventually(&format!("node {node} has applied {goals:?}"), REFILL, || {
        let status = nodes.status(node)?;
        let reached = |(group, goal): &(String, u64)| {
            group_of(&status, group)?["applied"]
                .as_u64()
                .map(|at| at >= *goal)
        };
        goals.iter().all(|goal| reached(goal) == Some(true)).then_some(())
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_wiped_node_is_refilled_by_snapshots() {
    allow_elections();
    let mut nodes = Nodes::start(|text| {
        let small = text.replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 65536");
        assert_ne!(small, text, "the shipped config has another default");
        small
    });
    let mut client = nodes.client(1);
    for round in 0..2 {
        write_all(&mut client, round);
    }
    nodes.kill(WIPED);
    // The dead node doesn't have these writes, so it can't be part of the majority that does.
    write_all(&mut nodes.client(1), 2);
    let status = eventually("all shards' logs are cut behind snapshots", REFILL, || {
        let status = nodes.status(1)?;
        let shards = status["groups"].as_array()?.iter();
        let mut shards = shards.filter(|group| {
            group["group"]
                .as_str()
                .is_some_and(|name| name.starts_with("shard"))
        });
        shards
            .all(|group| group["snapshot"].as_u64().is_some_and(|at| at > 0))
            .then_some(status.clone())
    });
    fs::remove_dir_all(nodes.node_dir(WIPED)).expect("a dead node's data can be removed");
    nodes.start_node(WIPED);
    wait_refilled(&nodes, WIPED);
    println!("refilled from {}", status["groups"]);
    let took = nodes.status(WIPED).expect("it is up");
    for shard in 0..nodes.config.cluster.shards {
        let at = group_of(&took, &format!("shard-{shard}")).map(|group| group["snapshot"].as_u64());
        assert!(
            at.flatten().is_some_and(|at| at > 0),
            "shard {shard} was not refilled by a snapshot: {at:?}"
        );
    }
    read_all(&mut nodes.client(WIPED), 2);

    // The wiped node is a full replica again: with it, one more node may fail.
    let victim = WIPED % 3 + 1;
    nodes.kill(victim);
    for node in NODES.into_iter().filter(|&node| node != victim) {
        read_all(&mut nodes.client(node), 2);
    }
    write_all(&mut nodes.client(WIPED), 3);
    nodes.start_node(victim);
    nodes.kill(6 - WIPED - victim);
    read_all(&mut nodes.client(victim), 3);
}
