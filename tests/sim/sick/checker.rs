//! Compares what was seen from outside with the faults that are in place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::faults::{Ailment, Fault, SLOW_SYNC_MS};
use super::watch::{Kind, Look, Request, Subject};

/// On average, requests may take twice as long as before, and this much more: a leader that has moved may be behind a relay.
const FORWARDING: Duration = Duration::from_millis(8);
/// No request may take longer than that by more than this, which is less than a pause, a lost packet or a slow sync.
const OUTLIER: Duration = Duration::from_millis(120);
/// If all disks are slow, a request may wait for so many syncs.
const SYNCS: u64 = 8;
/// For this time after its crash, a node is missing instead of sick.
const RESTART: Duration = Duration::from_secs(2);

pub struct Truth<'a> {
    faults: &'a [Fault],
    nodes: usize,
    /// The sick nodes. All others must be ready.
    culprits: BTreeSet<usize>,
}

fn mean(times: &[Duration]) -> Duration {
    times.iter().sum::<Duration>() / times.len() as u32
}

impl Truth<'_> {
    pub fn of(faults: &[Fault], nodes: usize) -> Truth<'_> {
        let of_nodes = faults.iter().filter(|fault| fault.ailment.cause().is_some());
        Truth {
            faults,
            nodes,
            culprits: of_nodes.map(|fault| fault.node).collect(),
        }
    }

    /// Every node that has to be ready serves every shard about as quickly as all did before the faults `struck`.
    pub fn check_service(&self, requests: &[Request], struck: Duration, checked: &Range<Duration>) {
        let all_are_slow = self
            .faults
            .iter()
            .any(|fault| fault.ailment == Ailment::AllDisksSlow);
        let syncs = Duration::from_millis(u64::from(all_are_slow) * SYNCS * SLOW_SYNC_MS);
        let mut before: BTreeMap<Kind, Vec<Duration>> = BTreeMap::new();
        let mut after: BTreeMap<_, Vec<Duration>> = BTreeMap::new();
        for request in requests {
            let Request {
                at,
                node,
                kind,
                shard,
                ..
            } = *request;
            let end = request.took.map_or(checked.end, |took| at + took);
            if end < struck {
                before.entry(kind).or_default().extend(request.took);
            } else if end >= checked.start && !self.culprits.contains(&node) {
                assert!(
                    !request.has_failed,
                    "bad service at node {}: {request:?}",
                    node + 1
                );
                let took = end.saturating_sub(at.max(checked.start));
                let limit = 2 * mean(&before[&kind]) + FORWARDING + syncs + OUTLIER;
                assert!(took <= limit, "bad service at node {}: {request:?}", node + 1);
                after.entry((node + 1, kind, shard)).or_default().push(took);
            }
        }
        for ((node, kind, shard), times) in after {
            let (usual, took) = (mean(&before[&kind]), mean(&times));
            assert!(
                took <= 2 * usual + FORWARDING + syncs,
                "bad service at node {node}: a {kind:?} of shard {shard} takes {took:?} instead of {usual:?}"
            );
        }
    }

    /// The culprits are unready, named, without leaderships and not counted on.
    pub fn check_verdicts(&self, looks: &[Look], checked: &Range<Duration>, crashes: &[Duration]) {
        for look in looks.iter().filter(|look| checked.contains(&look.at)) {
            if self.culprits.contains(&look.node) {
                assert!(!look.is_ready, "a sick node is ready: {look:?}");
                continue;
            }
            assert!(look.is_ready, "a healthy node is not ready: {look:?}");
            assert!(
                look.leaders.is_disjoint(&self.culprits),
                "a sick node leads: {look:?}"
            );
            let spare = (self.nodes / 2 - self.culprits.len()) as u64;
            assert!(
                look.survives == Some(spare),
                "the cluster survives {spare} failures: {look:?}"
            );
            let restarts = crashes.iter().any(|&at| (at..at + RESTART).contains(&look.at));
            for fault in self.faults.iter().filter(|fault| !fault.ailment.is_control()) {
                let is_named = match fault.ailment.cause() {
                    _ if restarts && fault.ailment == Ailment::CrashLoop => continue,
                    // For the nodes that can't reach it, it is missing instead of sick.
                    _ if fault.ailment == Ailment::CutOff && self.faults[1].peers.contains(&look.node) => {
                        continue;
                    }
                    Some(cause) => look
                        .named
                        .get(&Subject::Node(fault.node))
                        .is_some_and(|said| said.contains(cause)),
                    None => fault.peers.iter().all(|&peer| {
                        self.culprits.contains(&peer)
                            || look.named.contains_key(&Subject::link(fault.node, peer))
                    }),
                };
                assert!(is_named, "a culprit is not named: {fault:?} in {look:?}");
            }
        }
    }

    /// Nothing healthy is ever named. If nobody is to blame, all nodes are ready all the time.
    pub fn check_no_false_alarm(&self, looks: &[Look]) {
        let mut faulty: BTreeSet<Subject> = self.culprits.iter().copied().map(Subject::Node).collect();
        for fault in self.faults {
            faulty.extend(fault.peers.iter().map(|&peer| Subject::link(fault.node, peer)));
        }
        for look in looks {
            assert!(
                look.named.keys().all(|named| faulty.contains(named)),
                "a false alarm: {look:?}"
            );
            assert!(
                look.is_ready || !faulty.is_empty(),
                "a healthy node is not ready: {look:?}"
            );
        }
    }

    /// Whether all is well again, and the nodes that led before the faults `struck` do so again.
    pub fn has_recovered(&self, looks: &[Look], struck: Duration) -> Result<(), String> {
        (0..self.nodes).try_for_each(|node| {
            let mut own = looks.iter().rev().filter(|look| look.node == node);
            let (last, before) = own
                .next()
                .zip(own.find(|look| look.at < struck))
                .expect("each node was asked");
            let is_well = last.is_ready
                && last.named.is_empty()
                && last.survives == Some(self.nodes as u64 / 2)
                && last.leaders.is_superset(&before.leaders);
            is_well.then_some(()).ok_or_else(|| format!("{last:?}"))
        })
    }
}
