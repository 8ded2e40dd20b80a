//! Tests the consistency checkers of `tests/support/checker` with three kinds of histories: hand-made anomalies, each beside a similar
//! valid history; thousands of tiny random ones, which a brute-force search judges as well; and large ones, to measure time.
//!
//! `QUORATE_CHECKER_ROUNDS=1000000 cargo test --release --test checker` compares more random histories.
#![expect(clippy::panic, reason = "a test fails by panicking")]

#[path = "checker/big.rs"]
mod big;
#[allow(dead_code, unused_imports, reason = "each test uses a part of it")]
#[path = "support/checker/mod.rs"]
mod checker;
#[path = "checker/linear_cases.rs"]
mod linear_cases;
#[path = "checker/linear_oracle.rs"]
mod linear_oracle;
#[path = "checker/list_cases.rs"]
mod list_cases;
#[path = "checker/list_oracle.rs"]
mod list_oracle;
#[path = "checker/pipeline_cases.rs"]
mod pipeline_cases;
#[path = "txn_sim/rng.rs"]
mod rng;
#[path = "checker/stores.rs"]
mod stores;

/// How many random histories each comparison with the brute-force search uses.
fn rounds(default: u64) -> u64 {
    match std::env::var("QUORATE_CHECKER_ROUNDS") {
        Ok(text) => text.parse().expect("a number of rounds"),
        Err(_) => default,
    }
}
