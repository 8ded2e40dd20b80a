//! The connection of a client that speaks Redis's protocol, and the commands that use or change its state. May import all modules of the
//! gateway but `memcached` and `server`.
//!
//! ```text
//!  socket ─▶ bursts ─┬▶ data commands: a burst
//!                    ├▶ pipelined_transactions: MULTI … EXEC and PUBLISH in a pipeline, into that burst
//!                    └▶ requests ─┬▶ MULTI: multi ─▶ exec
//!                                 ├▶ BEGIN: interactive
//!                                 └▶ the gateway's own commands: handlers
//! ```
//!
//! A resumable connection has the loop of `steps` in place of that of `socket`.
//!
//! [`Session`] dispatches. Its parts own their state: `transaction` with `begun`, `subscriptions`, `tracking`, `replies`,
//! `refused_state` and `leases`.

mod auditing;
mod backlog;
mod begun;
mod blocking;
mod bookkeeping;
mod bursts;
mod client_state;
mod conditions;
mod control;
mod debug;
mod exec;
mod handlers;
mod input;
mod interactive;
mod leases;
mod loans;
mod login;
mod multi;
mod numbered;
mod own_commands;
mod paused;
mod pinning;
mod pipelined_transactions;
mod quorate;
mod read_ahead;
mod refused_state;
mod replica;
mod replies;
mod requests;
mod screening;
mod socket;
mod steps;
mod subscriptions;
mod tracking;
mod transaction;
mod waiting;
mod work;

pub(crate) use handlers::run_for_script;
pub(crate) use requests::Session;
