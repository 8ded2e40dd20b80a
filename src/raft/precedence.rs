//! Gives blocked clients precedence over later writes. Redis serves them right after the push that wakes them. Here they run their commands
//! themselves, so that nothing is popped for a client that is gone, and a write that would take their element waits until they have.
//!
//! ```text
//!  entry: RPUSH ─▶ the client is called ─▶ entry: BLPOP, LPOP
//!         LPOP is held back ───────────────────────────────┘
//! ```
//!
//! Transactions are refused instead (`machine/shard/yielding.rs`). Only the leader's memory has this, and only the order of
//! concurrent writes depends on it.

use std::time::Duration;

use super::proposer::Proposal;
use quorate_machine::{Ahead, Machine, Preview, Shard};

/// Pause before the writes that are held back are looked at again, if no request comes.
pub(crate) const LOOK: Duration = Duration::from_millis(1);
/// How often a write is held back. The client may be on a node that hangs. This counts looks and not time, so that it lasts for some log
/// entries on slow disks, too.
const LOOKS_MAX: u32 = 200;

/// How often a write waits for further clients after those ahead of it have left: they may have moved or left the element. On a busy key
/// there are always further ones.
const RENEWALS_MAX: u32 = 3;

struct Held {
    proposal: Proposal,
    ahead: Ahead,
    looks: u32,
    renewals: u32,
}

/// The writes that are held back.
#[derive(Default)]
pub(crate) struct Precedence {
    held: Vec<Held>,
    has_blocked_clients: bool,
}

impl Precedence {
    pub(crate) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether clients waited for keys of the shard at the last call of [`Precedence::arrange`].
    pub(crate) fn has_blocked_clients(&self) -> bool {
        self.has_blocked_clients
    }

    /// Takes the proposals that have to wait from `waiting`, and adds those that need not wait any more.
    pub(crate) fn arrange(&mut self, machine: &Machine, waiting: &mut Vec<Proposal>) {
        let preview = machine.as_shard().and_then(Shard::preview);
        self.has_blocked_clients = preview.is_some();
        let Some(mut preview) = preview else {
            waiting.extend(self.held.drain(..).map(|held| held.proposal));
            return;
        };
        let (before, new) = (std::mem::take(&mut self.held), std::mem::take(waiting));
        let last = new
            .iter()
            .rposition(|one| !before.is_empty() || Preview::may_stop(&one.request));
        for (at, mut proposal) in new.into_iter().enumerate() {
            match (Some(at) <= last)
                .then(|| preview.add(&mut proposal.request))
                .flatten()
            {
                Some(ahead) => self.held.push(Held {
                    proposal,
                    ahead,
                    looks: 0,
                    renewals: 0,
                }),
                None => waiting.push(proposal),
            }
        }
        // Behind the new ones, among which are the commands that they wait for.
        for mut held in before {
            held.looks += 1;
            let has_passed = preview.has_passed(&held.ahead);
            let is_over = held.looks >= LOOKS_MAX || has_passed && held.renewals >= RENEWALS_MAX;
            let Some(ahead) = (!is_over)
                .then(|| preview.add(&mut held.proposal.request))
                .flatten()
            else {
                waiting.push(held.proposal);
                continue;
            };
            if has_passed {
                (held.ahead, held.renewals) = (ahead, held.renewals + 1);
            }
            self.held.push(held);
        }
    }
}
