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

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::node::Node;
use crate::rpc::caller::Waiting;
use quorate_base::Result;
use quorate_machine::{Command, Touches};
use quorate_ring::Ring;

/// Pause before a request is planned again by the same map. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Time to ask for a newer map.
const LOOK: Duration = Duration::from_millis(500);

/// Whether the request has to be planned again.
pub(super) fn is_moved<T>(done: &Result<T>) -> bool {
    matches!(done, Err(error) if error.is_moved())
}

/// The waits of one request for keys that move.
pub struct Waits {
    deadline: Instant,
    pause: Duration,
    /// How many there have been.
    pub(super) count: u32,
    /// Makes one wait of all tries.
    waiting: Option<Waiting>,
}

impl Waits {
    /// For a request that begins now.
    #[must_use]
    pub fn of(node: &Node) -> Waits {
        Waits::until(Instant::now() + node.request_timeout())
    }

    pub(super) fn until(deadline: Instant) -> Waits {
        Waits {
            deadline,
            pause: PAUSE_MIN,
            count: 0,
            waiting: None,
        }
    }

    /// Waits until the request can be planned again. Returns false if there is no time left.
    pub async fn wait(&mut self, node: &Node) -> bool {
        let now = Instant::now();
        if now + self.pause >= self.deadline {
            return false;
        }
        self.waiting.get_or_insert_with(|| Waiting::after(Duration::ZERO));
        let mut maps = node.router().map().watch();
        if timeout(self.pause, maps.changed()).await.is_err() {
            let limit = self.deadline.min(Instant::now() + LOOK);
            // Without an answer, the next try tells whether the slots are open again.
            let _ = timeout_at(limit, node.router().look_for_map(limit)).await;
        }
        self.count += 1;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        true
    }
}

impl Node {
    /// Whether slots have ever moved, by this ring.
    #[must_use]
    pub fn have_slots_moved(&self, ring: &Ring) -> bool {
        // If any slot has left its first shard, that shard has given some away.
        (0..self.first_ring().shards()).any(|shard| ring.given(shard) > 0)
    }

    /// The commands with the shards that a page of keys comes from, if there is a `SCAN` and slots have moved.
    pub(super) fn placed(&self, commands: &[Command], ring: &Ring) -> Option<Vec<Command>> {
        let scans = |command: &Command| matches!(command.plain(), Command::Scan(_));
        if !commands.iter().any(scans) || !self.have_slots_moved(ring) {
            return None;
        }
        let first = self.first_ring();
        let mut commands = commands.to_vec();
        for command in &mut commands {
            if let Command::Scan(scan) = command.plain_mut() {
                scan.find_shards(|slot| first.shard_of_slot(slot), |slot| ring.shard_of_slot(slot));
            }
        }
        Some(commands)
    }

    /// The shard that can run the command alone. `None`: it needs several, or is a script, which may touch more keys than it names.
    #[must_use]
    pub fn shard_of(&self, command: &Command, ring: &Ring) -> Option<u16> {
        if matches!(command, Command::Eval(_)) {
            return None;
        }
        match command.touches() {
            Touches::Keys(keys) => {
                let mut shards = keys.into_iter().map(|key| ring.shard_of(key));
                let first = shards.next()?;
                shards.all(|shard| shard == first).then_some(first)
            }
            // Once slots have moved, a page comes from several shards.
            Touches::Shard(shard) => (!self.have_slots_moved(ring)).then_some(shard),
            Touches::Everything => None,
        }
    }
}
