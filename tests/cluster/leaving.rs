//! A node that is stopped by SIGTERM, as service managers do it, leaves its work to the others: clients that reconnect see no error, and
//! writes through other nodes don't wait for an election.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::cluster::bank::StopAtEnd;
use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::{eventually, now};
use test_support::wire::{Client, Reply, encode};

/// Kubernetes kills a process 30 s after SIGTERM.
const ENDS: Duration = Duration::from_secs(25);
/// An election begins after `election_min_ms` at the earliest, so no write may take as long.
const ELECTION: Duration = Duration::from_secs(4);

/// What the clients of a round share.
#[derive(Default)]
struct Round {
    over: AtomicBool,
    /// Confirmed increments of all clients.
    confirmed: AtomicU64,
}

impl Round {
    /// Waits until clients have got so many more confirmations.
    fn go_on(&self, count: u64) {
        let before = self.confirmed.load(Ordering::Relaxed);
        eventually("writes are confirmed", ENDS, || {
            (self.confirmed.load(Ordering::Relaxed) >= before + count).then_some(())
        });
    }
}

/// Increments a key, and connects to the same node again whenever the connection is closed. Returns how many connections broke, and the
/// longest time that a confirmed increment took.
fn count(nodes: &Nodes, node: u64, key: &str, round: &Round) -> (u32, Duration) {
    let (mut broken, mut longest) = (0, Duration::ZERO);
    let mut client: Option<Client> = None;
    while !round.over.load(Ordering::Relaxed) {
        let Some(open) = &mut client else {
            // Refused while the node is down.
            client = Client::open(nodes.address(node)).ok();
            thread::sleep(Duration::from_millis(5));
            continue;
        };
        let begun = now();
        match open.call(&["INCR", key]) {
            Ok(Reply::Int(_)) => {
                round.confirmed.fetch_add(1, Ordering::Relaxed);
                longest = longest.max(begun.elapsed());
            }
            Ok(other) => panic!("{key} through node {node}: {other:?}"),
            Err(_) => {
                broken += 1;
                client = None;
            }
        }
    }
    (broken, longest)
}

/// Sends SIGTERM.
fn terminate(nodes: &Nodes, node: u64) {
    let kill = format!("kill {}", nodes.pid(node));
    let sent = Command::new("sh").args(["-c", &kill]).status();
    assert!(sent.expect("sh can be run").success(), "{kill}");
}

#[test]
fn a_rolling_restart_closes_connections_and_does_no_more() {
    allow_elections();
    // Elections take so long that a busy test machine can't be mistaken for one.
    let mut nodes = Nodes::start(|text| {
        let text = text.replace("# heartbeat_ms = 100", "heartbeat_ms = 500");
        let text = text.replace("# election_min_ms = 400", "election_min_ms = 4000");
        text.replace("# election_max_ms = 800", "election_max_ms = 5000")
    });
    let keys = nodes.key_per_shard("count");
    for node in NODES {
        // Clients of the node that restarts, and of another one, each for all shards.
        let through = [node, node % 3 + 1];
        let round = Round::default();
        let clients = thread::scope(|scope| {
            let _end = StopAtEnd(&round.over);
            let (at, round) = (&nodes, &round);
            let client = |(through, key): (u64, &String)| {
                let key = format!("{key}:{through}");
                (through, scope.spawn(move || count(at, through, &key, round)))
            };
            let all = through
                .into_iter()
                .flat_map(|through| keys.iter().map(move |key| (through, key)));
            let counting: Vec<_> = all.map(client).collect();
            round.go_on(100);
            terminate(at, node);
            eventually("the node has closed its port", ENDS, || {
                Client::open(at.address(node)).is_err().then_some(())
            });
            round.go_on(100);
            round.over.store(true, Ordering::Relaxed);
            let joined = counting.into_iter().map(|(through, counting)| {
                (through, counting.join().expect("no error but closed connections"))
            });
            joined.collect::<Vec<_>>()
        });
        let ended = nodes.wait_end(node, ENDS);
        assert_eq!(ended.code(), Some(0), "{}", nodes.said(node));
        for (through, (broken, longest)) in clients {
            assert!(
                longest < ELECTION,
                "a write through node {through} took {longest:?}"
            );
            let most = u32::from(through == node);
            assert!(
                broken <= most,
                "{broken} connections of node {through} broke when node {node} stopped"
            );
        }
        nodes.start_node(node);
    }
}

#[test]
fn the_other_nodes_stay_ready_when_one_stops() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    for node in NODES {
        terminate(&nodes, node);
        let (code, text) = eventually("another node misses it", ENDS, || {
            Some(admin(&nodes, node % 3 + 1, "/health/ready"))
                .filter(|(_, text)| text.contains("No answer from"))
        });
        assert_eq!(code, 200, "{text}");
        nodes.wait_end(node, ENDS);
        nodes.start_node(node);
        eventually("it has caught up", ENDS, || {
            (admin(&nodes, node, "/health/next").0 == 200).then_some(())
        });
    }
}

#[test]
fn a_stopping_node_answers_running_commands_and_is_not_ready() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let config = nodes.config_file().to_str().expect("a plain name").to_owned();
    let healthy = |check: &str| quorate(&["health", check, "--config", &config, "--node", "2"]).code;
    assert_eq!(["live", "started"].map(&healthy), [Some(0); 2]);
    for check in ["ready", "next"] {
        eventually(check, ENDS, || healthy(check).filter(|&code| code == 0));
    }
    // Only two other replicas can have the write, so this waits until its time is over.
    let (mut waits, mut blocked, mut idle) = (nodes.client(2), nodes.client(2), nodes.client(2));
    assert!(waits.call(&["SET", "k", "v"]).expect("the node is up").is_ok());
    waits.send(&encode(&["WAIT", "5", "4000"])).expect("sent");
    blocked.send(&encode(&["BLPOP", "none", "0"])).expect("sent");
    eventually("both wait", ENDS, || {
        let listed = idle.call(&["CLIENT", "LIST"]).expect("the node is up").text()?;
        (listed.contains("cmd=wait") && listed.contains(" flags=b ")).then_some(())
    });
    terminate(&nodes, 2);
    for client in [&mut idle, &mut blocked] {
        client
            .receive()
            .expect_err("the connection is closed without a word");
    }
    assert_eq!(
        admin(&nodes, 2, "/health/ready"),
        (503, "the node is stopping\n".into())
    );
    assert_eq!((healthy("ready"), healthy("live")), (Some(1), Some(0)));
    let reply = waits.receive().expect("a running command is answered");
    assert!(matches!(reply, Reply::Int(have) if have < 5), "{reply:?}");
    waits.receive().expect_err("then its connection is closed");
    assert_eq!(nodes.wait_end(2, ENDS).code(), Some(0), "{}", nodes.said(2));
    assert_eq!((healthy("live"), healthy("fine")), (Some(1), Some(2)));
}
