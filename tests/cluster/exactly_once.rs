//! Numbered requests (`QUORATE ONCE`): one that is sent again isn't executed again and gets its first reply, from any node, also after
//! its leaders have died and after all nodes have restarted.

use std::time::Duration;

use quorate::base::GroupId;
use quorate::base::slot::slot_of;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Fate, Reply, words};

const SESSION: &str = "5e5510";
const AGAIN: Duration = Duration::from_secs(20);

/// Increments `KEYS[1]`, and from the second run on also a key on another shard.
const SPREADS: &str =
    "local runs = redis.call('INCR', KEYS[1]) if runs > 1 then redis.call('INCR', ARGV[1]) end return runs";
/// Increments `KEYS[1]`, and in the first run also a key on another shard.
const SHRINKS: &str =
    "local runs = redis.call('INCR', KEYS[1]) if runs == 1 then redis.call('INCR', ARGV[1]) end return runs";
/// Names no key and increments the first argument that doesn't exist, so each run would write to another shard.
const WANDERS: &str = "for i, key in ipairs(ARGV) do
        if redis.call('EXISTS', key) == 0 then return redis.call('INCR', key) .. key end
    end return 'there is no key left'";

/// A command, or several in a MULTI.
type Request = Vec<Vec<String>>;

/// Sends `request` as number `seq` of the session. The last argument of ONCE says that no number is finished yet.
fn send(client: &mut Client, seq: usize, request: &Request) -> Fate {
    let mut requests = vec![words(&["QUORATE", "ONCE", SESSION, &seq.to_string(), "1"])];
    match &request[..] {
        [only] => requests.push(only.clone()),
        several => {
            requests.push(words(&["MULTI"]));
            requests.extend_from_slice(several);
            requests.push(words(&["EXEC"]));
        }
    }
    let replies = client.pipeline(&requests);
    Fate::of(replies.map(|mut replies| replies.pop().expect("the last is answered")))
}

fn requests(nodes: &Nodes) -> (Vec<String>, Vec<Request>) {
    let counters = nodes.key_per_shard("counted");
    let ends = nodes.key_per_shard("renamed");
    nodes
        .client(1)
        .call(&["SET", &ends[0], "x"])
        .expect("the cluster is up");
    let incr = |key: &String| words(&["INCR", key]);
    let on_one_shard = vec![incr(&counters[0])];
    let on_all = counters.iter().map(incr).collect();
    // If it were executed again, there would be nothing to rename.
    let over_two = vec![words(&["RENAME", &ends[0], &ends[1]])];
    let in_multi = vec![incr(&counters[0]), words(&["GET", &counters[0]])];
    (counters, vec![on_one_shard, on_all, over_two, in_multi])
}

fn first_replies_come_again(nodes: &Nodes, alive: &[u64], requests: &[Request], first: &[Reply]) {
    for &node in alive {
        for (seq, request) in (1..).zip(requests) {
            let again = eventually(
                &format!("request {seq} is answered at node {node}"),
                AGAIN,
                || match send(&mut nodes.client(node), seq, request) {
                    Fate::Done(reply) => Some(reply),
                    Fate::Refused(_) | Fate::Open(_) | Fate::Lost(_) => None,
                    Fate::Conflict => panic!("nothing was watched"),
                },
            );
            assert_eq!(again, first[seq - 1], "request {seq} again, at node {node}");
        }
    }
}

/// Scripts whose keys depend on what they read, and the value that each key must have in the end.
fn scripts(nodes: &Nodes) -> (Vec<Request>, Vec<(String, i64)>) {
    let (spread, shrunk) = (nodes.key_per_shard("spread"), nodes.key_per_shard("shrunk"));
    let (wandered, read) = (nodes.key_per_shard("wandered"), nodes.key_per_shard("read"));
    let eval = |script: &str, keys: &[&String], args: &[&String]| {
        let mut words = words(&["EVAL", script, &keys.len().to_string()]);
        words.extend(keys.iter().chain(args).copied().cloned());
        vec![words]
    };
    let wanders = eval(WANDERS, &[], &wandered.iter().collect::<Vec<_>>());
    let requests = vec![
        // The first reply is nil.
        eval("return redis.call('GET', KEYS[1])", &[&read[0]], &[]),
        eval("return redis.call('INCR', KEYS[1])", &[&read[0]], &[]),
        eval(SPREADS, &[&spread[0]], &[&spread[1]]),
        eval(SHRINKS, &[&shrunk[0]], &[&shrunk[1]]),
        wanders,
    ];
    let left = [
        (&read[0], 1),
        (&spread[0], 1),
        (&spread[1], 0),
        (&shrunk[0], 1),
        (&shrunk[1], 1),
        (&wandered[0], 1),
        (&wandered[1], 0),
    ];
    let left = left.map(|(key, value)| (key.clone(), value));
    (requests, left.to_vec())
}

#[test]
fn a_repeated_request_gets_its_first_reply_after_failover_and_full_restart() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (counters, mut requests) = requests(&nodes);
    let (scripts, left) = scripts(&nodes);
    requests.extend(scripts);
    let mut client = nodes.client(2);
    let first: Vec<Reply> = (1..)
        .zip(&requests)
        .map(|(seq, request)| match send(&mut client, seq, request) {
            Fate::Done(reply) => reply,
            other => panic!("request {seq} got {other:?}"),
        })
        .collect();
    first_replies_come_again(&nodes, &NODES, &requests, &first);

    let coordinator = nodes.confirmed_leader(1, &GroupId::Coordinator(0).to_string());
    nodes.kill(coordinator);
    let alive: Vec<u64> = NODES.into_iter().filter(|&node| node != coordinator).collect();
    first_replies_come_again(&nodes, &alive, &requests, &first);

    nodes.kill_all();
    nodes.start_all();
    first_replies_come_again(&nodes, &NODES, &requests, &first);

    let mut client = nodes.client(1);
    let counted: Vec<Option<i64>> = counters
        .iter()
        .map(|key| client.call(&["GET", key]).expect("the cluster is up").number())
        .collect();
    assert_eq!(counted, [3, 1, 1, 1].map(Some), "each request was executed once");
    for (key, value) in left {
        let found = client.call(&["GET", &key]).expect("the cluster is up").number();
        assert_eq!(found, Some(value), "{key}, which a script has written");
    }
}

/// Sends `before`, and then `request` with a number, over one connection. Returns the last reply.
fn last(nodes: &Nodes, node: u64, seq: usize, before: &[&[&str]], request: &[&[&str]]) -> Reply {
    let mut all: Vec<Vec<String>> = before.iter().map(|command| words(command)).collect();
    all.push(words(&["QUORATE", "ONCE", "e8ec", &seq.to_string(), "1"]));
    all.extend(request.iter().map(|command| words(command)));
    let replies = nodes.client(node).pipeline(&all).expect("the cluster is up");
    replies.into_iter().last().expect("the last is answered")
}

#[test]
fn a_repeated_request_is_not_executed_even_if_it_would_touch_other_shards() {
    let nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("k");
    let [a, b] = [keys[0].as_str(), keys[1].as_str()];
    let get = |key: &str| {
        nodes
            .client(1)
            .call(&["GET", key])
            .expect("the cluster is up")
            .number()
    };

    let (incr_a, incr_b): (&[&str], &[&str]) = (&["INCR", a], &["INCR", b]);
    let watch_b: &[&[&str]] = &[&["WATCH", b]];
    for (seq, strict) in [(1, false), (3, true)] {
        let multi: &[&str] = if strict { &["MULTI", "STRICT"] } else { &["MULTI"] };
        let (one, two) = ([multi, incr_a, &["EXEC"]], [multi, incr_a, incr_b, &["EXEC"]]);
        let first = last(&nodes, 1, seq, watch_b, &one);
        assert_eq!(last(&nodes, 2, seq, &[], &one), first, "without its WATCH");
        last(&nodes, 3, seq, &[], &two);
        let first = last(&nodes, 1, seq + 1, &[], &one);
        assert_eq!(last(&nodes, 2, seq + 1, watch_b, &one), first, "with a WATCH");
        last(&nodes, 3, seq + 1, &[], &two);
    }
    assert_eq!((get(a), get(b)), (Some(4), Some(0)), "EXEC under four numbers");

    // A script that failed without writing anything isn't run again either.
    let script =
        "if redis.call('EXISTS', KEYS[1]) == 0 then return redis.error_reply('ERR it is not there') end
        return redis.call('INCR', KEYS[1])";
    let eval: &[&[&str]] = &[&["EVAL", script, "1", b]];
    let first = last(&nodes, 1, 5, &[], eval);
    assert_eq!(first, Reply::Error("ERR it is not there".into()));
    nodes.client(1).call(&["SET", b, "7"]).expect("the cluster is up");
    assert_eq!(last(&nodes, 2, 5, &[], eval), first, "the script isn't run again");
    assert_eq!(get(b), Some(7));

    let lists = nodes.key_per_shard("list");
    let pop: &[&[&str]] = &[&["BLPOP", &lists[0], &lists[1], "1"]];
    let push = |list: &str| {
        nodes
            .client(1)
            .call(&["RPUSH", list, "x", "y"])
            .expect("the cluster is up")
    };
    push(&lists[1]);
    let first = last(&nodes, 1, 6, &[], pop);
    push(&lists[0]);
    assert_eq!(
        last(&nodes, 2, 6, &[], pop),
        first,
        "popped once, and from the other list"
    );
    let mut client = nodes.client(3);
    let left =
        [&lists[0], &lists[1]].map(|list| client.call(&["LLEN", list]).expect("the cluster is up").number());
    assert_eq!(left, [Some(2), Some(1)]);
}

/// A retry is split by shard in another way than the first copy, or only one of them is computed. Restarted nodes know no earlier maps.
#[test]
fn a_repeated_request_gets_its_first_reply_after_its_slots_have_moved() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let tags = nodes.key_per_shard("stays");
    let moving = nodes.key_per_shard("moves").swap_remove(0);
    // The slot of `@m` moves from the shard of `@a` to that of `@b`.
    let command = |line: &str| -> Vec<String> {
        let line = line
            .replace("@a", &format!("{{{}}}", tags[0]))
            .replace("@b", &format!("{{{}}}", tags[1]))
            .replace("@m", &format!("{{{moving}}}"));
        line.split(' ').map(String::from).collect()
    };
    let requests: [Request; 8] = [
        "MSET @a1 a @b1 b @m1 m @m2 m",
        "RPUSH @m3 x y z",
        "LMPOP 2 @a3 @m3 LEFT",
        "LMPOP 2 @b3 @m3 LEFT",
        "RENAME @m2 @b2",
        "MGET @a1 @m1 @b1; INCR @a4",
        "INCRBY @a5 1; INCRBY @m5 2; INCRBY @b5 3",
        "DEL @m1 @b1",
    ]
    .map(|lines| lines.split("; ").map(command).collect());
    let mut client = nodes.client(1);
    let first: Vec<Reply> = (1..)
        .zip(&requests)
        .map(|(seq, request)| match send(&mut client, seq, request) {
            Fate::Done(reply) => reply,
            other => panic!("request {seq} got {other:?}"),
        })
        .collect();

    let slot = slot_of(moving.as_bytes());
    let ran = nodes.command(&["shards", "move", "0", "1", &format!("{slot}-{slot}")]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    eventually("the slot has moved", AGAIN, || {
        (nodes.command(&["shards"]).code == Some(0)).then_some(())
    });
    first_replies_come_again(&nodes, &NODES, &requests, &first);

    nodes.kill_all();
    nodes.start_all();
    first_replies_come_again(&nodes, &NODES, &requests, &first);
    let left = nodes.client(1).call(&["LLEN", &format!("{{{moving}}}3")]);
    assert_eq!(left.expect("the cluster is up"), Reply::Int(1));
}
