//! The commands of a pipeline take effect in their order, whatever their shards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate::base::limits::KEY_BYTES_MAX;

use super::{assert_error, pipe, request, say, with_short_timeouts};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wire::{Reply, encode};

const ROUNDS: i64 = 150;

fn numbers(replies: &[Reply]) -> Vec<i64> {
    let number = |reply: &Reply| reply.number().unwrap_or_else(|| panic!("{reply:?} is no number"));
    replies.iter().map(number).collect()
}

/// A writer counts up in each key, from the first to the last. So whoever reads from the last to the first sees numbers that don't fall.
#[test]
fn no_reader_sees_a_later_write_without_the_earlier_ones() {
    let nodes = Nodes::start(|config| config);
    for (count, writes_at_once, reads_at_once) in [
        (2, true, false),
        (4, true, false),
        (4, false, true),
        (4, true, true),
    ] {
        let keys = &nodes.key_per_shard(&format!("k-{count}-{writes_at_once}-{reads_at_once}-"))[..count];
        let run = |client: &mut _, lines: &[String], at_once: bool| -> Vec<Reply> {
            if at_once {
                return pipe(client, &lines.join("; "));
            }
            lines.iter().map(|line| say(client, line)).collect()
        };
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            for node in [2, 3] {
                let (mut reader, done) = (nodes.client(node), &done);
                let reads: Vec<String> = keys.iter().rev().map(|key| format!("GET {key}")).collect();
                scope.spawn(move || {
                    while !done.load(Ordering::Relaxed) {
                        let seen = numbers(&run(&mut reader, &reads, reads_at_once));
                        assert!(seen.is_sorted(), "{reads:?} gave {seen:?}");
                    }
                });
            }
            let mut writer = nodes.client(1);
            let writes: Vec<String> = keys.iter().map(|key| format!("INCR {key}")).collect();
            let counted: Vec<_> = (0..ROUNDS)
                .map(|_| run(&mut writer, &writes, writes_at_once))
                .collect();
            done.store(true, Ordering::Relaxed);
            assert_eq!(counted.last(), Some(&vec![Reply::Int(ROUNDS); count]));
        });
    }
}

#[test]
fn an_error_of_one_command_leaves_the_others_alone() {
    let nodes = Nodes::start(|config| config);
    let ([a, b, c, d], mut client) = (&nodes.key_per_shard("k")[..], nodes.client(1)) else {
        panic!("four shards");
    };
    for order in ["ORDERED", "UNORDERED"] {
        assert!(say(&mut client, &format!("QUORATE PIPELINE {order}")).is_ok());
        let lines = format!(
            "DEL {a} {b} {c} {d}; SET {a} x; RPUSH {b} 1 2; INCR {a}; LPOP {b}; INCR {c}; GET {c}; APPEND {d} yz"
        );
        let replies = pipe(&mut client, &lines);
        assert_error(&replies[3], "not an integer");
        assert_eq!(numbers(&replies[4..]), [1, 1, 1, 2]);
    }
    assert_error(
        &say(&mut client, "QUORATE PIPELINE SOMETIMES"),
        "ORDERED or UNORDERED",
    );
}

/// Fails if the values pass through the logs, as the replies of a transaction do.
#[test]
fn large_values_that_a_pipeline_reads_between_its_writes_are_not_logged() {
    let nodes = Nodes::start(|config| config);
    let (keys, mut client) = (nodes.key_per_shard("k"), nodes.client(1));
    let mut lines = Vec::new();
    for key in &keys {
        say(&mut client, &format!("SETRANGE {key} 1000000 x"));
        lines.push(format!("GET {key}; EXPIRE {key} 1000"));
    }
    let committed = || {
        let (_, page) = test_support::admin_port::admin(&nodes, 1, "/metrics");
        let counts =
            |line: &&str| line.starts_with("quorate_transactions_total") && line.contains("committed");
        page.lines()
            .find(counts)
            .expect("it counts transactions")
            .to_owned()
    };
    let before = committed();
    let replies = pipe(&mut client, &lines.join("; "));
    assert!(
        replies
            .chunks(2)
            .all(|pair| matches!(pair, [Reply::Bulk(_), Reply::Int(1)]))
    );
    assert_eq!(committed(), before);
    pipe(&mut client, &lines.join("; ").replace("GET", "STRLEN"));
    assert_ne!(committed(), before, "with short replies it is one transaction");
}

#[test]
fn writes_behind_a_failed_command_are_refused_until_the_client_can_know() {
    allow_elections();
    let mut nodes = with_short_timeouts();
    let keys = nodes.key_per_shard("k");
    let mut client = nodes.client(1);
    assert!(say(&mut client, &format!("SET {} held", keys[1])).is_ok());
    for node in [2, 3] {
        nodes.kill(node);
    }
    // A `GET` would share a transaction with the writes, whose outcome is unknown if the node hasn't noticed the loss yet.
    let lines = format!(
        "KEYS *; DEL {0}; PUBLISH news x; MULTI; DEL {0}; EXEC; BLPOP queue 0; PING",
        keys[1]
    );
    let requests: Vec<u8> = lines
        .split("; ")
        .flat_map(|line| encode(&request(line)))
        .collect();
    client.send(&requests).expect("it is sent");
    let replies: Vec<Reply> = (0..8).map(|_| client.receive().expect("it answers")).collect();
    for node in [2, 3] {
        nodes.launch(node, None);
    }
    assert_error(&replies[0], "CLUSTERDOWN");
    for at in [1, 2, 5, 6] {
        assert_error(&replies[at], "earlier command in the same pipeline failed");
    }
    assert_eq!(replies[7], Reply::Simple("PONG".into()));
    assert_eq!(say(&mut client, "PUBLISH news x"), Reply::Int(0));
    let held = || say(&mut client, &format!("GET {}", keys[1])).text();
    assert_eq!(
        test_support::wait::eventually("the cluster serves", test_support::nodes::READY, held),
        "held"
    );
}

/// Like a connection that many tasks share, it always has requests under way.
#[test]
fn a_busy_connection_writes_again_as_soon_as_it_has_the_error() {
    const AHEAD: usize = 50;
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    let read = encode(&request(&format!("MGET {}", nodes.key_per_shard("k").join(" "))));
    let failing = encode(&["SET", &"k".repeat(KEY_BYTES_MAX + 1), "x"]);
    // The large command is a burst of its own, so the reads are left when its error is ready.
    client
        .send(&[failing, read.repeat(AHEAD)].concat())
        .expect("it is sent");
    assert_error(&client.receive().expect("it answers"), "exceeds");
    for _ in 0..2 * AHEAD {
        client.send(&encode(&["SET", "k", "1"])).expect("it is sent");
        let reply = client.receive().expect("it answers");
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}
