//! The one place that decides what is wrong with a cluster (promise P30). Pure.
//!
//! ```text
//!  each node's report ─ pulses ──▶ facts at each node ─┬─▶ verdict ─▶ probes, console, metrics and alerts, `quorate status`
//!                     ─ /status ─▶ facts at a tool ────┴─▶ usable ──▶ Sentinel, the cluster port, the planner, leader placement
//! ```
//!
//! [`Usable`] is the part of the verdict that needs only the facts about nodes. It is cheap enough for decisions that are made often.

mod facts;
mod faults;
mod groups;
mod room;
mod stopping;
#[cfg(test)]
mod tests;
mod words;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

pub use self::facts::{Contact, Facts, FullGroup, LostGroup, Member, NodeFacts, Quorum};
pub use self::faults::Fault;
use self::faults::Standing;
pub use self::room::room_in_words;
use self::stopping::Stopping;
pub use self::words::survival;
use crate::health::Report;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_ring::planner::Outlook;

/// The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Some keys can't be used, or not be written.
    Outage,
    /// A node takes no part in quorums, or would not come back.
    Danger,
    Warning,
}

impl Severity {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Severity::Outage => "outage",
            Severity::Danger => "danger",
            Severity::Warning => "warning",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A word for programs, such as `disk_full`.
    pub cause: String,
    /// Such as "node 2" or "zone a".
    pub culprit: String,
    /// The culprit's id, if that is one node.
    pub node: Option<NodeId>,
    /// One sentence without a full stop. Anybody may read it.
    pub what: String,
    /// What to look at or to do. It may name files and users.
    pub look: String,
}

impl Finding {
    fn of(fault: &Fault, node: Option<NodeId>, culprit: String) -> Finding {
        let (cause, severity, _) = fault.weight();
        Finding {
            severity,
            cause: cause.into(),
            what: fault.what(&culprit),
            look: fault.advice(),
            culprit,
            node,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The worst comes first.
    pub findings: Vec<Finding>,
    /// How many more nodes may fail. `None`: the voters aren't known, and so nothing is of what may be stopped.
    pub survives: Option<usize>,
    pub nodes: BTreeMap<NodeId, NodeVerdict>,
    /// Each zone, with the reason if the cluster can't do without it now.
    pub zones: BTreeMap<String, Option<String>>,
    /// Why a rolling restart must not go on to another node.
    pub why_wait: Option<String>,
    /// `None`: the sizes of the shards aren't known yet.
    pub room: Option<Arc<Outlook>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NodeVerdict {
    /// What is wrong with it, in a few words each.
    pub labels: Vec<String>,
    /// That of its worst finding.
    pub severity: Option<Severity>,
    /// Why it must not be stopped now.
    pub why_keep: Option<String>,
}

impl Verdict {
    /// Whether there is nothing worse than a warning.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.findings.iter().all(|it| it.severity == Severity::Warning)
    }

    /// The state of the cluster in one sentence.
    #[must_use]
    pub fn headline(&self) -> String {
        match &self.findings[..] {
            [] => "All nodes answer, and all groups have leaders".into(),
            [only] => only.what.clone(),
            [worst, others @ ..] => format!("{} (and {} more)", worst.what, others.len()),
        }
    }

    /// What anybody may know, in one line.
    #[must_use]
    pub fn in_words(&self) -> String {
        let all: Vec<&str> = self.findings.iter().map(|it| it.what.as_str()).collect();
        if all.is_empty() {
            return "ready".into();
        }
        all.join("; ")
    }
}

/// What each node is good for. A node that isn't a member is good for nothing.
#[derive(Debug, Clone, Default)]
pub struct Usable(BTreeMap<NodeId, Condition>);

#[derive(Debug, Clone)]
struct Condition {
    contact: Contact,
    standing: Standing,
    faults: Vec<Fault>,
}

impl Usable {
    #[must_use]
    pub fn of(facts: &NodeFacts) -> Usable {
        let condition = |(id, faults): (NodeId, Vec<Fault>)| {
            let member = &facts.members[&id];
            let (contact, standing) = (member.contact.clone(), faults::standing(member, &faults));
            (
                id,
                Condition {
                    contact,
                    standing,
                    faults,
                },
            )
        };
        Usable(faults::of_nodes(facts).into_iter().map(condition).collect())
    }

    fn standing(&self, node: NodeId) -> Standing {
        self.0.get(&node).map_or(Standing::Unfit, |it| it.standing)
    }

    fn faults(&self, node: NodeId) -> &[Fault] {
        self.0.get(&node).map_or(&[], |it| &it.faults)
    }

    /// Whether a node counts towards the failures that the cluster can survive.
    #[must_use]
    pub fn counts(&self, node: NodeId) -> bool {
        self.standing(node) < Standing::Unfit
    }

    /// Whether it answers, but is [sick](crate::health) or recovering.
    #[must_use]
    pub fn is_sick(&self, node: NodeId) -> bool {
        let mut faults = self.faults(node).iter();
        faults.any(|it| matches!(it, Fault::Sick(sick) | Fault::Impaired(sick) if sick.peer.is_none()))
    }

    /// Whether it is linked, and has answered since it was last lost.
    #[must_use]
    pub fn is_up(&self, node: NodeId) -> bool {
        let contact = self.0.get(&node).map(|it| &it.contact);
        matches!(contact, Some(Contact::Answers | Contact::Late))
    }

    /// Whether clients should be kept away from it although it may be linked: it hangs, is isolated, or is sick while the others can do
    /// without it.
    #[must_use]
    pub fn is_drained(&self, node: NodeId) -> bool {
        let drains = |fault: &Fault| match fault {
            Fault::Sick(sick) | Fault::Impaired(sick) => {
                sick.drained && !mutant::is(Mutant::SickNodesStayReady)
            }
            fault => matches!(fault, Fault::Isolated(_)),
        };
        let hangs = self
            .0
            .get(&node)
            .is_some_and(|it| it.contact == Contact::Unresponsive);
        hangs || self.faults(node).iter().any(drains)
    }
}

#[must_use]
pub fn verdict(facts: &Facts) -> Verdict {
    let usable = &Usable::of(&facts.nodes);
    let stopping = Stopping { facts, usable };
    let of_node = |&id: &NodeId| {
        let faults = usable.faults(id);
        let is_unused = facts.room.as_ref().is_some_and(|room| room.unused.contains(&id));
        let node = NodeVerdict {
            labels: labels(faults)
                .into_iter()
                .chain(is_unused.then(|| "adds no capacity".into()))
                .collect(),
            severity: faults.iter().map(|fault| fault.weight().1).min(),
            why_keep: stopping.why_keep(id),
        };
        (id, node)
    };
    let (causes, others) = of_nodes(facts, usable);
    let mut findings = [causes, groups::findings(facts), others, stopping.zone_findings()].concat();
    findings.extend(stopping.unplaced().into_iter().chain(room::finding(facts)));
    findings.sort_by_key(|finding| finding.severity);
    Verdict {
        findings,
        survives: stopping.survives(),
        nodes: facts.nodes.members.keys().map(of_node).collect(),
        zones: stopping.zones(),
        why_wait: stopping.why_wait(),
        room: facts.room.clone(),
    }
}

fn labels(faults: &[Fault]) -> Vec<String> {
    let mut labels: Vec<String> = faults.iter().filter_map(Fault::label).collect();
    labels.dedup();
    labels
}

/// The findings about nodes: those that may be why groups have no leader, which makes them outages, and the others.
fn of_nodes(facts: &Facts, usable: &Usable) -> (Vec<Finding>, Vec<Finding>) {
    let known = usable.0.iter().flat_map(|(id, it)| {
        it.faults
            .iter()
            .map(move |fault| (fault.clone(), Some(*id), format!("node {id}")))
    });
    let unknown = facts.silent_addresses.iter();
    let mut all: Vec<_> = known
        .chain(unknown.map(|(address, why)| (Fault::Silent(why.clone()), None, address.clone())))
        .collect();
    all.sort_by(|(one, ..), (other, ..)| one.cmp(other));
    let (mut causes, mut others) = (Vec::new(), Vec::new());
    for (fault, node, culprit) in all {
        let is_cause = facts.lost.iter().any(|group| match &fault {
            Fault::Halted(_) => true,
            Fault::Sick(sick) => group.has_majority() && group.replicas.contains(&sick.node),
            _ => false,
        });
        let finding = Finding::of(&fault, node, culprit);
        if is_cause {
            let severity = Severity::Outage;
            causes.push(Finding { severity, ..finding });
        } else {
            others.push(finding);
        }
    }
    (causes, others)
}

/// Why an orchestrator can't count on the node with this report yet, and so must not take another one away (P23).
///
/// A member that is down fails its own probe, and the others must stay ready for their clients. But nobody probes a member whose machine was
/// replaced by one with another address. So a new node stands in for all that is missing, until it has once seen the cluster whole.
#[must_use]
pub fn why_not_caught_up(own: &Report, facts: &Facts) -> Option<String> {
    if own.refilling {
        return Some("the node is being refilled".into());
    }
    // If groups refuse writes, nodes stay ready, since clients have to reach them to delete keys.
    if own.disk.refuses && facts.unwritable.is_empty() {
        return Some("the node's disk is full, so it misses writes".into());
    }
    let catching_up = || {
        own.catching_up
            .then(|| "the node is catching up with its groups".into())
    };
    own.stands_in.clone().or_else(catching_up)
}
