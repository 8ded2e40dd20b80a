//! Hibernation: groups without requests fall asleep and hold no elections. A request wakes them, and so does the loss of their leader.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value;

use test_support::elections::allow_elections;
use test_support::nodes::failing::wait_leading;
use test_support::nodes::{NODES, Nodes, group_of};
use test_support::wait::{eventually, within};
use test_support::wire::Reply;

const LIMIT: Duration = Duration::from_secs(20);
/// How long sleeping groups are observed: several election timeouts.
const OBSERVED: Duration = Duration::from_secs(4);

fn start() -> Nodes {
    Nodes::start(|config| config.replace("# hibernate_ms = 5000", "hibernate_ms = 300"))
}

/// The status of each replica, with its node and group; `None` unless all nodes answer.
fn replicas(nodes: &Nodes) -> Option<Vec<(u64, String, Value)>> {
    let mut all = Vec::new();
    for node in NODES {
        let status = nodes.status(node)?;
        for group in status["groups"].as_array()? {
            all.push((node, group["group"].as_str()?.to_string(), group.clone()));
        }
    }
    Some(all)
}

/// Waits until all replicas sleep, and returns their terms.
fn asleep(nodes: &Nodes) -> BTreeMap<(u64, String), u64> {
    eventually("all groups sleep", LIMIT, || {
        let terms = replicas(nodes)?.into_iter().map(|(node, name, group)| {
            let term = group["term"].as_u64()?;
            (group["asleep"] == true).then_some(((node, name), term))
        });
        terms.collect()
    })
}

#[test]
fn an_idle_group_sleeps_without_elections_until_it_is_used() {
    let nodes = start();
    // Another winner of the first election would hand the group over, even in its sleep.
    for (group, voters) in nodes.config.placement() {
        wait_leading(&nodes, voters[0], group);
    }
    let terms = asleep(&nodes);
    assert!(terms.len() >= NODES.len() * 4, "{terms:?}");
    let disturbed = within(OBSERVED, || {
        let changed = |(node, name, group): &(u64, String, Value)| {
            let term = group["term"].as_u64();
            group["asleep"] != true || terms.get(&(*node, name.clone())).copied() != term
        };
        replicas(&nodes)?.into_iter().find(changed)
    });
    assert_eq!(disturbed, None, "a sleeping group has changed");
    let key = &nodes.key_per_shard("woken")[0];
    // A follower may be asleep again before it is asked.
    let awake = eventually("the leader and a follower are awake", LIMIT, || {
        let told = nodes
            .client(1)
            .call(&["SET", key, "1"])
            .expect("the cluster is up");
        assert!(told.is_ok(), "{told:?}");
        let mut awake = replicas(&nodes)?;
        awake.retain(|(_, _, group)| group["asleep"] == false);
        assert!(awake.iter().all(|(_, name, _)| name == "shard-0"), "{awake:?}");
        (awake.len() >= 2).then_some(awake)
    });
    let term = |(node, name, group): &(u64, String, Value)| {
        group["term"].as_u64() == terms.get(&(*node, name.clone())).copied()
    };
    assert!(awake.iter().all(term), "a new term has begun: {awake:?}");
    asleep(&nodes);
}

/// For the first shard's replicas on these nodes, once all sleep: the bytes of their logs, and the indexes of their snapshots.
fn at_rest(nodes: &Nodes, on: &[u64]) -> Option<Vec<(u64, u64)>> {
    let kept = on.iter().map(|&node| {
        let status = nodes.status(node)?;
        let group = group_of(&status, "shard-0")?;
        let kept = (group["log_bytes"].as_u64()?, group["snapshot"].as_u64()?);
        (group["asleep"] == true).then_some(kept)
    });
    kept.collect()
}

/// An idle group's log would take memory.
#[test]
fn a_group_that_falls_asleep_replaces_its_log_by_a_snapshot() {
    allow_elections();
    let mut nodes = start();
    let key = nodes.key_per_shard("big").remove(0);
    let write = |nodes: &Nodes, value: &str| {
        let value = value.repeat(120_000);
        let mut client = nodes.client(1);
        for _ in 0..10 {
            let told = client.call(&["SET", &key, &value]);
            assert!(told.as_ref().is_ok_and(Reply::is_ok), "{told:?}");
        }
    };
    let gone = |nodes: &Nodes| {
        // A few small entries may follow the snapshot.
        eventually("the log is gone", LIMIT, || {
            let all = at_rest(nodes, &NODES)?;
            all.iter().all(|&(bytes, _)| bytes < 10_000).then_some(all[0].1)
        })
    };
    write(&nodes, "a");
    let first = gone(&nodes);
    // While a follower is down, a part of the log is kept for it.
    nodes.kill(3);
    write(&nodes, "b");
    let kept = eventually("the next snapshot", LIMIT, || {
        let all = at_rest(&nodes, &[1, 2])?;
        all.iter().all(|&(_, snapshot)| snapshot > first).then_some(all)
    });
    assert!(kept.iter().all(|&(bytes, _)| bytes > 500_000), "{kept:?}");
    nodes.start_node(3);
    gone(&nodes);
    let value = nodes.client(3).call(&["GET", &key]).ok();
    assert_eq!(value, Some(Reply::Bulk("b".repeat(120_000).into_bytes())));
}

/// Waits until another node leads, without any request, and asserts that it serves requests.
fn another_leads_instead(nodes: &Nodes, gone: u64) {
    eventually("another node leads", LIMIT, || {
        let others = NODES.into_iter().filter(|&node| node != gone);
        let mut leaders = others.map(|node| nodes.leader(node, "shard-0"));
        leaders
            .all(|leader| leader.is_some_and(|leader| leader != gone))
            .then_some(())
    });
    let key = &nodes.key_per_shard("after")[0];
    let other = NODES.into_iter().find(|&node| node != gone).expect("three nodes");
    let mut client = nodes.client(other);
    assert!(client.call(&["SET", key, "1"]).is_ok_and(|told| told.is_ok()));
    assert_eq!(client.call(&["GET", key]).ok(), Some(Reply::Bulk(b"1".to_vec())));
}

#[test]
fn a_sleeping_group_elects_another_leader_when_its_own_dies_or_hangs() {
    allow_elections();
    let mut nodes = start();
    asleep(&nodes);
    let leader = nodes.confirmed_leader(1, "shard-0");
    nodes.kill(leader);
    another_leads_instead(&nodes, leader);
    nodes.start_node(leader);
    let terms = asleep(&nodes);
    let leader = nodes.confirmed_leader(1, "shard-0");
    nodes.signal(leader, "STOP");
    another_leads_instead(&nodes, leader);
    nodes.signal(leader, "CONT");
    let before = terms.get(&(leader, "shard-0".to_string())).copied();
    let status = |node| nodes.status(node);
    eventually("the old leader learns the new term", LIMIT, || {
        let now = group_of(&status(leader)?, "shard-0")?["term"].as_u64();
        (now > before).then_some(())
    });
    asleep(&nodes);
}
