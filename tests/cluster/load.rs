//! Applications that go on while the nodes that lead shards are killed in turn: what they have done, and the killing.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::cluster::bank;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::{eventually, now};

/// How long a step may take, and how long the remaining work may take at the end. Two cores must be enough.
const STEP_LIMIT: Duration = Duration::from_secs(60);
pub const REST_LIMIT: Duration = Duration::from_secs(60);

pub type Counts = Mutex<BTreeMap<&'static str, u64>>;

/// What all workers of a test have done.
pub struct Load {
    /// The work that must be done before a node is killed, while it is down, and after all are back.
    step: &'static [(&'static str, u64)],
    /// How much work was acknowledged, by kind.
    pub work: Counts,
    /// How many requests had which outcome.
    pub outcomes: Counts,
    /// When workers were asked to begin nothing new.
    stopped: Mutex<Option<Instant>>,
    /// Set when a worker has panicked.
    failed: AtomicBool,
}

impl Load {
    pub fn new(step: &'static [(&'static str, u64)]) -> Load {
        Load {
            step,
            work: Counts::default(),
            outcomes: Counts::default(),
            stopped: Mutex::default(),
            failed: AtomicBool::default(),
        }
    }

    pub fn did(&self, what: &'static str) {
        *self.work.lock().entry(what).or_default() += 1;
    }

    pub fn note(&self, outcome: &'static str) {
        *self.outcomes.lock().entry(outcome).or_default() += 1;
    }

    pub fn count_of(&self, outcome: &str) -> u64 {
        self.outcomes.lock().get(outcome).copied().unwrap_or_default()
    }

    /// Asks all workers to begin nothing new.
    pub fn stop(&self) {
        *self.stopped.lock() = Some(now());
    }

    pub fn failed(&self) -> bool {
        self.failed.load(Ordering::SeqCst)
    }

    /// Whether endless workers should continue.
    pub fn goes_on(&self) -> bool {
        !self.failed() && self.stopped.lock().is_none()
    }

    /// Whether to continue with work that has to be finished. Panics if that takes too long after the end.
    pub fn may_finish(&self) -> bool {
        let late = self.stopped.lock().is_some_and(|at| at.elapsed() > REST_LIMIT);
        assert!(!late, "what is left is not done after {REST_LIMIT:?}");
        !self.failed()
    }

    fn progress(&self, when: &str) {
        let before = self.work.lock().clone();
        let what = format!("progress {when} (before: {before:?})");
        eventually(&what, STEP_LIMIT, || {
            let (work, of) = (self.work.lock(), |what, counts: &BTreeMap<_, u64>| {
                counts.get(what).copied().unwrap_or_default()
            });
            let moved = |&(what, step): &(&'static str, u64)| of(what, &work) >= of(what, &before) + step;
            (self.failed() || self.step.iter().all(moved)).then_some(())
        });
    }

    /// Kills each node in turn while it leads a shard, at least once each, until the time is over. Returns the number of kills.
    pub fn kill_leaders(&self, nodes: &mut Nodes) -> u64 {
        let end = now() + Duration::from_secs(bank::seconds());
        let mut kills = 0;
        for node in NODES.into_iter().cycle() {
            if self.failed() || kills >= 3 && now() >= end {
                break;
            }
            self.progress(&format!("before node {node} is killed"));
            wait_leads(nodes, node);
            nodes.kill(node);
            self.progress(&format!("without node {node}"));
            nodes.start_node(node);
            kills += 1;
        }
        self.progress("with all nodes");
        self.without_majority(nodes);
        kills
    }

    /// Kills two nodes at once, so that some requests are refused and others have an unknown outcome until the nodes are back.
    fn without_majority(&self, nodes: &mut Nodes) {
        wait_leads(nodes, 3);
        let errors = || {
            let [unknown, down, again] =
                ["UNKNOWN", "CLUSTERDOWN", "TRYAGAIN"].map(|word| self.count_of(word));
            (unknown, down + again)
        };
        let before = errors();
        nodes.kill(1);
        nodes.kill(2);
        eventually("requests fail without a majority", STEP_LIMIT, || {
            let now = errors();
            (self.failed() || now.0 > before.0 && now.1 > before.1).then_some(())
        });
        for node in [1, 2] {
            nodes.launch(node, None);
        }
        for node in [1, 2] {
            nodes.wait_ready(node);
        }
        self.progress("after a majority was gone");
    }
}

/// Stops all other workers when this one panics, so that its panic is the failure that is reported.
pub struct StopOnPanic<'a>(pub &'a Load);

impl Drop for StopOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.failed.store(true, Ordering::SeqCst);
        }
    }
}

fn wait_leads(nodes: &Nodes, node: u64) {
    eventually(&format!("node {node} leads a shard"), READY, || {
        let mut shards = (0..nodes.config.ring().shards()).map(|shard| format!("shard-{shard}"));
        shards
            .any(|shard| nodes.leader(node, &shard) == Some(node))
            .then_some(())
    });
}

/// Shortens the gateways' timeouts, so that clients see errors. With the shipped ones, requests outlast an election.
pub fn with_short_timeouts(text: String) -> String {
    let changes = [
        ("# request_ms = 10000", "request_ms = 1500"),
        ("# txn_ms = 5000", "txn_ms = 1500"),
    ];
    changes.into_iter().fold(text, |text, (shipped, wanted)| {
        assert!(text.contains(shipped), "{shipped} is not in the shipped config");
        text.replace(shipped, wanted)
    })
}
