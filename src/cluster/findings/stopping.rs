//! Answers what the cluster can spare: a node, a zone, or whichever node comes next in a rolling restart (promises P23 and P30).
//!
//! Nodes can be spared if each of their groups keeps a voter that reaches a majority without them. Only fit nodes count, and no link that
//! one of the spared nodes relays.

use std::collections::{BTreeMap, BTreeSet};

use super::facts::{Contact, Facts, Quorum};
use super::faults::{Fault, Standing};
use super::words::{groups, nodes};
use super::{Finding, Severity, Usable};
use quorate_base::{Mutant, NodeId, mutant};
use quorate_ring::zones;

/// A node that nobody has met counts as not started yet, and not as failed, while another has run for less than this time.
const STARTUP_S: u64 = 15 * 60;

pub(super) struct Stopping<'a> {
    pub facts: &'a Facts,
    pub usable: &'a Usable,
}

impl Stopping<'_> {
    /// How many more nodes may fail, whichever they are, before some group loses its quorum.
    pub(super) fn survives(&self) -> Option<usize> {
        let spare = |quorum: &Quorum| {
            let counting = quorum.voters.iter().filter(|&&node| self.usable.counts(node));
            counting.count().saturating_sub(quorum.voters.len() / 2 + 1)
        };
        self.facts.quorums.iter().map(spare).min()
    }

    fn is_fit(&self, node: NodeId) -> bool {
        self.usable.standing(node) == Standing::Fit || mutant::is(Mutant::UnfitNodesCount)
    }

    fn are_linked(&self, one: NodeId, other: NodeId, gone: &[NodeId]) -> bool {
        let known = &self.facts.nodes;
        let lacks = |from, to| known.members.get(&from).is_none_or(|it| it.lacks_link_to(to));
        let mut detours = known.sick.iter().filter(|link| link.is_between(one, other));
        let loses_relay = detours.any(|link| link.relay.is_none_or(|relay| gone.contains(&relay)));
        !lacks(one, other) && !lacks(other, one) && (!loses_relay || mutant::is(Mutant::RelaysMayStop))
    }

    fn goes_on(&self, quorum: &Quorum, gone: &[NodeId]) -> bool {
        let left =
            || (quorum.voters.iter().copied()).filter(|node| !gone.contains(node) && self.is_fit(*node));
        left().any(|leader| {
            let reached = left().filter(|&node| node == leader || self.are_linked(leader, node, gone));
            reached.count() * 2 > quorum.voters.len()
        })
    }

    /// Why the cluster can't do without these nodes now. A group that has no quorum anyway doesn't keep those that don't vote in it.
    fn why_needed(&self, gone: &[NodeId]) -> Option<String> {
        let is_concerned = |quorum: &Quorum| {
            quorum.voters.iter().any(|node| gone.contains(node)) || self.goes_on(quorum, &[])
        };
        let all = self.facts.quorums.iter();
        let broken: Vec<&Quorum> = all
            .filter(|it| !self.goes_on(it, gone) && is_concerned(it))
            .collect();
        if broken.is_empty() {
            return None;
        }
        let voters: BTreeSet<NodeId> = broken.iter().flat_map(|quorum| &quorum.voters).copied().collect();
        let unfit: Vec<NodeId> = voters
            .into_iter()
            .filter(|node| !gone.contains(node) && !self.is_fit(*node))
            .collect();
        let mut relays = self.facts.nodes.sick.iter().filter_map(|link| link.relay);
        let because = match (&unfit[..], relays.find(|relay| gone.contains(relay))) {
            ([], None) => String::new(),
            ([], Some(relay)) => format!(", since node {relay} relays a link"),
            (unfit, _) => format!(", since {} can't be counted on", nodes(unfit)),
        };
        Some(format!("{} would have no quorum{because}", self.named(&broken)))
    }

    fn named(&self, quorums: &[&Quorum]) -> String {
        let names: BTreeSet<&str> = quorums
            .iter()
            .flat_map(|it| &it.groups)
            .map(String::as_str)
            .collect();
        groups(names.into_iter().collect(), self.facts.groups)
    }

    /// Why a node must not be stopped now.
    pub(super) fn why_keep(&self, node: NodeId) -> Option<String> {
        let blocker = self
            .usable
            .faults(node)
            .iter()
            .find(|fault| fault.prevents_restart());
        if blocker.is_some() {
            return Some(format!("node {node} would not come back"));
        }
        self.why_needed(&[node])
    }

    /// Each zone, with the reason if the cluster can't do without it now.
    pub(super) fn zones(&self) -> BTreeMap<String, Option<String>> {
        let members = self.facts.nodes.members.iter();
        let all = zones::with_unplaced(members.map(|(&id, member)| (id, member.zone.as_deref()))).into_iter();
        all.map(|(zone, ids)| (zone.to_owned(), self.why_needed(&ids)))
            .collect()
    }

    fn nodes_by_zone(&self) -> BTreeMap<&str, Vec<NodeId>> {
        let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for (&id, member) in &self.facts.nodes.members {
            if let Some(zone) = &member.zone {
                zones.entry(zone).or_default().push(id);
            }
        }
        zones
    }

    /// The zones that the cluster depends on even when all nodes work. One that lies in a single zone doesn't mean to survive it, nor does
    /// a group that can't even survive a node.
    pub(super) fn zone_findings(&self) -> Vec<Finding> {
        let zones = self.nodes_by_zone().into_iter();
        let finding = |(zone, ids): (&str, Vec<NodeId>)| {
            let depends = |quorum: &&Quorum| {
                let inside = quorum.voters.iter().filter(|node| ids.contains(node)).count();
                inside > 1 && inside * 2 >= quorum.voters.len() && quorum.voters.len() > 2
            };
            let broken: Vec<&Quorum> = self.facts.quorums.iter().filter(depends).collect();
            (!broken.is_empty() && ids.len() < self.facts.nodes.members.len()).then(|| Finding {
                severity: Severity::Warning,
                cause: "zone_has_quorum".into(),
                culprit: format!("zone {zone}"),
node: None,
                what: format!("The loss of zone {zone} would end the quorum of {}", self.named(&broken)),
                look: "To survive the loss of any zone, have nodes in at least three. Replicas spread over them by themselves.".into(),
            })
        };
        zones.filter_map(finding).collect()
    }

    /// The nodes without a zone, if others have one.
    pub(super) fn unplaced(&self) -> Option<Finding> {
        let members = &self.facts.nodes.members;
        let ids: Vec<NodeId> = (members
            .iter()
            .filter(|(_, it)| it.zone.is_none())
            .map(|(&id, _)| id))
        .collect();
        (!ids.is_empty() && ids.len() < members.len()).then(|| Finding {
            severity: Severity::Warning,
            cause: "no_zone".into(),
            culprit: nodes(&ids),
            node: Some(ids[0]).filter(|_| ids.len() == 1),
            what: format!(
                "There is no zone for {}, so what is there may be lost with any zone",
                nodes(&ids)
            ),
            look: "Set `zone` in their config files, or pass --zone, and restart them one at a time.".into(),
        })
    }

    /// Why a tool that starts or restarts the nodes one after another must not go on. It doesn't say which is next, so any has to be safe.
    pub(super) fn why_wait(&self) -> Option<String> {
        let known = &self.facts.nodes;
        let is_urgent = |fault: &&Fault| match fault {
            // Stopping another node could leave a quorum that includes the sick one.
            Fault::Sick(sick) | Fault::Impaired(sick) => sick.peer.is_none(),
            fault => fault.prevents_restart(),
        };
        let urgent = known.members.keys().find_map(|&id| {
            let fault = self.usable.faults(id).iter().find(is_urgent)?;
            Some(fault.what(&format!("node {id}")))
        });
        // With fewer than three replicas, each restart is an outage, and waiting doesn't help.
        let is_whole = known.sick.is_empty()
            && known
                .members
                .keys()
                .all(|&id| self.is_fit(id) || self.is_awaited(id));
        if urgent.is_some() || is_whole {
            return urgent;
        }
        let mut fit = known.members.keys().filter(|&&id| self.is_fit(id));
        fit.find_map(|&id| Some(format!("without node {id}, {}", self.why_needed(&[id])?)))
    }

    /// Whether the cluster is being started, and this node has yet to be.
    fn is_awaited(&self, id: NodeId) -> bool {
        let members = &self.facts.nodes.members;
        let mut running = members
            .values()
            .filter(|member| member.runs())
            .map(|member| &member.report);
        // Without links in its report, a node has yet to tell whom it has met.
        matches!(members[&id].contact, Contact::Silent(_))
            && running
                .clone()
                .all(|it| it.connected.is_some() && !it.met.contains(&id))
            && running.any(|it| it.uptime_s < STARTUP_S)
    }
}
