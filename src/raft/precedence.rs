//! Gives blocked clients precedence over later writes. Redis serves them right after the push that wakes them. Here they run their commands
//! themselves, so that nothing is popped for a client that is gone, and a write that would take their element waits until they have.
//!
//! ```text
//!  entry: RPUSH ─▶ the client is called ─▶ entry: BLPOP, LPOP
//!         LPOP is held back ───────────────────────────────┘
//! ```
//!
//! Only the leader's memory has this, and only the order of concurrent writes depends on it.

use std::time::Duration;

use super::proposer::Proposal;
use quorate_machine::{Machine, Shard};

/// Pause before the writes that are held back are looked at again, if no request comes.
pub(crate) const LOOK: Duration = Duration::from_millis(1);
/// How often a write is held back. The client may be on a node that hangs. This counts looks and not time, so that it lasts for some log
/// entries on slow disks, too.
const LOOKS_MAX: u32 = 200;

/// The writes that are held back, each with the number of looks at it.
#[derive(Default)]
pub(crate) struct Precedence {
    held: Vec<(u32, Proposal)>,
}

impl Precedence {
    pub(crate) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Takes the proposals that have to wait from `waiting`, and adds those that need not wait any more.
    pub(crate) fn arrange(&mut self, machine: &Machine, waiting: &mut Vec<Proposal>) {
        let Some(mut preview) = machine.as_shard().and_then(Shard::preview) else {
            waiting.extend(self.held.drain(..).map(|(_, proposal)| proposal));
            return;
        };
        // Those that are held back come before further pushes, which would hold them back again.
        let mut all = Vec::with_capacity(waiting.len() + self.held.len());
        if self.holds_any() {
            let called = waiting.extract_if(.., |proposal| proposal.request.is_of_called_client());
            all.extend(called.map(|proposal| (0, proposal)));
            all.append(&mut self.held);
        }
        all.extend(waiting.drain(..).map(|proposal| (0, proposal)));
        for (looks, mut proposal) in all {
            if looks >= LOOKS_MAX || preview.admits(&mut proposal.request) {
                waiting.push(proposal);
            } else {
                self.held.push((looks + 1, proposal));
            }
        }
    }
}
