//! The program whose tasks take locks, and write whenever they believe that they hold one. It prints what it was told of each write.

use std::fmt;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate::client::{Client, Error, LockGuard};
use tokio::time::sleep;

use crate::cluster::bank::Picks;
use crate::cluster::settled::{Settled, settle};

/// The environment variable by which a process of this program knows what it is to do.
pub const PLAN: &str = "QUORATE_TEST_LOCK_HOLDER";
pub const LEASE: Duration = Duration::from_millis(400);
/// How long a task waits for one lock before it looks whether it is to end.
const WAIT: Duration = Duration::from_secs(2);
/// One of so many holders keeps its lock for longer than a lease.
const KEEPS_EVERY: u64 = 6;

pub struct Plan {
    /// Of this process.
    pub number: u64,
    pub tasks: u64,
    pub nodes: Vec<SocketAddr>,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.number, self.tasks)?;
        self.nodes.iter().try_for_each(|node| write!(f, " {node}"))
    }
}

impl Plan {
    fn parse(text: &str) -> Option<Plan> {
        let mut words = text.split(' ');
        Some(Plan {
            number: words.next()?.parse().ok()?,
            tasks: words.next()?.parse().ok()?,
            nodes: words
                .map(|node| node.parse::<SocketAddr>().ok())
                .collect::<Option<_>>()?,
        })
    }
}

/// The locks that programs with so many tasks take: few enough that most tasks have to wait.
pub fn locks(tasks: u64) -> Vec<String> {
    (0..tasks.div_ceil(2)).map(|n| format!("lock:{n}")).collect()
}

/// The lists that a lock protects.
pub fn places(lock: &str) -> [String; 2] {
    ["one", "other"].map(|list| format!("{lock}:{list}"))
}

/// Takes locks until standard input ends.
pub fn run(plan: &str) {
    let plan = Plan::parse(plan).expect("the test has written it");
    // The test harness may have begun a line.
    println!();
    let is_over = Arc::new(AtomicBool::new(false));
    let tells = Arc::clone(&is_over);
    thread::spawn(move || {
        // An error also means that the input has ended.
        let _ = std::io::stdin().read_to_end(&mut Vec::new());
        tells.store(true, Ordering::SeqCst);
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(async {
        let client = Client::connect(&plan.nodes).await.expect("the cluster is up");
        let tasks = (0..plan.tasks).map(|task| {
            let name = format!("{}:{task}", plan.number);
            let picks = Picks((plan.number << 32) + task + 1);
            let locks = locks(plan.tasks);
            tokio::spawn(take_turns(
                client.clone(),
                (name, picks),
                locks,
                Arc::clone(&is_over),
            ))
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.expect("no task fails");
        }
    });
}

async fn take_turns(
    client: Client,
    (name, mut picks): (String, Picks),
    locks: Vec<String>,
    is_over: Arc<AtomicBool>,
) {
    for turn in 0_u64.. {
        if is_over.load(Ordering::SeqCst) {
            return;
        }
        let chosen = usize::try_from(picks.below(locks.len() as u64)).expect("it is small");
        let lock = &locks[chosen];
        match client.lock(lock).lease(LEASE).acquire_within(WAIT).await {
            Ok(Some(guard)) => {
                println!("taken {lock}");
                let keeps = picks.below(KEEPS_EVERY) == 0;
                hold(&client, &guard, (lock, &format!("{name}:{turn}")), keeps).await;
                // If this fails, the lock ends with its lease.
                drop(guard.release().await);
            }
            Err(error @ (Error::Invalid(_) | Error::Stopped(_))) => panic!("{lock} can't be taken: {error}"),
            // The next turn may succeed.
            Ok(None) | Err(_) => {}
        }
    }
}

/// Writes twice, and doesn't ask in between whether the lock is lost. Who `keeps` a lock has it for longer than a lease.
async fn hold(client: &Client, guard: &LockGuard, (lock, holder): (&str, &str), keeps: bool) {
    let entry = |when| format!("{}/{holder}/{when}", guard.token());
    write(client, guard, lock, &entry("first")).await;
    let (time, when) = if keeps {
        (LEASE * 3 / 2, "renewed")
    } else {
        (LEASE / 2, "second")
    };
    sleep(time).await;
    write(client, guard, lock, &entry(when)).await;
}

async fn write(client: &Client, guard: &LockGuard, lock: &str, entry: &str) {
    let (check, places) = (&guard.check(), &places(lock));
    let written = client.transaction(|mut tx| {
        tx.command(check);
        for place in places {
            tx.rpush(place, entry);
        }
        async move { tx.commit(()) }
    });
    let outcome = match settle(client, written.await).await {
        Settled::Done(()) | Settled::Happened => "written",
        Settled::Refused(Error::Invalid(why)) if why.starts_with("LOCKLOST ") => "late",
        Settled::Refused(Error::Invalid(why)) => panic!("{lock}: {why}"),
        Settled::Refused(_) => "refused",
    };
    println!("{outcome} {lock} {entry}");
}
