//! Tests the simulation of `tests/txn_sim`, and the moves of slots in `tests/machine/moving.rs`: they must fail with every planted fault of
//! `src/base/mutant.rs`, and pass without one.
//!
//! ```text
//! QUORATE_MUTATION_TABLE=1 bash tests/extended pure mutations --nocapture         prints the table in docs/testing.md
//! QUORATE_MUTANT=decided-twice QUORATE_SIM_SEED=7 \
//!     cargo test --test pure a_few_runs -- --nocapture       runs one seed with one fault
//! QUORATE_MUTATION_SEEDS=100000 …                                                 how many seeds may be tried for each fault
//! ```
//!
//! Faults that need whole nodes (`Hunt::Nodes`, `Hunt::Members`) are left to `tests/sim/hunt.rs`.

use std::cell::RefCell;
use std::panic;

use quorate_base::mutant::{self, Hunt, Mutant};

use crate::machine::moving::run_seed;
use crate::txn_sim::judge_alone;
use crate::txn_sim::sim::{Failure, Simulation, run_all, text_of};

/// Prints the table for the docs.
const COMMAND: &str = "QUORATE_MUTATION_TABLE=1 bash tests/extended pure mutations --nocapture";
/// How many seeds may be tried for each fault. All faults are found well before that.
const SEEDS: u64 = 60_000;
/// How many seeds may be tried when only the history checkers judge.
const SEEDS_BY_HISTORY: u64 = 2_000;
/// How many runs of moves may be tried for each fault about them.
const SEEDS_OF_MOVES: u64 = 2_000;
/// At least this many seeds must pass without a fault.
const CLEAN_SEEDS: u64 = 2_000;

thread_local! {
    /// The source file of this thread's last panic.
    static PLACE: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs a test that activates faults. The table reports the panics that they cause, so only the test's own failure is printed.
fn hunting(test: fn()) {
    test_support::mutants::alone(|| {
        panic::set_hook(Box::new(|info| {
            let place = info.location().map(|at| at.file().to_owned());
            PLACE.with(|last| *last.borrow_mut() = place.unwrap_or_default());
        }));
        let failure = panic::catch_unwind(test).err().map(|why| text_of(why.as_ref()));
        drop(panic::take_hook());
        assert_eq!(failure, None);
    });
}

#[derive(Debug)]
struct Catch {
    seed: u64,
    check: String,
}

/// Where the search begins. For faults that few seeds find, this is the seed that found them last; any other only takes longer.
fn first_seed_for(mutant: Mutant) -> u64 {
    match mutant {
        _ if prints_table() => 0,
        Mutant::AbsentIsUnchanged => 20_981,
        Mutant::LateTakenForRefusal => 24_222,
        Mutant::WrittenWatchRenewed => 33_397,
        _ => 0,
    }
}

/// Activates a fault and looks for the first seed that fails.
fn hunt(mutant: Mutant, seeds: u64) -> Option<Catch> {
    mutant::activate(mutant.name()).expect("a mutant's name");
    let simulation = match mutant.hunt() {
        Hunt::Batches => Simulation::Batches,
        _ => Simulation::Transactions,
    };
    let first = first_seed_for(mutant);
    let caught = run_all(simulation, first..first + seeds)
        .err()
        .map(|failure| Catch {
            seed: failure.seed,
            check: check_of(simulation, &failure),
        });
    mutant::deactivate();
    if let Some(Catch { seed, .. }) = caught {
        assert!(
            simulation.run(seed, false).is_ok(),
            "seed {seed} also fails without {}",
            mutant.name()
        );
    }
    caught
}

/// Whether to print the table for the docs. It needs a second hunt for each fault.
fn prints_table() -> bool {
    std::env::var_os("QUORATE_MUTATION_TABLE").is_some()
}

/// Like [`hunt`], with only the history checkers. Returns how many seeds that took, for the table.
fn hunt_by_history(mutant: Mutant) -> String {
    if !prints_table() {
        return String::new();
    }
    judge_alone(true);
    let caught = hunt(mutant, SEEDS_BY_HISTORY);
    judge_alone(false);
    match caught {
        None => "–".into(),
        Some(Catch { seed, check }) if check.starts_with("assertion") => format!("assertion, {}", seed + 1),
        Some(Catch { seed, .. }) => (seed + 1).to_string(),
    }
}

/// The name of the check that failed. Runs the seed again, which must fail with the same message.
fn check_of(simulation: Simulation, failure: &Failure) -> String {
    let again = simulation
        .run(failure.seed, false)
        .err()
        .map(|failure| failure.why);
    assert_eq!(
        again.as_ref(),
        Some(&failure.why),
        "seed {} fails with another message the second time",
        failure.seed
    );
    let place = PLACE.with(|last| last.borrow().clone());
    match failure.why.split_once(':') {
        Some((name, _)) if place.contains("tests/") => name.to_owned(),
        _ => format!("assertion in `{place}`"),
    }
}

/// The rows of the table and the length of the longest search, or the faults that were not found.
fn report(mutants: &[Mutant], seeds: u64) -> Result<(String, u64), Vec<&'static str>> {
    let mut table = String::from(
        "| mutant | breaks | seeds to find | found by | by histories alone | what it does |\n|---|---|---|---|---|---|\n",
    );
    let (mut missed, mut last) = (Vec::new(), 0);
    for &mutant in mutants {
        let name = mutant.name();
        let Some(Catch { seed, check }) = hunt(mutant, seeds) else {
            missed.push(name);
            continue;
        };
        last = last.max(seed - first_seed_for(mutant));
        let (promise, what, by_history) = (mutant.promise(), mutant.what(), hunt_by_history(mutant));
        println!("{name}: seed {seed}, {check}");
        let row = format!(
            "| `{name}` | {promise} | {} | {check} | {by_history} | {what} |\n",
            seed + 1
        );
        table.push_str(&row);
    }
    if missed.is_empty() {
        Ok((table, last))
    } else {
        Err(missed)
    }
}

fn seeds() -> u64 {
    let text = std::env::var("QUORATE_MUTATION_SEEDS").ok();
    text.map_or(SEEDS, |text| text.parse().expect("a number of seeds"))
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_fails_with_every_mutant_and_passes_without() {
    hunting(|| {
        let hunts = [Hunt::Logs, Hunt::Both, Hunt::SlotsAndLogs, Hunt::Moves];
        finds_all(Simulation::Transactions, &hunts);
    });
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_of_batches_fails_with_every_mutant_and_passes_without() {
    hunting(|| {
        finds_all(Simulation::Batches, &[Hunt::Batches]);
    });
}

#[test]
#[ignore = "extended suite"]
fn the_simulation_finds_a_follower_that_reads_slots_which_have_left() {
    hunting(|| {
        assert_eq!(report(&[Mutant::LeaseKeptAfterSlotsLeft], seeds()).err(), None);
    });
}

/// Fails unless the simulation finds all faults of these hunts, and passes as many seeds without a fault.
#[expect(clippy::panic, reason = "a test fails by panicking")]
fn finds_all(simulation: Simulation, hunts: &[Hunt]) {
    let is_hunted = |mutant: &Mutant| hunts.contains(&mutant.hunt());
    let mutants: Vec<Mutant> = Mutant::ALL.iter().copied().filter(is_hunted).collect();
    assert!(mutants.len() >= 10, "{} mutants", mutants.len());
    let (table, last) = report(&mutants, seeds())
        .unwrap_or_else(|missed| panic!("not found within {} seeds: {missed:?}", seeds()));
    if prints_table() {
        println!("{table}");
    }
    let clean = run_all(simulation, 0..CLEAN_SEEDS.max(last + 1)).err();
    assert!(clean.is_none(), "without a mutant: {clean:?}");
}

/// `tests/machine` makes the same runs without a fault.
#[test]
#[ignore = "extended suite"]
fn moves_of_slots_fail_with_every_mutant_about_them() {
    hunting(|| {
        let mut missed = Vec::new();
        let of_slots =
            |mutant: &&Mutant| matches!(mutant.hunt(), Hunt::Slots | Hunt::SlotsAndLogs | Hunt::Moves);
        for &mutant in Mutant::ALL.iter().filter(of_slots) {
            let name = mutant::activate(mutant.name()).expect("a mutant's name").name();
            let fails = |seed: &u64| {
                let seed = *seed;
                panic::catch_unwind(move || run_seed(seed)).is_err()
            };
            let found = (0..SEEDS_OF_MOVES).find(fails);
            mutant::deactivate();
            match found {
                Some(seed) => println!(
                    "| `{name}` | {} | {} | {} |",
                    mutant.promise(),
                    seed + 1,
                    mutant.what()
                ),
                None => missed.push(name),
            }
        }
        assert!(
            missed.is_empty(),
            "not found within {SEEDS_OF_MOVES} seeds: {missed:?}"
        );
    });
}

/// Shows that the simulation's test can fail: no code asks for the fault `inert`, so it must be reported as not found.
#[test]
#[ignore = "extended suite"]
fn a_mutant_that_is_not_found_fails_the_report() {
    hunting(|| {
        assert_eq!(report(&[Mutant::Inert], 200).err(), Some(vec!["inert"]));
    });
}

#[test]
fn the_table_in_the_docs_names_every_mutant() {
    let docs = include_str!("../docs/testing.md");
    let hunted = Mutant::ALL.iter().filter(|mutant| mutant.hunt() != Hunt::Nobody);
    let missing: Vec<&str> = hunted
        .map(|mutant| mutant.name())
        .filter(|name| !docs.contains(&format!("| `{name}` |")))
        .collect();
    assert!(
        missing.is_empty(),
        "docs/testing.md lacks {missing:?}: run `{COMMAND}` and paste what it prints"
    );
}
