//! Requests whose keys move to another shard. The shard that gives them away answers `Moved` and executes nothing. The gateway waits for a
//! newer cluster map, and plans the request again:
//!
//! ```text
//!  plan ─▶ shards ─┬─ all have their keys ─▶ replies
//!    ▲             └─ Moved ─▶ a newer map, or a pause ─┐
//!    └──────────────────────────────────────────────────┘ until the request's deadline
//! ```
//!
//! The pause is for keys whose slots are closed: they can't be written for the moment in which they change hands. It also lets
//! blocked clients go first (`machine/shard/yielding.rs`).
//!
//! A retry still runs only once. A recorded reply travels with its slot, and a request whose keys have several slots is recorded by the
//! coordinator that its number names (`txn/moved.rs`, `txn/layout.rs`).

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::execute::planner::Planner;
use crate::rpc::caller::Waiting;
use quorate_base::Result;

/// Pause before a request is planned again by the same map. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Time to ask for a newer map.
const LOOK: Duration = Duration::from_millis(500);

/// Whether the request has to be planned again.
pub(crate) fn is_moved<T>(done: &Result<T>) -> bool {
    matches!(done, Err(error) if error.is_moved())
}

/// The waits of one request for keys that move.
pub struct Waits {
    deadline: Instant,
    pause: Duration,
    /// Makes one wait of all tries.
    waiting: Option<Waiting>,
}

impl Waits {
    /// For a request that begins now.
    #[must_use]
    pub fn of(planner: &Planner) -> Waits {
        Waits::until(Instant::now() + planner.request_timeout())
    }

    pub(crate) fn until(deadline: Instant) -> Waits {
        Waits {
            deadline,
            pause: PAUSE_MIN,
            waiting: None,
        }
    }

    /// Waits until the request can be planned again. Returns false if there is no time left.
    pub async fn wait(&mut self, planner: &Planner) -> bool {
        let now = Instant::now();
        if now + self.pause >= self.deadline {
            return false;
        }
        self.waiting.get_or_insert_with(|| Waiting::after(Duration::ZERO));
        let mut maps = planner.router.map().watch();
        if timeout(self.pause, maps.changed()).await.is_err() {
            let limit = self.deadline.min(Instant::now() + LOOK);
            // Without an answer, the next try tells whether the slots are open again.
            let _ = timeout_at(limit, planner.router.look_for_map(limit)).await;
        }
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        true
    }
}
