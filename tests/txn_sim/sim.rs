//! Runs the simulation: the real state machine, coordinator and ring between logs that never fail, driven by a seed.
//!
//! ```text
//!  seed ─▶ Profile (how many faults) ─▶ World: random steps ─▶ no more faults ─▶ everything must finish
//!                                         │ every log entry, read, answer               │
//!                                         └──▶ checks against the model (checks.rs) ◀───┘
//! ```
//!
//! A step delivers, loses, duplicates or delays a message; lets a gateway retry; kills or deposes a coordinator's
//! leader, also between two of its effects; gives a shard a new leader with another clock; restarts a replica from a
//! snapshot; ends a gateway; or lets so much time pass that idle sessions expire. The gateways and leaders here
//! imitate `src/cluster`, whose own code needs sockets. In some runs slots move between the shards all the time, and in some a change
//! feed has all keys. In one of five, some bounds of tables and counters are tiny.
//!
//! `batches/` is a second, smaller world, in which gateways commit their jobs through the scheduler.
//!
//! Not covered: Raft, disks and sockets (`tests/sim`), eviction.

use std::any::Any;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::thread;

use quorate_base::bounds::{
    ABSENT_KEYS_MAX, ATTEMPTS_BEFORE_WRAP, BATCH_JOBS_MAX, Bound, EXPIRE_KEYS_MAX, PARKED_MAX, PREPARED_MAX,
    REMOVAL_BUCKETS, SHARED_TRIES_MAX,
};
use test_support::bounds::{self, Tiny};

use super::batches;
use super::world::{Stats, World, upgrades};

const AGED_EVERY: u64 = 5;

/// Whether some bounds are tiny in the run of this seed (P26).
pub fn is_aged(seed: u64) -> bool {
    seed % AGED_EVERY == 3
}

/// Why a run failed, with its event log if it was traced.
#[derive(Debug)]
pub struct Failure {
    pub seed: u64,
    /// Names the failed check, or is the message of an assertion in the product.
    pub why: String,
    pub story: Vec<String>,
}

/// Runs one seed. Returns the final state.
pub fn run(seed: u64, traced: bool) -> Result<World, Failure> {
    let mut world = World::new(seed, traced);
    match catch_unwind(AssertUnwindSafe(|| world.run())) {
        Ok(()) => Ok(world),
        Err(why) => Err(Failure {
            seed,
            why: text_of(why.as_ref()),
            story: world.trace.take().unwrap_or_default(),
        }),
    }
}

/// One of the two worlds.
#[derive(Debug, Clone, Copy)]
pub enum Simulation {
    Transactions,
    Batches,
}

impl Simulation {
    /// Runs one seed. Returns how often each kind of event occurred.
    pub fn run(self, seed: u64, traced: bool) -> Result<Stats, Failure> {
        let tiny = if is_aged(seed) {
            bounds::draw(seed / AGED_EVERY, |bound| {
                // Older rules can't cope with it.
                self.draws(bound) && !(upgrades(seed) && bound.name == ATTEMPTS_BEFORE_WRAP.name)
            })
        } else {
            Tiny::new()
        };
        let (mut ended, reached) = bounds::with(&tiny, || match self {
            Simulation::Transactions => run(seed, traced).map(|world| world.stats),
            Simulation::Batches => batches::run(seed, traced).map(|(stats, _)| stats),
        });
        match &mut ended {
            Ok(stats) => reached.into_iter().for_each(|bound| stats.add(bound)),
            Err(failure) if !tiny.is_empty() => {
                failure
                    .story
                    .push(format!("QUORATE_SIM_BOUNDS=\"{}\"", bounds::describe(&tiny)));
            }
            Err(_) => {}
        }
        ended
    }

    /// Whether aged runs may have a tiny value for this bound. Then a series of runs has to reach it.
    pub fn draws(self, bound: &Bound) -> bool {
        let of_both = [&PREPARED_MAX, &ATTEMPTS_BEFORE_WRAP];
        let own = match self {
            Simulation::Transactions => [&ABSENT_KEYS_MAX, &REMOVAL_BUCKETS, &EXPIRE_KEYS_MAX],
            Simulation::Batches => [&PARKED_MAX, &BATCH_JOBS_MAX, &SHARED_TRIES_MAX],
        };
        of_both.iter().chain(&own).any(|drawn| drawn.name == bound.name)
    }
}

/// Runs all these seeds in parallel. Returns how often each kind of event occurred, or the failure of the smallest seed that fails.
pub fn run_all(simulation: Simulation, seeds: Range<u64>) -> Result<Stats, Failure> {
    let (next, end) = (AtomicU64::new(seeds.start), AtomicU64::new(seeds.end));
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let (sender, results) = sync_channel(threads);
    thread::scope(|scope| {
        for _ in 0..threads {
            let (sender, next, end) = (sender.clone(), &next, &end);
            scope.spawn(move || {
                let mut stats = Stats::default();
                loop {
                    // Seeds are taken in order, so every seed below the first failure is run completely.
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end.load(Ordering::Relaxed) {
                        break;
                    }
                    match simulation.run(seed, false) {
                        Ok(more) => stats.merge(&more),
                        Err(failure) => {
                            end.fetch_min(seed, Ordering::Relaxed);
                            sender.send(Err(failure)).expect("the collector waits for all");
                            return;
                        }
                    }
                }
                sender.send(Ok(stats)).expect("the collector waits for all");
            });
        }
        drop(sender);
        let mut all = Stats::default();
        let mut first: Option<Failure> = None;
        for result in results {
            match result {
                Ok(stats) => all.merge(&stats),
                Err(failure) if first.as_ref().is_none_or(|f| failure.seed < f.seed) => first = Some(failure),
                Err(_) => {}
            }
        }
        first.map_or(Ok(all), Err)
    })
}

pub fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|&text| text.into()));
    text.unwrap_or_else(|| "a panic without a message".into())
}
