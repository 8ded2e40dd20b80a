//! Scripts and transactions after `BEGIN` use large keys of which their node has no replica. The values stay where they are.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use quorate::base::GroupId;
use quorate::machine::commands::{Across, Tag, parse};
use quorate::machine::{Command, Touches};
use quorate::testing::Cluster;
use test_support::examples::{self, Example, Growth, Words};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode_bytes};

use crate::in_process;

/// The elements of a fixture, which then has more than 100 KB.
const N: usize = 2000;
/// What the nodes may send to each other for a command with a small result, with their heartbeats.
const FEW_BYTES: u64 = 48 << 10;

/// The replies or results of examples with these words depend on the time or on chance.
const VARYING: &str =
    "TTL,EXPIRETIME,LOCK,DUMP stream,RAND,SPOP, * ,XPENDING,XDELAY,XINFO, CLAIM,IDLETIME,FREQ";

/// The reply without its strings and numbers.
fn shape(reply: &Reply) -> Reply {
    match reply {
        Reply::Array(items) => Reply::Array(items.iter().map(shape).collect()),
        Reply::Bulk(_) | Reply::Int(_) => Reply::Int(0),
        other => other.clone(),
    }
}

/// Three nodes with one replica of each shard. So two nodes lack each key, and two keys may be at different nodes.
fn spread() -> Cluster {
    in_process::start_with(3, 6, |config| config.cluster.replication = 1)
}

fn open(address: SocketAddr) -> Client {
    Client::open(address).expect("the node is up")
}

fn words(line: &str) -> Words {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn send(client: &mut Client, requests: &[Words]) -> Vec<Reply> {
    let encode = |request: &Words| encode_bytes(&Vec::from_iter(request.iter().map(|word| &word[..])));
    let bytes: Vec<u8> = requests.iter().flat_map(encode).collect();
    client.send(&bytes).expect("the node is up");
    let replies = requests
        .iter()
        .map(|_| client.receive().expect("the node replies"));
    replies.collect()
}

fn call(client: &mut Client, line: &str) -> Reply {
    send(client, &[words(line)]).remove(0)
}

fn eval(client: &mut Client, script: &str) -> Reply {
    client.call(&["EVAL", script, "0"]).expect("the node is up")
}

fn fill(client: &mut Client, fixtures: &[&str]) {
    let setup = examples::setup(&fixtures.iter().copied().collect(), N);
    let replies = send(client, &[vec![words("FLUSHALL")], setup].concat());
    assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))));
}

/// All that a key holds, and whether it expires.
fn content(client: &mut Client, key: &Bytes) -> (Reply, bool) {
    let on_key = |line: &str| {
        let mut request = words(line);
        request.insert(1, key.clone());
        request
    };
    let replies = send(client, &[on_key("TYPE"), on_key("TTL")]);
    let read = match &replies[0] {
        Reply::Simple(kind) if kind == "list" => "LRANGE 0 -1",
        Reply::Simple(kind) if kind == "set" => "SORT_RO ALPHA",
        Reply::Simple(kind) if kind == "zset" => "ZRANGE 0 -1 WITHSCORES",
        Reply::Simple(kind) if kind == "hash" => "HGETALL",
        Reply::Simple(kind) if kind == "stream" => "XRANGE - +",
        Reply::Simple(kind) if kind == "ReJSON-RL" => "JSON.GET",
        _ => "GET",
    };
    (
        send(client, &[on_key(read)]).remove(0),
        replies[1] != Reply::Int(-1),
    )
}

#[derive(Debug, Clone, Copy)]
enum Way {
    Script,
    Begin,
}

struct Tried {
    command: Command,
    reply: Reply,
    contents: Vec<(Reply, bool)>,
    /// Between the nodes.
    bytes: u64,
}

fn try_example(cluster: &Cluster, client: &mut Client, example: &Example, way: Way) -> Tried {
    fill(client, &Vec::from_iter(example.fixtures()));
    let request = example.request(N, 1, |asked| match send(client, &[asked]).remove(0) {
        Reply::Bulk(text) => text.into(),
        other => other.number().expect("a string or a number").to_string().into(),
    });
    let names = example.spec.name.split('|').count();
    let command = parse(example.spec, &request[names..]).expect("the example is valid");
    let before = cluster.bytes_between_nodes();
    let reply = match way {
        Way::Script => {
            let script = words("EVAL return(redis.pcall(unpack(ARGV))) 0");
            send(client, &[[script, request].concat()]).remove(0)
        }
        Way::Begin => {
            let replies = send(client, &[words("BEGIN PINNED"), request, words("COMMIT")]);
            Reply::Array(replies)
        }
    };
    let bytes = cluster.bytes_between_nodes() - before;
    let Touches::Keys(keys) = command.touches() else {
        unreachable!("{example} names its keys");
    };
    let contents = keys.iter().take(4).map(|key| content(client, key)).collect();
    Tried {
        command: command.clone(),
        reply,
        contents,
        bytes,
    }
}

#[test]
fn each_command_does_the_same_on_remote_values_and_a_small_one_sends_few_bytes() {
    let (alone, cluster) = (in_process::start(1, 1), spread());
    let mut reference = open(alone.addrs()[0]);
    let mut clients: Vec<Client> = cluster.addrs().into_iter().map(open).collect();
    let is_possible = |example: &Example| {
        let (spec, fixtures) = (example.spec, example.fixtures());
        // The cluster changes these by itself, at any moment.
        if fixtures.contains("due") || fixtures.contains("delayed") {
            return false;
        }
        spec.group != "scripting"
            && !spec.tags.contains(&Tag::NoScript)
            && !matches!(spec.across, Across::AllKeys)
    };
    let mut faults = Vec::new();
    for (at, example) in examples::all().filter(is_possible).enumerate() {
        // At two nodes, of which one at least lacks the first key.
        for (way, node) in [(Way::Script, at % 3), (Way::Begin, (at + 1) % 3)] {
            let expected = try_example(&alone, &mut reference, &example, way);
            let mut again = || try_example(&cluster, &mut clients[node], &example, way);
            let tried = again();
            let is_same = if VARYING.split(',').any(|word| example.to_string().contains(word)) {
                shape(&tried.reply) == shape(&expected.reply)
            } else {
                tried.reply == expected.reply && tried.contents == expected.contents
            };
            if !is_same {
                let (got, wanted) = (format!("{:?}", tried.reply), format!("{:?}", expected.reply));
                faults.push(format!(
                    "{example} in {way:?} differs: {got:.99} for {wanted:.99}"
                ));
            }
            let has_one_key = matches!(tried.command.touches(), Touches::Keys(keys) if keys.len() == 1);
            let is_small = example.growth == Growth::Flat
                && (has_one_key || !matches!(example.spec.across, Across::WholeValues));
            // A slow machine only adds heartbeats, so the best try counts.
            if is_small && tried.bytes > FEW_BYTES && again().bytes.min(again().bytes) > FEW_BYTES {
                faults.push(format!("{example} in {way:?} sends {} bytes", tried.bytes));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_script_sees_its_own_writes_and_loses_them_if_it_is_rolled_back() {
    let cluster = spread();
    for mut client in cluster.addrs().into_iter().map(open) {
        fill(&mut client, &["list", "list2"]);
        let moves = "redis.call('RPUSH', 'list', 'x') redis.call('LMOVE', 'list', 'list2', 'RIGHT', 'LEFT') \
            return redis.call('LINDEX', 'list2', 0) .. redis.call('LLEN', 'list')";
        assert_eq!(eval(&mut client, moves).text(), Some(format!("x{N}")));
        // So many commands that the run goes on with a copy.
        let pops = "for i = 1, 500 do redis.call('LPOP', 'list') end return redis.call('LLEN', 'list')";
        assert_eq!(eval(&mut client, pops).number(), Some(1500));
        let refused = "redis.call('LPOP', 'list') return redis.call('LOCKCHECK', 'none', 1)";
        assert!(matches!(eval(&mut client, refused), Reply::Error(_)));
        assert_eq!(call(&mut client, "LLEN list").number(), Some(1500));
        assert_eq!(call(&mut client, "LLEN list2").number(), Some(2001));
    }
}

#[test]
fn copies_that_are_too_large_for_a_commit_are_refused_before_they_are_fetched() {
    let cluster = spread();
    for mut client in cluster.addrs().into_iter().map(open) {
        assert!(call(&mut client, "SETRANGE large 2000000 x").number().is_some());
        let before = cluster.bytes_between_nodes();
        let refused = eval(
            &mut client,
            "for i = 1, 50 do redis.call('COPY', 'large', 'copy' .. i) end",
        );
        // All nodes of this process share the machine's memory, so their claims may be refused first.
        let is_refusal = |why: &str| why.contains("at the most") || why.starts_with("OOM");
        assert!(
            matches!(&refused, Reply::Error(why) if is_refusal(why)),
            "{refused:?}"
        );
        assert!(cluster.bytes_between_nodes() - before < 2_000_000);
    }
}

#[test]
fn a_value_that_is_copied_many_times_is_fetched_once() {
    const BYTES: u64 = 1 << 20;
    let cluster = spread();
    let mut clients: Vec<Client> = cluster.addrs().into_iter().map(open).collect();
    call(&mut clients[0], &format!("SETRANGE large {} x", BYTES - 1));
    let before = cluster.bytes_between_nodes();
    for (at, client) in clients.iter_mut().enumerate() {
        let script = format!(
            "local n = 0 for i = 1, 10 do n = n + redis.call('COPY', 'large', '{{to}}{at}:' .. i) end return n"
        );
        assert_eq!(eval(client, &script), Reply::Int(10));
    }
    // Each hop of a commit has all ten copies. The rest is what the two nodes without the value have fetched.
    let values = (cluster.bytes_between_nodes() - before) / BYTES;
    assert_eq!(values % 10, 2, "{values} values were sent");
}

#[test]
fn a_transaction_keeps_its_moment_while_others_write() {
    let cluster = spread();
    let mut other = open(cluster.addrs()[0]);
    for mut client in cluster.addrs().into_iter().map(open) {
        fill(&mut other, &["list"]);
        assert!(call(&mut client, "BEGIN PINNED").is_ok());
        assert_eq!(call(&mut client, "LLEN list").number(), Some(2000));
        assert_eq!(call(&mut other, "DEL list").number(), Some(1));
        assert_eq!(call(&mut client, "RPUSH list x").number(), Some(2001));
        assert!(matches!(call(&mut client, "COMMIT"), Reply::Error(why) if why.starts_with("CONFLICT")));
        assert_eq!(call(&mut other, "EXISTS list").number(), Some(0));
    }
}

#[test]
fn a_transaction_fails_without_an_effect_if_the_node_with_its_value_restarts() {
    test_support::elections::allow_elections();
    let mut cluster = spread();
    let mut clients: Vec<Client> = cluster.addrs()[..2].iter().copied().map(open).collect();
    // With a key at each node.
    let keys: Vec<String> = (0..24).map(|n| format!("k{n}")).collect();
    for key in &keys {
        assert!(
            call(&mut clients[0], &format!("SETRANGE {key} 100000 x"))
                .number()
                .is_some()
        );
    }
    let all = keys.join(" ");
    assert!(call(&mut clients[1], "BEGIN PINNED").is_ok());
    assert_eq!(call(&mut clients[1], &format!("EXISTS {all}")).number(), Some(24));
    cluster.stop_node(3).expect("it runs");
    cluster.start_node(3).expect("it starts");
    cluster.wait_ready().expect("it serves");
    let failed = call(&mut clients[1], &format!("DEL {all}"));
    assert!(
        matches!(&failed, Reply::Error(why) if why.starts_with("TRYAGAIN")),
        "{failed:?}"
    );
    assert!(matches!(call(&mut clients[1], "COMMIT"), Reply::Error(_)));
    assert_eq!(call(&mut clients[0], &format!("EXISTS {all}")).number(), Some(24));
}

#[test]
fn the_reads_after_begin_cost_the_same_however_many_keys_came_before() {
    let cluster = spread();
    let mut client = open(cluster.addrs()[0]);
    let mut bytes_for_each = |count: u64| {
        let sets = (0..count).map(|n| words(&format!("SET {count}:{n} 1")));
        let requests = [vec![words("BEGIN PINNED")], sets.collect(), vec![words("COMMIT")]].concat();
        let before = cluster.bytes_between_nodes();
        assert!(send(&mut client, &requests).iter().all(Reply::is_ok));
        (cluster.bytes_between_nodes() - before) / count
    };
    let (few, many) = (bytes_for_each(100), bytes_for_each(1000));
    assert!(
        many < 2 * few,
        "{few} bytes for each of 100 keys, and {many} for each of 1,000"
    );
}

#[test]
fn consecutive_scripts_go_on_with_a_copy_and_still_see_the_writes_of_others() {
    const LISTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let cluster = spread();
    let (mut client, mut other) = (open(cluster.addrs()[0]), open(cluster.addrs()[1]));
    let elements = vec!["x".repeat(1000); 100].join(" ");
    for list in LISTS {
        call(&mut client, &format!("RPUSH {list} {elements}"));
    }
    let script = "local n = 0 for _, key in ipairs(KEYS) do redis.call('lrange', key, 0, 49) n = n + redis.call('rpush', key, '') end return n";
    let request = [&["EVAL", script, "6"], &LISTS[..]].concat();
    let mut length = 600;
    for list in LISTS {
        eventually(
            "a script needs no elements from another node",
            Duration::from_secs(60),
            || {
                let bytes = (0..8).map(|_| {
                    let before = cluster.bytes_between_nodes();
                    length += 6;
                    assert_eq!(client.call(&request).expect("the node is up"), Reply::Int(length));
                    cluster.bytes_between_nodes() - before
                });
                bytes.min().filter(|bytes| *bytes < FEW_BYTES)
            },
        );
        call(&mut other, &format!("RPUSH {list} y z"));
        length += 2;
    }
}

#[test]
fn keys_that_a_script_keeps_missing_are_taken_for_absent_and_still_seen_if_they_exist() {
    let cluster = spread();
    let mut client = open(cluster.addrs()[0]);
    let (ring, placement) = (cluster.config().ring(), cluster.config().placement());
    let is_remote = |key: &String| !placement[&GroupId::Shard(ring.shard_of(key.as_bytes()))].contains(&1);
    let mut round = 0;
    eventually(
        "a wrong guess makes a script run again",
        Duration::from_secs(60),
        || {
            for exists in [0; 20].into_iter().chain([1]) {
                round += 1;
                if exists == 1 {
                    let key = (1..=20).map(|n| format!("job:{round}:{n}")).find(is_remote)?;
                    call(&mut client, &format!("SET {key} 1"));
                }
                let script = format!(
                    "local n = 0 for i = 1, 20 do n = n + redis.call('exists', 'job:{round}:' .. i) end return n"
                );
                assert_eq!(eval(&mut client, &script), Reply::Int(exists));
            }
            let info = call(&mut client, "INFO quorate").text().expect("a text");
            (!info.contains("rerun=0")).then_some(())
        },
    );
}

#[test]
fn a_loop_in_a_script_sends_no_command_to_another_node() {
    let cluster = spread();
    let script = "for n = 1, 500 do redis.call('zscore', KEYS[1], n) end return redis.call('zadd', KEYS[1], 0, 'first')";
    for address in cluster.addrs() {
        let mut client = open(address);
        let members: Vec<String> = (0..20_000).map(|n| format!("{n} {n}")).collect();
        send(
            &mut client,
            &[
                words("DEL board"),
                words(&format!("ZADD board {}", members.join(" "))),
            ],
        );
        let before = cluster.bytes_between_nodes();
        let reply = client
            .call(&["EVAL", script, "1", "board"])
            .expect("the node is up");
        let bytes = cluster.bytes_between_nodes() - before;
        assert!(
            reply == Reply::Int(1) && bytes < FEW_BYTES / 4,
            "{reply:?} after {bytes} bytes"
        );
    }
}
