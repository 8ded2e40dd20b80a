//! Programs written with `quorate::client`, while the nodes that lead shards are killed in turn: a shop with stock and outbox, job queues,
//! accounts, counters. `applications.rs` does the same with a plain Redis client.
//!
//! The library says of each write whether it happened, or gives an id to ask for. So in the end all numbers must agree exactly.

use std::sync::Arc;
use std::time::Duration;

use quorate::client::{Client, Error, Options};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::cluster::load::{Load, StopOnPanic, with_short_timeouts};
use crate::cluster::settled::{Settled, settle};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;

mod accounts;
mod counters;
mod queues;
mod shop;

/// The work that each program must do between two kills.
const STEP: &[(&str, u64)] = &[
    ("orders", 10),
    ("deliveries", 10),
    ("jobs", 10),
    ("rare-jobs", 5),
    ("looks", 4),
    ("transfers", 10),
    ("audits", 4),
    ("counts", 20),
];
/// Shorter than an election may take, so that calls fail.
const TIMEOUT: Duration = Duration::from_secs(3);

/// What all workers share, with what each program expects to find at the end.
struct Run {
    load: Load,
    client: Client,
    accounts: accounts::Record,
    counters: counters::Record,
    queues: queues::Record,
    shop: shop::Record,
}

fn code_of(error: &Error) -> &'static str {
    match error {
        Error::Retry(_) => "TRYAGAIN",
        Error::Aborted(_) => "ABORTED",
        Error::Unavailable(_) => "CLUSTERDOWN",
        Error::Unknown { .. } => "UNKNOWN",
        other => panic!("a program gets {other:?}"),
    }
}

impl Run {
    fn note<T>(&self, result: &Result<T, Error>) {
        self.load.note(result.as_ref().err().map_or("done", code_of));
    }

    /// What became of a write.
    async fn settle<T>(&self, result: Result<T, Error>) -> Settled<T> {
        self.note(&result);
        settle(&self.client, result).await
    }

    /// What was read, or `None` after an error.
    fn seen<T>(&self, result: Result<T, Error>) -> Option<T> {
        self.note(&result);
        result.ok()
    }
}

fn start<F>(runtime: &Runtime, run: &Arc<Run>, work: impl FnOnce(Arc<Run>) -> F) -> JoinHandle<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let (run, work) = (Arc::clone(run), work(Arc::clone(run)));
    runtime.spawn(async move {
        let _stop = StopOnPanic(&run.load);
        work.await;
    })
}

fn start_all(runtime: &Runtime, run: &Arc<Run>) -> Vec<JoinHandle<()>> {
    let mut tasks = vec![
        start(runtime, run, accounts::audit),
        start(runtime, run, counters::count),
        start(runtime, run, queues::watch),
    ];
    for n in 0..accounts::MOVERS {
        tasks.push(start(runtime, run, |run| accounts::transfer(run, n)));
    }
    for queue in queues::QUEUES {
        for n in 0..queues::WORKERS {
            tasks.push(start(runtime, run, |run| queues::work(run, queue, n)));
        }
    }
    for n in 0..shop::CUSTOMERS {
        tasks.push(start(runtime, run, |run| shop::buy(run, n)));
    }
    for n in 0..shop::SENDERS {
        tasks.push(start(runtime, run, |run| shop::deliver(run, n)));
    }
    tasks
}

async fn prepare(nodes: &Nodes) -> Run {
    let options = Options {
        timeout: TIMEOUT,
        ..Options::default()
    };
    let client = Client::connect_with(&nodes.addresses(), options).await;
    let client = client.expect("the cluster is up");
    accounts::open(&client).await;
    queues::fill(&client).await;
    shop::open(&client).await;
    Run {
        load: Load::new(STEP),
        client,
        accounts: accounts::Record::default(),
        counters: counters::Record::new(nodes.key_per_shard("count")),
        queues: queues::Record::default(),
        shop: shop::Record::default(),
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn programs_with_the_client_library_lose_and_repeat_nothing_while_leaders_are_killed() {
    allow_elections();
    let mut nodes = Nodes::start(with_short_timeouts);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime starts");
    let run = Arc::new(runtime.block_on(prepare(&nodes)));
    let tasks = start_all(&runtime, &run);
    let kills = run.load.kill_leaders(&mut nodes);
    run.load.stop();
    runtime.block_on(async {
        for task in tasks {
            task.await.expect("no worker fails");
        }
        accounts::check(&run).await;
        counters::check(&run).await;
        queues::check(&run).await;
        shop::check(&run).await;
    });
    println!(
        "{kills} kills; {:?}; calls: {:?}",
        run.load.work.lock(),
        run.load.outcomes.lock()
    );
}
