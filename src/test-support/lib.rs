//! What the test executables share. It depends only on crates that do no I/O, and on the config, so that `tests/pure.rs` builds without
//! the server. `docs/testing.md` describes the suites.

#![expect(clippy::panic, reason = "a test fails by panicking")]

// Judges of histories and change feeds.
pub mod checker;
pub mod consumer;
pub mod feed;

// For tests of state machines, and for simulations.
pub mod bounds;
pub mod examples;
pub mod mutants;
pub mod rng;
pub mod seeds;
pub mod talk;

// For comparisons with Redis, and with its recorded replies.
pub mod proxy;
pub mod redis;
pub mod resp;
pub mod script;

// For tests of real processes.
pub mod admin_port;
pub mod deadline;
pub mod elections;
pub mod nodes;
pub mod resumable;
pub mod shell;
pub mod skip;
pub mod wait;
pub mod wire;

use std::path::{Path, PathBuf};

/// The root of the repository.
pub fn repository() -> &'static Path {
    let mut above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    above.nth(2).expect("this crate is in src/")
}

/// The program `quorate` that Cargo has built for the running test.
pub fn program() -> PathBuf {
    let program = std::env::var_os("CARGO_BIN_EXE_quorate");
    program
        .expect("Cargo sets CARGO_BIN_EXE_quorate when it runs a test")
        .into()
}
