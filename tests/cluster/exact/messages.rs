//! Messages and keyspace events follow commits (P15), and nodes know who subscribes where.

use std::collections::BTreeMap;
use std::thread::scope;

use super::{assert_error, pipe, say};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

/// Counts in KEYS[1], also writes the other keys, and publishes ARGV[1].
const COUNT: &str = "for i = 2, #KEYS do redis.call('set', KEYS[i], 1) end
    local n = redis.call('incr', KEYS[1]) redis.call('publish', 'c', ARGV[1]) return n";

/// The channel and the text of the next message.
fn hear(subscriber: &mut Client) -> (String, String) {
    let message = subscriber.receive().expect("a message");
    let Reply::Array(parts) = &message else {
        panic!("{message:?} is no message");
    };
    let text = |back: usize| parts[parts.len() - back].text().expect("a text");
    (text(2), text(1))
}

/// Counts in `counter` and publishes `tag` in one of four ways. Returns the count.
fn count(client: &mut Client, way: usize, (counter, other): (&str, &str), tag: &str) -> i64 {
    let reply = match way % 4 {
        0 => pipe(client, &format!("MULTI; INCR {counter}; PUBLISH c {tag}; EXEC")).pop(),
        1 => pipe(
            client,
            &format!("MULTI; PUBLISH c {tag}; SET {other} 1; INCR {counter}; EXEC"),
        )
        .pop(),
        2 => client.call(&["EVAL", COUNT, "1", counter, tag]).ok(),
        _ => client.call(&["EVAL", COUNT, "2", counter, other, tag]).ok(),
    };
    match reply {
        Some(Reply::Int(count)) => count,
        Some(Reply::Array(replies)) => replies[if replies.len() == 2 { 0 } else { 2 }]
            .number()
            .expect("a count"),
        other => panic!("{other:?} is no count"),
    }
}

#[test]
fn messages_of_transactions_on_one_key_arrive_in_commit_order() {
    const RUNS: usize = 40;
    let nodes = Nodes::start(|config| config);
    let keys = nodes.key_per_shard("k");
    let mut subscribers = NODES.map(|node| nodes.client(node));
    for subscriber in &mut subscribers {
        say(subscriber, "SUBSCRIBE c");
    }
    let work = |worker: usize| {
        let (mut client, keys) = (nodes.client(NODES[worker % 3]), &keys);
        move || {
            let run = |n: usize| {
                let tag = format!("{worker}:{n}");
                let count = count(&mut client, worker + n, (&keys[1], &keys[[0, 2, 3][n % 3]]), &tag);
                (tag, count)
            };
            (0..RUNS).map(run).collect::<Vec<_>>()
        }
    };
    let counts: BTreeMap<String, i64> = scope(|scope| {
        let workers: Vec<_> = (0..6).map(|worker| scope.spawn(work(worker))).collect();
        let counts = workers.into_iter().map(|worker| worker.join().expect("it works"));
        counts.flatten().collect()
    });
    for subscriber in &mut subscribers {
        let heard: Vec<i64> = counts.iter().map(|_| counts[&hear(subscriber).1]).collect();
        assert!(heard.is_sorted_by(|a, b| a < b), "{heard:?}");
    }
}

/// Each shard has the events of its own keys, but nothing may come between those of a transaction and the next one on any of its keys.
#[test]
fn all_events_of_a_transaction_come_before_those_of_the_next_on_one_of_its_keys() {
    const RUNS: usize = 60;
    let nodes = Nodes::start(|config| config);
    let keys = nodes.key_per_shard("k");
    let mut subscriber = nodes.client(2);
    say(&mut subscriber, "CONFIG SET notify-keyspace-events E$");
    say(&mut subscriber, "PSUBSCRIBE __keyevent@0__:*");
    scope(|scope| {
        for (node, line) in [
            (1, format!("MSET {} 1 {} 1", keys[0], keys[1])),
            (2, format!("INCR {}", keys[0])),
            (3, format!("INCR {}", keys[1])),
        ] {
            let mut client = nodes.client(node);
            scope.spawn(move || (0..RUNS).for_each(|_| drop(say(&mut client, &line))));
        }
    });
    let mut sets = 0;
    for _ in 0..4 * RUNS {
        let (channel, key) = hear(&mut subscriber);
        if channel.ends_with(":set") {
            sets += 1;
        } else {
            assert!(
                sets % 2 == 0,
                "INCR {key} came between the two events of an MSET, after {sets} of those"
            );
        }
    }
}

#[test]
fn events_and_messages_of_one_connection_arrive_in_its_order() {
    let nodes = Nodes::start(|config| config);
    let keys = nodes.key_per_shard("k");
    let (mut client, mut subscriber) = (nodes.client(1), nodes.client(3));
    say(&mut client, "CONFIG SET notify-keyspace-events K$");
    say(&mut subscriber, "PSUBSCRIBE *");
    // Large values are committed in another form than small ones.
    say(&mut client, &format!("SET large {}", "x".repeat(2000)));
    hear(&mut subscriber);
    let script = "redis.call('publish', 'c', 1) redis.call('append', 'large', 1) \
                  redis.call('publish', 'd', 1) redis.call('set', KEYS[1], 1)";
    for key in keys.iter().cycle().take(20) {
        pipe(
            &mut client,
            &format!("MSET {key} 1 large{key} 1; PUBLISH a 1; SET {key} 1; PUBLISH b 1"),
        );
        client
            .call(&["EVAL", script, "1", key])
            .expect("the node answers");
        let mut heard: Vec<String> = (0..9)
            .map(|_| hear(&mut subscriber).0.replace("__keyspace@0__:", ""))
            .collect();
        heard[..2].sort();
        assert_eq!(
            heard,
            [key, &format!("large{key}"), "a", key, "b", "c", "large", "d", key]
        );
    }
}

#[test]
fn a_message_waits_only_for_nodes_with_subscribers() {
    allow_elections();
    let mut nodes = Nodes::start(|config| config);
    let [mut publisher, mut subscriber, mut gone] = NODES.map(|node| nodes.client(node));
    pipe(&mut gone, "SUBSCRIBE news; UNSUBSCRIBE news");
    say(&mut subscriber, "SUBSCRIBE news");
    let sent = |client: &mut Client| {
        let info = say(client, "INFO quorate").text().expect("a text");
        let count = info
            .lines()
            .find_map(|line| line.strip_prefix("pubsub_forwarded:"));
        count.expect("a count").parse::<u64>().expect("a number")
    };
    let forwarded = |publisher: &mut Client, channel: &str, subscribers| {
        let before = sent(publisher);
        assert_eq!(
            say(publisher, &format!("PUBLISH {channel} 1")),
            Reply::Int(subscribers)
        );
        sent(publisher) - before
    };
    // In a new cluster, nodes get all messages for a moment.
    let is_known = || (forwarded(&mut publisher, "other", 0) == 0).then_some(());
    eventually("the nodes have announced their subscriptions", READY, is_known);
    assert_eq!(forwarded(&mut publisher, "news", 1), 1);
    // A node that has restarted learns of the subscriptions that began without it.
    nodes.kill(1);
    say(&mut gone, "PSUBSCRIBE n*");
    nodes.start_node(1);
    let script = ["EVAL", "return redis.call('publish', 'news', 2)", "0"];
    assert_eq!(nodes.client(1).call(&script).ok(), Some(Reply::Int(2)));
    assert_eq!(hear(&mut gone), ("news".into(), "2".into()));
}

#[test]
fn a_transaction_that_is_sent_again_under_its_number_publishes_once() {
    let nodes = Nodes::start(|config| config);
    let mut subscriber = nodes.client(2);
    say(&mut subscriber, "SUBSCRIBE c");
    for node in NODES {
        pipe(
            &mut nodes.client(node),
            "QUORATE ONCE abc 1 1; MULTI; INCR n; PUBLISH c once; EXEC",
        );
        pipe(
            &mut nodes.client(node),
            "QUORATE ONCE abc 2 1; MULTI; PUBLISH c alone; EXEC",
        );
    }
    say(&mut nodes.client(1), "PUBLISH c last");
    assert_eq!(
        [(); 3].map(|()| hear(&mut subscriber).1),
        ["once", "alone", "last"]
    );
}

#[test]
fn a_subscriber_gets_each_message_that_has_counted_it_and_no_longer_counts_when_it_has_left() {
    let nodes = Nodes::start(|config| config);
    let (mut subscriber, mut publisher) = (nodes.client(1), nodes.client(2));
    let count = ["EVAL", "return redis.call('publish', 'c', 'x')", "0"];
    // The busy script keeps the connection from sending what is queued for it.
    let busy = encode(&[
        "EVAL",
        "while redis.call('pubsub', 'numsub', 'go')[2] == 0 do end",
        "0",
    ]);
    say(&mut subscriber, "HELLO 3");
    for (node, leave) in [(2, "UNSUBSCRIBE"), (3, "RESET")] {
        say(&mut subscriber, "SUBSCRIBE c");
        subscriber
            .send(&[busy.clone(), encode(&[leave])].concat())
            .expect("the node is up");
        assert_eq!(say(&mut publisher, "PUBLISH c counted"), Reply::Int(1));
        let mut go = nodes.client(node);
        say(&mut go, "SUBSCRIBE go");
        let replies = [(); 3].map(|()| format!("{:?}", subscriber.receive().expect("a reply")));
        assert!(
            replies[..2]
                .iter()
                .any(|reply| reply.contains(&format!("{:?}", b"counted"))),
            "{replies:?}"
        );
        assert_eq!(publisher.call(&count).ok(), Some(Reply::Int(0)));
        say(&mut go, "UNSUBSCRIBE go");
    }
    let refused = pipe(&mut subscriber, "MULTI; SUBSCRIBE c; SET a 1; EXEC");
    assert_error(&refused[3], "EXECABORT");
}
