//! What one Redis does for all its clients at once holds for the clients of all nodes.

use quorate::base::GroupId;

use super::{pipe, say};
use test_support::elections::allow_elections;
use test_support::nodes::failing::start_with_failing_leader;
use test_support::nodes::{Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Reply, encode};

#[test]
fn a_subscriber_that_has_missed_a_message_is_disconnected() {
    allow_elections();
    miss_a_message(|_| {});
}

#[test]
fn a_subscriber_that_has_missed_a_message_is_disconnected_although_the_sender_has_restarted() {
    allow_elections();
    miss_a_message(|nodes| {
        nodes.signal(1, "TERM");
        nodes.wait_end(1, READY);
        nodes.launch(1, None);
    });
}

/// Node 3 is paused while node 1 publishes, and until `meanwhile` returns.
fn miss_a_message(meanwhile: impl Fn(&mut Nodes)) {
    let mut nodes = Nodes::start(|config| config);
    let [mut publisher, mut missing, mut idle] = [1, 3, 3].map(|node| nodes.client(node));
    say(&mut missing, "SUBSCRIBE news");
    say(&mut idle, "SUBSCRIBE other");
    nodes.signal(3, "STOP");
    let is_cut_off = || {
        say(&mut publisher, "INFO quorate")
            .text()?
            .contains("connected_nodes:1")
            .then_some(())
    };
    eventually("the link has ended", READY, is_cut_off);
    assert_eq!(say(&mut publisher, "PUBLISH news lost"), Reply::Int(0));
    meanwhile(&mut nodes);
    nodes.signal(3, "CONT");
    let end = missing.receive().err();
    assert_eq!(
        end.map(|error| error.kind()),
        Some(std::io::ErrorKind::UnexpectedEof)
    );
    let mut publisher = nodes.client(2);
    let one = Reply::Array(vec![Reply::Bulk("other".into()), Reply::Int(1)]);
    let is_there = || (say(&mut publisher, "PUBSUB NUMSUB other") == one).then_some(());
    eventually("the other subscriber is still there", READY, is_there);
}

#[test]
fn subscribers_are_disconnected_if_a_leader_dies_between_a_commit_and_its_messages() {
    allow_elections();
    let mut nodes = Nodes::prepare(|config| config);
    let leader = start_with_failing_leader(&mut nodes, GroupId::Shard(0), "shard-publishes");
    let (key, other) = (nodes.key_per_shard("k").remove(0), leader % 3 + 1);
    let mut writer = nodes.client(leader);
    assert!(say(&mut writer, "CONFIG SET notify-keyspace-events E$").is_ok());
    let subscriptions = [
        "SUBSCRIBE news",
        "SUBSCRIBE __keyevent@0__:set",
        "PSUBSCRIBE __key*",
        "SUBSCRIBE other",
    ];
    let [news, event, events, mut unaffected] = subscriptions.map(|request| {
        let mut subscriber = nodes.client(other);
        say(&mut subscriber, request);
        subscriber
    });
    let script = "redis.call('set', KEYS[1], 'new') redis.call('publish', 'news', 'lost')";
    assert!(
        writer.call(&["EVAL", script, "1", &key]).is_err(),
        "the leader dies"
    );
    for mut subscriber in [news, event, events] {
        let end = subscriber.receive().err().map(|error| error.kind());
        assert_eq!(end, Some(std::io::ErrorKind::UnexpectedEof));
    }
    let mut client = nodes.client(other);
    assert_eq!(
        say(&mut client, &format!("GET {key}")).text().as_deref(),
        Some("new")
    );
    assert_eq!(say(&mut client, "PUBLISH other heard"), Reply::Int(1));
    assert!(unaffected.receive().is_ok());
}

#[test]
fn subscribers_of_events_stay_connected_while_other_nodes_restart_gracefully() {
    allow_elections();
    let mut nodes = Nodes::start(|config| config);
    let (mut writer, mut subscriber) = (nodes.client(1), nodes.client(1));
    assert!(say(&mut writer, "CONFIG SET notify-keyspace-events E$").is_ok());
    say(&mut subscriber, "SUBSCRIBE __keyevent@0__:set");
    let keys = nodes.key_per_shard("k");
    let mut write_and_hear = || {
        for key in &keys {
            assert!(say(&mut writer, &format!("SET {key} 1")).is_ok());
            let heard = subscriber.receive().expect("it is still connected");
            assert!(
                matches!(&heard, Reply::Array(parts) if parts[2].text().as_ref() == Some(key)),
                "{heard:?}"
            );
        }
    };
    for node in [2, 3] {
        write_and_hear();
        nodes.signal(node, "TERM");
        nodes.wait_end(node, READY);
        nodes.launch(node, None);
        nodes.wait_ready(node);
    }
    write_and_hear();
}

#[test]
fn client_pause_holds_the_writes_of_all_nodes() {
    let nodes = Nodes::start(|config| config);
    let (mut operator, mut writer) = (nodes.client(1), nodes.client(2));
    assert!(say(&mut operator, "CLIENT PAUSE 600000 WRITE").is_ok());
    writer
        .send(&[encode(&["PING"]), encode(&["SET", "k", "1"])].concat())
        .expect("it is sent");
    writer.receive().expect("the node has the requests");
    assert_eq!(say(&mut operator, "GET k"), Reply::Nil);
    assert!(say(&mut nodes.client(3), "CLIENT UNPAUSE").is_ok());
    assert!(writer.receive().expect("it answers").is_ok());
}

#[test]
fn no_call_of_a_function_commits_after_its_library_is_gone() {
    const LIBRARY: &str = "#!lua name=slow
        redis.register_function('push', function(keys) for i = 1, 1e8 do end return redis.call('RPUSH', keys[1], 1) end)";
    let nodes = Nodes::start(|config| config);
    let (mut operator, mut caller, mut beside) =
        (nodes.client(1), nodes.client_for_slow_scripts(2), nodes.client(2));
    operator.call(&["FUNCTION", "LOAD", LIBRARY]).expect("it answers");
    caller
        .send(&encode(&["FCALL", "push", "1", "jobs"]))
        .expect("it is sent");
    let has_begun = || {
        // A call reads the libraries again when it turns out to be long, which takes some milliseconds.
        let Reply::Array(stats) = say(&mut beside, "FUNCTION STATS") else {
            return None;
        };
        let is_long =
            matches!(&stats[1], Reply::Array(call) if call.last().and_then(Reply::number) > Some(150));
        (is_long || say(&mut beside, "LLEN jobs") == Reply::Int(1)).then_some(())
    };
    eventually("the call runs", READY, has_begun);
    let seen = pipe(&mut operator, "FUNCTION FLUSH; LLEN jobs").remove(1);
    caller.receive().expect("it answers");
    assert_eq!(say(&mut operator, "LLEN jobs"), seen);
}
