//! Transactions and messages that share a commit with the rest of their pipeline reply and take effect as they would one by one.

use quorate::base::limits::KEY_BYTES_MAX;

use super::{assert_error, pipe, say};
use test_support::nodes::Nodes;
use test_support::wire::Reply;

#[test]
fn transactions_in_a_pipeline_reply_as_they_do_one_by_one() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    let on_one_shard = ["{k}a", "{k}b", "{k}c"].map(String::from).to_vec();
    for keys in [nodes.key_per_shard("k"), on_one_shard] {
        let (a, b, text) = (&keys[0], &keys[1], &keys[2]);
        let around = format!("MULTI; INCR {a}; INCR {b}; EXEC; INCR {b}; PUBLISH c m");
        let script = format!("EVAL return(redis.call('incr',KEYS[1])) 1 {a}");
        for queue in [
            format!("INCR {a}; GET {b}; EXEC"),
            format!("INCR {a}; INCR {text}; INCR {b}; EXEC"),
            format!("GET {a}; LLEN {text}; EXEC"),
            format!("INCR {a}; SET {b} 1 NONSENSE; EXEC"),
            format!("INCR {a}; GET; EXEC"),
            format!("INCR {a}; PING; EXEC"),
            format!("INCR {a}; DISCARD; EXEC"),
            format!("PUBLISH c m; {script}; EXEC"),
            format!("{script}; INCR {text}; EXEC"),
            "BLPOP {k}none 0; EXEC".to_owned(),
            "EXEC".to_owned(),
        ] {
            for begin in [
                "MULTI".to_owned(),
                "MULTI STRICT".to_owned(),
                format!("WATCH {a}; INCR {a}; MULTI"),
            ] {
                let lines =
                    format!("MSET {a} 0 {b} 0 {text} x; {around}; {begin}; {queue}; {around}; MGET {a} {b}");
                let apart: Vec<Reply> = lines.split("; ").map(|line| say(&mut client, line)).collect();
                assert_eq!(pipe(&mut client, &lines), apart, "{lines}");
            }
        }
        let reads = format!("MULTI STRICT; GET {a}; LLEN {text}; EXEC");
        let replies = pipe(&mut client, &format!("{reads}; {reads}; {reads}"));
        for transaction in replies.chunks(4) {
            assert_error(&transaction[3], "rolled back because of command 2 ('llen')");
        }
    }
}

#[test]
fn messages_between_writes_are_counted_and_arrive_in_order() {
    let nodes = Nodes::start(|config| config);
    let (keys, mut client, mut subscriber) = (nodes.key_per_shard("k"), nodes.client(1), nodes.client(2));
    say(&mut subscriber, "SUBSCRIBE c");
    say(&mut client, "SET text x");
    for middle in ["GET text", "MULTI STRICT; PUBLISH c never; INCR text; EXEC"] {
        let mut lines = vec!["PUBLISH c 0".to_owned()];
        for (key, n) in keys.iter().rev().zip([1, 3, 5, 7]) {
            let next = n + 1;
            lines.push(format!("INCR {key}; PUBLISH c {n}; SPUBLISH c none; {middle}"));
            lines.push(format!("MULTI; INCR {key}; PUBLISH c {next}; EXEC"));
        }
        let lines = lines.join("; ") + "; PING; PUBLISH c 9";
        let replies = pipe(&mut client, &lines);
        assert_eq!(replies[2..4], [Reply::Int(1), Reply::Int(0)]);
        assert!(matches!(&replies[replies.len() - 3], Reply::Array(all) if all[1] == Reply::Int(1)));
        for n in 0..10 {
            let message = subscriber.receive().expect("a message arrives");
            assert!(
                matches!(&message, Reply::Array(parts) if parts[2].number() == Some(n)),
                "{message:?} is not {n}"
            );
        }
    }
}

#[test]
fn a_failure_in_a_queue_refuses_only_the_writes_behind_it() {
    let nodes = Nodes::start(|config| config);
    let (mut client, long) = (nodes.client(1), "k".repeat(KEY_BYTES_MAX + 1));
    let count = "MULTI; INCR n; EXEC";
    // The last part has to arrive at once, and the key is too long for that to be sure.
    let replies = pipe(&mut client, &format!("{count}; {count}; MULTI; SET {long} v"));
    assert_eq!(replies[5], Reply::Array(vec![Reply::Int(2)]));
    let replies = pipe(
        &mut client,
        &format!("EXEC; {count}; PUBLISH c m; MULTI; GET n; EXEC"),
    );
    assert_error(&replies[0], "because of previous errors");
    assert_error(
        &replies[3],
        "EXECABORT Transaction discarded because of: TRYAGAIN",
    );
    assert_error(&replies[4], "TRYAGAIN");
    assert!(matches!(&replies[7], Reply::Array(all) if all[0].number() == Some(2)));
}

#[test]
fn each_command_of_joined_transactions_is_counted_once() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    pipe(
        &mut client,
        &["MULTI; INCR a; INCR b; EXEC; PUBLISH c m"; 3].join("; "),
    );
    let Reply::Bulk(stats) = say(&mut client, "INFO commandstats") else {
        panic!("INFO replies a text");
    };
    let stats = String::from_utf8_lossy(&stats);
    for (name, calls) in [("multi", 3), ("incr", 6), ("exec", 3), ("publish", 3)] {
        assert!(
            stats.contains(&format!("cmdstat_{name}:calls={calls},")),
            "{name}: {stats}"
        );
    }
}
