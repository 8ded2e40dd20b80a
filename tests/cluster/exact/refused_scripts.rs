//! A script that ends with an error that Redis would not give has no effect (P13).

use super::{assert_error, pipe, request, say};
use test_support::nodes::{Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

/// Changes a small value and a large one, creates a key, and publishes.
const WRITES: &str = "redis.call('INCR', 'n') redis.call('RPUSH', 'list', 'x') redis.call('SET', 'new', 1) \
    redis.call('PUBLISH', 'news', 'written')";
const LOST: &str = "redis.call('LOCKCHECK', 'lock', 1)";

fn eval(end: &str) -> Vec<String> {
    words(&["EVAL", &format!("{WRITES} {end}"), "0"])
}

fn send(client: &mut Client, requests: &[Vec<String>]) -> Vec<Reply> {
    client.pipeline(requests).expect("the node answers")
}

/// Returns how often `n` was counted and `list` extended since the last call, and whether `new` was created.
fn take_writes(client: &mut Client) -> [i64; 3] {
    let replies = pipe(client, "INCRBY n 0; LLEN list; DEL new; DEL n; LTRIM list 0 499");
    let number = |at: usize| replies[at].number().expect("a number");
    [number(0), number(1) - 500, number(2)]
}

fn end_alone(client: &mut Client) {
    for (end, error) in [
        (LOST, "LOCKLOST"),
        ("return redis.pcall('LOCKCHECK', 'lock', 1)", "LOCKLOST"),
        (
            "error(select(2, pcall(redis.call, 'LOCKCHECK', 'lock', 1)))",
            "LOCKLOST",
        ),
        (
            "redis.pcall('LOCKCHECK', 'lock', 1) return redis.error_reply('LOCKLOST mine')",
            "LOCKLOST",
        ),
        ("redis.call('LOCKCHECK', 'lock', 'nil')", "not an integer"),
        ("redis.call('XACKCHECK', 'jobs', 'g', 'c', '1-0')", "NOTPENDING"),
        (
            "redis.call('LOCKRENEW', 'plain', 'me', 1000)",
            "a lock can't be taken",
        ),
        (
            "redis.pcall('SELECT', 9999) redis.call('GET', 'n')",
            "has no database",
        ),
        (
            "redis.call('FLUSHDB') redis.call('LOCKCHECK', 'lock', 1)",
            "LOCKLOST",
        ),
    ] {
        assert_error(&send(client, &[eval(end)])[0], error);
        assert_eq!(take_writes(client), [0; 3], "{end}");
    }
    let library = format!("#!lua name=l\nredis.register_function('f', function() {WRITES} {LOST} end)");
    send(client, &[words(&["FUNCTION", "LOAD", &library])]);
    assert_error(&say(client, "FCALL f 0"), "LOCKLOST");
    assert_eq!(take_writes(client), [0; 3]);
}

fn end_among_others(client: &mut Client) {
    let others = [request("INCR n"), request("RPUSH list y")];
    let queue = [&others[..], &[eval(LOST)], &others, &[eval(LOST)]].concat();
    let Reply::Array(replies) = client.multi(&queue).expect("the node answers") else {
        panic!("the transaction has not committed");
    };
    assert_error(&replies[2], "LOCKLOST");
    assert_eq!(replies[3..5], [2, 502].map(Reply::Int));
    assert_eq!(take_writes(client), [2, 2, 0]);

    let counts = words(&[
        "EVAL",
        "redis.call('RPUSH', 'list', 1) return redis.call('INCR', 'n')",
        "0",
    ]);
    let replies = send(client, &vec![[counts, eval(LOST)]; 20].concat());
    for (pair, n) in replies.chunks(2).zip(1..) {
        assert_eq!(pair[0], Reply::Int(n));
        assert_error(&pair[1], "LOCKLOST");
    }
    assert_eq!(take_writes(client), [20, 20, 0]);
}

#[test]
fn a_script_keeps_its_writes_only_after_errors_that_redis_has_too() {
    let nodes = Nodes::start(|config| config);
    let (mut client, mut subscriber) = (nodes.client(1), nodes.client(2));
    eventually("the cluster follows the newest rules", READY, || {
        let reply = say(&mut client, "XACKCHECK jobs g c 1-0");
        matches!(reply, Reply::Error(why) if why.starts_with("NOTPENDING")).then_some(())
    });
    say(&mut client, &format!("RPUSH list{}", " element".repeat(500)));
    say(&mut client, "SET plain me");
    say(&mut subscriber, "SUBSCRIBE news");
    end_alone(&mut client);
    end_among_others(&mut client);
    say(&mut client, "PUBLISH news first");
    let first = ["message", "news", "first"].map(|word| Reply::Bulk(word.into()));
    assert_eq!(subscriber.receive().ok(), Some(Reply::Array(first.into())));

    for end in [
        "redis.pcall('LOCKCHECK', 'lock', 1) return 1",
        "redis.pcall('LOCKCHECK', 'lock', 1) redis.call('INCR', 'list')",
        "return redis.error_reply('LOCKLOST made up')",
    ] {
        send(&mut client, &[eval(end)]);
        assert_eq!(take_writes(&mut client), [1; 3], "{end}");
    }
}
