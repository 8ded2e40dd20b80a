//! Simulates transactions over shards under random faults: messages are lost, duplicated, reordered and delayed, leaders
//! die or are deposed without knowing it, gateways send requests again, and clocks disagree. Only the logs never fail.
//!
//! The seed alone determines a run, so every failure can be replayed.
//!
//! ```text
//! QUORATE_SIM_SEEDS=200000 cargo test --release --test txn_sim        more runs; QUORATE_SIM_FIRST: the first seed
//! QUORATE_SIM_SEED=17 cargo test --test txn_sim -- --nocapture        one run; prints its event log if it fails
//! QUORATE_SIM_JUDGE=1 …                                               use only the history checkers (txn_sim/judge.rs)
//! QUORATE_MUTANT=decided-twice … --features mutants                   plant a fault of src/base/mutant.rs
//! ```
//!
//! `txn_sim/sim.rs` describes a run, `txn_sim/checks.rs` what is checked.

#[allow(dead_code, unused_imports, reason = "each test uses a part of it")]
#[path = "support/checker/mod.rs"]
mod checker;
#[path = "txn_sim/found.rs"]
mod found;
#[path = "txn_sim/query.rs"]
mod query;
#[path = "txn_sim/sim.rs"]
mod sim;

use sim::{Failure, Stats, World, digest, judge_alone, run, run_all};

const SEEDS: u64 = 6000;
/// How many of its last events a failing run prints.
const STORY_LINES: usize = 400;

fn number_from(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().expect("a number"))
}

/// Activates the planted fault that `QUORATE_MUTANT` names.
#[cfg(any(feature = "mutants", debug_assertions))]
fn plant() {
    if let Ok(name) = std::env::var("QUORATE_MUTANT") {
        quorate::base::mutant::activate(&name).expect("a mutant's name");
    }
}

#[cfg(not(any(feature = "mutants", debug_assertions)))]
fn plant() {}

#[test]
fn transactions_stay_consistent_under_random_faults() {
    plant();
    judge_alone(std::env::var_os("QUORATE_SIM_JUDGE").is_some());
    if let Some(seed) = number_from("QUORATE_SIM_SEED") {
        return tell(seed);
    }
    let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
    let seeds = number_from("QUORATE_SIM_SEEDS").unwrap_or(SEEDS);
    let stats = run_all(first..first + seeds).unwrap_or_else(|failure| fail(&failure));
    println!("{seeds} runs: {:?}", stats.0);
    assert_not_vacuous(&stats, seeds);
}

#[expect(clippy::panic, reason = "a test fails by panicking")]
fn fail(failure: &Failure) -> ! {
    let seed = failure.seed;
    let from = failure.story.len().saturating_sub(STORY_LINES);
    for line in &failure.story[from..] {
        println!("{line}");
    }
    println!("seed {seed} fails; to replay it:");
    let also = ["QUORATE_MUTANT", "QUORATE_SIM_JUDGE"]
        .iter()
        .filter_map(|name| Some(format!("{name}={} ", std::env::var(name).ok()?)));
    let also: String = also.collect();
    let features = if cfg!(feature = "mutants") {
        "--features mutants "
    } else {
        ""
    };
    println!("    {also}QUORATE_SIM_SEED={seed} cargo test {features}--test txn_sim -- --nocapture");
    panic!("seed {seed}: {}", failure.why);
}

/// Runs one seed. Prints its last events if it fails.
fn tell(seed: u64) {
    if let Err(failure) = run(seed, true) {
        fail(&failure);
    }
}

/// Fails unless the runs contained enough of every kind of event: a simulation in which nothing happens proves nothing.
fn assert_not_vacuous(stats: &Stats, seeds: u64) {
    let wanted = [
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
    ];
    for what in wanted {
        let seen = stats.0.get(what).copied().unwrap_or(0);
        assert!(seen > seeds / 100, "{seeds} runs contain only {seen} {what}");
    }
}

#[test]
fn the_same_seed_replays_the_same_run() {
    let story = |seed| run(seed, true).unwrap_or_else(|failure| fail(&failure));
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
