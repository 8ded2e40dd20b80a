//! Simulates whole clusters, each in one thread: three real nodes (gateway, drivers, openraft, journal) on a
//! simulated network, disk and clock, under crashes, partitions, clock jumps and failing or full disks. Tokio's clock
//! is paused, so a simulated minute takes about a second. A second test has up to five nodes, which join, leave and are lost. In
//! a third one, slots move between shards, in a fourth, nodes are upgraded while they come and go, and in a fifth, scripts of all
//! nodes use the same keys. `series.rs` lists all kinds of runs.
//!
//! The seed alone determines a run, so every failure can be replayed. For that, each run has a process of its own: tokio numbers tasks
//! across all threads, and drops those of a crashed node in an order that depends on their numbers.
//!
//! ```text
//! QUORATE_SIM_SEEDS=2000 bash tests/extended sim in_swarm_runs     more runs; QUORATE_SIM_FIRST: the first seed,
//!                                                                  QUORATE_SIM_THREADS: how many run in parallel
//! QUORATE_SIM_SEED=17 bash tests/extended sim in_swarm_runs        one run; prints its last events if it fails, and all
//!                                                                  events with QUORATE_SIM_TELL=1 and --nocapture
//! bash tests/extended sim hunt --nocapture                         checks that the simulation finds planted faults
//! ```
//!
//! `tests/txn_sim` simulates transactions without Raft, disks and sockets, a thousand times faster.
#![allow(unexpected_cfgs, reason = "tokio declares `tokio_unstable`")]

mod abandoned;
mod amnesia;
mod asking;
mod availability;
mod away;
mod backups;
mod blocked;
mod busy;
mod calls;
mod client;
mod closing;
mod comparing;
mod connections;
mod contention;
mod copying;
mod credentials;
mod crowding;
mod deciding;
mod disk;
mod emptied;
mod expiring;
mod feeds;
mod filling;
mod first_password;
mod giving_up;
mod growing;
mod history;
mod hosts;
#[cfg(any(feature = "mutants", debug_assertions))]
mod hunt;
mod late;
mod leases;
mod lists;
mod locks;
mod members;
mod messages;
mod moving;
mod neighbours;
mod net;
mod observers;
mod once;
mod orchestrator;
mod overload;
mod pauses;
mod pipelines;
mod process;
mod profile;
mod proxied;
mod receipts;
mod recovery;
mod redelivery;
mod resuming;
mod room;
mod rounds;
mod runs;
mod series;
mod session_locks;
mod shape;
mod sharding;
mod sick;
mod simultaneous;
mod skewed;
mod spreading;
mod strays;
mod swarm;
mod tokens;
mod trusting;
mod unanswered;
mod unpublished;
mod upgrading;
mod usurp;
mod verify;
mod visits;
mod workload;
mod world;

use series::USUAL;

/// The product's allocator. The simulation makes many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Without the flag, turmoil neither seeds tokio nor notices the panic of a task.
#[test]
fn the_simulation_is_built_with_the_flag_that_it_needs() {
    if !cfg!(tokio_unstable) {
        test_support::skip::skip(
            "your rustflags replace those of .cargo/config.toml: add `--cfg tokio_unstable`",
        );
    }
}

/// The hunts are compiled only then, so a change of the profile could otherwise remove them unnoticed.
#[test]
fn the_simulation_is_built_with_its_mutants() {
    if !cfg!(any(feature = "mutants", debug_assertions)) {
        test_support::skip::skip(
            "this build has no mutants: it needs debug assertions or the feature `mutants`",
        );
    }
}

/// For `cargo test`, whose build is not optimised. The extended suite runs all kinds of runs, with more seeds.
#[test]
fn a_few_runs_with_random_faults_are_consistent() {
    let running = [0, 1].map(|seed| std::thread::spawn(move || USUAL.run(seed)));
    let runs = running.map(|run| run.join().expect("the run passes"));
    assert!(runs.iter().any(|seen| seen.contains_key("crashes")));
}

#[test]
#[ignore = "extended suite"]
fn the_same_seed_replays_the_same_run() {
    let story = |seed: u64| {
        let output = USUAL
            .process(seed)
            .env("QUORATE_SIM_TELL", "1")
            .output()
            .expect("this test can be run");
        assert!(output.status.success(), "seed {seed} fails");
        let said = String::from_utf8_lossy(&output.stdout).into_owned();
        let lines = said.lines().filter(|line| !line.contains("finished in"));
        lines.map(str::to_owned).collect::<Vec<String>>()
    };
    for seed in 0..2 {
        let [one, other] = [story(seed), story(seed)];
        assert!(one.len() > 8, "seed {seed} logs no events: {one:?}");
        if let Some(at) = (0..one.len().max(other.len())).find(|&at| one.get(at) != other.get(at)) {
            panic!(
                "seed {seed} differs at line {at}:\n{:?}\n{:?}",
                one.get(at),
                other.get(at)
            );
        }
    }
}
