//! Job queues on several shards. Workers take jobs into lists of their own, and give them back in a transaction that counts the run. Every
//! read must see each job exactly once.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate::client::{Client, Error, Reads};

use super::Run;
use crate::cluster::settled::Settled;

#[derive(Clone, Copy)]
pub struct Queue {
    name: &'static str,
    jobs: usize,
}

/// The second one has fewer jobs than workers, so that some worker always waits.
pub const QUEUES: [Queue; 2] = [
    Queue {
        name: "jobs",
        jobs: 200,
    },
    Queue {
        name: "rare-jobs",
        jobs: 2,
    },
];
pub const WORKERS: usize = 3;

/// How many runs have happened, by queue.
#[derive(Default)]
pub struct Record(Mutex<BTreeMap<&'static str, i64>>);

impl Queue {
    fn key(self, what: &str) -> String {
        format!("{}:{what}", self.name)
    }

    fn own_list(self, worker: usize) -> String {
        self.key(&format!("doing:{worker}"))
    }

    fn all_jobs(self) -> Vec<String> {
        (0..self.jobs).map(|n| format!("job:{n:06}")).collect()
    }
}

pub async fn fill(client: &Client) {
    for queue in QUEUES {
        let filled = client.rpush(queue.key("todo"), queue.all_jobs()).await;
        filled.expect("the cluster is up");
    }
}

pub async fn work(run: Arc<Run>, queue: Queue, worker: usize) {
    let own = queue.own_list(worker);
    while run.load.goes_on() {
        let own_jobs: Option<Vec<String>> = run.seen(run.client.lrange(&own, 0, 0).await);
        let Some(own_jobs) = own_jobs else { continue };
        let Some(job) = own_jobs.first() else {
            take(&run, queue, worker).await;
            continue;
        };
        let given_back = give_back(&run.client, queue, &own, job).await;
        if let Settled::Done(()) | Settled::Happened = run.settle(given_back).await {
            *run.queues.0.lock().entry(queue.name).or_default() += 1;
            run.load.did(queue.name);
        }
    }
}

/// Takes a job into the worker's list.
async fn take(run: &Run, queue: Queue, worker: usize) {
    let (todo, own) = (queue.key("todo"), queue.own_list(worker));
    let end = if worker.is_multiple_of(2) { "LEFT" } else { "RIGHT" };
    let taken: Result<Option<String>, Error> = if queue.jobs < WORKERS {
        run.client.blmove(todo, own, end, "RIGHT", 1).await
    } else {
        run.client.lmove(todo, own, end, "RIGHT").await
    };
    match taken {
        // A command that waits has no id. The worker's list will tell.
        Err(Error::Stopped(_)) => run.load.note("broken"),
        taken => {
            run.settle(taken).await;
        }
    }
}

async fn give_back(client: &Client, queue: Queue, own: &str, job: &str) -> Result<(), Error> {
    client
        .transaction(|mut tx| async move {
            let first: Option<String> = tx.lindex(own, 0).await?;
            assert_eq!(
                first.as_deref(),
                Some(job),
                "only its worker takes a job from {own}"
            );
            tx.lrem(own, 1, job);
            tx.rpush(queue.key("todo"), job);
            tx.hincrby(queue.key("runs"), job, 1);
            tx.zincrby(queue.key("ranks"), 1, job);
            tx.sadd(queue.key("seen"), job);
            tx.commit(())
        })
        .await
}

/// The jobs of all lists at one moment, sorted.
async fn jobs_there(client: &Client, queue: Queue) -> Result<Vec<String>, Error> {
    let todo = Reads::new().lrange(queue.key("todo"), 0, -1);
    let reads = (0..WORKERS).fold(todo, |reads, worker| reads.lrange(queue.own_list(worker), 0, -1));
    let lists: Vec<Vec<String>> = client.snapshot(reads).await?;
    let mut jobs = lists.concat();
    jobs.sort_unstable();
    Ok(jobs)
}

pub async fn watch(run: Arc<Run>) {
    while run.load.goes_on() {
        for queue in QUEUES {
            if let Some(jobs) = run.seen(jobs_there(&run.client, queue).await) {
                assert_eq!(jobs, queue.all_jobs(), "a job is missing or there twice");
                run.load.did("looks");
            }
        }
    }
}

/// The hash, the sorted set and the set must have counted the same runs, and as many as have happened.
pub async fn check(run: &Run) {
    for queue in QUEUES {
        let jobs = jobs_there(&run.client, queue).await;
        assert_eq!(jobs, Ok(queue.all_jobs()));
        let reads = Reads::new()
            .hgetall(queue.key("runs"))
            .zrange_withscores(queue.key("ranks"), 0, -1)
            .scard(queue.key("seen"));
        let counted = run.client.snapshot(reads).await.expect("the cluster is up");
        let (runs, ranks, seen): (BTreeMap<String, i64>, BTreeMap<String, f64>, usize) = counted;
        let as_ranks: BTreeMap<String, f64> = runs
            .iter()
            .map(|(job, &count)| (job.clone(), count as f64))
            .collect();
        assert_eq!(as_ranks, ranks, "they were written together");
        assert_eq!(runs.len(), seen);
        let happened = run.queues.0.lock().get(queue.name).copied();
        assert_eq!(
            Some(runs.values().sum::<i64>()),
            happened,
            "runs of {}",
            queue.name
        );
    }
}
