//! Detection of replicas that differ. A failpoint makes one replica skip a write that the others apply. Whether it leads or follows,
//! its node must notice, say why, and stop, while the other two continue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{Launch, NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

/// How long it may take to notice a difference. Less than a second is usual, since `digest_ms` is 300; slow machines take longer.
const NOTICED: Duration = Duration::from_secs(15);
/// How long it may take until all groups have leaders after a node has stopped.
const ELECTION: Duration = Duration::from_secs(15);
const CAUGHT_UP: Duration = Duration::from_secs(60);

/// Waits until the replicas of each group have been seen at one log index, and checks that their states are equal there.
pub fn assert_equal(nodes: &Nodes) {
    let mut open: BTreeSet<String> = nodes.config.groups().iter().map(ToString::to_string).collect();
    eventually("replicas at equal log indexes", CAUGHT_UP, || {
        let mut clients = NODES.map(|node| nodes.client(node));
        for client in &mut clients {
            client.send(&encode(&["QUORATE", "DIGEST"])).ok()?;
        }
        let mut seen: BTreeMap<_, Vec<i64>> = BTreeMap::new();
        for client in &mut clients {
            let Ok(Reply::Array(rows)) = client.receive() else {
                return None;
            };
            for row in rows {
                let Reply::Array(row) = row else { panic!("{row:?}") };
                seen.entry((row[0].text()?, row[1].number()?))
                    .or_default()
                    .push(row[2].number()?);
            }
        }
        for ((group, index), digests) in seen {
            assert!(
                digests.iter().all(|digest| *digest == digests[0]),
                "{group} differs at {index}: {digests:?}"
            );
            if digests.len() == NODES.len() {
                open.remove(&group);
            }
        }
        open.is_empty().then_some(())
    });
}

#[test]
fn a_node_serves_its_clients_while_it_walks_over_its_keys_for_a_digest() {
    let mut nodes = Nodes::prepare(|config| config);
    let env = &mut nodes.launches.entry(1).or_default().env;
    env.push(("FAILPOINTS".into(), "digest-walks=pause".into()));
    nodes.start_all();
    let (mut waiting, mut client) = (nodes.client(1), nodes.client(1));
    waiting.send(&encode(&["QUORATE", "DIGEST"])).expect("it is up");
    // A transaction needs the coordinator, whose walk comes first.
    let keys = nodes.key_per_shard("k");
    for _ in 0..20 {
        assert!(
            client
                .call(&["MSET", &keys[0], "1", &keys[1], "1"])
                .expect("it answers")
                .is_ok()
        );
    }
    waiting.wait_for(Duration::from_millis(1)).expect("it is open");
    assert!(waiting.receive().is_err(), "the walk is still under way");
}

fn start(broken: u64) -> Nodes {
    let mut nodes = Nodes::prepare(|config| config.replace("# digest_ms = 5000", "digest_ms = 300"));
    assert_eq!(nodes.config.timeouts.digest_ms, 300);
    let lossy = Launch {
        env: vec![("FAILPOINTS".into(), "apply-loses-writes=return(lost:)".into())],
        ..Launch::default()
    };
    nodes.launches.insert(broken, lossy);
    nodes.start_all();
    nodes
}

/// Returns a shard that the broken node leads, or doesn't lead, and a key on it that the node will lose.
fn key_for(nodes: &Nodes, broken: u64, leads: bool) -> (String, String) {
    eventually("a shard led as wanted", ELECTION, || {
        let keys = nodes.key_per_shard("lost:");
        let mut shards = (0..).zip(keys).map(|(n, key)| (format!("shard-{n}"), key));
        shards.find(|(shard, _)| {
            let leader = nodes.leader(broken, shard);
            leader.is_some_and(|leader| (leader == broken) == leads)
        })
    })
}

fn set(client: &mut Client, key: &str, value: &str) -> Option<()> {
    client.call(&["SET", key, value]).ok()?.is_ok().then_some(())
}

fn assert_the_broken_node_stops(broken: u64, leads: bool) {
    let mut nodes = start(broken);
    let gateway = broken % 3 + 1;
    let (shard, key) = key_for(&nodes, broken, leads);
    let mut client = nodes.client(gateway);
    // A leader that loses the write loses its reply, too.
    let reply = client.call(&["SET", &key, "kept"]).expect("the cluster is up");
    assert!(leads || reply.is_ok(), "{reply:?}");

    let status = nodes.wait_end(broken, NOTICED);
    assert!(!status.success(), "node {broken} ended with {status}");
    let said = nodes.said(broken);
    let why = said.lines().rev().find(|line| line.starts_with("quorate: node"));
    let why = why.expect("the log says why the node ended").to_string();
    println!("{why}");
    assert!(
        why.contains(&shard) && why.contains("differs from the others at index "),
        "{why}"
    );

    eventually("the others have leaders", ELECTION, || {
        set(&mut client, &key, "again").and_then(|()| set(&mut client, "after", "1"))
    });
    assert_eq!(
        client.call(&["GET", &key]).ok(),
        Some(Reply::Bulk(b"again".into()))
    );
    for node in NODES.into_iter().filter(|&node| node != broken) {
        assert!(nodes.try_end(node).is_none(), "node {node} continues");
    }

    // Only the node's memory was wrong: after a restart it equals the others.
    nodes.launches.clear();
    nodes.start_node(broken);
    assert_equal(&nodes);
}

#[test]
fn a_follower_that_has_lost_a_write_stops() {
    allow_elections();
    assert_the_broken_node_stops(2, false);
}

#[test]
fn a_leader_that_has_lost_a_write_stops() {
    allow_elections();
    assert_the_broken_node_stops(1, true);
}

/// A leader logs a digest only after a change.
#[test]
fn an_idle_cluster_logs_no_digests() {
    let nodes = Nodes::start(|config| config.replace("# digest_ms = 5000", "digest_ms = 100"));
    let mut client = nodes.client(1);
    assert!(set(&mut client, "a", "1").is_some());
    let logged = |nodes: &Nodes| -> Option<Vec<u64>> {
        let status = nodes.status(1)?;
        let groups = status["groups"].as_array()?.iter();
        groups.map(|group| group["last_log"].as_u64()).collect()
    };
    // No new entry for a second, in which ten digests would be due.
    let mut still = (Vec::new(), test_support::wait::now());
    eventually("the logs stop growing", NOTICED, || {
        let now = logged(&nodes)?;
        if now != still.0 {
            still = (now, test_support::wait::now());
        }
        (still.1.elapsed() > Duration::from_secs(1)).then_some(())
    });
}
