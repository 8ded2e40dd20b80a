//! Decides when a busy gateway runs small scripts on its own replica, instead of forwarding them to their leader.
//!
//! Otherwise one node would run the Lua of all gateways, which costs a rate limiter a tenth to a quarter of its throughput. But batches of
//! different nodes can make each other fail. So a node whose batches lose too often ends this at all nodes, for as long as a dispute lasts.
//! No result depends on it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::data_plane::disputes::OFFLOADING;
use crate::data_plane::executor::turns::KeyTurns;

/// A gateway that has had this many scripts at once counts as busy for [`BUSY_FOR`].
const SCRIPTS_MIN: usize = 8;
const BUSY_FOR: Duration = Duration::from_secs(1);
/// With more scripts at once, its batches would be so large that most of them lose.
const SCRIPTS_MAX: usize = 128;
/// Each job that has lost adds this to its node's debt, and each that has committed takes 1 off.
const LOSS_DEBT: usize = 8;
const DEBT_MAX: usize = 1024;

pub(crate) struct Offload {
    turns: Arc<KeyTurns>,
    busy_until: Mutex<Instant>,
    debt: Mutex<usize>,
}

impl Offload {
    pub(crate) fn new(turns: Arc<KeyTurns>) -> Offload {
        Offload {
            turns,
            busy_until: Mutex::new(Instant::now()),
            debt: Mutex::default(),
        }
    }

    /// Whether a small script should stay here, while this node has so many `scripts` under way.
    pub(super) fn is_on(&self, scripts: usize) -> bool {
        if scripts > SCRIPTS_MAX {
            self.turns.dispute_entries(vec![OFFLOADING]);
        }
        let (mut busy_until, now) = (self.busy_until.lock(), Instant::now());
        if scripts >= SCRIPTS_MIN {
            *busy_until = now + BUSY_FOR;
        }
        now < *busy_until && !self.turns.disputes.is_disputed(OFFLOADING)
    }

    /// Counts a batch of so many computed jobs.
    pub(super) fn note_batch(&self, jobs: usize, has_lost: bool) {
        let mut debt = self.debt.lock();
        *debt = if has_lost {
            *debt + LOSS_DEBT * jobs
        } else {
            debt.saturating_sub(jobs)
        };
        if *debt > DEBT_MAX {
            *debt = 0;
            self.turns.dispute_entries(vec![OFFLOADING]);
        }
    }
}
