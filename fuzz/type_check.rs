//! The fuzz targets as modules, so that CI's lints notice when one no longer compiles. Checking their own workspace would take minutes,
//! since it shares no build with this one.
#![cfg(fuzzing)]
#![allow(
    unused,
    clippy::all,
    clippy::pedantic,
    clippy::panic,
    reason = "only their types are checked"
)]

extern crate self as libfuzzer_sys;

macro_rules! fuzz_target {
    ($target:expr) => {
        const _: fn(&[u8]) = $target;
    };
}
use fuzz_target;

mod targets {
    mod commands;
    mod disk;
    mod dumped;
    mod frames;
    mod json;
    mod memcached;
    mod requests;
    mod seeds;
}
