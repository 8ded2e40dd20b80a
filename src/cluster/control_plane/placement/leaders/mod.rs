//! Decides which replica should lead a group, and says why. Pure; `steering.rs` measures, and carries the choice out.
//!
//! ```text
//!  replicas ─▶ fit ones ─▶ those in the first preferred zone ─▶ those near a quorum ─▶ by writes, load and placement (`workload.rs`)
//! ```
//!
//! A leader that fails a step hands over to a replica that passes all of them. **Leaders don't oscillate**, because all nodes judge by the
//! same reports, and because it takes more to drive a leader away than to keep one from arriving: a node is fit again only after a
//! probation (`health/verdict.rs`), and there is a gap between near and far (`health/distance.rs`).

pub(crate) mod steering;
#[cfg(test)]
mod tests;
mod together;
mod workload;

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use self::workload::{Candidates, Motive, Workload};
use crate::health::distance::{is_far, is_near};
use crate::rpc::writers::Writes;
use quorate_base::{GroupId, Mutant, NodeId, mutant};

/// A leader leaves when so many checks in a row have found it far.
const FAR_LOOKS: u32 = 3;

/// Why a node should not lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unfit {
    /// It isn't linked, or its replica doesn't run or has lost its data.
    Absent,
    Sick,
    ClockOff,
    DiskFull,
    /// It has only just returned, or is too slow for a smooth transfer. That is still better than any of the others.
    Unsteady,
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unfit::Absent => "is not available",
            Unfit::Sick => "is sick",
            Unfit::ClockOff => "has a wrong clock",
            Unfit::DiskFull => "has a full disk",
            Unfit::Unsteady => "is slow, or has only just returned",
        })
    }
}

#[derive(Debug, Clone)]
struct Replica {
    node: NodeId,
    zone: Option<String>,
    unfit: Option<Unfit>,
    /// Its round trip to a quorum. `None`: not known.
    to_quorum: Option<Duration>,
}

/// A group as its leader sees it.
struct Situation<'a> {
    group: GroupId,
    me: &'a Replica,
    /// The voters in the order of the cluster map, whose first is the one that spreads the leaders evenly.
    replicas: &'a [Replica],
    /// The setting `leader-zones`.
    zones: &'a [String],
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Choice {
    /// The replicas to try, in this order. Empty: the leader stays.
    to: Vec<NodeId>,
    why: String,
}

fn millis(time: Option<Duration>) -> String {
    format!("{:.1} ms", time.unwrap_or_default().as_secs_f64() * 1000.0)
}

impl Situation<'_> {
    /// The place of its zone among the preferred ones. All others come last.
    fn zone_rank(&self, replica: &Replica) -> usize {
        let place = self
            .zones
            .iter()
            .position(|zone| Some(zone) == replica.zone.as_ref());
        place.unwrap_or(self.zones.len())
    }

    /// The fit replicas in the best zone that has any, and the shortest of their round trips to a quorum.
    fn in_best_zone(&self) -> (Vec<&Replica>, Option<Duration>) {
        let mut fit: Vec<&Replica> = self.replicas.iter().filter(|it| it.unfit.is_none()).collect();
        let best = fit.iter().map(|it| self.zone_rank(it)).min();
        fit.retain(|it| Some(self.zone_rank(it)) == best);
        let nearest = fit.iter().filter_map(|it| it.to_quorum).min();
        (fit, nearest.filter(|_| !mutant::is(Mutant::FarNodesLead)))
    }

    /// The other replicas that pass all steps.
    fn suitable(&self) -> Vec<NodeId> {
        let (in_zone, nearest) = self.in_best_zone();
        let near = in_zone.into_iter().filter(|it| {
            it.to_quorum
                .zip(nearest)
                .is_none_or(|(own, best)| is_near(own, best))
        });
        near.map(|it| it.node)
            .filter(|&node| node != self.me.node)
            .collect()
    }

    /// Hands the group over if its leader isn't fit. Any replica that works will do then.
    fn escape(&self) -> Option<Choice> {
        let unfit = self.me.unfit?;
        let with = |unfit| {
            self.replicas
                .iter()
                .filter(move |it| it.unfit == unfit)
                .map(|it| it.node)
        };
        let mut to = self.suitable();
        to.extend(with(None).filter(|node| !to.contains(node)).collect::<Vec<_>>());
        let working = to.len() + with(Some(Unfit::Unsteady)).count();
        if to.is_empty() {
            to.extend(with(Some(Unfit::Unsteady)));
        }
        // Without a quorum that has space, no other leader could take writes either.
        if unfit == Unfit::DiskFull && 2 * working <= self.replicas.len() {
            to.clear();
        }
        let but = if to.is_empty() {
            ", but no other replica would do better"
        } else {
            ""
        };
        let why = format!("node {} {unfit}{but}", self.me.node);
        Some(Choice { to, why })
    }

    /// `writes` are those since the last check.
    fn choose(&self, workload: &mut Workload, writes: &Writes, now: Instant) -> Choice {
        if let Some(choice) = self.escape() {
            return choice;
        }
        let (me, (in_zone, nearest), suitable) = (self.me, self.in_best_zone(), self.suitable());
        if let Some(better) = in_zone
            .first()
            .filter(|it| self.zone_rank(it) < self.zone_rank(me))
        {
            let why = format!("leader-zones prefers zone {}", self.zones[self.zone_rank(better)]);
            return Choice { to: suitable, why };
        }
        let is_far = me
            .to_quorum
            .zip(nearest)
            .is_some_and(|(own, best)| is_far(own, best));
        if workload.count_far(self.group, is_far) >= FAR_LOOKS {
            let (own, best) = (millis(me.to_quorum), millis(nearest));
            let why = format!(
                "node {} is {own} from a quorum, and another replica only {best}",
                me.node
            );
            return Choice { to: suitable, why };
        }
        let candidates = Candidates {
            preferred: self.replicas[0].node,
            eligible: &suitable,
        };
        let (wanted, motive) = workload.look(self.group, me.node, candidates, writes, now);
        if wanted == me.node || suitable.contains(&wanted) {
            let to = [wanted].into_iter().filter(|&node| node != me.node).collect();
            return Choice {
                to,
                why: self.explain(motive, wanted),
            };
        }
        let why = format!(
            "it is the turn of node {wanted}, but {}",
            self.why_not(&self.replicas[0], nearest)
        );
        Choice { to: Vec::new(), why }
    }

    fn explain(&self, motive: Motive, leader: NodeId) -> String {
        let why = match motive {
            Motive::Placement => format!("node {leader} has its turn in an even spread of the leaders"),
            Motive::Writes => format!("most writes have lately come through node {leader}"),
            Motive::Together => format!("node {leader} has room to lead all shards that are being written"),
            Motive::Undecided => format!("node {leader} is still watching where the writes come from"),
            Motive::TargetBusy(node) => format!("node {node} would lead, but is busy"),
            Motive::Busy => format!("node {} is busy, and leads more than its share", self.me.node),
        };
        if self.zones.is_empty() || self.zone_rank(self.me) == 0 {
            return why;
        }
        if self.replicas.iter().all(|it| self.zone_rank(it) > 0) {
            return format!("no replica is in zone {}, and {why}", self.zones[0]);
        }
        format!("no replica in zone {} can lead, and {why}", self.zones[0])
    }

    /// The step that a replica fails.
    fn why_not(&self, replica: &Replica, nearest: Option<Duration>) -> String {
        let node = replica.node;
        match replica.unfit {
            Some(unfit) => format!("node {node} {unfit}"),
            None if self.zone_rank(replica) > self.zone_rank(self.me) => {
                format!(
                    "leader-zones prefers zone {} to that of node {node}",
                    self.zones[self.zone_rank(self.me)]
                )
            }
            None => {
                let (own, best) = (millis(replica.to_quorum), millis(nearest));
                format!("node {node} is {own} from a quorum, and another replica only {best}")
            }
        }
    }
}
