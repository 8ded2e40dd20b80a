//! The health of nodes and links (promise P21). Leader placement, leases, probes, Sentinel and `status` all ask here.
//!
//! ```text
//!  own figures (`delays`, `pauses`) ─┬─▶ `verdict` on this node ─▶ its vitals, in each pulse ─▶ all peers
//!  the peers' vitals ────────────────┘
//! ```
//!
//! Each node judges only itself, so all nodes have the same verdicts. A node that can't tell its own counts as failed. A link is judged by
//! the node that dials it (`raft/links/detours.rs`). No promise other than P21 depends on any of this.

mod delays;
mod finding;
mod pauses;
mod report;
mod sick_status;
mod verdict;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::delays::{Delay, Delays, Slowness};
pub use self::finding::Finding;
pub(crate) use self::pauses::Pauses;
pub use self::report::{ArchiveStatus, DiskStatus, MemoryStatus, Report};
pub use self::sick_status::SickStatus;
pub use self::verdict::{Cause, Sickness};
use self::verdict::{Figures, Observations, RESTARTS, Verdict, judge};
use quorate_base::{Millis, Mutant, NodeId, mutant};
use quorate_raft::Detour;

/// Older figures aren't compared.
const FRESH: Duration = Duration::from_secs(5);
/// A linked peer has failed if it has missed so many pulses in a row.
const MISSES_MAX: u32 = 10;
/// How long a peer's restart is remembered. Kubernetes waits up to five minutes before each.
const RESTART_COUNTS: Duration = Duration::from_secs(20 * 60);
/// A new process learns of its crash loop from its peers within this time. Meanwhile they keep the verdict of the process before.
const UNAWARE_MS: Millis = 1000;
/// A link is in doubt if a round trip takes this much longer than two on the best link.
const DOUBT: Duration = Duration::from_millis(25);

/// What a node tells of its health with each pulse.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Vitals {
    /// A random number for its process.
    boot: u32,
    uptime_ms: Millis,
    figures: Figures,
    sickness: Option<Sickness>,
    detours: Vec<Detour>,
    /// The number of its links.
    links: usize,
    /// The healthy peers that have answered its last pulse, each with the number of its links.
    reaches: Vec<(NodeId, usize)>,
    /// The last processes of the node that has asked, the newest first, each with its `boot` and uptime.
    your_lives: Vec<(u32, Millis)>,
}

/// A peer's answer to a pulse.
pub(crate) struct Heard {
    pub has_slow_disk: bool,
    /// `None` from release 0.2.0.
    pub vitals: Option<Box<Vitals>>,
}

#[derive(Default)]
struct Peer {
    vitals: Vitals,
    /// When they have come.
    at: Option<Instant>,
    has_slow_disk: bool,
    misses: u32,
    /// It has answered no pulse since it was last without a link.
    is_away: bool,
    /// As [`Vitals::your_lives`], with the time at which each was last heard.
    lives: VecDeque<(u32, Millis, Instant)>,
}

/// What [`Health::examine`] needs of the rest of the node.
pub(crate) struct Surroundings {
    pub boot: u32,
    pub linked: Vec<NodeId>,
    /// See [`Health::unreached`].
    pub unreached: BTreeMap<NodeId, usize>,
    pub detours: Vec<Detour>,
    pub stalled: Duration,
    pub writes_snapshot: bool,
    pub paused_percent: u64,
    pub lag: Duration,
    pub is_dispensable: bool,
}

#[derive(Default)]
struct State {
    own: Vitals,
    verdict: Verdict,
    peers: BTreeMap<NodeId, Peer>,
}

impl State {
    /// How long this node's earlier processes have run, by the peer that has seen most of them.
    fn lives_before(&self, boot: u32) -> Vec<Millis> {
        let earlier = |peer: &Peer| {
            peer.vitals
                .your_lives
                .iter()
                .filter(|life| life.0 != boot)
                .map(|life| life.1)
                .collect()
        };
        self.peers
            .values()
            .map(earlier)
            .max_by_key(Vec::len)
            .unwrap_or_default()
    }

    fn fresh<'a>(&'a self, linked: &'a [NodeId]) -> impl Iterator<Item = (NodeId, &'a Peer)> {
        let known = linked
            .iter()
            .filter_map(|&node| Some((node, self.peers.get(&node)?)));
        known.filter(|(_, peer)| peer.at.is_some_and(|at| at.elapsed() < FRESH))
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Health {
    me: NodeId,
    started: Instant,
    pub delays: Delays,
    state: Arc<Mutex<State>>,
}

fn millis(time: Duration) -> Millis {
    time.as_millis() as Millis
}

impl Health {
    pub(crate) fn new(me: NodeId) -> Health {
        Health {
            me,
            started: Instant::now(),
            delays: Delays::default(),
            state: Arc::default(),
        }
    }

    /// This node's vitals for a peer.
    pub(crate) fn vitals(&self, asker: NodeId) -> Vitals {
        let state = self.state.lock();
        let lives = state.peers.get(&asker).into_iter().flat_map(|peer| &peer.lives);
        let lives = lives.filter(|(.., at)| at.elapsed() < RESTART_COUNTS);
        Vitals {
            your_lives: lives.map(|&(boot, ms, _)| (boot, ms)).collect(),
            ..state.own.clone()
        }
    }

    /// Takes the result of a pulse. `None`: the peer did not answer in time, or is still starting.
    pub(crate) fn hear(&self, node: NodeId, took: Duration, heard: Option<Heard>) {
        self.delays.note(Delay::RoundTrip(node), took);
        let (mut state, now) = (self.state.lock(), Instant::now());
        let peer = state.peers.entry(node).or_default();
        let Some(Heard {
            has_slow_disk,
            vitals,
        }) = heard
        else {
            peer.misses = peer.misses.saturating_add(1);
            return;
        };
        if let Some(vitals) = &vitals {
            peer.lives.retain(|(boot, ..)| *boot != vitals.boot);
            peer.lives.truncate(RESTARTS);
            peer.lives.push_front((vitals.boot, vitals.uptime_ms, now));
        }
        (peer.has_slow_disk, peer.misses, peer.at) = (has_slow_disk, 0, vitals.is_some().then_some(now));
        peer.is_away = false;
        let looped = peer.vitals.sickness.filter(|it| it.cause == Cause::CrashLoop);
        peer.vitals = *vitals.unwrap_or_default();
        if peer.at.is_some() && peer.vitals.uptime_ms < UNAWARE_MS {
            peer.vitals.sickness = peer.vitals.sickness.or(looped);
        }
    }

    /// Whether a way through one of these nodes might be far quicker than a round trip that took so long.
    pub(crate) fn is_doubtful(&self, took: Duration, linked: &[NodeId]) -> bool {
        let best = linked
            .iter()
            .filter_map(|&node| self.delays.shortest(Delay::RoundTrip(node)))
            .min();
        best.is_some_and(|best| took > 2 * best + DOUBT)
    }

    /// The healthy nodes that only this node's peers reach, each with the number of its links. `linked` is sorted.
    pub(crate) fn unreached(&self, linked: &[NodeId]) -> BTreeMap<NodeId, usize> {
        let state = self.state.lock();
        let all = state
            .fresh(linked)
            .flat_map(|(_, peer)| peer.vitals.reaches.iter().copied());
        all.filter(|(node, _)| *node != self.me && linked.binary_search(node).is_err())
            .collect()
    }

    /// Judges this node anew.
    pub(crate) fn examine(&self, around: Surroundings) {
        let mut state = self.state.lock();
        for (_, peer) in state
            .peers
            .iter_mut()
            .filter(|(node, _)| !around.linked.contains(node))
        {
            // It may come back as a process that still loads its data.
            peer.misses = 1;
            peer.is_away = true;
        }
        let answers = state
            .fresh(&around.linked)
            .filter(|(_, peer)| peer.misses == 0 && peer.vitals.sickness.is_none());
        let reaches = answers.map(|(node, peer)| (node, peer.vitals.links)).collect();
        let added = around
            .linked
            .iter()
            .map(|&node| self.delays.added(Delay::RoundTrip(node)));
        let figures = Figures {
            sync_ms: self
                .delays
                .longest(Delay::Sync, FRESH)
                .map(|longest| millis(longest.max(around.stalled))),
            paused_percent: around.paused_percent,
            network_ms: added.min().flatten().map_or(0, millis),
        };
        let syncs = figures.sync_ms.is_some() && !around.writes_snapshot;
        let seen = Observations {
            uptime_ms: millis(self.started.elapsed()),
            node: self.me,
            links: around.linked.len(),
            unreached: around.unreached,
            own: figures,
            peers: state
                .fresh(&around.linked)
                .map(|(_, peer)| peer.vitals.figures)
                .collect(),
            stalled_ms: millis(around.stalled),
            sync_ms: self
                .delays
                .shortest(Delay::Sync)
                .filter(|_| syncs)
                .map_or(0, millis),
            lag_ms: millis(around.lag),
            lives_ms: state.lives_before(around.boot),
            is_dispensable: around.is_dispensable,
        };
        state.verdict = judge(state.verdict, &seen);
        state.own = Vitals {
            boot: around.boot,
            uptime_ms: seen.uptime_ms,
            figures,
            sickness: state.verdict.sickness,
            detours: around.detours,
            links: seen.links,
            reaches,
            your_lives: Vec::new(),
        };
    }

    /// The last known verdict on this node or a peer.
    pub(crate) fn sickness(&self, node: NodeId) -> Option<Sickness> {
        let state = self.state.lock();
        if node == self.me {
            state.own.sickness
        } else {
            state.peers.get(&node)?.vitals.sickness
        }
    }

    /// Whether this node or a linked peer counts towards the failures that the cluster can survive.
    pub(crate) fn is_healthy(&self, node: NodeId) -> bool {
        self.sickness(node).is_none()
            && self
                .state
                .lock()
                .peers
                .get(&node)
                .is_none_or(|peer| peer.misses < MISSES_MAX)
    }

    /// Whether a peer was lost, and has not finished starting since.
    pub(crate) fn is_away(&self, node: NodeId) -> bool {
        self.state
            .lock()
            .peers
            .get(&node)
            .is_some_and(|peer| peer.is_away)
    }

    /// See [`Sickness::is_drained`].
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.sickness(node).is_some_and(|it| it.is_drained) && !mutant::is(Mutant::SickNodesStayReady)
    }

    /// Whether a peer should be given leaderships. Besides being healthy, it has to be quick enough for a transfer, which otherwise only
    /// causes elections. With a slow disk it stores its vote too late. And openraft waits only for one `heartbeat` interval for the answer
    /// to a heartbeat, so a distant leader loses its quorum. A node that still loads its data would win, and answer no request.
    pub(crate) fn may_lead(&self, node: NodeId, heartbeat: Duration) -> bool {
        let is_fit = |peer: &Peer| peer.misses == 0 && !peer.has_slow_disk && peer.vitals.sickness.is_none();
        self.is_within(node, heartbeat) && self.state.lock().peers.get(&node).is_some_and(is_fit)
    }

    /// Whether a peer's disk may be unable to store a vote. That isn't a sickness if all disks are like that.
    pub(crate) fn has_stalled_lately(&self, node: NodeId) -> bool {
        let state = self.state.lock();
        state
            .peers
            .get(&node)
            .is_some_and(|peer| peer.vitals.figures.sync_ms >= Some(verdict::STALLED_MS))
    }

    /// Whether the writes of a leader can afford to wait for this node.
    pub(crate) fn may_hold_lease(&self, leader: NodeId) -> bool {
        self.is_within(leader, delays::SLOW) && self.sickness(self.me).is_none()
            || mutant::is(Mutant::SickNodesHoldLeases)
    }

    fn is_within(&self, node: NodeId, round_trip: Duration) -> bool {
        self.delays
            .shortest(Delay::RoundTrip(node))
            .is_none_or(|took| took < round_trip)
    }

    /// All that isn't healthy at this node and its linked peers, nodes first.
    pub(crate) fn findings(&self, linked: &[NodeId]) -> Vec<Finding> {
        let state = self.state.lock();
        let peers = linked
            .iter()
            .filter_map(|node| Some((*node, &state.peers.get(node)?.vitals)));
        let all: BTreeMap<NodeId, &Vitals> = peers.chain([(self.me, &state.own)]).collect();
        let nodes = all
            .iter()
            .filter_map(|(&node, vitals)| Some(Finding::Node(node, vitals.sickness?)));
        nodes
            .chain(
                all.values()
                    .flat_map(|vitals| &vitals.detours)
                    .copied()
                    .map(Finding::Link),
            )
            .collect()
    }
}
