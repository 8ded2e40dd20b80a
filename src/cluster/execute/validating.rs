//! Checks the values of a slow script while it runs. They were read at different moments, so they may break an invariant, and the script may
//! loop for ever and never reach the commit that would find that out.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::reads::ReadOptions;
use crate::node::Node;
use quorate_machine::Condition;
use quorate_txn::Optimistic;

/// The values are checked when the script has read no further key for this long.
const QUIET: Duration = Duration::from_millis(100);

/// What a run has read so far.
#[derive(Default)]
pub(super) struct ReadSet {
    pub conditions: Mutex<Vec<Condition>>,
    /// Set if one of them has failed. The run ends then.
    pub is_outdated: AtomicBool,
}

impl Node {
    /// Runs until it is dropped. Values that were consistent once aren't checked again: the script's next try has to know how long it takes.
    pub(super) async fn keep_validating<Never>(&self, read: &ReadSet) -> Never {
        // One condition is of one moment.
        let (mut last, mut checked) = (0, 1);
        loop {
            sleep(QUIET).await;
            let count = read.conditions.lock().len();
            if std::mem::replace(&mut last, count) != count || count <= checked {
                continue;
            }
            let conditions = Optimistic::conditions(&[], read.conditions.lock().clone());
            let work = self.plan_for(&[], &conditions).unwrap_or_default().work;
            let deadline = Instant::now() + self.request_timeout();
            // After an error, the next round asks again.
            if let Ok(seen) = self.read_each(&work, ReadOptions::REPLIES, deadline).await {
                read.is_outdated.fetch_or(seen.is_none(), Ordering::Relaxed);
                checked = count;
            }
        }
    }
}
