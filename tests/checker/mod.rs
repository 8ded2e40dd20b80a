//! Tests the consistency checkers of `src/test-support/checker` with three kinds of histories: hand-made anomalies, each beside a similar
//! valid history; thousands of tiny random ones, which a brute-force search judges as well; and large ones, to measure time.
//!
//! `QUORATE_CHECKER_ROUNDS=1000000 bash tests/extended pure checker` compares more random histories.
#![expect(clippy::panic, reason = "a test fails by panicking")]

mod big;
mod linear_cases;
mod linear_oracle;
mod list_cases;
mod list_oracle;
mod pipeline_cases;
mod stores;

/// How many random histories each comparison with the brute-force search uses.
fn rounds(default: u64) -> u64 {
    match std::env::var("QUORATE_CHECKER_ROUNDS") {
        Ok(text) => text.parse().expect("a number of rounds"),
        Err(_) => default,
    }
}
