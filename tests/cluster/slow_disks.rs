//! Clusters on slow disks: transactions hold their locks for long, and a node with a stalled disk must not get leaders.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use crate::cluster::bank::StopAtEnd;
use crate::cluster::users::{call, ok};
use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::{Launch, NODES, Nodes, READY};
use test_support::wait::{eventually, within};
use test_support::wire::{Reply, words};

/// From its next start on, the node does this before each sync.
fn slow_down(nodes: &mut Nodes, node: u64, action: &str) {
    let env = vec![("FAILPOINTS".into(), format!("journal-sync={action}"))];
    nodes.launches.insert(
        node,
        Launch {
            env,
            ..Launch::default()
        },
    );
}

/// Starts a cluster of two shards, all of whose disks are slow.
fn start() -> Nodes {
    let mut nodes = Nodes::prepare(|text| text.replace("\nshards = 4\n", "\nshards = 2\n"));
    for node in NODES {
        slow_down(&mut nodes, node, "sleep(60)");
    }
    nodes.start_all();
    nodes
}

/// 64 readers would time out if they took their locks one after another.
const READERS: usize = 64;

fn written_keys(nodes: &Nodes) -> Vec<String> {
    let keys = (0..4).flat_map(|n| nodes.key_per_shard(&format!("written{n}")));
    keys.collect()
}

/// Runs `meanwhile` beside clients at node 1 that write, and others whose `read` therefore has to take locks. Returns the errors that
/// the readers have got. The flag tells `meanwhile` whether there are any.
fn beside_reads(
    nodes: &mut Nodes,
    read: &[&str],
    meanwhile: impl FnOnce(&mut Nodes, &AtomicBool),
) -> Vec<String> {
    let (stop, has_failed, reads) = (
        &AtomicBool::new(false),
        &AtomicBool::new(false),
        &AtomicUsize::new(0),
    );
    let connect = || {
        let mut client = nodes.client(1);
        client.wait_for(5 * READY).expect("it is open");
        client
    };
    let (writers, readers) = (written_keys(nodes), [(); READERS].map(|()| connect()));
    let writers: Vec<_> = writers.into_iter().map(|key| (connect(), key)).collect();
    thread::scope(|scope| {
        let end = StopAtEnd(stop);
        for (mut client, key) in writers {
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    client.call(&["INCR", &key]).expect("the node answers");
                }
            });
        }
        let readers = readers.map(|mut client| {
            let mut errors = Vec::new();
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    if let Reply::Error(why) = client.call(read).expect("the node answers") {
                        errors.push(why);
                        has_failed.store(true, Ordering::Relaxed);
                    }
                    reads.fetch_add(1, Ordering::Relaxed);
                }
                errors
            })
        });
        eventually("the readers are under way", READY, || {
            (reads.load(Ordering::Relaxed) > READERS).then_some(())
        });
        meanwhile(nodes, has_failed);
        drop(end);
        readers.map(|reader| reader.join().expect("it ends")).concat()
    })
}

fn slots_of_first_shard(nodes: &Nodes) -> Option<u64> {
    let rows: serde_json::Value = serde_json::from_str(&admin(nodes, 1, "/shards").1).ok()?;
    rows[0]["slots"].as_u64()
}

#[test]
fn slots_move_beside_transactions_on_all_keys() {
    let errors = beside_reads(&mut start(), &["DBSIZE"], |nodes, _| {
        // One move might be lucky, and find a moment without a transaction.
        for _ in 0..3 {
            let before = slots_of_first_shard(nodes).expect("the cluster is up");
            let moving = call(&mut nodes.client(1), "QUORATE SHARDS MOVE 1 0 1");
            assert!(!matches!(moving, Reply::Error(_)), "{moving:?}");
            eventually("the slot has moved", 2 * READY, || {
                slots_of_first_shard(nodes).filter(|&now| now > before)
            });
        }
    });
    assert_eq!(errors, Vec::<String>::new());
}

#[test]
fn many_reads_of_the_same_busy_keys_do_not_time_out() {
    let mut nodes = start();
    let keys = written_keys(&nodes);
    let read: Vec<&str> = ["MGET"]
        .into_iter()
        .chain(keys.iter().map(String::as_str))
        .collect();
    let errors = beside_reads(&mut nodes, &read, |nodes, _| {
        let mut client = nodes.client(1);
        client.wait_for(READY).expect("it is open");
        for _ in 0..10 {
            ok(&mut client, &format!("MSET {} 0 {} 0", keys[0], keys[1]));
        }
    });
    assert_eq!(errors, Vec::<String>::new());
}

#[test]
fn a_read_that_takes_locks_has_no_unknown_outcome_when_the_quorum_is_lost() {
    allow_elections();
    let errors = beside_reads(&mut start(), &["DBSIZE"], |nodes, has_failed| {
        nodes.kill(2);
        nodes.kill(3);
        eventually("a read has failed", 5 * READY, || {
            has_failed.load(Ordering::Relaxed).then_some(())
        });
    });
    assert!(
        errors.iter().all(|why| why.starts_with("CLUSTERDOWN")),
        "{errors:?}"
    );
}

/// Whether a node names node 3 to operators, and no longer to clients of Sentinel.
fn tells_of_stall(nodes: &Nodes, asked: u64) -> bool {
    let has = |route: &str, text: &str| admin(nodes, asked, route).1.contains(text);
    let sentinel = |sub: &str| call(&mut nodes.client(asked), &format!("SENTINEL {sub} mymaster"));
    let port = Some(nodes.address(3).port().to_string());
    has(
        "/metrics",
        r#"quorate_node_sick{sick_node="3",cause="disk_stalled"} 1"#,
    ) && has("/status", r#""drained":true"#)
        && has("/console/data", r#""headline":"Node 3 is sick"#)
        && matches!(sentinel("GET-MASTER-ADDR-BY-NAME"), Reply::Array(address) if address[1].text() != port)
        && matches!(sentinel("REPLICAS"), Reply::Array(all) if all.len() == 1)
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_stalled_disk_is_reported_and_its_node_gets_no_leader() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text.replace("leaders = \"spread\"", "leaders = \"near\""));
    slow_down(&mut nodes, 3, "150*off->pause");
    nodes.start_all();
    let mut client = nodes.client(1);
    eventually("node 3 is unready, and names its disk", 2 * READY, || {
        ok(&mut client, "SET k v");
        let (code, text) = admin(&nodes, 3, "/health/ready");
        (code == 503 && text.contains("a stalled disk")).then_some(())
    });
    for probe in ["/health/live", "/health/started"] {
        assert_eq!(admin(&nodes, 3, probe).0, 200, "{probe}");
    }
    for asked in [1, 3] {
        eventually("operators and clients are told", READY, || {
            tells_of_stall(&nodes, asked).then_some(())
        });
    }
    assert!(
        !admin(&nodes, 3, "/metrics")
            .1
            .contains("quorate_disk_stalled_seconds 0")
    );
    let transfers = || {
        let said = nodes.said(1) + &nodes.said(2);
        said.matches(" to=3 preferred=").count()
    };
    let (before, mut client) = (transfers(), nodes.client(3));
    let writes: Vec<_> = (0..200).map(|n| words(&["SET", &n.to_string(), "v"])).collect();
    // Leaders follow such writes within 6 s.
    let transferred = within(Duration::from_secs(8), || {
        client.pipeline(&writes).expect("the node answers");
        (transfers() > before).then_some(())
    });
    assert_eq!(transferred, None);
}
