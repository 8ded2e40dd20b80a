//! Calls a second of `quorate::client`, beside the `redis` crate's multiplexed connection on the same cluster, for programs that connect to
//! the leader of the keys and for those that connect to another node.
//!
//! ```console
//! $ cargo bench --bench client                                                  # a cluster of its own, with one shard
//! $ QUORATE_ADDR=127.0.0.1:7001,127.0.0.1:7002 cargo bench --bench client       # a running one, by each of these nodes
//! ```
//!
//! The two take turns in short rounds, and the medians are shown.

use std::time::Duration;

use quorate::client::{Client, Request};
use quorate::config::Leading;
use quorate::testing::Cluster;
use redis::aio::MultiplexedConnection;
use serde_json::Value;
use tokio::time::{Instant, sleep};

const ROUNDS: usize = 7;
const ROUND: Duration = Duration::from_millis(400);
/// How long a leader must have led to be sure that it stays.
const SETTLED: Duration = Duration::from_secs(5);
const KEYS: usize = 1000;
const TASKS: [usize; 2] = [1, 64];

const INCR: &str = "return redis.call('INCR', KEYS[1])";

#[derive(Clone, Copy)]
enum Call {
    Set,
    Get,
    /// A script of one `INCR`, always on the same key.
    HotScript,
}

#[derive(Clone)]
enum Caller {
    Quorate(Client),
    Redis(MultiplexedConnection),
}

impl Caller {
    fn name(&self) -> &'static str {
        match self {
            Caller::Quorate(_) => "quorate",
            Caller::Redis(_) => "redis",
        }
    }

    async fn set(&mut self, key: &str) {
        match self {
            Caller::Quorate(client) => client.set(key, "0123456789abcdef").await.expect("SET"),
            Caller::Redis(connection) => {
                let mut set = redis::cmd("SET");
                set.arg(key).arg("0123456789abcdef");
                set.query_async::<()>(connection).await.expect("SET");
            }
        }
    }

    async fn count(&mut self) {
        let count: i64 = match self {
            Caller::Quorate(client) => {
                let eval = Request::write("EVAL").arg(INCR).arg("1").key("bench:count");
                client.call(eval).await.expect("EVAL")
            }
            Caller::Redis(connection) => {
                let mut eval = redis::cmd("EVAL");
                eval.arg(INCR).arg(1).arg("bench:count");
                eval.query_async(connection).await.expect("EVAL")
            }
        };
        assert!(count > 0);
    }

    async fn get(&mut self, key: &str) {
        let length = match self {
            Caller::Quorate(client) => client.get(key).await.expect("GET").map(|value| value.len()),
            Caller::Redis(connection) => {
                let mut get = redis::cmd("GET");
                let value: Option<Vec<u8>> = get.arg(key).query_async(connection).await.expect("GET");
                value.map(|value| value.len())
            }
        };
        assert_eq!(length, Some(16), "{key}");
    }
}

/// Both clients, connected to this node, after they have written all keys.
async fn callers(address: &str) -> [Caller; 2] {
    let client = Client::connect(&[address]).await.expect("connects");
    let redis = redis::Client::open(format!("redis://{address}/")).expect("an address");
    let redis = redis.get_multiplexed_async_connection().await.expect("connects");
    let mut callers = [Caller::Quorate(client), Caller::Redis(redis)];
    for caller in &mut callers {
        for key in 0..KEYS {
            caller.set(&format!("bench:{key}")).await;
        }
    }
    callers
}

/// Calls a second by this number of tasks.
async fn rate(caller: &Caller, tasks: usize, call: Call) -> f64 {
    let begun = Instant::now();
    let run = move |task: usize| {
        let mut caller = caller.clone();
        async move {
            let mut calls = 0_u32;
            while begun.elapsed() < ROUND {
                let key = format!("bench:{}", (task * 37 + calls as usize) % KEYS);
                match call {
                    Call::Set => caller.set(&key).await,
                    Call::Get => caller.get(&key).await,
                    Call::HotScript => caller.count().await,
                }
                calls += 1;
            }
            calls
        }
    };
    let running: Vec<_> = (0..tasks).map(|task| tokio::spawn(run(task))).collect();
    let mut calls = 0.0;
    for task in running {
        calls += f64::from(task.await.expect("no call fails"));
    }
    calls / begun.elapsed().as_secs_f64()
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}

/// Calls of each kind a second, of each caller.
async fn compare(callers: &[Caller; 2], tasks: usize) -> [[f64; 3]; 2] {
    let mut rates: [[Vec<f64>; 3]; 2] = Default::default();
    for round in 0..ROUNDS {
        for (command, call) in [Call::Set, Call::Get, Call::HotScript].into_iter().enumerate() {
            // The clients take turns at being first, so that the order favours neither.
            for turn in [round, round + 1] {
                let at = turn % callers.len();
                rates[at][command].push(rate(&callers[at], tasks, call).await);
            }
        }
    }
    rates.map(|of_caller| of_caller.map(median))
}

/// The place of the node that leads the only shard, among the cluster's nodes. Waits until it has led for a while, since a new cluster's
/// leaders move to their places.
async fn leader(cluster: &Cluster) -> usize {
    let client = Client::connect(&cluster.addrs()).await.expect("connects");
    let (mut last, mut since) = (None, Instant::now());
    loop {
        let status = client.status().await.expect("answers");
        let status: Value = serde_json::from_str(&status).expect("the status is JSON");
        let mut groups = status["groups"].as_array().into_iter().flatten();
        let shard = groups.find(|group| group["group"] == "shard-0");
        let leader = shard.and_then(|shard| shard["leader"].as_u64());
        if leader != last {
            (last, since) = (leader, Instant::now());
        }
        if let Some(leader) = leader
            && since.elapsed() >= SETTLED
        {
            return usize::try_from(leader).expect("it is small") - 1;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

async fn measure(name: &str, address: &str) {
    let callers = callers(address).await;
    for tasks in TASKS {
        let rates = compare(&callers, tasks).await;
        for (caller, [sets, gets, scripts]) in callers.iter().zip(rates) {
            println!(
                "{name:>16} {tasks:>6} {:>8} {sets:>10.0} {gets:>10.0} {scripts:>10.0}",
                caller.name()
            );
        }
    }
}

#[tokio::main]
async fn main() {
    println!(
        "{:>16} {:>6} {:>8} {:>10} {:>10} {:>10}",
        "connected to", "tasks", "client", "SET/s", "GET/s", "hot EVAL/s"
    );
    if let Ok(addresses) = std::env::var("QUORATE_ADDR") {
        for address in addresses.split(',') {
            measure(address, address).await;
        }
        return;
    }
    // The leader must not follow the writes to the node that is connected.
    let spread = |config: &mut quorate::config::Config| config.cluster.leaders = Leading::Spread;
    let cluster = Cluster::start_with(3, 1, spread).expect("a cluster starts");
    let (leads, nodes) = (leader(&cluster).await, cluster.addrs());
    measure("the leader", &nodes[leads].to_string()).await;
    measure("another node", &nodes[(leads + 1) % nodes.len()].to_string()).await;
    assert_eq!(
        leader(&cluster).await,
        leads,
        "the leader has changed meanwhile: measure again"
    );
}
