//! Runs the declared examples of each write command, and compares with Redis which watched keys they fail. Each runs on its fixtures, then
//! once more, which often changes nothing, and then without its keys. For commands that this Redis lacks, a key whose value or expiry has
//! changed must fail its `WATCH`.

use std::net::SocketAddr;

use bytes::Bytes;
use quorate::machine::Touches;
use quorate::machine::commands::parse;
use quorate::resp::Protocol;
use quorate::testing::Cluster;
use serde_json::Value;
use test_support::examples::{self, Example, UNPACKED, Words};
use test_support::nodes::READY;
use test_support::redis::{Connection, Server};
use test_support::resp::Reply;
use test_support::wait::eventually;
use test_support::wire::Client;

use crate::in_process;

/// Up to 3 keys of a command are watched, each by its own connection.
const WATCHERS: usize = 3;

#[derive(Debug, Clone, Copy)]
enum WritePath {
    Direct,
    Multi,
    AcrossShards,
    Script,
}

struct Side {
    writer: Connection,
    watchers: Vec<Connection>,
}

fn call(connection: &mut Connection, first: &[&str], rest: &[Bytes]) -> Reply {
    let first = first.iter().map(|word| word.as_bytes().to_vec());
    connection.call(
        &first
            .chain(rest.iter().map(|word| word.to_vec()))
            .collect::<Vec<_>>(),
    )
}

fn text(reply: Reply) -> Bytes {
    match reply {
        Reply::Bulk(bytes) => bytes.into(),
        Reply::Integer(number) => number.to_string().into(),
        _ => Bytes::new(),
    }
}

impl Side {
    fn open(nodes: &[SocketAddr]) -> Side {
        let open = |at: usize| Connection::open(nodes[at % nodes.len()], Protocol::Resp2);
        Side {
            writer: open(0),
            watchers: (0..WATCHERS).map(open).collect(),
        }
    }

    /// Makes the fixtures, and returns the request.
    fn set_up(&mut self, example: &Example) -> Words {
        call(&mut self.writer, &["FLUSHALL"], &[]);
        call(&mut self.writer, &["MULTI"], &[]);
        for words in examples::setup(&example.fixtures(), UNPACKED) {
            call(&mut self.writer, &[], &words);
        }
        call(&mut self.writer, &["EXEC"], &[]);
        example.request(UNPACKED, 1, |words| text(call(&mut self.writer, &[], &words)))
    }

    fn write(&mut self, way: WritePath, words: &[Bytes]) {
        let writer = &mut self.writer;
        match way {
            WritePath::Direct => call(writer, &[], words),
            WritePath::Script => call(writer, &["EVAL", "return redis.pcall(unpack(ARGV))", "0"], words),
            WritePath::Multi | WritePath::AcrossShards => {
                call(writer, &["MULTI"], &[]);
                call(writer, &[], words);
                if matches!(way, WritePath::AcrossShards) {
                    call(writer, &["MSET", "a", "1", "b", "1", "c", "1", "d", "1"], &[]);
                }
                call(writer, &["EXEC"], &[])
            }
        };
    }

    /// For each key, whether the write fails a `WATCH` of it.
    fn aborts(&mut self, way: WritePath, words: &[Bytes], keys: &[Bytes]) -> Vec<bool> {
        for (watcher, key) in self.watchers.iter_mut().zip(keys.chunks(1)) {
            call(watcher, &["WATCH"], key);
        }
        self.write(way, words);
        let aborts = |watcher: &mut Connection| {
            call(watcher, &["MULTI"], &[]);
            !matches!(call(watcher, &["EXEC"], &[]), Reply::List(..))
        };
        self.watchers[..keys.len()].iter_mut().map(aborts).collect()
    }

    fn contents(&mut self, keys: &[Bytes]) -> Vec<[Bytes; 2]> {
        let of_key = |key| {
            // The dump of a stream has its groups, which `WATCH` ignores.
            let is_stream = matches!(call(&mut self.writer, &["TYPE"], key), Reply::Text(kind) if kind.contains("stream"));
            [if is_stream { "XLEN" } else { "DUMP" }, "PEXPIRETIME"]
                .map(|name| text(call(&mut self.writer, &[name], key)))
        };
        keys.chunks(1).map(of_key).collect()
    }
}

/// Whether Redis 7.0 has the command with these options, and docs/differences.md lists no difference for it.
fn is_comparable(redis: &mut Side, example: &Example) -> bool {
    let words = redis.set_up(example);
    let args: Vec<Vec<u8>> = words.iter().map(|word| word.to_vec()).collect();
    let is_refused =
        matches!(redis.writer.call_without_waiting(&args), Reply::Text(text) if text.contains("ERR"));
    let repeats_expiry = matches!(&words[..], [name, key, ..] if name == "PEXPIREAT" && key == "stream");
    // `~` trims other entries here.
    !is_refused && !repeats_expiry && !words.iter().any(|word| word == "~" || word == "ENTRIESADDED")
}

fn differences(
    ours: &mut Side,
    mut redis: Option<&mut Side>,
    example: &Example,
    way: WritePath,
) -> Vec<String> {
    let (words, mut found) = (ours.set_up(example), Vec::new());
    let Ok(command) = parse(example.spec, &words[1..]) else {
        return vec![format!("{example} is not valid")];
    };
    if command.waits().is_some() && matches!(way, WritePath::Direct | WritePath::Script) {
        return found;
    }
    let (keys, rounds): (Words, &[&str]) = match command.touches() {
        Touches::Keys(keys) => (
            keys.into_iter().take(WATCHERS).cloned().collect(),
            &["first", "again", "absent"],
        ),
        // A flush or swap of its own database fails a watch of an absent key here.
        Touches::Everything | Touches::Shard(_) => (vec!["string:1".into()], &["first"]),
    };
    let theirs = redis
        .as_mut()
        .map(|redis| redis.set_up(example))
        .unwrap_or_default();
    for &round in rounds {
        if round == "absent" {
            for side in [Some(&mut *ours), redis.as_deref_mut()].into_iter().flatten() {
                call(&mut side.writer, &["FLUSHALL"], &[]);
            }
        }
        let before = ours.contents(&keys);
        let aborts = ours.aborts(way, &words, &keys);
        let expected = if let Some(redis) = &mut redis {
            redis.aborts(way, &theirs, &keys)
        } else {
            let after = ours.contents(&keys);
            (0..keys.len())
                .map(|at| aborts[at] || before[at] != after[at])
                .collect()
        };
        if aborts != expected {
            found.push(format!(
                "{example}, {way:?}, {round}: {keys:?} abort {aborts:?}, expected {expected:?}"
            ));
        }
    }
    found
}

#[test]
fn each_write_fails_the_same_watches_as_in_redis() {
    let Some(server) = Server::start() else { return };
    // One node, since a new leader fails the watches of absent keys.
    let cluster = in_process::start(1, 4);
    let (mut ours, mut redis) = (Side::open(&cluster.addrs()[..]), Side::open(&[server.addr]));
    let mut found = Vec::new();
    for example in examples::all().filter(|example| example.spec.may_write()) {
        let compares = is_comparable(&mut redis, &example);
        for way in [
            WritePath::Direct,
            WritePath::Multi,
            WritePath::AcrossShards,
            WritePath::Script,
        ] {
            let mut compare = || differences(&mut ours, compares.then_some(&mut redis), &example, way);
            // Whether a repeated expiry changes its key depends on each server's clock, so a difference has to show twice.
            if !compare().is_empty() {
                found.extend(compare());
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The term of each replica of each shard. If these change, a new leader may have failed the watches of absent keys (docs/differences.md).
fn shard_terms(cluster: &Cluster) -> Vec<Option<u64>> {
    let mut terms = Vec::new();
    for node in cluster.addrs() {
        let mut client = Client::open(node).expect("the node listens");
        let reply = client.call(&["QUORATE", "STATUS"]).expect("it answers");
        let status: Value = serde_json::from_str(&reply.text().expect("a text")).expect("it is JSON");
        for group in status["groups"].as_array().expect("a list") {
            if group["group"]
                .as_str()
                .is_some_and(|name| name.starts_with("shard-"))
            {
                terms.push(group["term"].as_u64());
            }
        }
    }
    terms
}

#[test]
fn a_watch_of_absent_keys_holds_at_each_node_while_other_keys_are_deleted() {
    let cluster = in_process::start(3, 4);
    let mut side = Side::open(&cluster.addrs()[..]);
    let keys = |prefix: &str, count: usize| {
        (0..count)
            .map(|n| Bytes::from(format!("{prefix}{n}")))
            .collect::<Words>()
    };
    let (watched, others) = (keys("user:", 200), keys("session:", 4000));
    let script = "return redis.call('INCR', 'a')";
    for queued in [&["GET", "a"][..], &["INCR", "a"], &["EVAL", script, "0"]] {
        eventually("the shards keep their leaders during a watch", READY, || {
            let terms = shard_terms(&cluster);
            for watcher in &mut side.watchers {
                call(watcher, &["WATCH"], &watched);
            }
            call(&mut side.writer, &["MSET"], &others);
            call(&mut side.writer, &["DEL"], &others);
            for words in [&["SELECT", "1"][..], &["FLUSHDB"], &["SELECT", "0"]] {
                call(&mut side.writer, words, &[]);
            }
            let mut all_hold = true;
            for watcher in &mut side.watchers {
                call(watcher, &["MULTI"], &[]);
                call(watcher, queued, &[]);
                all_hold &= matches!(call(watcher, &["EXEC"], &[]), Reply::List(..));
            }
            assert!(
                all_hold || shard_terms(&cluster) != terms,
                "EXEC of {queued:?} has failed"
            );
            all_hold.then_some(())
        });
    }
}
