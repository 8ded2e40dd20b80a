//! Shows that a node makes progress, for a watchdog that restarts the process if it hangs.
//!
//! A beat means that the node's threads run its tasks, and that the state of each of its groups can be used. Neither a slow disk nor
//! missing peers stop the pulse, because a restart wouldn't help against them.

use std::time::Duration;

use tokio::sync::watch;

use quorate_cluster::Node;

const BEAT: Duration = Duration::from_secs(1);

/// Adds 1 to `pulse` about every second. Runs until the runtime ends.
pub(crate) async fn run(node: Node, pulse: watch::Sender<u64>) {
    loop {
        for group in node.local_groups() {
            group.peek(|_| ());
        }
        pulse.send_modify(|beats| *beats += 1);
        tokio::time::sleep(BEAT).await;
    }
}
