//! Faults that make one node or link sick instead of dead. They last until the cluster has had time to act on them.

use std::thread;
use std::time::Duration;

use super::faults::{Cluster, Fault};
use super::options::{Kind, Sick};
use test_support::admin_port::get;

/// The shortest and longest duration of such a fault.
pub const SICK_TIME: [Duration; 2] = [Duration::from_secs(12), Duration::from_secs(25)];
/// How long a node in a crash loop serves.
const LIFE: Duration = Duration::from_millis(1500);

impl Cluster {
    /// Returns a description, and the nodes that may serve no clients. Both ends of a bad link have to serve.
    pub(super) fn make_sick(&mut self, how: Sick) -> (String, Vec<u64>) {
        let mut order = self.members();
        self.shuffle(&mut order);
        let (one, two) = (order[0], order[1]);
        match (how, &mut self.network) {
            (Sick::Cut, Some(network)) => network.cut_both(one, two),
            (Sick::Delay, Some(network)) => network.delay(one, two),
            (Sick::Loss, Some(network)) => network.lose(one, two),
            (Sick::Cut | Sick::Delay | Sick::Loss, None) => panic!("bad links need the network"),
            (Sick::Hang, _) => self.nodes.hang_disk(one),
            (Sick::Throttle | Sick::CrashLoop, _) => {}
        }
        let kind = Kind::Sick(how);
        if kind.needs_network() {
            (
                format!("{} between nodes {one} and {two}", kind.name()),
                Vec::new(),
            )
        } else {
            (format!("{} of node {one}", kind.name()), vec![one])
        }
    }

    /// One round of a fault that repeats. The node runs afterwards.
    pub fn keep_up(&mut self, fault: &Fault) {
        match fault.kind {
            Kind::Sick(Sick::Throttle) => self.nodes.throttle(fault.hit[0]),
            Kind::Sick(Sick::CrashLoop) => {
                self.nodes.kill(fault.hit[0]);
                self.nodes.start_node(fault.hit[0]);
                thread::sleep(LIFE);
            }
            _ => {}
        }
    }

    /// What a node that wasn't hit says about sick nodes and links.
    pub fn diagnosis(&self, fault: &Fault) -> Option<String> {
        let asked = self
            .members()
            .into_iter()
            .find(|node| !fault.hit.contains(node))?;
        let (_, text) = get(self.nodes.config.node(asked).ok()?.admin, "/health/ready")?;
        let is_finding = |line: &&str| line.contains(" is sick ") || line.contains(" relays ");
        let findings: Vec<&str> = text.lines().filter(is_finding).collect();
        (!findings.is_empty()).then(|| findings.join("; "))
    }
}
