//! What backups and restores make of the states and logs of groups. These tests start no node.
#![expect(clippy::panic, reason = "a test fails by panicking")]

mod copies;
mod past;
