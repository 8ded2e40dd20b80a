//! A change feed as the Rust client and `quorate feed` read it, while nodes are killed.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::base::limits::FEED_ENTRY_BYTES;
use quorate::client::{Client, Delivered, Feed, FeedItem, FeedOptions, FeedParser, FeedStart, FeedState};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::cluster::load::with_short_timeouts;
use test_support::elections::allow_elections;
use test_support::nodes::members::{Ran, quorate};
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;

const SOON: Duration = Duration::from_secs(30);
const FEED: &str = "changes";

/// Runs `quorate feed` against the cluster.
fn cli(nodes: &Nodes, words: &str) -> Ran {
    let config = nodes.config_file().to_str().expect("a plain name");
    let mut args = vec!["feed", "--config", config];
    args.extend(words.split(' '));
    quorate(&args)
}

/// The output of a command that succeeds.
fn output(nodes: &Nodes, words: &str) -> String {
    let ran = cli(nodes, words);
    assert_eq!(ran.code, Some(0), "{words}: {}", ran.err);
    ran.out
}

async fn next(feed: &mut Feed) -> FeedItem {
    let item = timeout(SOON, feed.next()).await.expect("an item comes");
    item.expect("the feed can be read")
}

/// Reads up to the next transaction and returns it. `seen` gets the marks, too.
async fn next_transaction(feed: &mut Feed, seen: &mut Vec<FeedItem>) -> FeedItem {
    loop {
        let item = next(feed).await;
        seen.push(item.clone());
        if !item.is_mark {
            return item;
        }
    }
}

/// Writes a transaction over all shards, a binary key and an oversized value. Each must come as one item.
async fn transactions_come_whole(
    client: &Client,
    keys: &[String],
    feed: &mut Feed,
    seen: &mut Vec<FeedItem>,
) {
    client.set("unmatched", "1").await.expect("it is written");
    let pairs: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "1")).collect();
    client.mset(&pairs).await.expect("it is written");
    let item = next_transaction(feed, seen).await;
    assert_eq!(item.changes.len(), keys.len(), "{item:?}");
    for key in keys {
        let expected = ["SET", key.as_str(), "1"];
        let is_there = item.changes.iter().any(|change| change.command() == expected);
        assert!(is_there, "{key}: {item:?}");
    }

    client.set(b"bin:\xff", b"\0\xfe").await.expect("it is written");
    let item = next_transaction(feed, seen).await;
    assert_eq!(item.changes[0].command(), [&b"SET"[..], b"bin:\xff", b"\0\xfe"]);

    let large = "é".repeat(FEED_ENTRY_BYTES);
    client.set("bin:large", &large).await.expect("it is written");
    let item = next_transaction(feed, seen).await;
    assert!(item.entry_ids().count() > 1, "it is split");
    // A large value may come as several changes.
    let args = item.changes.iter().filter_map(|change| change.args.last());
    let value: Vec<u8> = args.flat_map(|arg| arg.iter().copied()).collect();
    assert!(value == large.as_bytes(), "the parts are joined");
}

/// Whichever node the reader waits at, it is killed once.
fn the_reader_survives_each_node(
    nodes: &mut Nodes,
    runtime: &Runtime,
    client: &Client,
    feed: &mut Feed,
    seen: &mut Vec<FeedItem>,
) {
    for node in NODES {
        runtime.block_on(async {
            // Leaves a request under way.
            if let Ok(item) = timeout(Duration::from_millis(100), feed.next()).await {
                let item = item.expect("the feed can be read");
                assert!(item.is_mark, "nothing comes twice: {}", item.id);
                seen.push(item);
            }
        });
        nodes.kill(node);
        let value = node.to_string();
        runtime.block_on(async {
            client.set("stock:killed", &value).await.expect("it is written");
            let item = next_transaction(feed, seen).await;
            assert_eq!(item.changes.len(), 1, "{item:?}");
            assert_eq!(item.changes[0].command(), ["SET", "stock:killed", value.as_str()]);
        });
        nodes.start_node(node);
    }
}

async fn a_group_gets_the_same(client: &Client, seen: &[FeedItem]) {
    let info = client.feed_info(FEED).await.expect("the feed exists");
    let created = client.xgroup_create(FEED, "group", &info.trimmed_id).await;
    created.expect("a feed can have groups");
    let (mut consumer, mut parser) = (client.consumer(FEED, "group", "ann"), FeedParser::default());
    let mut items = Vec::new();
    while items.len() < seen.len() {
        let delivered = timeout(SOON, consumer.next()).await.expect("an entry comes");
        let Delivered::Entry(entry) = delivered.expect("the group can be read") else {
            panic!("an entry is missed");
        };
        items.extend(parser.push(&entry).expect("it is an entry of a feed"));
    }
    assert!(items == seen, "the group got other items than the reader");
}

fn tail_prints_the_same(nodes: &Nodes, seen: &[FeedItem]) {
    let tail = |from: &str, count: usize| -> Vec<Value> {
        let out = output(nodes, &format!("tail {FEED} --from {from} --count {count}"));
        let parse = |line: &str| serde_json::from_str::<Value>(line).expect("each line is JSON");
        out.lines().map(parse).collect()
    };
    let expected: Vec<Value> = seen.iter().map(|item| json!(item)).collect();
    assert_eq!(
        expected[0],
        json!({"id": seen[0].id, "mark": true, "changes": []})
    );
    assert!(tail("oldest", seen.len()) == expected, "tail printed other items");
    assert_eq!(tail(&seen[0].id, 1), expected[1..2]);

    // The large value doesn't fit into the pipe, so `tail` is still writing when its reader goes.
    let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["feed", "tail", FEED, "--from", "oldest", "--config"])
        .arg(nodes.config_file())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("quorate can be run");
    let first = BufReader::new(child.stdout.take().expect("it is piped"))
        .lines()
        .next();
    let ended = child.wait_with_output().expect("it ends");
    assert!(first.is_some_and(|line| line.is_ok_and(|line| line.contains(&seen[0].id))));
    assert!(ended.status.success() && ended.stderr.is_empty(), "{ended:?}");
}

fn a_reader_behind_retention_gets_an_error(nodes: &Nodes, runtime: &Runtime, client: &Client) {
    let options = FeedOptions::default().prefix("short:");
    let options = options.max_age(Duration::from_secs(1));
    runtime
        .block_on(client.feed_create("short", &options))
        .expect("it is created");
    eventually("retention drops an entry", SOON, || {
        runtime.block_on(client.incr_by("short:count", 1)).ok()?;
        let info = runtime.block_on(client.feed_info("short")).ok()?;
        (!info.trimmed_id.ends_with("-0")).then_some(())
    });
    runtime.block_on(async {
        let feed = client.feed("short", FeedStart::After("0-0".into())).await;
        let mut feed = feed.expect("the feed exists");
        let read = timeout(SOON, feed.next()).await.expect("it is answered");
        let error = read.expect_err("the first entry is gone");
        assert!(error.is_feed_gap(), "{error}");
    });
    let ran = cli(nodes, "tail short --from 0-0 --count 1");
    assert!(ran.code == Some(3) && ran.err.contains("FEEDGAP"), "{ran:?}");
    assert_eq!(runtime.block_on(client.feed_drop("short")), Ok(true));
}

#[test]
fn the_client_and_the_command_line_read_whole_transactions_through_failovers() {
    allow_elections();
    let mut nodes = Nodes::start(with_short_timeouts);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime starts");
    let client = runtime.block_on(Client::connect(&nodes.addresses()));
    let client = client.expect("a node answers");

    output(
        &nodes,
        "create changes --prefix stock --prefix bin: --db 0 --max-age-ms 3600000",
    );
    assert_eq!(cli(&nodes, "create changes").code, Some(1), "the key exists");
    let mut feed = runtime
        .block_on(client.feed(FEED, FeedStart::Oldest))
        .expect("the feed exists");
    let mut seen = vec![runtime.block_on(next(&mut feed))];
    assert!(seen[0].is_mark, "{seen:?}");

    let keys = nodes.key_per_shard("stock");
    runtime.block_on(transactions_come_whole(&client, &keys, &mut feed, &mut seen));
    the_reader_survives_each_node(&mut nodes, &runtime, &client, &mut feed, &mut seen);
    runtime.block_on(a_group_gets_the_same(&client, &seen));
    tail_prints_the_same(&nodes, &seen);

    let feeds = runtime.block_on(client.feed_list()).expect("feeds can be listed");
    assert_eq!(feeds.len(), 1, "{feeds:?}");
    assert_eq!((feeds[0].state, feeds[0].db), (FeedState::Running, Some(0)));
    assert_eq!((feeds[0].prefixes.len(), feeds[0].max_age.as_secs()), (2, 3600));
    let listed = output(&nodes, "list");
    assert!(listed.contains(FEED) && listed.contains("running"), "{listed}");
    let info: Value = serde_json::from_str(&output(&nodes, "info changes --json")).expect("it is JSON");
    assert_eq!(info["max-age-ms"], 3_600_000, "{info}");

    a_reader_behind_retention_gets_an_error(&nodes, &runtime, &client);
    output(&nodes, "drop changes");
    for words in [
        "drop changes",
        "info changes",
        "tail changes",
        "tail changes --from 5-1",
    ] {
        assert_eq!(cli(&nodes, words).code, Some(1), "{words}");
    }
}
