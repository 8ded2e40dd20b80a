//! The two clocks that a coordinator uses.

use quorate_base::Millis;

/// The current time, in milliseconds, of both clocks. Deadlines and decisions in the log use replicated time,
/// which can stand still after a leader's clock was ahead. This leader's own timers use steady time, which
/// never does.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    pub replicated: Millis,
    pub steady: Millis,
}

impl From<Millis> for Now {
    /// For callers whose clocks never jump, such as simulations.
    fn from(now: Millis) -> Now {
        Now {
            replicated: now,
            steady: now,
        }
    }
}
