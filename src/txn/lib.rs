//! Transactions: splits commands by shard (`plan.rs`), chooses their route (`route.rs`), batches them (`scheduler/`), orders them at each
//! leader (`sequencer/`), and runs two-phase commit as a state machine, `step(event) → effects`.
//!
//! ```text
//!  begin ─▶ Queued ─admitted─▶ Preparing ─staged, all voted yes─▶ answer, Committing ─acknowledged and recorded─▶ removed
//!                                  ├─ no: key locked ─▶ abort the attempt ─▶ Waiting ─▶ Preparing (next attempt)
//!                                  ├─ all yes, but at no common moment ─▶ abort the attempt ─▶ Preparing (next attempt)
//!                                  ├─ no: send it again ─▶ abort the attempt, answer; the gateway begins it again (`retried.rs`)
//!                                  ├─ no: other reason, or deadline ─▶ abort the attempt, answer
//!                                  └─ participant unreachable, or log disagrees ─▶ Deciding ─▶ the log's decision
//! ```
//!
//! This crate does no I/O and reads no clock. A driver in `cluster/` performs the effects and reports the results as events.
//!
//! # Why two-phase commit is correct
//!
//! The coordinator and each participant are Raft groups, so what they have logged survives their leaders. Messages may be lost, repeated or
//! late, and a deposed leader may keep sending. A transaction runs in *attempts*. Each is named by the coordinator's term and a number that
//! is unique in that term, so a late message of one attempt can't be taken for that of another.
//!
//! **The commit point.** The coordinator logs the attempt as *staged*, with its participants, while these prepare it (parallel commit,
//! `machine/coordinator.rs`). To prepare, a participant checks the conditions, runs the commands into a buffer and locks the keys, all in
//! one log entry. The attempt is committed as soon as it is staged and all participants have prepared it. That is a fact about the logs,
//! whoever knows it, so the client can be answered after one round, before a decision is logged. The exceptions are an attempt whose
//! stored replies don't fit into a record, and one whose keys have expired between its prepares (`machine/shard/shared_time.rs`). These too
//! follow from the logs alone (`committing.rs`).
//!
//! **All leaders decide alike.** A new leader that finds an attempt staged asks each participant through its log (`resolving.rs`). It gets
//! the same votes as its predecessor, because votes never change:
//!
//! - *Yes stays yes.* A participant never drops a prepared attempt on its own. After applying the commit it keeps its vote until the
//!   attempt is no longer staged. Otherwise a new leader would find no trace there, and abort what a client was told is committed.
//! - *No stays no.* A participant that refuses an attempt, or is asked about one that it hasn't prepared, remembers the refusal until the
//!   attempt's deadline. From then on the deadline refuses it. Deadlines are in the time of the log, so all replicas agree on that.
//!
//! So a staged attempt is aborted, or replaced by the next one, only after such a refusal. A timeout proves nothing: the silent participant
//! may have prepared. Nor does "too late" in answer to a repeated prepare, which a participant also says of an attempt that it has
//! committed. An attempt that isn't staged can't be committed yet, and a logged abort keeps it from being staged later.
//!
//! **Transactions are strictly serializable.** An attempt holds exclusive locks on all that it reads or writes, from each prepare until the
//! decision arrives there. So at the commit point it holds all of them, and can be taken to happen at that moment, which lies between the
//! request and its answer. A participant may apply the commit after the client has the answer. Nobody can see that, since writes and reads
//! wait for the locks (`raft/reader.rs`).
//!
//! **A request commits at most once.** All copies of it have the same number, and the number names one coordinator. That coordinator stages
//! one attempt at a time, and answers later copies from its record (`machine/members.rs` does the same for the jobs of a batch). A first
//! copy on one shard needs no coordinator, and `route.rs` says why.
//!
//! **There is no deadlock.** A coordinator runs transactions that share a key one after another (`admission.rs`). Between coordinators, a
//! prepare waits only for younger transactions, and is refused otherwise (wait-die). So waits form no cycle.
//!
//! Not here: progress without a quorum. While a participant has none, its staged attempts stay undecided, and keep their keys locked on the
//! other shards.

#![warn(unreachable_pub)]

mod admission;
mod attempts;
mod committing;
mod coordinator;
mod decisions;
mod execution;
pub mod feed;
mod format;
mod layout;
mod listing;
mod now;
mod optimistic;
mod plan;
mod request_loop;
mod reservation;
mod resolving;
mod retried;
mod route;
mod scheduler;
mod scratch;
pub mod sequencer;
mod shared_time;
mod stamped;

pub use committing::do_votes_commit;
pub use coordinator::{Answer, Coordinator, Effect, Part, Query, Txn};
pub use execution::{ClientsNumber, Execution, Outcome, Sending, Transaction};
pub use now::Now;
pub use optimistic::Optimistic;
pub use plan::{Gather, Plan, Work};
pub use request_loop::{Driver, serve};
pub use route::{Route, Situation, classify, coordinator_among, with_locks};
pub use scheduler::{BatchId, Commit, Forwarded, Job, Needs, Next, Number, Protocol, Scheduler, Tried};
pub use scratch::{Changes, Ran, Scratch};
pub use stamped::{Stamped, Used};
