//! The scenario in which partial faults stay, while a quorum is healthy and connected (P21).
//!
//! ```text
//!  usual latency ─▶ faults ─ 10 s ─▶ service and verdicts are checked ─▶ repair ─▶ all are ready, and lead again
//! ```

mod checker;
mod faults;
mod placement;
mod sparing;
mod watch;

use std::time::Duration;

use futures::future::join_all;
use quorate::config::Reads;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use self::checker::Truth;
pub use self::faults::Ailment;
use self::faults::{DROPOUT, FLAP, Fault, LIFE, PERIOD};
pub use self::placement::Trouble;
use self::watch::{Kind, Subject, Watch};
use crate::profile::{Profile, Scenario, draw_reads};
use crate::shape::one_of;
use crate::workload::Worker;
use crate::world::{World, client_address};

/// Time for leaders to reach their preferred nodes.
const SETTLE: Duration = Duration::from_secs(4);
const BEFORE: Duration = Duration::from_secs(1);
/// Time for the cluster to adapt to a fault. A crash loop has had its third restart by then.
const ADAPT: Duration = Duration::from_secs(10);
/// Time for a probation, and for leaders to move.
const RECOVER: Duration = Duration::from_secs(30);

/// The nodes and faults of the first seeds. Later seeds draw theirs.
const STAGED: [(u16, [Ailment; 2]); 11] = [
    (3, [Ailment::CutLink, Ailment::Nothing]),
    (3, [Ailment::Throttled, Ailment::Nothing]),
    (3, [Ailment::AllDisksSlow, Ailment::Nothing]),
    (3, [Ailment::HungDisk, Ailment::Nothing]),
    (3, [Ailment::LossyLink, Ailment::Nothing]),
    (5, [Ailment::CrashLoop, Ailment::OneWayLink]),
    (5, [Ailment::SlowNetwork, Ailment::SlowDisk]),
    (5, [Ailment::CutOff, Ailment::SeveralLinks]),
    (3, [Ailment::Nothing, Ailment::Nothing]),
    (3, [Ailment::SlowLink, Ailment::Nothing]),
    (3, [Ailment::CrashLoop, Ailment::Nothing]),
];

fn draw_ailments(rng: &mut SmallRng) -> (u16, [Ailment; 2]) {
    let mut all: Vec<Ailment> = STAGED.iter().flat_map(|(_, both)| *both).collect();
    all.retain(|&ailment| ailment != Ailment::Nothing);
    match one_of(rng, &all) {
        Ailment::CutOff => (5, [Ailment::CutOff, Ailment::SeveralLinks]),
        first if first.is_control() => (one_of(rng, &[3, 5]), [first, Ailment::Nothing]),
        first if first != Ailment::SeveralLinks && rng.random_bool(0.3) => (3, [first, Ailment::Nothing]),
        first => {
            // Only one node can be paused at a time.
            all.retain(|&second| [first, second] != [Ailment::Throttled; 2]);
            all.retain(|&second| !second.is_control() && second != Ailment::CutOff);
            (5, [first, one_of(rng, &all)])
        }
    }
}

impl Profile {
    pub fn draw_sick(seed: u64, rng: &mut SmallRng) -> Profile {
        let staged = STAGED.get(seed as usize).copied();
        let (founders, ailments) = staged.unwrap_or_else(|| draw_ailments(rng));
        let needs_leases = ailments.contains(&Ailment::Throttled);
        Profile {
            founders,
            // So that each node leads a group.
            shards: founders / 2 + 1,
            coordinators: founders / 2 + u16::from(staged.is_none()),
            // The longer time outlasts a probation, after which a node might wrongly get its work back.
            fault_ms: if staged.is_some() { 14_000 } else { 22_000 },
            // The scenario starts them.
            clients: 0,
            latency_ms: 1,
            flush_ms: 1,
            snapshot_log_bytes: 64 << 10,
            reads: if needs_leases {
                Reads::Local
            } else {
                draw_reads(rng)
            },
            detours: true,
            scenario: Scenario::Sick(ailments),
            ..Profile::draw(rng)
        }
    }

    /// Draws a run of another scenario, in which a link goes through a third node. The seed chooses the scenario.
    pub fn draw_detours(seed: u64, rng: &mut SmallRng) -> Profile {
        let drawn = match seed % 3 {
            0 => Profile {
                crashes: true,
                partitions: true,
                shards: rng.random_range(2..=4),
                scenario: Scenario::RandomFaults,
                ..Profile::draw_shards(seed, rng)
            },
            1 => Profile::draw_messages(seed, rng),
            _ => Profile::draw_blocked(seed, rng),
        };
        Profile {
            detours: true,
            latency_ms: drawn.latency_ms.min(5),
            ..drawn
        }
    }
}

impl World<'_> {
    pub fn have_faults_stay(&mut self, ailments: [Ailment; 2]) {
        self.run_for(SETTLE);
        let mut watch = Watch::start(self);
        watch.measure(self, &[Kind::Read, Kind::Write, Kind::Transaction]);
        self.start_slow_workers();
        self.run_for(BEFORE);
        let (faults, struck) = (self.place(ailments), self.sim.elapsed());
        let truth = Truth::of(&faults, self.hosts.len());
        for fault in &faults {
            self.set_fault(fault, true);
        }
        let crashes = self.endure(&faults, Duration::from_millis(self.profile.fault_ms));
        let checked = struck + ADAPT..self.sim.elapsed();
        truth.check_no_false_alarm(&watch.looks());
        truth.check_service(&watch.end_requests(), struck, &checked);
        truth.check_verdicts(&watch.looks(), &checked, &crashes);
        for fault in &faults {
            self.set_fault(fault, false);
        }
        let has_recovered = || truth.has_recovered(&watch.looks(), struck);
        while let Err(why) = has_recovered() {
            assert!(self.sim.elapsed() < checked.end + RECOVER, "no recovery: {why}");
            self.run_for(PERIOD);
        }
        truth.check_no_false_alarm(&watch.looks());
        self.history.count("recoveries from lasting faults");
    }

    /// Makes a link so slow that it takes a detour. It returns to its direct path whenever the relay fails.
    pub fn force_a_detour(&mut self) {
        let (node, other) = self.some_link();
        let (watch, limit) = (Watch::start(self), self.sim.elapsed() + ADAPT);
        self.set_delay(node, other, 80);
        let link = Subject::link(node, other);
        while !watch.looks().iter().any(|look| look.named.contains_key(&link)) {
            assert!(self.sim.elapsed() < limit, "a slow link takes no detour");
            self.run_for(PERIOD);
        }
        self.history.count("detours");
    }

    /// The usual workload, for the checkers of safety. It has long pauses, since the run is long.
    fn start_slow_workers(&mut self) {
        let workers = [1, 2, 3].map(|id| {
            let nodes = (0..self.hosts.len()).map(client_address).collect();
            let mut worker = Worker::new(
                id,
                self.rng.random(),
                nodes,
                self.history.clone(),
                self.stop.clone(),
            );
            let behaviour = &mut worker.behaviour;
            (behaviour.pauses, behaviour.pause_ms, behaviour.switches) = (1.0, 900, 0.3);
            worker.run()
        });
        self.sim.client("workers", async move {
            join_all(workers).await;
            Ok(())
        });
    }

    /// Two faults hit different nodes, but their links may have an end in common.
    fn place(&mut self, ailments: [Ailment; 2]) -> [Fault; 2] {
        let mut nodes: Vec<usize> = (0..self.hosts.len()).collect();
        nodes.shuffle(&mut self.rng);
        if ailments[0] == Ailment::CutOff {
            // The first node reaches only the last one directly, which can't relay to two of the others.
            return [(0, 0, 1..4), (1, 4, 1..3)].map(|(at, node, peers)| Fault {
                ailment: ailments[at],
                node: nodes[node],
                peers: nodes[peers].to_vec(),
            });
        }
        let ends = [(0, 1), (2, one_of(&mut self.rng, &[1, 3]))];
        [0, 1].map(|at| {
            let (ailment, (node, other)) = (ailments[at], ends[at]);
            let mut peers = match ailment {
                Ailment::SlowNetwork | Ailment::Distant | Ailment::Isolated | Ailment::Flapping => {
                    nodes.clone()
                }
                Ailment::SeveralLinks => nodes[..nodes.len() - 1].to_vec(),
                _ if ailment.is_of_link() => vec![nodes[other]],
                _ => Vec::new(),
            };
            let node = nodes[node];
            peers.retain(|&peer| peer != node);
            Fault { ailment, node, peers }
        })
    }

    /// Keeps throttling nodes, crashing them, and cutting them off. Returns when they were crashed.
    fn endure(&mut self, faults: &[Fault], span: Duration) -> Vec<Duration> {
        let with = |ailment| {
            faults
                .iter()
                .filter(move |fault| fault.ailment == ailment)
                .map(|fault| fault.node)
        };
        let (end, mut crashes) = (self.sim.elapsed() + span, Vec::new());
        while self.sim.elapsed() < end {
            let is_due = crashes
                .last()
                .is_none_or(|&last| self.sim.elapsed() >= last + LIFE);
            if is_due {
                crashes.push(self.sim.elapsed());
                with(Ailment::CrashLoop).for_each(|node| self.crash(node));
            }
            let phase = self.sim.elapsed().as_millis() % FLAP.as_millis();
            for fault in faults.iter().filter(|fault| fault.ailment == Ailment::Flapping) {
                self.set_fault(fault, phase < DROPOUT.as_millis());
            }
            match with(Ailment::Throttled).next() {
                Some(node) => self.with_paused(node, |world| world.run_for(2 * PERIOD / 3)),
                None => self.run_for(2 * PERIOD / 3),
            }
            self.run_for(PERIOD / 3);
            if is_due {
                with(Ailment::CrashLoop).for_each(|node| self.start_node(node));
            }
        }
        crashes
    }
}
