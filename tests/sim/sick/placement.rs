//! The scenario in which leaders and replicas have to find better places (P21).
//!
//! ```text
//!  usual latency ─▶ a trouble begins ─ the cluster adapts ─▶ writes at the other nodes are as quick as before, and no leader moves
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::config::Reads;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::faults::{Ailment, Fault};
use super::watch::{Kind, Look, Request, Watch};
use super::{BEFORE, SETTLE};
use crate::client::Client;
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

/// Two periods of a node that flaps.
const CHECKED: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// One node of three is far from the others.
    FarNode,
    FlappingNode,
    /// Two nodes of five that share a shard have slow disks. Each group has three replicas.
    TwoSickNodes,
    /// Two nodes of five are near each other, and far from the others.
    FarZone,
    /// The same, and the operator wants the leaders there.
    PreferredZone,
}

impl Trouble {
    const ALL: [Trouble; 5] = [
        Trouble::FarNode,
        Trouble::FlappingNode,
        Trouble::TwoSickNodes,
        Trouble::FarZone,
        Trouble::PreferredZone,
    ];

    /// The zone of each node.
    pub fn zones(self) -> &'static str {
        match self {
            Trouble::FarNode | Trouble::FlappingNode => "abc",
            Trouble::TwoSickNodes => "abcde",
            Trouble::FarZone | Trouble::PreferredZone => "aabcc",
        }
    }

    fn adapts_within(self) -> Duration {
        Duration::from_secs(match self {
            Trouble::FarNode | Trouble::FarZone => 26,
            Trouble::FlappingNode => 18,
            Trouble::TwoSickNodes => 36,
            Trouble::PreferredZone => 6,
        })
    }
}

impl Profile {
    pub fn draw_placement(seed: u64, rng: &mut SmallRng) -> Profile {
        let trouble = Trouble::ALL[seed as usize % Trouble::ALL.len()];
        let founders = trouble.zones().len() as u16;
        Profile {
            founders,
            // So that each node leads a group.
            shards: founders - 1,
            coordinators: 1,
            reads: Reads::Local,
            scenario: Scenario::Placement(trouble),
            ..Profile::draw_sick(0, rng)
        }
    }
}

impl World<'_> {
    pub fn have_leaders_move(&mut self, trouble: Trouble) {
        self.run_for(SETTLE);
        let mut watch = Watch::start(self);
        watch.measure(self, &[Kind::Read, Kind::Write]);
        self.run_for(2 * BEFORE);
        let (faults, struck) = (self.place_trouble(trouble), self.sim.elapsed());
        for fault in &faults {
            self.set_fault(fault, true);
        }
        if trouble == Trouble::PreferredZone {
            self.sim.client("operator", async {
                let set = Client::new(client_address(0))
                    .done(&["CONFIG", "SET", "leader-zones", "c b"])
                    .await;
                set.map(drop).ok_or_else(|| "the setting is refused".into())
            });
        }
        self.endure(&faults, trouble.adapts_within() + CHECKED);
        let checked = struck + trouble.adapts_within()..self.sim.elapsed();
        let troubled: BTreeSet<usize> = faults.iter().map(|fault| fault.node).collect();
        let requests = watch.end_requests();
        if trouble != Trouble::PreferredZone {
            check_writes(&requests, &troubled, struck, &checked);
        }
        check_leaders(
            &watch.looks(),
            &troubled,
            trouble == Trouble::PreferredZone,
            &checked,
        );
        for fault in &faults {
            self.set_fault(fault, false);
        }
        self.history.count("leaders at rest");
    }

    fn place_trouble(&mut self, trouble: Trouble) -> Vec<Fault> {
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        let (ailment, troubled) = match trouble {
            Trouble::FarNode => (Ailment::Distant, vec![self.preferred(GroupId::Shard(0))]),
            Trouble::FlappingNode => (Ailment::Flapping, vec![self.preferred(GroupId::Shard(0))]),
            Trouble::FarZone | Trouble::PreferredZone => (Ailment::Distant, vec![3, 4]),
            Trouble::TwoSickNodes => {
                let mut voters =
                    crate::profile::config(&self.profile).placement()[&GroupId::Shard(0)].clone();
                voters.shuffle(&mut self.rng);
                (
                    Ailment::SlowDisk,
                    voters[..2].iter().map(|&id| id as usize - 1).collect(),
                )
            }
        };
        let peers: Vec<usize> = all
            .into_iter()
            .filter(|node| !troubled.contains(node) && ailment != Ailment::SlowDisk)
            .collect();
        let fault = |&node: &usize| Fault {
            ailment,
            node,
            peers: peers.clone(),
        };
        troubled.iter().map(fault).collect()
    }
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// At each other node, the median write to each shard takes at most 1.5 times as long as the median of all did before.
fn check_writes(
    requests: &[Request],
    troubled: &BTreeSet<usize>,
    struck: Duration,
    checked: &Range<Duration>,
) {
    let writes = || {
        requests
            .iter()
            .filter(|it| it.kind == Kind::Write && !troubled.contains(&it.node))
    };
    let usual = median(
        writes()
            .filter(|it| it.at < struck)
            .filter_map(|it| it.took)
            .collect(),
    );
    let mut after: BTreeMap<(usize, usize), Vec<Duration>> = BTreeMap::new();
    for write in writes().filter(|it| checked.contains(&it.at)) {
        let took = write.took.unwrap_or(checked.end.saturating_sub(write.at));
        assert!(
            !write.has_failed && took < Duration::from_millis(200),
            "bad service: {write:?}"
        );
        after.entry((write.node + 1, write.shard)).or_default().push(took);
    }
    assert!(!after.is_empty(), "bad service: no write has begun");
    for ((node, shard), times) in after {
        let took = median(times);
        assert!(
            took <= usual * 3 / 2,
            "bad service at node {node}: a write to shard {shard} takes {took:?} instead of {usual:?}"
        );
    }
}

/// All leaders stay where they are: on the `troubled` nodes if these are `preferred`, or else on the others.
fn check_leaders(looks: &[Look], troubled: &BTreeSet<usize>, preferred: bool, checked: &Range<Duration>) {
    let mut terms = BTreeMap::new();
    for look in looks
        .iter()
        .filter(|look| checked.contains(&look.at) && !troubled.contains(&look.node))
    {
        let is_well_placed = look
            .leaders
            .iter()
            .all(|leader| troubled.contains(leader) == preferred);
        assert!(
            is_well_placed && !look.leaders.is_empty(),
            "a leader is misplaced: {look:?}"
        );
        assert!(
            *terms.entry(look.node).or_insert(look.terms) == look.terms,
            "leaders oscillate: {look:?}"
        );
    }
}
