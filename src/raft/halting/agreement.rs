//! How all nodes agree on whether a committed entry is skipped. Pure. The group itself can't decide that, since its log is stuck.
//!
//! ```text
//!  open ─ Hold(ballot) ─▶ held: the node doesn't begin the entry ─ Decide(same ballot) ─┬─ Run ──▶ open
//!                                                                                       └─ Skip ─▶ skipped, for good
//! ```
//!
//! A driver decides only after *every* node has taken its hold, because a single replica that applies the entry may answer a client. Each node
//! takes a ballot once, so at most one driver decides under it. A later driver either sees an earlier decision, or has made it void on that
//! node.

use serde::{Deserialize, Serialize};

use quorate_base::{Mutant, mutant};

/// What happens to an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ruling {
    Run,
    Skip,
}

/// What a driver asks of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    Hold(u64),
    Decide(u64, Ruling),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stance {
    #[default]
    Open,
    Held,
    Skipped,
}

/// What a node has promised about an entry. It is on disk before it takes effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promise {
    pub ballot: u64,
    pub stance: Stance,
}

impl Promise {
    /// `None`: another driver has overtaken the one that asks.
    #[must_use]
    pub fn after(self, step: Step) -> Option<Promise> {
        let (ballot, stance) = match step {
            Step::Hold(ballot) => (ballot, Stance::Held),
            Step::Decide(_, Ruling::Run) => (self.ballot, Stance::Open),
            Step::Decide(_, Ruling::Skip) => (self.ballot, Stance::Skipped),
        };
        let stance = if self.stance == Stance::Skipped {
            self.stance
        } else {
            stance
        };
        self.accepts(step).then_some(Promise { ballot, stance })
    }

    fn accepts(self, step: Step) -> bool {
        match step {
            Step::Hold(ballot) if ballot == self.ballot => mutant::is(Mutant::BallotTakenTwice),
            Step::Hold(ballot) => ballot > self.ballot,
            Step::Decide(ballot, _) => ballot == self.ballot || mutant::is(Mutant::OvertakenRulingTaken),
        }
    }
}

/// How far a node has got with an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress {
    Before,
    Applying,
    /// Also if it has skipped the entry, or passed it by a snapshot.
    Applied,
}

/// A node's answer to a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub promise: Promise,
    pub progress: Progress,
}

/// The decision, from the answers of all nodes to one hold.
#[must_use]
pub fn rule(proposal: Ruling, all: &[Standing]) -> Ruling {
    let is_skipped = all.iter().any(|one| one.promise.stance == Stance::Skipped);
    let is_begun = all.iter().any(|one| one.progress != Progress::Before);
    if is_skipped && !mutant::is(Mutant::RetryIgnoresSkipped) {
        Ruling::Skip
    } else if is_begun && !mutant::is(Mutant::SkipIgnoresApplied) {
        Ruling::Run
    } else {
        proposal
    }
}
