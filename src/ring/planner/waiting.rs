//! What isn't as it should be yet, and why, in words.

use std::fmt;

use super::sketch::Standing;
use super::{Plan, RECEIVES_MAX, SENDS_MAX, STEPS_MAX, Seen};
use crate::room::Shortage;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_machine::map::{ClusterMap, Move, MoveReason};

/// Something that isn't done yet. Its text is for people.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waiting {
    /// A move that has begun.
    Moves {
        group: GroupId,
        step: Move,
        /// How long ago it began.
        ms: Millis,
        /// Why it can't go on.
        held_up: Option<HeldUp>,
    },
    /// The group can't change its replicas, because these nodes are away.
    NoMajority { group: GroupId, away: Vec<NodeId> },
    /// No node can take a new replica.
    NoNode { group: GroupId, why: MoveReason },
    /// The nodes that could take a new replica have no room for it.
    NoRoom {
        group: GroupId,
        why: MoveReason,
        shortage: Shortage,
    },
    /// Moves towards this node that can't begin yet.
    Queued {
        node: NodeId,
        replicas: usize,
        /// Whether there may be more, because a plan has a limited length.
        at_least: bool,
    },
    /// A node that gets no replicas.
    Full { node: NodeId },
    /// A node that is away and may come back.
    Away {
        node: NodeId,
        replicas: usize,
        ms: Millis,
        /// When its replicas are replaced. `None`: never.
        replaced_in: Option<Millis>,
        /// No other node can take any of them now.
        irreplaceable: bool,
    },
    /// A node that leaves and still has replicas.
    Leaves { node: NodeId, replicas: usize },
}

/// Why a move that has begun can't go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldUp {
    Away(NodeId),
    Full(NodeId),
    NoMajority,
}

/// What isn't done yet, and what it waits for. Moves that can begin at once are not listed: [`next_changes`](super::next_changes) has them.
#[must_use]
pub fn waits(map: &ClusterMap, seen: &Seen) -> Vec<Waiting> {
    let plan = Plan::new(map, seen);
    let mut waits: Vec<Waiting> = map
        .moves
        .iter()
        .map(|(&group, step)| Waiting::Moves {
            group,
            step: *step,
            ms: seen.now.saturating_sub(step.since),
            held_up: held_up(map, seen, group, step),
        })
        .collect();
    waits.extend(plan.stuck);
    let at_least = plan.steps >= STEPS_MAX;
    waits.extend(plan.queued.into_iter().map(|(node, replicas)| Waiting::Queued {
        node,
        replicas,
        at_least,
    }));
    let full = seen.full.iter().filter(|node| map.nodes.contains_key(*node));
    waits.extend(full.map(|&node| Waiting::Full { node }));
    let nodes = plan.sketch.nodes.iter().enumerate();
    for (at, node) in nodes.filter(|(_, node)| node.holds > 0) {
        let (id, replicas) = (node.id, node.holds);
        match (node.standing, seen.away_ms(id)) {
            (Standing::Leaves, _) => waits.push(Waiting::Leaves { node: id, replicas }),
            (Standing::Stays, Some(ms)) => waits.push(Waiting::Away {
                node: id,
                replicas,
                ms,
                replaced_in: seen.replace_after_ms.map(|after| after.saturating_sub(ms)),
                irreplaceable: plan.sketch.is_irreplaceable(at),
            }),
            // The groups of a lost node are listed themselves.
            _ => {}
        }
    }
    waits
}

fn held_up(map: &ClusterMap, seen: &Seen, group: GroupId, step: &Move) -> Option<HeldUp> {
    let is_away = |node: &NodeId| seen.away.contains_key(node);
    let voters = map.groups.get(&group)?;
    if voters.iter().filter(|node| is_away(node)).count() * 2 >= voters.len() {
        return Some(HeldUp::NoMajority);
    }
    let to = step.to?;
    if is_away(&to) {
        Some(HeldUp::Away(to))
    } else {
        seen.full.contains(&to).then_some(HeldUp::Full(to))
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::Moves {
                group,
                step,
                ms,
                held_up,
            } => {
                write!(f, "{group} {}, begun {} ago", described(step), seconds(*ms))?;
                held_up.map_or(Ok(()), |by| write!(f, "; {by}"))
            }
            Waiting::NoMajority { group, away } => write!(
                f,
                "{group} can't change its replicas until it has a quorum again: {} down",
                nodes(away)
            ),
            Waiting::NoNode { group, why } => write!(
                f,
                "{group} needs another node for a replica, because {}, but no other node can take it: start those that are down, free \
                 space on full ones, or add one",
                reason(*why)
            ),
            Waiting::NoRoom { group, shortage, .. } => {
                write!(f, "a new replica of {group} fits on no node: {shortage}")
            }
            Waiting::Queued {
                node,
                replicas,
                at_least,
            } => {
                let least = if *at_least { "at least " } else { "" };
                let replicas = count(*replicas);
                write!(
                    f,
                    "node {node} gets {least}{replicas} more: a node receives {RECEIVES_MAX} at a time, and sends {SENDS_MAX}"
                )
            }
            Waiting::Full { node } => {
                write!(f, "node {node} gets no more replicas: its disk is full")
            }
            Waiting::Away {
                node,
                replicas,
                ms,
                replaced_in,
                irreplaceable,
            } => {
                let (away, has) = (seconds(*ms), count(*replicas));
                write!(f, "node {node} has been down for {away}, with {has}")?;
                match replaced_in {
                    _ if *irreplaceable => {
                        f.write_str(" that no other node can take: start it again, or add a node")
                    }
                    Some(left) => write!(f, ": other nodes get new ones in {}", seconds(*left)),
                    None => f.write_str(": other nodes get new ones only if it is removed"),
                }
            }
            Waiting::Leaves { node, replicas } => {
                let has = count(*replicas);
                write!(f, "node {node} leaves when its replicas have moved: it has {has}")
            }
        }
    }
}

impl fmt::Display for HeldUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HeldUp::Away(node) => write!(f, "it waits for node {node}, which is down"),
            HeldUp::Full(node) => write!(f, "it waits for node {node}, whose disk is full"),
            HeldUp::NoMajority => write!(f, "it waits for a quorum of its replicas"),
        }
    }
}

fn described(step: &Move) -> String {
    let why = reason(step.why);
    match (step.to, step.from) {
        (Some(to), Some(from)) => format!("moves a replica from node {from} to node {to}, because {why}"),
        (Some(to), None) => format!("gets a replica on node {to}, because {why}"),
        (None, Some(from)) => format!("gives up its replica on node {from}, because {why}"),
        (None, None) => "changes nothing".to_owned(),
    }
}

fn reason(why: MoveReason) -> &'static str {
    match why {
        MoveReason::TooFew => "it has too few",
        MoveReason::Leaves => "a node is leaving",
        MoveReason::Lost => "a node is lost",
        MoveReason::Sick => "a node is sick",
        MoveReason::Balance => "replicas are being rebalanced",
    }
}

fn seconds(ms: Millis) -> String {
    format!("{} s", ms / 1000)
}

fn count(replicas: usize) -> String {
    match replicas {
        1 => "1 replica".to_owned(),
        more => format!("{more} replicas"),
    }
}

fn nodes(ids: &[NodeId]) -> String {
    let names: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    match names.len() {
        1 => format!("node {} is", names.concat()),
        _ => format!("nodes {} are", names.join(", ")),
    }
}
