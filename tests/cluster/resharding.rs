//! Four shards become eight, and then three, while clients move money, append to lists, watch keys, run scripts, wait for jobs and number
//! their requests. They get no error, and everything is there once in the end.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use crate::cluster::bank::{self, Counts, Picks, StopAtEnd};
use crate::cluster::growing::{Load, ask, check_list, list};
use test_support::nodes::Nodes;
use test_support::nodes::members::Addresses;
use test_support::wait::within;
use test_support::wire::{Client, Reply, words};

/// Keys that nobody writes meanwhile.
const REST: usize = 5000;
/// How long slots may move after a change of the number of shards.
const SPREAD: Duration = Duration::from_secs(60);
const SESSION: &str = "5e5511";
const ADD_TWO: &str = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])";

fn resting(n: usize) -> String {
    format!("rest:{n}")
}

fn fill(nodes: &Nodes) {
    let sets: Vec<_> = (0..REST)
        .map(|n| words(&["SET", &resting(n), &n.to_string()]))
        .collect();
    for sets in sets.chunks(500) {
        let replies = nodes.client(1).pipeline(sets).expect("the cluster is up");
        assert!(replies.iter().all(Reply::is_ok), "{replies:?}");
    }
}

/// Increments a key by `WATCH`, `GET` and `SET`. Nobody else writes it, so there is no conflict.
fn raise_watched(client: &mut Client, done: &mut i64) -> io::Result<()> {
    ask(client, &["WATCH", "watched"])?;
    let before = ask(client, &["GET", "watched"])?.number();
    assert_eq!(before, Some(*done), "what was acknowledged last");
    let next = (*done + 1).to_string();
    let reply = client.multi(&[words(&["SET", "watched", &next])])?;
    assert!(matches!(reply, Reply::Array(_)), "EXEC: {reply:?}");
    *done += 1;
    Ok(())
}

/// Sends a numbered request. No number is finished.
fn once(client: &mut Client, number: usize) -> io::Result<Reply> {
    let number = number.to_string();
    let replies = client.pipeline(&[
        words(&["QUORATE", "ONCE", SESSION, &number, "1"]),
        words(&["INCR", "once"]),
    ])?;
    assert!(
        !replies.iter().any(|reply| matches!(reply, Reply::Error(_))),
        "{replies:?}"
    );
    replies
        .into_iter()
        .next_back()
        .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Changes the number of shards, and waits until all slots have moved.
pub fn spread(nodes: &Nodes, shards: usize) {
    let ran = nodes.command(&["shards", "set", &shards.to_string()]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let is_over = within(SPREAD, || {
        (nodes.command(&["shards"]).code == Some(0)).then_some(())
    });
    let ran = nodes.command(&["shards", "--json"]);
    assert!(is_over.is_some(), "slots still move after {SPREAD:?}: {ran:?}");
    let rows: serde_json::Value = serde_json::from_str(&ran.out).expect("it is JSON");
    let rows = rows.as_array().expect("a list of shards");
    let used = rows.iter().filter(|row| row["slots"] != 0).count();
    assert_eq!(used, shards, "{rows:?}");
}

/// Scans all keys at one node. None may come twice, since no slot moves now.
fn check_scan(nodes: &Nodes) {
    let (mut client, mut cursor, mut found) = (nodes.client(2), "0".to_string(), Vec::new());
    loop {
        let request: [&str; 6] = ["SCAN", &cursor, "MATCH", "rest:*", "COUNT", "500"];
        let reply = ask(&mut client, &request).expect("the node is up");
        let Reply::Array(page) = reply else {
            panic!("a page is {reply:?}")
        };
        let Reply::Array(names) = &page[1] else {
            panic!("a page is {page:?}")
        };
        found.extend(names.iter().filter_map(Reply::text));
        cursor = page[0].text().expect("a cursor");
        if cursor == "0" {
            break;
        }
    }
    let all: BTreeSet<String> = found.iter().cloned().collect();
    assert_eq!(all, (0..REST).map(resting).collect());
    assert_eq!(found.len(), REST, "some keys came twice");
}

#[test]
fn shards_are_added_and_emptied_while_clients_see_no_error() {
    let nodes = Nodes::start(|text| text);
    bank::open(&nodes);
    fill(&nodes);
    // The watch of an absent key may fail when slots move.
    ask(&mut nodes.client(1), &["SET", "watched", "0"]).expect("the node is up");
    let load = Load {
        addresses: Addresses::new(nodes.addresses()),
        counts: Counts::default(),
    };
    thread::scope(|scope| {
        let load = &load;
        scope.spawn(move || {
            let mut picks = Picks(0x9e37_79b9_7f4a_7c15);
            load.keep_busy(0, |client| bank::transfer(client, 0, &mut picks, &load.counts));
        });
        let appending = scope.spawn(move || load.count_up(2, &["RPUSH", "log"], |_, _| {}));
        let producing = scope.spawn(move || load.count_up(0, &["RPUSH", "todo"], |_, _| {}));
        let working = scope.spawn(move || {
            load.keep_busy(1, |client| {
                ask(client, &["BLMOVE", "todo", "done", "LEFT", "RIGHT", "2"]).map(drop)
            });
        });
        let watching = scope.spawn(move || {
            let mut done = 0;
            load.keep_busy(2, |client| raise_watched(client, &mut done));
        });
        let scripting = scope.spawn(move || {
            let mut sum = 0;
            load.keep_busy(0, |client| {
                sum += 2;
                let reply = ask(client, &["EVAL", ADD_TWO, "2", "one", "other"])?;
                assert_eq!(reply, Reply::Int(sum));
                Ok(())
            });
        });
        let numbering = scope.spawn(move || {
            let mut first = Vec::new();
            load.keep_busy(1, |client| {
                first.push(once(client, first.len() + 1)?);
                Ok(())
            });
            first
        });
        {
            let _stop = StopAtEnd(&load.counts.stop);
            spread(&nodes, 8);
            check_scan(&nodes);
            spread(&nodes, 3);
        }
        for client in [working, watching, scripting] {
            client.join().expect("no error");
        }
        let (log, jobs) = (appending.join(), producing.join());
        check_list("log", &list(&nodes, "log"), &log.expect("no error"));
        let moved = [list(&nodes, "done"), list(&nodes, "todo")].concat();
        check_list("jobs", &moved, &jobs.expect("no error"));
        let first = numbering.join().expect("no error");
        for (number, reply) in (1..).zip(&first) {
            let again = once(&mut nodes.client(3), number).expect("the node is up");
            assert_eq!(again, *reply, "request {number} again, from another shard");
        }
    });
    let errors = [&load.counts.refused, &load.counts.open].map(|errors| errors.load(Ordering::SeqCst));
    assert_eq!(errors, [0, 0], "transfers that were refused, or got UNKNOWN");
    bank::check_end(&nodes, &load.counts);
    check_scan(&nodes);
}
