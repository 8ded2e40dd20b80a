//! Fault injection under load: three server processes are killed, paused, cut off from each other and given wrong clocks. Consistency
//! checkers then judge everything that the clients saw. With the fault `members`, nodes also join, leave and get lost for good. With
//! `shards`, slots move, because the number of shards changes.
//!
//! `cargo test --test nemesis` runs it for half a minute. To run it longer, or with certain faults only:
//!
//! ```text
//! cargo test --release --test nemesis -- --duration 30m --faults kill,pause,partition,clock --seed 7
//! cargo test --release --test nemesis -- --duration 30m --faults kill,pause,partition,clock,members
//! cargo test --release --test nemesis -- --duration 30m --faults kill,pause,partition,clock,shards
//! cargo test --release --test nemesis -- --duration 30m --faults kill,pause,partition,clock,shards --feed
//! ```
//!
//! Partitions need root, `unshare`, `ip` and `setpriv`. Without them, the other faults run on the loopback interface.
//! `NEMESIS_LOG=debug` sets the nodes' log level. After a violation, the histories and the nodes' logs are below target/tmp.
//! The seed determines the faults and the clients' requests, but not their timing.

#![expect(
    clippy::panic,
    reason = "a test fails by panicking; the message says more than an assertion would"
)]

#[expect(dead_code, reason = "tests/cluster.rs uses all of it")]
#[path = "cluster/admin_port.rs"]
mod admin_port;
#[allow(dead_code, unused_imports, reason = "each test uses a part of it")]
#[path = "support/checker/mod.rs"]
mod checker;
#[expect(dead_code, reason = "tests/sim.rs uses all of it")]
#[path = "support/consumer/mod.rs"]
mod consumer;
#[path = "support/deadline.rs"]
mod deadline;
#[path = "cluster/nemesis/mod.rs"]
mod nemesis;
#[expect(dead_code, reason = "tests/cluster.rs uses all of it")]
#[path = "cluster/nodes.rs"]
mod nodes;
#[path = "cluster/wait.rs"]
mod wait;
#[expect(dead_code, reason = "tests/cluster.rs uses all of it")]
#[path = "cluster/wire.rs"]
mod wire;

use wait::{eventually, now, within};

fn main() -> std::process::ExitCode {
    nemesis::main()
}
