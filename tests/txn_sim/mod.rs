//! Simulates transactions over shards under random faults: messages are lost, duplicated, reordered and delayed, leaders
//! die or are deposed without knowing it, gateways send requests again, and clocks disagree. Only the logs never fail.
//!
//! The seed alone determines a run, so every failure can be replayed.
//!
//! ```text
//! QUORATE_SIM_SEEDS=200000 bash tests/extended pure stay_consistent       more runs; QUORATE_SIM_FIRST: the first seed
//! … pure batches_stay                                                     only the runs with schedulers
//! QUORATE_SIM_SEED=17 cargo test --test pure a_few_runs -- --nocapture    one run; prints its event log if it fails
//! QUORATE_SIM_JUDGE=1 …                                                   use only the history checkers (txn_sim/judge.rs)
//! QUORATE_MUTANT=decided-twice …                                          plant a fault of src/base/mutant.rs
//! ```
//!
//! `txn_sim/sim.rs` describes a run, `txn_sim/checks.rs` what is checked. `txn_sim/batches/` does both for the runs with schedulers.

mod barriers;
mod batches;
mod calls;
pub mod checks;
mod deadlock;
mod feed;
mod follower;
mod found;
mod gateway;
mod judge;
mod keys;
mod leader;
mod locks;
mod log;
mod message;
mod model;
mod numbers;
mod op;
mod query;
mod route;
mod served;
pub mod sim;
mod slots;
mod strict;
mod workload;
mod world;

use checks::judge_alone;
use log::digest;
use sim::{Failure, Simulation, run, run_all};
use test_support::seeds::{count_from, number_from, to_replay};
use world::World;

/// For `cargo test`. The extended suite runs the others.
const FEW_SEEDS: u64 = 50;
pub const SEEDS: u64 = 6000;
pub const SEEDS_OF_BATCHES: u64 = 2600;
/// A series of so many runs has to reach each bound that it draws.
const SEEDS_FOR_BOUNDS: u64 = 1000;
/// How many of its last events a failing run prints.
const STORY_LINES: usize = 400;

#[test]
fn a_few_runs_of_transactions_are_consistent() {
    simulate(
        Simulation::Transactions,
        FEW_SEEDS,
        &["commits", "aborts", "elections"],
    );
}

#[test]
fn a_few_runs_of_batches_are_consistent() {
    simulate(
        Simulation::Batches,
        FEW_SEEDS,
        &["merged batches", "gateways killed", "transactions in feeds"],
    );
}

#[test]
#[ignore = "extended suite"]
fn transactions_stay_consistent_under_random_faults() {
    simulate(Simulation::Transactions, SEEDS, TRANSACTION_EVENTS);
}

#[test]
#[ignore = "extended suite"]
fn batches_stay_consistent_under_random_faults() {
    simulate(Simulation::Batches, SEEDS_OF_BATCHES, BATCH_EVENTS);
}

/// Runs the seeds that the environment asks for, or else so many `seeds`. Fails unless the runs contained enough of every `wanted` kind of
/// event: a simulation in which nothing happens proves nothing.
fn simulate(simulation: Simulation, seeds: u64, wanted: &[&str]) {
    test_support::mutants::mutate();
    judge_alone(std::env::var_os("QUORATE_SIM_JUDGE").is_some());
    if let Some(seed) = number_from("QUORATE_SIM_SEED") {
        simulation
            .run(seed, true)
            .unwrap_or_else(|failure| fail(simulation, &failure));
        return;
    }
    let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
    let seeds = count_from("QUORATE_SIM_SEEDS").unwrap_or(seeds);
    let stats =
        run_all(simulation, first..first + seeds).unwrap_or_else(|failure| fail(simulation, &failure));
    println!("{seeds} runs: {:?}", stats.0);
    for what in wanted {
        let seen = stats.0.get(what).copied().unwrap_or(0);
        assert!(seen > seeds / 100, "{seeds} runs contain only {seen} {what}");
    }
    let missing =
        test_support::bounds::unreached(|bound| simulation.draws(bound), |name| stats.0.contains_key(name));
    assert!(
        missing.is_empty() || seeds < SEEDS_FOR_BOUNDS,
        "{seeds} runs never reach {missing:?}"
    );
}

#[expect(clippy::panic, reason = "a test fails by panicking")]
fn fail(simulation: Simulation, failure: &Failure) -> ! {
    let seed = failure.seed;
    let from = failure.story.len().saturating_sub(STORY_LINES);
    for line in &failure.story[from..] {
        println!("{line}");
    }
    println!("seed {seed} fails; to replay it:");
    let variables = to_replay(seed);
    let test = format!("a_few_runs_of_{simulation:?}").to_lowercase();
    println!("    {variables} cargo test --test pure {test} -- --nocapture");
    panic!("seed {seed}: {}", failure.why);
}

const TRANSACTION_EVENTS: &[&str] = &[
    "commits",
    "aborts recorded",
    "aborts",
    "conflicts",
    "retries",
    "votes no",
    "attempts aborted",
    "unreachable",
    "recovered",
    "elections",
    "depositions",
    "deaths between effects",
    "gateways killed",
    "restarts",
    "leaders changed",
    "replicas compared",
    "nights",
    "reads under a lease",
    "reads that a lease can't answer",
    "reads that met a lock",
    "expiries logged for a read",
    "snapshots read",
    "single requests run",
    "looks",
    "moves",
    "shifts",
    "audits",
    "pairs",
    "counts",
    "lists",
    "register writes",
    "set adds",
    "set reads",
    "increments",
    "bumps",
    "leases",
    "renewals",
    "renames",
    "numbered operations",
    "numbered operations sent again",
    "fickle",
    "failures found",
    "roll-backs over shards",
    "roll-backs on one shard",
    "lock commands",
    "writes under a lock",
    "stale tokens",
    "errors applied",
    "list elements judged",
    "calls judged",
    "groups upgraded",
    "slots moved",
    "moves of slots called off",
    "requests for moved keys",
    "numbered commands sent to another shard",
    "hand-overs refused",
    "backups that died",
    "transactions in feeds",
    "marks in feeds",
    "mergers killed",
    "mergers overtaken",
];

const BATCH_EVENTS: &[&str] = &[
    "merged batches",
    "computed batches",
    "keys found",
    "pipelines over shards",
    "pipelines of transactions",
    "pipelines cut short",
    "batches with a strict failure",
    "transactions in feeds",
    "restarts with prepared changes",
    "snapshots read",
    "reads scheduled",
    "copies sent",
    "outcomes asked for",
    "unknown outcomes that were commits",
    "numbers settled",
    "conditions checked early",
    "jobs forwarded",
    "forwarded jobs looked up",
    "slow batches released",
    "batches that lingered",
    "messages lost",
    "claims met",
    "leaders deposed",
    "gateways killed",
    "restarts",
    "silences",
    "tries that ended",
    "tries skipped",
    "tries unfinished",
    "tries with changed keys",
    "tries that were late",
    "tries with unknown outcomes",
    "tries refused",
    "commits by a check",
    "commits by one write",
    "commits without members",
    "commits with members",
    "commits by one write with members",
    "records found on the shortcut",
    "shortcuts closed",
    "commits under a job's number",
    "answers with replies",
    "conflicts",
    "strict failures",
    "definite errors",
    "unknown outcomes",
];

#[test]
fn the_same_seed_replays_the_same_run() {
    let story = |seed| run(seed, true).unwrap_or_else(|failure| fail(Simulation::Transactions, &failure));
    for seed in 0..20 {
        let [one, other] = [story(seed), story(seed)];
        assert_eq!(one.trace, other.trace, "seed {seed}");
        let digests = |world: &World| -> Vec<_> {
            let logs = world.shards.iter().chain(&world.coordinators);
            logs.map(|log| digest(&log.machine)).collect()
        };
        assert_eq!(digests(&one), digests(&other), "seed {seed}");
    }
}

#[test]
fn the_same_seed_replays_the_same_batches() {
    let story = |seed| batches::run(seed, true).unwrap_or_else(|failure| fail(Simulation::Batches, &failure));
    for seed in 0..20 {
        assert_eq!(story(seed), story(seed), "seed {seed}");
    }
}
