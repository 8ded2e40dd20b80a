//! Limits how long a script may hold up those that run together with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// What a command costs, in Lua instructions that take about as long.
pub(crate) const COMMAND: u64 = 100;

/// Counts Lua instructions, so that a repeated run ends at the same place. Clones share the count.
#[derive(Clone)]
pub struct Budget {
    left: Arc<AtomicU64>,
    /// Whether the time is over. A command may take any time, whatever it counts for.
    is_late: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    is_brief: bool,
}

impl Budget {
    /// For a script. It is also spent as soon as `is_late`.
    #[must_use]
    pub fn new(instructions: u64, is_late: impl Fn() -> bool + Send + Sync + 'static) -> Budget {
        Budget {
            left: Arc::new(AtomicU64::new(instructions)),
            is_late: Some(Arc::new(is_late)),
            is_brief: false,
        }
    }

    /// For a run of a script that must end soon. So that no single instruction takes long, the script gets little memory, and lacks some
    /// functions (`brief.lua`). Any error may come from that, so the run [leaves](super::Left::Slow) after one. A command that has begun
    /// runs to its end, as it would at a shard.
    #[must_use]
    pub fn brief(instructions: u64, is_late: impl Fn() -> bool + Send + Sync + 'static) -> Budget {
        Budget {
            is_brief: true,
            ..Budget::new(instructions, is_late)
        }
    }

    #[must_use]
    pub(crate) fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// For code that only its time limit stops.
    #[must_use]
    pub fn unlimited() -> Budget {
        Budget {
            left: Arc::new(AtomicU64::new(u64::MAX)),
            is_late: None,
            is_brief: false,
        }
    }

    pub(crate) fn spend(&self, instructions: u64) {
        let is_late = self.is_late.as_ref().is_some_and(|is_late| is_late());
        let left = if is_late {
            0
        } else {
            self.left().saturating_sub(instructions)
        };
        self.left.store(left, Ordering::Relaxed);
    }

    #[must_use]
    pub fn left(&self) -> u64 {
        self.left.load(Ordering::Relaxed)
    }

    #[must_use]
    pub(crate) fn is_spent(&self) -> bool {
        self.left() == 0
    }
}
