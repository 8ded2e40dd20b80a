//! The variables by which `tests/long` and developers choose the runs of a random test.

use std::ops::RangeInclusive;

pub fn number_from(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not '{text}'")))
}

/// A number of runs, seconds or threads. With 0, a test would pass without testing anything.
pub fn count_from(name: &str) -> Option<u64> {
    number_from(name).inspect(|&count| assert!(count > 0, "{name} must be at least 1"))
}

/// Only `QUORATE_SIM_SEED`, or else `QUORATE_SIM_SEEDS` seeds from `QUORATE_SIM_FIRST` on. Without these, `usual` many from 0 on.
pub fn seeds(usual: u64) -> RangeInclusive<u64> {
    if let Some(seed) = number_from("QUORATE_SIM_SEED") {
        return seed..=seed;
    }
    let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
    first..=first + count_from("QUORATE_SIM_SEEDS").unwrap_or(usual) - 1
}

/// The variables that repeat the run with this seed, as a shell takes them before a command.
pub fn to_replay(seed: u64) -> String {
    let set = ["QUORATE_MUTANT", "QUORATE_SIM_BOUNDS", "QUORATE_SIM_JUDGE"]
        .iter()
        .filter_map(|name| Some(format!("{name}='{}' ", std::env::var(name).ok()?)));
    format!("{}QUORATE_SIM_SEED={seed}", set.collect::<String>())
}
