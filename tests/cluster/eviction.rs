//! A full memory: keys go as the policy says, the same on all replicas, whichever node they were read at; without a policy what
//! needs more is refused, whole transactions as wholes; a killed leader changes nothing of it.

use std::time::Duration;

use serde_json::Value;

use crate::cluster::digests::assert_equal;
use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

pub(super) const LIMIT: u64 = 4 << 20;
/// What may be under way beyond the limit: one entry a shard.
const SLACK: u64 = 1 << 20;
/// A value's bytes; a key costs about 1.1 KiB with it, so some 3,700 fit.
pub(super) const VALUE: usize = 1 << 10;
pub(super) const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// Until a leader is there again.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn start(policy: &str) -> Nodes {
    let limits = format!("maxmemory = {LIMIT}\nmaxmemory_policy = \"{policy}\"");
    Nodes::start(|config| config.replace("# maxmemory = 0", &limits))
}

fn error(text: &str) -> Reply {
    Reply::Error(text.into())
}

pub(super) fn memory(nodes: &Nodes, node: u64) -> Value {
    nodes.status(node).expect("the node tells its status")["memory"].clone()
}

pub(super) fn number(value: &Value, field: &str) -> u64 {
    value[field].as_u64().expect("a number")
}

pub(super) fn fill(client: &mut Client, name: &str, keys: std::ops::Range<usize>) -> Vec<Reply> {
    let value = "v".repeat(VALUE);
    let mut replies = Vec::new();
    let all: Vec<usize> = keys.collect();
    for some in all.chunks(64) {
        let sets: Vec<Vec<String>> = some
            .iter()
            .map(|n| vec!["SET".into(), format!("{name}{n}"), value.clone()])
            .collect();
        replies.extend(client.pipeline(&sets).expect("the cluster is up"));
    }
    replies
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn the_least_recently_used_go_wherever_they_were_read() {
    let nodes = start("allkeys-lru");
    let mut clients = NODES.map(|node| nodes.client(node));
    fill(&mut clients[0], "hot", 0..300);
    fill(&mut clients[0], "cold", 0..2000);
    // Times of use are told apart by the second.
    eventually("keys that were not asked for for some seconds", TIMEOUT, || {
        let idle = clients[0].call(&["OBJECT", "IDLETIME", "cold1999"]).ok()?;
        idle.number().filter(|idle| *idle >= 2)
    });
    let (mut worst, mut least, mut gone) = (0, LIMIT, 0);
    for round in 0..60 {
        // Each is read at one node alone, which leads its shard or not.
        for (n, client) in (0..300).zip([0, 1, 2].into_iter().cycle()) {
            let read = clients[client]
                .call(&["GET", &format!("hot{n}")])
                .expect("an answer");
            if read == Reply::Nil {
                gone += 1;
                fill(&mut clients[client], "hot", n..n + 1);
            }
        }
        let sets = fill(&mut clients[round % 3], "new", round * 100..(round + 1) * 100);
        assert!(sets.iter().all(Reply::is_ok), "{sets:?}");
        let used = NODES.map(|node| number(&memory(&nodes, node), "used"));
        worst = worst.max(used.into_iter().max().unwrap_or(0));
        assert!(worst <= LIMIT + SLACK, "{used:?} bytes are used of {LIMIT}");
        if round > 40 {
            least = least.min(used.into_iter().min().unwrap_or(0));
        }
    }
    // If a leader hears too late where a key was read, on a busy machine, it may evict it.
    assert!(gone < 180, "{gone} of 18,000 reads of hot keys found nothing");
    let memory = memory(&nodes, 1);
    let evicted = number(&memory, "evicted");
    println!("{evicted} keys evicted, {worst} bytes at the most");
    assert!(
        evicted > 3000,
        "8,300 were written, fewer than 4,000 fit: {memory}"
    );
    assert!(
        least > LIMIT / 10 * 9,
        "{least} bytes are used at the least of {LIMIT}: more goes than has to"
    );
    let is_there = |client: &mut Client, name: &str, n: usize| {
        let there = client
            .call(&["EXISTS", &format!("{name}{n}")])
            .expect("an answer");
        there.number() == Some(1)
    };
    let cold = (0..2000)
        .filter(|n| is_there(&mut clients[1], "cold", *n))
        .count();
    assert!(
        cold < 200,
        "{cold} of 2,000 that nobody has asked for are still there"
    );
    let idle = clients[2]
        .call(&["OBJECT", "IDLETIME", "hot7"])
        .expect("an answer");
    assert!(idle.number().is_some_and(|idle| idle < 30), "{idle:?}");
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn small_keys_by_the_thousand_are_bounded_too() {
    let nodes = start("allkeys-random");
    let mut clients = NODES.map(|node| nodes.client(node));
    let mut worst = 0;
    for round in 0..130 {
        let sets: Vec<Vec<String>> = if round % 2 == 0 {
            let set = |n| vec!["SET".into(), format!("k{round}:{n}"), "x".into()];
            (0..1000).map(set).collect()
        } else {
            // In one entry of one shard, whose keys take three times what the command has.
            let pairs = (0..2000).flat_map(|n| [format!("{{x}}{round}:{n}"), "x".into()]);
            vec![std::iter::once("MSET".to_string()).chain(pairs).collect()]
        };
        let replies = clients[round % 3].pipeline(&sets).expect("the cluster is up");
        assert!(replies.iter().all(Reply::is_ok), "round {round}: {replies:?}");
        let used = NODES.map(|node| number(&memory(&nodes, node), "used"));
        worst = worst.max(used.into_iter().max().unwrap_or(0));
    }
    let memory = memory(&nodes, 1);
    println!("{memory}, {worst} bytes at the most");
    assert!(worst <= LIMIT + SLACK / 16, "{worst} bytes are used of {LIMIT}");
    assert!(number(&memory, "evicted") > 20_000, "{memory}");
    // Each node may have made room for its last entries, and its headroom.
    assert!(number(&memory, "used") > LIMIT / 20 * 17, "{memory}");
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn without_a_policy_what_needs_more_is_refused_until_there_is_room() {
    let nodes = start("noeviction");
    let mut client = nodes.client(2);
    let replies = fill(&mut client, "k", 0..6000);
    let refused = replies.iter().filter(|reply| !reply.is_ok()).collect::<Vec<_>>();
    assert!(
        refused.len() > 1500 && refused.len() < 3500,
        "{} of 6,000",
        refused.len()
    );
    assert!(
        refused.iter().all(|reply| **reply == error(OOM)),
        "{:?}",
        refused[0]
    );
    let call = |client: &mut Client, request: &[&str]| client.call(request).expect("an answer");
    // Both shares or none; and reading, deleting, popping go on.
    let there = |client: &mut Client, key: &str| call(client, &["EXISTS", key]).number();
    let keys = nodes.key_per_shard("over:");
    let mset = call(
        &mut client,
        &["MSET", &keys[0], "1", &keys[1], "1", &keys[2], "1"],
    );
    assert_eq!(mset, error(OOM));
    call(&mut client, &["MULTI"]);
    call(&mut client, &["DEL", "k0"]);
    call(&mut client, &["SET", &keys[1], "1"]);
    let exec = call(&mut client, &["EXEC"]);
    assert_eq!(
        exec,
        error(&format!("EXECABORT Transaction discarded because of: {OOM}"))
    );
    assert_eq!(there(&mut client, "k0"), Some(1), "nothing of it has happened");
    assert!(keys.iter().all(|key| there(&mut client, key) == Some(0)));
    for n in 0..1500 {
        assert!(call(&mut client, &["DEL", &format!("k{n}")]).number().is_some());
    }
    let set = call(&mut client, &["SET", &keys[0], "1"]);
    assert!(set.is_ok(), "there is room again: {set:?}");
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn only_keys_that_expire_go_and_when_there_are_none_it_is_refused() {
    allow_elections();
    let mut nodes = start("volatile-ttl");
    let mut client = nodes.client(1);
    assert!(fill(&mut client, "lasting", 0..2000).iter().all(Reply::is_ok));
    let value = "v".repeat(VALUE);
    for n in 0..1000 {
        let key = format!("passing{n}");
        let set = client.call(&["SET", &key, &value, "EX", &(10_000 + n).to_string()]);
        assert!(set.expect("an answer").is_ok());
    }
    let refused = |replies: Vec<Reply>| replies.iter().filter(|reply| !reply.is_ok()).count();
    assert_eq!(refused(fill(&mut client, "more", 0..1000)), 0);
    let left = |client: &mut Client| {
        let there = |n: &u32| {
            let there = client.call(&["EXISTS", &format!("passing{n}")]);
            there.expect("an answer").number() == Some(1)
        };
        (0..1000).filter(there).collect::<Vec<u32>>()
    };
    let some = left(&mut client);
    assert!(some.len() < 900, "{} of 1,000", some.len());
    let middle = some.iter().filter(|n| **n < 500).count() * 2;
    assert!(
        middle < some.len(),
        "those that expire soonest go first: {some:?}"
    );
    // The leader of a shard dies, and the next one keeps to the limit as well.
    let leader = nodes.confirmed_leader(2, "shard-0");
    nodes.kill(leader);
    let other = NODES
        .into_iter()
        .find(|node| *node != leader)
        .expect("three nodes");
    let mut client = nodes.client(other);
    eventually("leaders", TIMEOUT, || {
        let set = client
            .call(&["MSET", "a", "1", "b", "1", "c", "1", "d", "1", "e", "1"])
            .ok()?;
        set.is_ok().then_some(())
    });
    let refused = refused(fill(&mut client, "yet", 0..3000));
    assert!(
        refused > 1000,
        "all that expires is gone, so {refused} of 3,000 were refused"
    );
    assert_eq!(left(&mut client), Vec::<u32>::new());
    let used = number(&memory(&nodes, other), "used");
    assert!(used <= LIMIT + SLACK, "{used} bytes are used of {LIMIT}");
    let lasting = (0..2000).filter(|n| {
        let there = client.call(&["EXISTS", &format!("lasting{n}")]);
        there.expect("an answer").number() == Some(1)
    });
    assert_eq!(lasting.count(), 2000);
    nodes.start_node(leader);
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn operators_are_told_of_refused_writes_when_no_key_expires_and_the_policy_evicts_only_such() {
    let nodes = start("volatile-lru");
    let mut client = nodes.client(1);
    assert!(fill(&mut client, "lasting", 0..5000).contains(&error(OOM)));
    // Far below what is used, so that all nodes are full however the last entries have fallen.
    assert!(
        client
            .call(&["CONFIG", "SET", "maxmemory", "1mb"])
            .expect("an answer")
            .is_ok()
    );
    eventually("the node says that it refuses writes", TIMEOUT, || {
        (memory(&nodes, 1)["refuses"] == true).then_some(())
    });
    for (route, part) in [
        ("/health/ready", "The memory of node 1 is full"),
        ("/metrics", "\nquorate_memory_refuses_writes 1\n"),
        ("/console/data", "The memory of node 1 is full"),
    ] {
        let (_, body) = admin(&nodes, 1, route);
        assert!(body.contains(part), "{route}: {body}");
    }
    assert!(
        client
            .call(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"])
            .expect("an answer")
            .is_ok()
    );
    assert_eq!(memory(&nodes, 1)["refuses"], false);
}

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("an answer")
}

/// How many of the keys that [`fill`] has written exist. Asking is no use of them.
fn count(client: &mut Client, name: &str, keys: std::ops::Range<usize>) -> i64 {
    let exists: Vec<String> = std::iter::once("EXISTS".into())
        .chain(keys.map(|n| format!("{name}{n}")))
        .collect();
    let reply = client.pipeline(&[exists]).expect("an answer");
    reply[0].number().expect("a number")
}

fn wait_until_idle(client: &mut Client, key: &str, seconds: i64) {
    eventually("a key that was not used for some seconds", TIMEOUT, || {
        call(client, &["OBJECT", "IDLETIME", key])
            .number()
            .filter(|idle| *idle >= seconds)
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_busy_key_grows_at_the_expense_of_unused_keys_on_all_shards() {
    for policy in ["allkeys-lru", "volatile-lru", "allkeys-s3fifo"] {
        let nodes = start(policy);
        let mut client = nodes.client(2);
        let value = "v".repeat(VALUE);
        // None of them is on the busy key's shard.
        let shards = nodes.key_per_shard("tag");
        let sets = (0..3000).map(|n| {
            [
                "SET",
                &format!("{{{}}}{n}", shards[1 + n % 3]),
                &value,
                "EX",
                "1000",
            ]
            .map(String::from)
            .to_vec()
        });
        assert!(
            client
                .pipeline(&sets.collect::<Vec<_>>())
                .expect("answers")
                .iter()
                .all(Reply::is_ok)
        );
        wait_until_idle(&mut client, &format!("{{{}}}2999", shards[3]), 1);
        let push = [&["RPUSH", &shards[0]][..], &[&value[..]; 50]].concat();
        for round in 1..=60 {
            assert_eq!(call(&mut client, &push).number(), Some(round * 50), "{policy}");
        }
        let used = number(&memory(&nodes, 2), "used");
        assert!(
            (LIMIT / 10 * 9..LIMIT + SLACK / 8).contains(&used),
            "{policy}: {used} bytes"
        );
        assert_equal(&nodes);
    }
}

#[test]
fn writes_go_on_while_a_lowered_limit_is_reached_and_a_value_above_the_limit_is_not_refused() {
    let nodes = start("allkeys-lrm");
    let mut client = nodes.client(1);
    assert!(fill(&mut client, "old", 0..3000).iter().all(Reply::is_ok));
    assert!(call(&mut client, &["CONFIG", "SET", "maxmemory", "1mb"]).is_ok());
    assert!(fill(&mut client, "new", 0..200).iter().all(Reply::is_ok));
    let settled = || {
        let is_below = |node| number(&memory(&nodes, node), "used") <= 1 << 20;
        NODES.into_iter().all(is_below).then_some(())
    };
    eventually("the new limit holds", TIMEOUT, settled);
    let used = number(&memory(&nodes, 1), "used");
    assert!(used > 850_000, "{used} bytes are left");
    assert!(call(&mut client, &["SET", "large", &"v".repeat(2 << 20)]).is_ok());
    eventually("the limit holds again", TIMEOUT, settled);
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn keys_that_were_read_at_a_node_that_is_gone_stay_after_a_restart_of_the_others() {
    allow_elections();
    let mut nodes = start("allkeys-lru");
    let mut client = nodes.client(3);
    fill(&mut client, "hot", 0..300);
    fill(&mut client, "cold", 0..2700);
    // Reads are reported only if the last use is some seconds ago.
    wait_until_idle(&mut client, "cold2699", 4);
    for n in 0..300 {
        assert!(matches!(
            call(&mut client, &["GET", &format!("hot{n}")]),
            Reply::Bulk(_)
        ));
    }
    // A report is sent every second.
    wait_until_idle(&mut client, "hot299", 4);
    nodes.kill_all();
    for node in [1, 2] {
        nodes.launch(node, None);
    }
    for node in [1, 2] {
        nodes.wait_ready(node);
    }
    let mut client = nodes.client(1);
    eventually("all keys", TIMEOUT, || {
        (call(&mut client, &["DBSIZE"]).number() == Some(3000)).then_some(())
    });
    assert!(fill(&mut client, "new", 0..2000).iter().all(Reply::is_ok));
    let (hot, cold) = (
        count(&mut client, "hot", 0..300),
        count(&mut client, "cold", 0..2700),
    );
    assert!(
        hot > 285 && cold < 1500,
        "{hot} of 300 hot keys are left, and {cold} of 2,700 cold ones"
    );
}
