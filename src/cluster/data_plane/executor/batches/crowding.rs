//! Tells how busy a gateway is, and whether the cluster is *crowded*: batches of different nodes would often make each other fail. That
//! decides where small jobs run (`forward.rs`). No result depends on it.
//!
//! A node that finds the cluster crowded tells all others, and it then counts as such for as long as a dispute lasts.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::data_plane::disputes::CROWDED;
use crate::data_plane::executor::turns::KeyTurns;

/// A gateway that has had this many scripts at once counts as busy for [`BUSY_FOR`].
const SCRIPTS_MIN: usize = 8;
const BUSY_FOR: Duration = Duration::from_secs(1);
/// With more scripts at once, batches are so large that most would lose.
const SCRIPTS_MAX: usize = 128;
/// Each job that has lost adds this to its node's debt, and each that has committed takes 1 off.
const LOSS_DEBT: usize = 8;
const DEBT_MAX: usize = 1024;

pub(crate) struct Crowding {
    turns: Arc<KeyTurns>,
    busy_until: Mutex<Instant>,
    debt: Mutex<usize>,
}

impl Crowding {
    pub(crate) fn new(turns: Arc<KeyTurns>) -> Crowding {
        Crowding {
            turns,
            busy_until: Instant::now().into(),
            debt: 0.into(),
        }
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.turns.disputes.is_disputed(CROWDED)
    }

    /// Notes that this node has so many `scripts` under way. Returns whether it is busy.
    pub(super) fn note_scripts(&self, scripts: usize) -> bool {
        if scripts > SCRIPTS_MAX {
            self.turns.dispute_entries(vec![CROWDED]);
        }
        let (mut busy_until, now) = (self.busy_until.lock(), Instant::now());
        if scripts >= SCRIPTS_MIN {
            *busy_until = now + BUSY_FOR;
        }
        now < *busy_until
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
            self.turns.dispute_entries(vec![CROWDED]);
        }
    }
}
