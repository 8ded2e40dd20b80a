//! Commands that take long or need much memory, on real nodes (promise P20).

use test_support::admin_port::admin;
use test_support::nodes::{NODES, Nodes, READY, group_of};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn say(client: &mut Client, line: &str) -> Reply {
    client.pipeline(&[words(line)]).expect("a reply").remove(0)
}

fn is_oom(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.contains("OOM "))
}

/// The failpoint holds the entry for good, so whatever waited for it would never answer.
#[test]
fn nodes_with_one_thread_serve_while_a_command_runs() {
    let one_thread = |config: String| {
        config
            .replace("threads = 2\n", "threads = 1\n")
            .replace("threads = 5\n", "threads = 1\n")
    };
    let mut nodes = Nodes::prepare(one_thread);
    for node in NODES {
        let env = &mut nodes.launches.entry(node).or_default().env;
        env.push(("FAILPOINTS".into(), "long-entry=pause".into()));
    }
    nodes.start_all();
    let (keys, mut client) = (nodes.key_per_shard("k"), nodes.client(1));
    for part in 0..6 {
        let members: Vec<String> = (0..500).map(|n| format!("{part}:{n}")).collect();
        assert_eq!(
            say(&mut client, &format!("SADD {} {}", keys[0], members.join(" "))),
            Reply::Int(500)
        );
    }
    let figure = |node, name: &str| group_of(&nodes.status(node)?, "shard-0")?[name].as_u64();
    let before = NODES
        .map(|node| figure(node, "last_log"))
        .into_iter()
        .max()
        .flatten();
    client
        .send(&encode(&["SUNIONSTORE", &keys[0], &keys[0]]))
        .expect("it is sent");
    let is_held = |node| figure(node, "committed") > before.max(figure(node, "applied"));
    eventually("all replicas run the command", READY, || {
        NODES.into_iter().all(is_held).then_some(())
    });
    for node in NODES {
        let mut other = nodes.client(node);
        for line in [
            "PING",
            "INFO memory",
            "CLIENT TRACKING on",
            "CONFIG SET notify-keyspace-events KA",
        ] {
            assert!(!matches!(say(&mut other, line), Reply::Error(_)), "{line}");
        }
        assert!(say(&mut other, &format!("MSET {} 1 {} 2", keys[1], keys[2])).is_ok());
        assert_eq!(
            say(&mut other, &format!("GET {}", keys[2])).text().as_deref(),
            Some("2")
        );
        let popped = say(&mut other, &format!("BLPOP {} 0.05", keys[3]));
        assert!(!matches!(popped, Reply::Error(_)), "{popped:?}");
        for route in ["/health/live", "/health/ready", "/status", "/metrics"] {
            assert_eq!(admin(&nodes, node, route).0, 200, "{route}");
        }
        assert!(is_held(node));
    }
}

/// Each creates 1 MiB: on one shard, on any shard, and from a value on another shard.
const LARGE_RESULTS: [&str; 3] = ["BITOP NOT {day}# day", "SETBIT k# 8388607 1", "BITOP NOT k# day"];

fn sixty(line: &str) -> Vec<Vec<String>> {
    (0..60)
        .map(|n| words(&line.replace('#', &n.to_string())))
        .collect()
}

fn start_over(client: &mut Client) {
    assert!(say(client, "FLUSHALL").is_ok());
    eventually("the memory is free", READY, || {
        say(client, "SETBIT day 8388607 1").number()
    });
}

#[test]
fn maxmemory_holds_within_pipelines_transactions_and_scripts() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client_for_slow_scripts(1);
    assert!(say(&mut client, "CONFIG SET maxmemory 8mb").is_ok());
    for line in LARGE_RESULTS {
        start_over(&mut client);
        let reply = client.multi(&sixty(line)).expect("a reply");
        assert!(is_oom(&reply), "{line}: {reply:?}");
        let calls: Vec<String> = sixty(line)
            .iter()
            .map(|call| format!("redis.pcall('{}')", call.join("','")))
            .collect();
        let reply = client.call(&["EVAL", &calls.join(" "), "0"]).expect("a reply");
        assert!(is_oom(&reply), "{line}: {reply:?}");
        assert_eq!(say(&mut client, "DBSIZE"), Reply::Int(1), "{line}");
        let replies = client.pipeline(&sixty(line)).expect("replies");
        let done = replies.iter().filter(|reply| !is_oom(reply)).count();
        assert!((4..30).contains(&done), "{line}: {replies:?}");
        assert_eq!(
            say(&mut client, "DBSIZE").number(),
            i64::try_from(1 + done).ok(),
            "{line}: {replies:?}"
        );
    }
}

#[test]
fn a_cache_evicts_for_a_pipeline_of_large_results() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client_for_slow_scripts(1);
    assert!(
        say(
            &mut client,
            "CONFIG SET maxmemory 8mb maxmemory-policy allkeys-lru"
        )
        .is_ok()
    );
    for line in ["SETBIT {day}# 8388607 1", "SETBIT k# 8388607 1"] {
        assert_eq!(
            client.pipeline(&sixty(line)).expect("replies"),
            vec![Reply::Int(0); 60],
            "{line}"
        );
    }
    let info = say(&mut client, "INFO memory").text().expect("a text");
    let peak = info
        .lines()
        .find_map(|line| line.strip_prefix("used_memory_peak:")?.parse::<u64>().ok());
    assert!(peak.is_some_and(|peak| peak < 48 << 20), "{info}");
}
