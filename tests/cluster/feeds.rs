//! Change feeds as any Redis client sees them: their commands, access lists, backups, and a copy that follows through faults.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::load::with_short_timeouts;
use crate::cluster::resharding::spread;
use crate::in_process;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode, words};

const SOON: Duration = Duration::from_secs(60);

fn call(client: &mut Client, request: &str) -> Reply {
    let request: Vec<&str> = request.split(' ').collect();
    client.call(&request).expect("the node is up")
}

fn ok(client: &mut Client, request: &str) {
    let reply = call(client, request);
    assert!(!matches!(reply, Reply::Error(_)), "{request}: {reply:?}");
}

fn refused(client: &mut Client, request: &str, why: &str) {
    let reply = call(client, request);
    assert!(
        matches!(&reply, Reply::Error(text) if text.contains(why)),
        "{request}: {reply:?}"
    );
}

pub fn items(reply: &Reply) -> &[Reply] {
    match reply {
        Reply::Array(items) => items,
        Reply::NilArray => &[],
        other => panic!("not a list: {other:?}"),
    }
}

/// The entries in a reply to `XREAD`: their ids and changes.
fn entries(reply: &Reply) -> Vec<(String, Vec<Value>)> {
    let entry = |entry: &Reply| {
        let changes = items(&items(entry)[1])[1].text().expect("the changes are text");
        let id = items(entry)[0].text().expect("an id");
        (id, serde_json::from_str(&changes).expect("the changes are JSON"))
    };
    let streams = items(reply).iter();
    streams
        .flat_map(|stream| items(&items(stream)[1]))
        .map(entry)
        .collect()
}

/// Reads a feed until it has so many transactions after an id, which is moved on.
pub fn read(client: &mut Client, feed: &str, after: &mut String, count: usize) -> Vec<Vec<Value>> {
    let mut all = Vec::new();
    eventually("the changes", SOON, || {
        for (id, changes) in entries(&call(client, &format!("XREAD BLOCK 1000 STREAMS {feed} {after}"))) {
            *after = id;
            all.extend((!changes.is_empty()).then_some(changes));
        }
        (all.len() >= count).then_some(())
    });
    all
}

#[test]
fn each_transaction_of_concurrent_clients_and_pipelines_is_one_entry() {
    let nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("k");
    let mut client = nodes.client(1);
    ok(&mut client, "FEED CREATE changes PREFIX k");
    thread::scope(|scope| {
        for n in 0..6 {
            let (mut client, keys) = (nodes.client(NODES[n % 3]), &keys);
            let both = [0, 1].map(|at| words(&["INCR", &keys[at]]));
            let pipeline: Vec<_> = (0..20)
                .map(|at| words(&["INCR", &keys[at % keys.len()]]))
                .collect();
            scope.spawn(move || {
                for _ in 0..10 {
                    assert_eq!(items(&client.multi(&both).expect("the node is up")).len(), 2);
                }
                client.pipeline(&pipeline).expect("the node is up");
            });
        }
    });
    let all = read(&mut client, "changes", &mut "0".into(), 180);
    let sizes = [1, 2].map(|size| all.iter().filter(|changes| changes.len() == size).count());
    assert_eq!((all.len(), sizes), (180, [120, 60]));
    for key in &keys {
        let own = all.iter().flatten().filter(|change| change["key"] == **key);
        for (change, count) in own.zip(1..) {
            assert_eq!(
                change["args"],
                json!([format!("{count}")]),
                "{key} is out of order"
            );
        }
    }
}

#[test]
fn a_feed_is_created_once_shown_and_dropped() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    ok(&mut client, "SET taken 1");
    for (wrong, why) in [
        ("FEED CREATE taken", "BUSYKEY"),
        ("FEED CREATE f DB 16", "below 16"),
        ("FEED CREATE f MAXAGE soon", "MAXAGE"),
        ("FEED CREATE", "wrong number"),
        ("FEED MAKE f", "FEED HELP"),
    ] {
        refused(&mut client, wrong, why);
    }
    for _ in 0..2 {
        ok(&mut client, "QUORATE ONCE 5e55 1 1");
        ok(&mut client, "FEED CREATE f DB 1 MAXAGE 500");
    }
    let info = call(&mut nodes.client(2), "FEED INFO f");
    assert!(items(&info).contains(&Reply::Bulk("running".into())), "{info:?}");
    assert_eq!(items(&call(&mut client, "FEED LIST")).len(), 1);
    assert_eq!(
        call(&mut client, "ACL USERS"),
        Reply::Array(vec![Reply::Bulk("default".into())])
    );
    refused(&mut client, "XADD f * a b", "cannot change a feed");
    for command in ["SELECT 1", "SET changed 1", "SELECT 0"] {
        ok(&mut client, command);
    }
    eventually("old entries go", SOON, || {
        matches!(call(&mut client, "XREAD STREAMS f 0"), Reply::Error(_)).then_some(())
    });
    refused(&mut client, "XREAD STREAMS f 0", "FEEDGAP");
    let dropped = ["FEED DROP f", "FEED DROP f", "FEED DROP taken"].map(|drop| call(&mut client, drop));
    assert_eq!(dropped, [1, 0, 0].map(Reply::Int));
    assert_eq!(items(&call(&mut client, "FEED LIST")), []);
}

#[test]
fn a_feed_tells_no_user_of_keys_that_it_may_not_read() {
    let nodes = Nodes::start(|text| text);
    let (mut admin, mut ann) = (nodes.client(1), nodes.client(2));
    ok(&mut admin, "FEED CREATE app:all");
    ok(&mut admin, "ACL SETUSER ann on nopass ~app:* %W~log:* +@all");
    ok(&mut ann, "AUTH ann any");
    ok(&mut ann, "FEED CREATE app:own PREFIX app:orders");
    ok(&mut ann, "XREAD STREAMS app:own 0");
    for request in [
        "XREAD STREAMS app:all 0",
        "XRANGE app:all - +",
        "DUMP app:all",
        "COPY app:all app:mine",
        "RENAME app:all app:mine",
        "FEED CREATE app:more",
        "FEED CREATE app:more PREFIX app: log:",
        "FEED CREATE app:more PREFIX ap",
    ] {
        refused(&mut ann, request, "NOPERM");
    }
    refused(
        &mut ann,
        "EVAL return(redis.call('XRANGE','app:all','-','+')) 0",
        "can't access",
    );
    ok(&mut admin, "ACL SETUSER bob on nopass ~* +@stream +@write");
    let tried = call(&mut admin, "ACL DRYRUN bob FEED CREATE other");
    assert!(!tried.is_ok(), "only administrators create feeds");
    // She waits for a key that becomes a feed later.
    let request = encode(&["XREAD", "BLOCK", "0", "STREAMS", "app:later", "0"]);
    ann.send(&request).expect("the node is up");
    ok(&mut admin, "FEED CREATE app:later");
    let reply = ann.receive().expect("the node is up");
    assert!(
        matches!(&reply, Reply::Error(why) if why.starts_with("NOPERM")),
        "{reply:?}"
    );
}

/// Moves money between accounts until told to stop. Requests may fail.
fn transfer(nodes: &[std::net::SocketAddr], keys: &[String], done: &AtomicU64, stop: &AtomicBool) {
    for address in nodes.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        let Ok(mut client) = Client::open(*address) else {
            continue;
        };
        for _ in 0..50 {
            let n = usize::try_from(done.fetch_add(1, Ordering::Relaxed)).expect("a small number");
            let (from, to) = (&keys[n % keys.len()], &keys[n / 3 % keys.len()]);
            if client
                .multi(&[words(&["DECRBY", from, "3"]), words(&["INCRBY", to, "3"])])
                .is_err()
            {
                break;
            }
        }
    }
}

/// Loads an export into the copy, and returns its position in the feed.
fn load_export(nodes: &Nodes, copy: &mut BTreeMap<String, i64>) -> String {
    let folder = tempfile::TempDir::new().expect("a folder");
    let file = folder.path().join("all.rdb");
    let file = file.to_str().expect("a plain name");
    let ran = nodes.command(&["export", file]);
    let (_, position) = ran
        .out
        .split_once("feed changes (database 0) goes on after ")
        .expect("a position");
    let other = in_process::start(1, 1);
    let address = other.addrs()[0];
    let imported = test_support::nodes::members::quorate(&["import", file, "--addr", &address.to_string()]);
    assert_eq!(imported.code, Some(0), "{imported:?}");
    let mut client = Client::open(address).expect("it is up");
    for key in items(&call(&mut client, "KEYS *")).iter().filter_map(Reply::text) {
        let value = call(&mut client, &format!("GET {key}")).number();
        copy.insert(key, value.expect("only accounts are exported"));
    }
    position.trim().into()
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn an_export_and_the_feed_give_the_state_through_kills_and_resharding() {
    allow_elections();
    let mut nodes = Nodes::start(with_short_timeouts);
    let keys: Vec<String> = (0..40).map(|n| format!("account:{n}")).collect();
    ok(&mut nodes.client(1), "FEED CREATE changes");
    let (done, stop, addresses) = (AtomicU64::new(0), AtomicBool::new(false), nodes.addresses());
    let mut copy = BTreeMap::new();
    let work = || {
        let goal = done.load(Ordering::Relaxed) + 300;
        eventually("transfers", SOON, || {
            (done.load(Ordering::Relaxed) > goal).then_some(())
        });
    };
    let mut after = thread::scope(|scope| {
        let _stop = crate::cluster::bank::StopAtEnd(&stop);
        for _ in 0..3 {
            scope.spawn(|| transfer(&addresses, &keys, &done, &stop));
        }
        work();
        let position = load_export(&nodes, &mut copy);
        spread(&nodes, 7);
        for node in NODES {
            nodes.kill(node);
            work();
            nodes.start_node(node);
        }
        spread(&nodes, 2);
        position
    });
    let mut client = nodes.client(2);
    for node in NODES {
        nodes.wait_unprepared(node);
    }
    // A write of all accounts follows all others.
    let mut last: Vec<_> = keys.iter().map(|key| words(&["INCRBY", key, "0"])).collect();
    last.push(words(&["SET", "end", "0"]));
    let real = client.multi(&last).expect("the node is up");
    while !copy.contains_key("end") {
        for changes in read(&mut client, "changes", &mut after, 1) {
            for change in &changes {
                let value = change["args"][0].as_str().and_then(|value| value.parse().ok());
                copy.insert(
                    change["key"].as_str().expect("a key").into(),
                    value.expect("a number"),
                );
            }
            assert_eq!(copy.values().sum::<i64>(), 0, "after {changes:?}");
        }
    }
    let copied: Vec<Reply> = keys.iter().map(|key| Reply::Int(copy[key])).collect();
    assert_eq!(copied, items(&real)[..keys.len()]);
}

#[test]
fn a_feed_goes_on_if_shards_restart_before_the_first_coordinator() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("replication = 3", "replication = 1"));
    let (keys, late) = (
        nodes.key_per_shard("k"),
        nodes.confirmed_leader(1, "coordinator-0"),
    );
    let is_late = |shard: &usize| nodes.confirmed_leader(1, &format!("shard-{shard}")) == late;
    let feed = nodes.key_per_shard("feed")[(0..4).find(is_late).expect("each node has a shard")].clone();
    let mut after = "0".to_string();
    let mut write_and_read = |nodes: &Nodes| {
        let mut client = nodes.client(1);
        for key in &keys {
            ok(&mut client, &format!("INCR {key}"));
        }
        assert_eq!(read(&mut client, &feed, &mut after, keys.len()).len(), keys.len());
    };
    ok(&mut nodes.client(1), &format!("FEED CREATE {feed}"));
    write_and_read(&nodes);
    nodes.kill_all();
    // These lead their shards without having heard the rules in the cluster map, and must not take the feed for dropped.
    let early = NODES.into_iter().filter(|&node| node != late);
    for node in early.clone() {
        let log = (
            "QUORATE_LOG".into(),
            "quorate_cluster::control_plane::feeds=debug".into(),
        );
        nodes.launches.entry(node).or_default().env.push(log);
        nodes.launch(node, None);
    }
    for node in early {
        eventually("the node asks in vain whether the feed exists", SOON, || {
            nodes.said(node).contains("cannot clean up").then_some(())
        });
    }
    nodes.start_node(late);
    for node in NODES {
        nodes.wait_ready(node);
    }
    write_and_read(&nodes);
}

#[test]
fn a_transaction_that_flushes_or_swaps_databases_still_sees_a_feed_and_leaves_it() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    ok(&mut client, "FEED CREATE changes");
    let mut exec = |commands: &str| {
        for command in ["MULTI"].into_iter().chain(commands.split("; ")) {
            ok(&mut client, command);
        }
        let replies = items(&call(&mut client, "EXEC")).to_vec();
        ok(&mut client, "SELECT 0");
        (replies, call(&mut client, "FEED INFO changes") != Reply::Nil)
    };
    let (replies, is_there) = exec("FLUSHALL; EXISTS changes; XADD changes * changes forged");
    assert!(
        matches!(replies[..], [_, Reply::Int(1), Reply::Error(_)]) && is_there,
        "{replies:?}"
    );
    let (replies, is_there) = exec("SWAPDB 0 1; SET changes x NX; SELECT 1; EXISTS changes");
    assert!(
        matches!(replies[..], [_, Reply::Nil, _, Reply::Int(0)]) && is_there,
        "{replies:?}"
    );
    let (replies, is_there) = exec("SELECT 1; SET changes x; SWAPDB 0 1; STRLEN changes");
    assert!(
        matches!(replies[..], [.., Reply::Int(1)]) && is_there,
        "{replies:?}"
    );
    let script = "redis.call('flushdb') return redis.call('exists', 'changes')";
    assert_eq!(
        nodes.client(2).call(&["EVAL", script, "0"]).ok(),
        Some(Reply::Int(1))
    );
    let (replies, is_there) = exec("DEL changes; SWAPDB 0 1; STRLEN changes");
    assert!(
        matches!(replies[..], [.., Reply::Int(1)]) && !is_there,
        "{replies:?}"
    );
}
