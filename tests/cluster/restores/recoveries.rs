//! `quorate recover` while slots move, when only a node is left that has joined later, and when the survivor has missed locks.

use std::fs;

use super::{SOON, join, ok, say, setting, succeeds, wait_for_rest};
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{Nodes, group_of};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

const KEYS: usize = 300;

fn recover(nodes: &Nodes, node: u64, lost: &[u64]) -> String {
    let own = nodes.dir.path().join(format!("node-{node}.toml"));
    let config = if own.exists() { &own } else { nodes.config_file() };
    let lost: Vec<String> = lost.iter().map(ToString::to_string).collect();
    let (config, node) = (config.display().to_string(), node.to_string());
    succeeds(quorate(&[
        "recover",
        "--config",
        &config,
        "--node",
        &node,
        "--lost",
        &lost.join(","),
    ]))
}

fn fill(client: &mut Client, value: &str) {
    let pairs: Vec<String> = (0..KEYS).map(|n| format!("k{n} {value}")).collect();
    ok(client, &format!("MSET {}", pairs.join(" ")));
}

/// A recovery may lose the last writes, so each replica must have them. `WAIT` covers only those of its own connection.
fn fill_all_replicas(client: &mut Client) {
    for n in 0..KEYS {
        ok(client, &format!("SET k{n} old"));
    }
    assert_eq!(say(client, "WAIT 2 20000"), Reply::Int(2));
}

fn shards_of_keys(client: &mut Client) -> Vec<String> {
    let of = |n| {
        say(client, &format!("QUORATE SHARDS OF k{n}"))
            .text()
            .expect("a shard's name")
    };
    (0..KEYS).map(of).collect()
}

/// Moves slots, and waits until keys are on their new shard.
fn move_slots(nodes: &Nodes, node: u64, from: &str, to: &str) {
    let client = &mut nodes.client(node);
    let before = shards_of_keys(client);
    assert_eq!(
        say(client, &format!("QUORATE SHARDS MOVE {from} {to} 500")),
        Reply::Int(500)
    );
    eventually("the slots have moved", SOON, || {
        (shards_of_keys(client) != before).then_some(())
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn all_slots_are_served_although_the_shards_have_lost_different_parts_of_their_moves() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("\nshards = 4\n", "\nshards = 10\n"));
    join(&mut nodes, "");
    wait_for_rest(&nodes);
    fill_all_replicas(&mut nodes.client(1));
    let has = |node, group: &str| group_of(&nodes.status(node).expect("it is up"), group).is_some();
    let shards: Vec<String> = (0..10).map(|shard| format!("shard-{shard}")).collect();
    // Only node `early` keeps the shard `behind`, and it misses both moves. Node `late` has the rest.
    // It is the node that has joined, which asks the others for the map when it starts.
    let (early, late) = (1, 4);
    let behind = shards
        .iter()
        .find(|shard| !has(late, shard))
        .expect("it lacks a shard");
    let current: Vec<&String> = shards.iter().filter(|shard| has(late, shard)).collect();
    nodes.kill(early);
    let before = shards_of_keys(&mut nodes.client(late));
    move_slots(&nodes, late, behind, current[0]);
    move_slots(&nodes, late, current[1], behind);
    let after = shards_of_keys(&mut nodes.client(late));
    ok(&mut nodes.client(late), "CONFIG SET hz 20");
    nodes.kill_all();

    let lost: Vec<u64> = (1..=4).filter(|node| ![early, late].contains(node)).collect();
    for node in [early, late] {
        recover(&nodes, node, &lost);
        nodes.launch(node, None);
        let is_waiting = || {
            nodes
                .said(early)
                .contains("after `quorate recover`")
                .then_some(())
        };
        eventually("the first one waits for the other", SOON, is_waiting);
    }
    for node in [early, late] {
        nodes.wait_ready(node);
    }
    let client = &mut nodes.client(early);
    let is_lost = |n: usize| before[n] != *behind && after[n] == *behind;
    for n in 0..KEYS {
        let expected = if is_lost(n) {
            Reply::Nil
        } else {
            Reply::Bulk(b"old".into())
        };
        assert_eq!(
            say(client, &format!("GET k{n}")),
            expected,
            "k{n}: {} to {}",
            before[n],
            after[n]
        );
    }
    let said = nodes.said(early) + &nodes.said(late);
    assert!(said.contains("may lack keys of any age"), "{said}");
    fill(client, "new");
    assert_eq!(say(client, "DBSIZE").number(), KEYS.try_into().ok());
    assert_eq!(setting(client, "hz"), "20");
    move_slots(&nodes, early, behind, current[1]);
    ok(client, "FLUSHALL");
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn emptied_nodes_of_the_config_file_find_a_survivor_that_has_joined_later() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let survivor = join(&mut nodes, "");
    succeeds(nodes.command(&["nodes", "remove", "3"]));
    nodes.wait_end(3, SOON);
    nodes.forget(3);
    wait_for_rest(&nodes);
    fill_all_replicas(&mut nodes.client(1));
    // A node that restarts keeps the newest map before it serves.
    nodes.kill(survivor);
    nodes.start_node(survivor);
    nodes.kill_all();

    let said = recover(&nodes, survivor, &[1, 2]);
    assert!(said.contains("start only one lost node at first"), "{said}");
    nodes.start_node(survivor);
    for node in [1, 2] {
        fs::remove_dir_all(nodes.node_dir(node)).expect("nobody uses it");
        nodes.start_node(node);
        assert_eq!(
            say(&mut nodes.client(node), "DBSIZE").number(),
            KEYS.try_into().ok()
        );
    }
    wait_for_rest(&nodes);
}

#[test]
fn fencing_tokens_rise_although_the_survivor_has_missed_the_last_grants() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("lock");
    let tokens = |client: &mut Client| -> Vec<i64> {
        let token = |key| {
            let token = eventually("the lock is granted", SOON, || {
                say(client, &format!("LOCK {key} me 60000")).number()
            });
            say(client, &format!("UNLOCK {key} me"));
            token
        };
        keys.iter().map(token).collect()
    };
    fill_all_replicas(&mut nodes.client(1));
    nodes.kill(3);
    let client = &mut nodes.client(1);
    let before = (0..30).map(|_| tokens(client)).max().expect("there are rounds");
    nodes.kill_all();
    recover(&nodes, 3, &[1, 2]);
    nodes.start_node(3);
    for (before, after) in before.into_iter().zip(tokens(&mut nodes.client(3))) {
        // Tokens are limited, so they must not jump by the 100 days that count if nothing is known.
        assert!((before + 1..1 << 42).contains(&after), "{after} after {before}");
    }
}
