//! Tests of the server that need no Redis, root or Python. Unless they are left to the extended suite, they must pass without optimisation
//! and on a busy machine. Other tests of the server belong in `system.rs`.

mod activity;
mod backups;
mod client;
mod commands;
mod cost;
mod golden;
mod in_process;
mod memcached;
mod mission;
mod redis_crate;
mod resumable;
mod transactions;
