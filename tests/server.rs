//! The tests of `cargo test` that need the server. They must pass without optimisation and on a busy machine, and need no Redis, root or
//! Python. Other tests of the server belong in `system.rs`.

mod backups;
mod client;
mod commands;
mod golden;
mod memcached;
mod mission;
mod redis_crate;
