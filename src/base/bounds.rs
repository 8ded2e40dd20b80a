//! The bounds of a node's tables, queues and counters (P26).
//!
//! A table of 65,536 entries is never full in a test, and one of 8 always is. So simulations draw tiny values for these bounds, and fail if
//! one of them is never reached (`docs/testing.md`). Code asks a bound whether it is reached, and the bound takes note of that:
//!
//! ```text
//!  if PARKED_MAX.is_reached(self.parked.len()) {
//!      return Err(Refusal::Full);
//!  }
//! ```
//!
//! In release builds without the feature `mutants`, a bound is a constant and notes nothing. In others, tiny values and notes belong to the
//! thread, since each simulation runs in one thread, and a process may run several.
//!
//! Limits on the size of one request or value are in [`limits`](crate::limits).

mod bound;
#[cfg(any(feature = "mutants", debug_assertions))]
mod tiny;

use bound::bounds;
pub use bound::{Bound, ReachedBy};
#[cfg(any(feature = "mutants", debug_assertions))]
pub use tiny::reset;

// NAME = normal value, tiny values, [bounds that have to be tiny whenever this one is,] the test that has to reach it;
bounds! {
    // ── Sessions
    /// The memory of clients' live sessions and their replies on one node. Beyond it, or beyond a quarter of the node's memory limit, new
    /// sessions are refused.
    SESSIONS_BYTES_MAX = 1 << 30, tiny 16 << 10..=64 << 10, by Swarm;
    /// Idle sessions of which a reply table keeps the watermark. The one that has been idle longest is forgotten first.
    IDLE_SESSIONS_MAX = 16 << 10, tiny 1..=8, by Swarm;
    /// Ended sessions of which a reply table keeps the watermark.
    ENDED_SESSIONS_MAX = 4096, tiny 1..=4, by Swarm;
    /// Sessions that one log entry makes idle, and that it forgets.
    EXPIRE_SESSIONS_MAX = 512, tiny 1..=2, by Swarm;
    /// Words of 64 bits in a reply table's filter of forgotten sessions. Snapshots depend on it.
    FORGOTTEN_FILTER_WORDS = 64 << 10, tiny 1..=2, by Test("sessions_keep_their_promises_while_every_bound_is_reached");
    /// Sessions in one reply table under the rules of 0.3.0 and earlier. Logs depend on it.
    RELEASED_SESSIONS_MAX = 64 << 10, tiny 16..=48, by Test("under_released_rules_a_full_table_drops_sessions");
    /// Replies that a group keeps for one session until the session has acknowledged them.
    SESSION_REPLIES_MAX = 64 << 10, tiny 8..=16, with [SESSION_NUMBERS_MAX], by Swarm;
    /// If a gateway's oldest open request is this many numbers behind, the gateway starts a new session. Well
    /// below [`SESSION_REPLIES_MAX`].
    SESSION_NUMBERS_MAX = 16 << 10, tiny 2..=4, by Swarm;
    /// After this time without requests, in replicated time, only the watermark of a session is kept.
    SESSION_IDLE_MS = 10 * 60 * 1000, tiny 2000..=5000, by Swarm;
}

const _: () = assert!(4 * SESSION_NUMBERS_MAX.normal() <= SESSION_REPLIES_MAX.normal());
