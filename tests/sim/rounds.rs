//! Counts Raft rounds per request, for each feature and workload (P22). A round is an entry in the log of any group.
//!
//! The seed chooses the feature. Its run has all workloads without the feature, and then with it. Time is simulated, so the sizes of batches
//! don't depend on the machine's load.

use std::time::Duration;

use futures::future::join_all;
use quorate::config::Reads;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::types::BytesFrame as Frame;
use serde_json::Value;

use self::Feature::{Command, Events, Multi, Replica, Tracking};
use crate::client::{Client, Sent, command, text};
use crate::history::Shared as History;
use crate::profile::{Profile, Scenario};
use crate::resuming::Connection;
use crate::verify::{ask, until};
use crate::world::{World, client_address};

#[derive(Debug, Clone, Copy)]
pub enum Feature {
    /// This command switches it on.
    Command(&'static str),
    /// All clients track keys, with these options.
    Tracking(&'static [&'static str]),
    /// Transactions begin with this command.
    Multi(&'static str),
    /// The classes of keyspace events, and the pattern of their subscriber.
    Events(&'static str, &'static str),
    Replica,
}

/// Each with the factor by which it may multiply the rounds. Those that get all changes need rounds of their own to store them.
pub const FEATURES: &[(Feature, f64)] = &[
    (Command("FEED CREATE feed PREFIX other:"), 1.5),
    (Command("FEED CREATE feed"), 2.5),
    (Replica, 2.5),
    (Tracking(&[]), 1.5),
    (Tracking(&["BCAST"]), 1.5),
    (Tracking(&["NOLOOP"]), 1.5),
    (Multi("MULTI STRICT"), 1.5),
    (Events("Egx", "__keyevent@*__:expired"), 1.5),
    (Events("KEA", "__key*"), 1.5),
];

/// The commands of a request, and how it is sent. `key` stands for one of many keys, and `hot` for one of eight.
const WORKLOADS: &[(&str, Load)] = &[
    ("SET key 1", CONCURRENT),
    ("MULTI; DECR key; INCR key; EXEC", CONCURRENT),
    ("MULTI; DECR hot; INCR hot; EXEC", CONCURRENT),
    ("MULTI; DECR key; INCR key; EXEC IFNE key none", CONCURRENT),
    ("EVAL script 2 key key", CONCURRENT),
    ("EVAL script 2 hot hot", CONCURRENT),
    ("SET key 1", PIPELINED),
    ("EVAL script 2 key key", PIPELINED),
    ("MULTI; DECR key; INCR key; EXEC", PIPELINED),
    ("SET key 1; PUBLISH news 1", PIPELINED),
    ("PUBLISH news 1", PIPELINED),
];
const SCRIPT: &str = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";

#[derive(Clone, Copy)]
struct Load {
    clients: usize,
    /// How many requests a client sends at once.
    depth: usize,
    /// Per request, without any feature.
    rounds_max: f64,
}

/// By itself, a transaction over two shards takes two rounds in each of three groups.
const CONCURRENT: Load = Load {
    clients: 64,
    depth: 1,
    rounds_max: 1.5,
};
/// Step by step, a pipeline takes a round whenever the shard changes, which is at three of four requests.
const PIPELINED: Load = Load {
    clients: 1,
    depth: 100,
    rounds_max: 0.3,
};
/// How often each client sends.
const REPEATS: usize = 5;
/// Rounds per request that are put down to upkeep, such as forgetting votes.
const UPKEEP: f64 = 0.1;
/// Longer than the delay of entries that no client waits for.
const SETTLES: Duration = Duration::from_millis(100);

impl Profile {
    pub fn draw_rounds(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Rounds(seed as usize % FEATURES.len()),
            reads: Reads::Local,
            snapshot_log_bytes: 16 << 20,
            ..Profile::draw_unpublished(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn count_rounds(&mut self, place: usize) {
        let ((feature, factor), history) = (FEATURES[place], self.history.clone());
        let resumable = self.history.clone();
        self.heal();
        self.run_for(Duration::from_secs(1));
        self.run_client("rounds", async move {
            let without = measure_all(None).await;
            let mut listener = switch_on(feature).await;
            let with = tokio::select! {
                biased;
                () = async { while listener.receive().await.is_ok() {} } => panic!("the connection of {feature:?} has ended"),
                with = least_of_two(feature) => with,
            };
            let mut cliffs = Vec::new();
            for (((request, load), without), with) in WORKLOADS.iter().zip(without).zip(with) {
                let row = format!("{} × {request}: {without:.2} without, {with:.2} with", load.depth);
                history.tell(|| row.clone());
                if without > load.rounds_max || with > without * factor + UPKEEP {
                    cliffs.push(row);
                }
            }
            assert!(cliffs.is_empty(), "too many rounds per request in the run of {feature:?}: {cliffs:#?}");
            if matches!(feature, Multi(_)) {
                check_work_on_one_shard(&resumable).await;
                check_follow_ups_ride_along().await;
                let (leased, waiting) = (read_own_writes("local").await, read_own_writes("index").await);
                assert!(leased + 10 < waiting, "reads of own writes take rounds: {leased} with leases, {waiting} without");
            }
        });
    }
}

/// Work on one shard takes one entry through any node, numbered or not, even if its keys are in several slots.
async fn check_work_on_one_shard(history: &History) {
    const TIMES: u32 = 10;
    let mut client = Client::new(client_address(0));
    // Of 40 keys, some two are on one shard.
    let mut pair = None;
    for other in 1..40 {
        let (before, other) = (log_entries().await, format!("pair:{other}"));
        ask(&mut client, &["MSET", "pair:0", "0", &other, "0"]).await;
        tokio::time::sleep(Duration::from_millis(400)).await;
        if log_entries().await - before == 1 {
            pair = Some(other);
            break;
        }
    }
    let other = pair.expect("two keys are on one shard");
    let exec = format!("MULTI; DECR pair:0; INCR {other}; EXEC");
    let script =
        format!("EVAL redis.call('DECR',KEYS[1])return(redis.call('INCR',KEYS[2])) 2 pair:0 {other}");
    for (node, request) in (0..3).flat_map(|node| [(node, &exec), (node, &script)]) {
        let mut client = Client::new(client_address(node));
        let session = 7000 + request.len() * 3 + node;
        let mut connection = Connection::never_cut(session as u64, history);
        connection.run("SET warm 1").await;
        let before = log_entries().await;
        for number in 1..=TIMES {
            connection.run(request).await;
            let lines = format!("{request}; QUORATE ONCE +{session} +{number} {number}; {request}");
            for lines in lines
                .split_inclusive("EXEC; ")
                .map(|lines| lines.trim_end_matches("; "))
            {
                let commands = lines
                    .split("; ")
                    .map(|line| command(&Vec::from_iter(line.split(' '))));
                client.send(&commands.collect::<Vec<_>>()).await;
            }
        }
        let entries = log_entries().await - before;
        assert!(
            (3 * TIMES..4 * TIMES).contains(&entries),
            "{entries} rounds for {} × {request}",
            3 * TIMES
        );
    }
}

/// With transactions some tens of milliseconds apart, decisions and unlocks take no rounds of their own.
async fn check_follow_ups_ride_along() {
    const TIMES: u32 = 40;
    let mut client = Client::new(client_address(0));
    let write: Vec<&str> = "MSET a 1 b 1 c 1 d 1 e 1 f 1".split(' ').collect();
    let mut rounds_with = async |pause: Duration| {
        let before = log_entries().await;
        for _ in 0..TIMES {
            ask(&mut client, &write).await;
            tokio::time::sleep(pause).await;
        }
        log_entries().await - before
    };
    let (dense, sparse) = (
        rounds_with(Duration::ZERO).await,
        rounds_with(Duration::from_millis(25)).await,
    );
    assert!(
        sparse < dense + TIMES / 2,
        "follow-ups take rounds: {sparse} with pauses, {dense} without"
    );
}

/// The rounds of transactions after each of which their client reads a key. Without a lease, that read has to have the commit logged.
async fn read_own_writes(reads: &str) -> u32 {
    let mut client = Client::new(client_address(0));
    ask(&mut client, &["CONFIG", "SET", "reads", reads]).await;
    let before = log_entries().await;
    let write: Vec<&str> = "MSET a 1 b 1 c 1 d 1 e 1 f 1".split(' ').collect();
    for _ in 0..40 {
        ask(&mut client, &write).await;
        ask(&mut client, &["GET", "a"]).await;
    }
    log_entries().await - before
}

/// Returns a connection that has to be read for as long as the feature is in use.
async fn switch_on(feature: Feature) -> Client {
    let mut client = Client::new(client_address(0));
    ask(&mut client, &["PING"]).await;
    match feature {
        Command(line) => drop(ask(&mut client, &line.split(' ').collect::<Vec<_>>()).await),
        Events(classes, pattern) => {
            ask(&mut client, &["CONFIG", "SET", "notify-keyspace-events", classes]).await;
            ask(&mut client, &["PSUBSCRIBE", pattern]).await;
        }
        Replica => until(SETTLES, async || client.become_replica().await).await,
        Tracking(_) | Multi(_) => {}
    }
    client
}

/// The rounds per request of each workload.
async fn measure_all(feature: Option<Feature>) -> Vec<f64> {
    let connect = async |_: usize| {
        let mut client = Client::new(client_address(0));
        if let Some(Tracking(options)) = feature {
            client.tracking = Some(options);
        }
        ask(&mut client, &["PING"]).await;
        client
    };
    let mut clients = join_all((0..CONCURRENT.clients).map(&connect)).await;
    let (mut all, mut before) = (Vec::new(), log_entries().await);
    for (request, load) in WORKLOADS {
        let request = match feature {
            Some(Multi(begin)) => request.replace("MULTI", begin),
            _ => (*request).to_owned(),
        };
        let senders = clients.iter_mut().take(load.clients).zip(0..);
        join_all(senders.map(|(client, seed)| send(client, &request, load.depth, seed))).await;
        let after = log_entries().await;
        let needs_log = !request.starts_with("PUBLISH") || matches!(feature, Some(Replica));
        assert!(after > before || !needs_log, "{request} has logged nothing");
        all.push(f64::from(after - before) / f64::from((load.clients * load.depth * REPEATS) as u32));
        before = after;
    }
    all
}

/// A feature's rounds come back in each pass, while one pass may have unusually small batches by chance.
async fn least_of_two(feature: Feature) -> Vec<f64> {
    let (first, second) = (measure_all(Some(feature)).await, measure_all(Some(feature)).await);
    first.into_iter().zip(second).map(|(a, b)| a.min(b)).collect()
}

async fn send(client: &mut Client, request: &str, depth: usize, seed: u64) {
    let mut rng = SmallRng::seed_from_u64(seed);
    for _ in 0..REPEATS {
        let lines = (0..depth).flat_map(|_| request.split("; "));
        let commands: Vec<Frame> = lines.map(|line| draw_command(line, &mut rng)).collect();
        let Sent::Replied(replies) = client.send(&commands).await else {
            panic!("{request} is not answered");
        };
        let error = replies.iter().find(|reply| matches!(reply, Frame::Error(_)));
        assert_eq!(error, None, "{request}");
    }
}

fn draw_command(line: &str, rng: &mut SmallRng) -> Frame {
    let fill_in = |word: &str| match word {
        "key" => format!("key:{}", rng.random_range(0..20_000)),
        "hot" => format!("hot:{}", rng.random_range(0..8)),
        "script" => SCRIPT.to_owned(),
        _ => word.to_owned(),
    };
    let words: Vec<String> = line.split(' ').map(fill_in).collect();
    command(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Of all groups together. Each node has a replica of each.
async fn log_entries() -> u32 {
    tokio::time::sleep(SETTLES).await;
    let status = ask(&mut Client::new(client_address(0)), &["QUORATE", "STATUS"]).await;
    let status: Value = serde_json::from_str(&text(&status).expect("a text")).expect("JSON");
    let groups = status["groups"].as_array().expect("groups").iter();
    groups
        .map(|group| group["last_log"].as_u64().expect("an index") as u32)
        .sum()
}
