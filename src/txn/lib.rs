//! Transactions: splits commands by shard (`plan.rs`), chooses their route (`route.rs`), batches them (`scheduler/`), and runs two-phase
//! commit as a state machine, `step(event) → effects`.
//!
//! ```text
//!  begin ─▶ Queued ─admitted─▶ Preparing ─staged, all voted yes─▶ answer, Committing ─acknowledged and recorded─▶ removed
//!                                  ├─ no: key locked ─▶ abort the attempt ─▶ Waiting ─▶ Preparing (next attempt)
//!                                  ├─ no: key has moved ─▶ abort the attempt, answer; the gateway begins it again (`moved.rs`)
//!                                  ├─ no: other reason, or deadline ─▶ abort the attempt, answer
//!                                  └─ participant unreachable, or log disagrees ─▶ Deciding ─▶ the log's decision
//! ```
//!
//! During Preparing the attempt is also staged in the coordinator's log (parallel commit, see
//! `machine/coordinator.rs`).
//!
//! This module does no I/O and reads no clock. A driver in `cluster/` performs the effects and reports the
//! results as events.

#![warn(unreachable_pub)]

mod admission;
mod committing;
mod coordinator;
mod ending;
mod execution;
pub mod feed;
mod listing;
mod moved;
mod now;
mod optimistic;
mod plan;
mod reservation;
mod resolving;
mod route;
mod scheduler;
mod scratch;
mod stamped;
mod starting;

pub use coordinator::{Answer, Coordinator, Effect, Part, Query, Txn};
pub use execution::{Execution, Outcome};
pub use now::Now;
pub use optimistic::Optimistic;
pub use plan::{Gather, Plan, Work};
pub use route::{Route, Situation, can_join, classify, with_locks};
pub use scheduler::{BatchId, Commit, Forwarded, Job, Needs, Next, Number, Protocol, Scheduler, Tried};
pub use scratch::{Ran, Scratch};
pub use stamped::{Stamped, Used};
