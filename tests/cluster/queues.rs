//! Queues over several shards: acknowledgements as conditions, delayed entries and dead letters, also after a leader has died.

use crate::cluster::blocking::{answer, waiting};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wire::{Client, Reply, words};

fn call(client: &mut Client, request: &str) -> Reply {
    let request: Vec<&str> = request.split(' ').collect();
    client.call(&request).expect("the node is up")
}

/// All strings in a reply, in order.
fn texts(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(texts).collect(),
        other => other.text().into_iter().collect(),
    }
}

/// Sends a transaction, and returns the reply to `EXEC`.
fn exec(client: &mut Client, lines: &[&str]) -> Reply {
    let split = |line: &&str| words(&line.split(' ').collect::<Vec<_>>());
    let requests: Vec<_> = lines.iter().chain(&["EXEC"]).map(split).collect();
    let mut replies = client.pipeline(&requests).expect("the node is up");
    replies.pop().expect("EXEC is answered")
}

#[test]
fn only_the_consumer_that_has_an_entry_writes() {
    let nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("queue");
    let (queue, done) = (&keys[0], &keys[1]);
    let mut client = nodes.client(1);
    call(&mut client, &format!("XGROUP CREATE {queue} g 0 MKSTREAM"));
    let (plain, scripted) = (
        format!("INCR {done}"),
        format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {done}"),
    );
    for (id, (open, work)) in (1..).zip([("MULTI", &plain), ("MULTI STRICT", &plain), ("MULTI", &scripted)]) {
        call(&mut client, &format!("XADD {queue} {id} f v"));
        call(&mut client, &format!("XREADGROUP GROUP g ann STREAMS {queue} >"));
        call(&mut client, &format!("XCLAIM {queue} g bob 0 {id}"));
        let [late, right] = ["ann", "bob"].map(|name| format!("XACKCHECK {queue} g {name} {id}"));
        let refused = exec(&mut client, &[open, work, &right, &late]);
        assert!(
            matches!(&refused, Reply::Error(why) if why.starts_with("NOTPENDING ") && why.contains("'ann'")),
            "{open}: {refused:?}"
        );
        let twice = exec(&mut client, &[open, work, &right, work, &right]);
        assert!(
            matches!(&twice, Reply::Error(why) if why.starts_with("NOTPENDING ")),
            "{twice:?}"
        );
        let replies = vec![Reply::Int(id), Reply::Simple("OK".into())];
        assert_eq!(exec(&mut client, &[open, work, &right]), Reply::Array(replies));
        assert!(matches!(
            exec(&mut client, &[open, work, &right]),
            Reply::Error(_)
        ));
    }
    assert_eq!(texts(&call(&mut client, &format!("GET {done}"))), ["3"]);
}

#[test]
fn a_delayed_entry_arrives_after_a_failover_and_ends_as_a_dead_letter_on_another_shard() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("queue");
    let (queue, dead) = (keys[0].as_str(), keys[1].as_str());
    let leader = nodes.confirmed_leader(1, "shard-0");
    let other = NODES
        .into_iter()
        .find(|node| *node != leader)
        .expect("another node");
    let mut client = nodes.client(other);
    call(&mut client, &format!("XGROUP CREATE {queue} g 0 MKSTREAM"));
    call(
        &mut client,
        &format!("XDEADLETTER {queue} g TO {dead} MAXDELIVERIES 1"),
    );
    let Reply::Int(due) = call(&mut client, &format!("XDELAY {queue} AFTER 2000 f v")) else {
        panic!("the entry is not delayed");
    };
    assert_eq!(call(&mut client, &format!("XLEN {queue}")), Reply::Int(0));
    nodes.kill(leader);
    let read = [
        "XREADGROUP",
        "GROUP",
        "g",
        "ann",
        "BLOCK",
        "0",
        "STREAMS",
        queue,
        ">",
    ];
    let entry = texts(&answer(&mut waiting(&nodes, other, &read)));
    assert_eq!(entry[2..], ["f", "v"]);
    let id = entry[1].as_str();
    let added: i64 = id.trim_end_matches("-0").parse().expect("an id");
    assert!(added >= due, "{id} is due at {due}");
    let mut reader = waiting(&nodes, other, &["XREAD", "BLOCK", "0", "STREAMS", dead, "0"]);
    assert_eq!(
        call(&mut client, &format!("XCLAIM {queue} g bob 0 {id}")),
        Reply::Array(Vec::new())
    );
    let letter = [
        "f",
        "v",
        "dead-stream",
        queue,
        "dead-id",
        id,
        "dead-group",
        "g",
        "dead-deliveries",
        "1",
    ];
    assert_eq!(texts(&answer(&mut reader))[2..], letter);
    assert_eq!(call(&mut client, &format!("XACK {queue} g {id}")), Reply::Int(0));
    for key in [queue, dead] {
        assert_eq!(call(&mut client, &format!("XLEN {key}")), Reply::Int(1));
    }
}

#[test]
fn a_pause_of_the_clients_holds_delayed_entries_back() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    call(&mut client, "XDELAY jobs AFTER 1000 f v");
    call(&mut client, "CLIENT PAUSE 60000 WRITE");
    let early = call(&mut client, "XREAD BLOCK 1500 STREAMS jobs 0");
    assert_eq!(early, Reply::NilArray);
    call(&mut client, "CLIENT UNPAUSE");
    assert!(texts(&call(&mut client, "XREAD BLOCK 20000 STREAMS jobs 0")).contains(&"v".into()));
}
