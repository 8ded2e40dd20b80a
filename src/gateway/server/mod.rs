//! Starts a node, accepts its clients, and serves its admin port. May import all modules of the gateway.

mod accept;
mod admin;
mod checks;
mod configuring;
mod exposed;
mod lanes;
mod listening;
mod metrics;
mod node;
mod peers;
mod ports;
mod pulse;
mod rights;
mod security;
mod starting;
mod stopping;
mod threads;

pub use checks::{NextStart, check_files};
pub use node::{Server, ServerError, ServerOptions, serve};
pub use security::Security;
