//! The variables by which `tests/long` and developers choose the runs of a random test.

use std::ops::Range;

pub fn number_from(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not '{text}'")))
}

/// `QUORATE_SIM_SEEDS` seeds from `QUORATE_SIM_FIRST` on. Without these, `usual` many from 0 on.
pub fn seeds(usual: u64) -> Range<u64> {
    let first = number_from("QUORATE_SIM_FIRST").unwrap_or(0);
    first..first + number_from("QUORATE_SIM_SEEDS").unwrap_or(usual)
}
