//! The scenario that takes the verdict at its word (P30). Faults stay, which may well leave no node to spare. Whatever any node says may be
//! stopped, a node or a zone, is crashed, and all groups have to go on. It is started again before the next.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::faults::{Ailment, Fault, PERIOD};
use super::watch::{Kind, Watch};
use super::{ADAPT, SETTLE};
use crate::profile::{Profile, Scenario};
use crate::shape::one_of;
use crate::world::World;

/// Time for elections, and for links to find other relays.
const FAILOVER: Duration = Duration::from_secs(12);
/// Time for a restarted node to be judged.
const JUDGED: Duration = Duration::from_secs(4);

/// The zones of the nodes, and the faults, of the first seeds. Later seeds draw theirs.
const STAGED: [(&str, [Ailment; 2]); 6] = [
    ("abc", [Ailment::HungDisk, Ailment::Nothing]),
    ("abc", [Ailment::CutLink, Ailment::Nothing]),
    ("aab", [Ailment::Isolated, Ailment::Nothing]),
    ("aabbc", [Ailment::Flapping, Ailment::Distant]),
    ("aab", [Ailment::Distant, Ailment::Nothing]),
    ("aabbc", [Ailment::Isolated, Ailment::OneWayLink]),
];

/// [`World::endure`] would mix up crash loops with the stops.
const DRAWN: [Ailment; 11] = [
    Ailment::CutLink,
    Ailment::OneWayLink,
    Ailment::LossyLink,
    Ailment::SeveralLinks,
    Ailment::SlowNetwork,
    Ailment::Distant,
    Ailment::Isolated,
    Ailment::Flapping,
    Ailment::HungDisk,
    Ailment::SlowDisk,
    Ailment::Nothing,
];

impl Profile {
    pub fn draw_sparing(seed: u64, rng: &mut SmallRng) -> Profile {
        let (zones, ailments) = STAGED.get(seed as usize).copied().unwrap_or_else(|| {
            let zones = one_of(rng, &["abc", "aab", "aabbc", "abcde", "aaabc"]);
            let second = if zones.len() > 3 {
                one_of(rng, &DRAWN)
            } else {
                Ailment::Nothing
            };
            (zones, [one_of(rng, &DRAWN), second])
        });
        Profile {
            founders: zones.len() as u16,
            scenario: Scenario::Sparing(zones, ailments),
            ..Profile::draw_sick(0, rng)
        }
    }
}

impl World<'_> {
    pub fn have_the_spare_stopped(&mut self, ailments: [Ailment; 2]) {
        self.run_for(SETTLE);
        let (watch, faults) = (Watch::start(self), self.place(ailments));
        watch.measure(self, &[Kind::Transaction]);
        for fault in &faults {
            self.set_fault(fault, true);
        }
        let flaps = ailments.contains(&Ailment::Flapping);
        self.endure(&faults, if flaps { 2 * ADAPT } else { ADAPT });
        let mut tried = BTreeSet::new();
        loop {
            let offered = watch.spared_since(self.sim.elapsed().saturating_sub(2 * PERIOD));
            let untried: Vec<&Vec<usize>> = offered.difference(&tried).collect();
            let Some(&nodes) = untried.choose(&mut self.rng) else {
                break;
            };
            self.do_without(nodes, &watch, &faults);
            self.history.count(if nodes.len() > 1 {
                "zones spared"
            } else {
                "nodes spared"
            });
            tried.insert(nodes.clone());
        }
        if (0..self.hosts.len()).any(|node| !tried.contains(&vec![node])) {
            self.history.count("nodes kept");
        }
        for fault in &faults {
            self.set_fault(fault, false);
        }
    }

    fn do_without(&mut self, nodes: &[usize], watch: &Watch, faults: &[Fault]) {
        for &node in nodes {
            self.crash(node);
        }
        let stopped = self.sim.elapsed();
        while !watch.has_served_since(stopped) {
            assert!(
                self.sim.elapsed() < stopped + FAILOVER,
                "a quorum is lost without hosts {nodes:?}, which could be spared"
            );
            self.endure(faults, PERIOD);
        }
        for &node in nodes {
            self.start_node(node);
        }
        self.endure(faults, JUDGED);
    }
}
