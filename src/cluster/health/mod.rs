//! The health of nodes and links (promise P21). Leases ask here, and all else asks `findings/`, which builds on this.
//!
//! ```text
//!  own figures (`delays`, `pauses`) ─┬─▶ `verdict` on this node ─▶ its vitals, in each pulse ─▶ all peers
//!  the peers' vitals ────────────────┘
//! ```
//!
//! Each node judges only itself, so all nodes have the same verdicts. A node that can't tell its own counts as failed. A link is judged by
//! the node that dials it (`raft/links/detours.rs`). No promise other than P21 depends on any of this.

mod delays;
pub(crate) mod distance;
mod dropouts;
mod pauses;
mod peers;
mod report;
mod sick;
mod sick_status;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::delays::{Delay, Delays, Slowness};
use self::dropouts::Dropouts;
pub(crate) use self::pauses::Pauses;
use self::peers::Peer;
pub(crate) use self::peers::{Answering, PulseAnswer};
pub use self::report::{ArchiveStatus, DiskStatus, MemoryStatus, Overload, Report};
pub(crate) use self::sick::Sick;
pub use self::sick_status::SickStatus;
pub use self::verdict::{Cause, Sickness};
use self::verdict::{Figures, Observations, Verdict, judge};
use quorate_base::{Millis, Mutant, NodeId, mutant};
use quorate_raft::Detour;

/// Older figures aren't compared.
const FRESH: Duration = Duration::from_secs(5);
/// A peer gets leaderships when it has missed no pulse for this long. By then it has told whether it is flapping, and how far it is.
const STEADY: Duration = Duration::from_secs(2);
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

/// What [`Health::examine`] needs of the rest of the node.
pub(crate) struct Surroundings {
    pub boot: u32,
    /// The number of the cluster's nodes.
    pub members: usize,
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
    report: Arc<Report>,
    lag: Duration,
    verdict: Verdict,
    dropouts: Dropouts,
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

    /// Notes when this node has last heard a majority of so many `members`, and whether another node was in contact before that.
    fn note_contact(&mut self, members: usize, started: Instant) {
        let uptime = |at: Instant| millis(at.saturating_duration_since(started));
        let mut heard: Vec<Instant> = self.peers.values().filter_map(|peer| peer.heard).collect();
        heard.push(Instant::now());
        heard.sort_unstable_by(|one, other| other.cmp(one));
        let Some(&at) = heard.get(members / 2) else { return };
        let recent = self.peers.values().filter(|peer| peer.heard >= Some(at));
        let others = recent.filter_map(|peer| Some(uptime(peer.heard?).saturating_sub(peer.contact_ms?)));
        self.dropouts.hear(uptime(at), others.min());
    }

    /// The round trip that one node has measured to another.
    fn measured(&self, me: NodeId, from: NodeId, to: NodeId) -> Option<Duration> {
        if from == me {
            return self.peers.get(&to)?.round_trip();
        }
        let report = self.peers.get(&from)?.report.as_ref()?;
        report.round_trip_us.get(&to).copied().map(Duration::from_micros)
    }

    fn between(&self, me: NodeId, one: NodeId, other: NodeId) -> Option<Duration> {
        let both = [self.measured(me, one, other), self.measured(me, other, one)];
        both.into_iter().flatten().min()
    }

    fn fresh<'a>(&'a self, linked: &'a [NodeId]) -> impl Iterator<Item = (NodeId, &'a Peer)> {
        let known = linked
            .iter()
            .filter_map(|&node| Some((node, self.peers.get(&node)?)));
        known.filter(|(_, peer)| peer.heard.is_some_and(|at| at.elapsed() < FRESH))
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
            state: Arc::new(Mutex::new(State {
                report: Arc::new(Report {
                    catching_up: true,
                    ..Report::default()
                }),
                ..State::default()
            })),
        }
    }

    /// This node's vitals for a peer.
    pub(crate) fn vitals(&self, asker: NodeId) -> Vitals {
        let state = self.state.lock();
        Vitals {
            your_lives: state
                .peers
                .get(&asker)
                .map(Peer::recent_lives)
                .unwrap_or_default(),
            ..state.own.clone()
        }
    }

    /// Takes the result of a pulse. `None`: the peer did not answer in time, or is still starting.
    pub(crate) fn hear(&self, node: NodeId, took: Duration, heard: Option<PulseAnswer>) {
        self.delays.note(Delay::RoundTrip(node), took);
        self.state.lock().peers.entry(node).or_default().hear(took, heard);
    }

    pub(crate) fn set_report(&self, report: Arc<Report>) {
        self.state.lock().report = report;
    }

    /// This node's report, and for how long it has been in contact with a majority.
    pub(crate) fn own_report(&self) -> (Arc<Report>, Option<Millis>) {
        let state = self.state.lock();
        (
            Arc::clone(&state.report),
            state.dropouts.contact_ms(millis(self.started.elapsed())),
        )
    }

    /// Whether this node or a linked peer answers, and what it has said.
    pub(crate) fn last_report(&self, node: NodeId) -> (Answering, Option<Arc<Report>>) {
        let state = self.state.lock();
        match state.peers.get(&node) {
            _ if node == self.me => (Answering::Yes, Some(Arc::clone(&state.report))),
            Some(peer) => (peer.answering(), peer.report.clone()),
            None => (Answering::NotYet, None),
        }
    }

    /// How long a task waits for its thread, on average.
    pub(crate) fn lag(&self) -> Duration {
        self.state.lock().lag
    }

    /// See [`Report::met`].
    pub(crate) fn met(&self) -> Vec<NodeId> {
        let state = self.state.lock();
        let met = state.peers.iter().filter(|(_, peer)| peer.heard.is_some());
        met.map(|(&node, _)| node).collect()
    }

    /// See [`Report::round_trip_us`].
    pub(crate) fn round_trips_us(&self) -> BTreeMap<NodeId, u64> {
        let state = self.state.lock();
        let of = |(&node, peer): (&NodeId, &Peer)| Some((node, peer.round_trip()?.as_micros() as u64));
        state.peers.iter().filter_map(of).collect()
    }

    /// The shortest round trip between two nodes that either has lately measured.
    pub(crate) fn between(&self, one: NodeId, other: NodeId) -> Option<Duration> {
        self.state.lock().between(self.me, one, other)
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
            peer.lose();
        }
        state.lag = around.lag;
        state.note_contact(around.members, self.started);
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
            is_flapping: state.dropouts.is_flapping(millis(self.started.elapsed())),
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

    /// Whether a peer should be given leaderships. Besides being healthy, it has to be quick enough for a transfer, which otherwise only
    /// causes elections. With a slow disk it stores its vote too late. And openraft waits only for one `heartbeat` interval for the answer
    /// to a heartbeat, so a distant leader loses its quorum. A node that still loads its data would win, and answer no request.
    pub(crate) fn may_lead(&self, node: NodeId, heartbeat: Duration) -> bool {
        let is_fit = |peer: &Peer| {
            peer.has_answered_for(STEADY) && !peer.has_slow_disk && peer.vitals.sickness.is_none()
        };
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

    /// Whether the writes of a leader with these voters can afford to wait for this node.
    pub(crate) fn may_hold_lease(&self, leader: NodeId, voters: &[NodeId]) -> bool {
        let is_well = self.sickness(self.me).is_none() || mutant::is(Mutant::SickNodesHoldLeases);
        is_well
            && (self.is_within(leader, delays::SLOW) && !self.is_far_from(leader, voters)
                || mutant::is(Mutant::FarNodesHoldLeases))
    }

    /// Whether this node is far beyond the quorum that a leader waits for anyway.
    fn is_far_from(&self, leader: NodeId, voters: &[NodeId]) -> bool {
        let state = self.state.lock();
        let to = |&node: &NodeId| state.between(self.me, leader, node);
        let followers = voters
            .iter()
            .filter(|&&node| node != leader)
            .filter_map(to)
            .collect();
        let both = to(&self.me).zip(distance::to_quorum(voters.len(), followers));
        state.peers.get(&leader).is_some_and(Peer::is_well_measured)
            && both.is_some_and(|(own, quorum)| distance::is_far(own, quorum))
    }

    fn is_within(&self, node: NodeId, round_trip: Duration) -> bool {
        self.delays
            .shortest(Delay::RoundTrip(node))
            .is_none_or(|took| took < round_trip)
    }

    /// All that isn't healthy at this node and its linked peers, nodes first.
    pub(crate) fn sick(&self, linked: &[NodeId]) -> Vec<Sick> {
        let state = self.state.lock();
        let peers = linked
            .iter()
            .filter_map(|node| Some((*node, &state.peers.get(node)?.vitals)));
        let all: BTreeMap<NodeId, &Vitals> = peers.chain([(self.me, &state.own)]).collect();
        let nodes = all
            .iter()
            .filter_map(|(&node, vitals)| Some(Sick::Node(node, vitals.sickness?)));
        nodes
            .chain(
                all.values()
                    .flat_map(|vitals| &vitals.detours)
                    .copied()
                    .map(Sick::Link),
            )
            .collect()
    }
}
