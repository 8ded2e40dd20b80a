//! Asks all linked nodes twice a second which groups they lead, what their clocks show, and how busy and healthy they are.
//!
//! ```text
//!  groups led here ─▶ does a quorum still hold the leader's vote? (`raft/confirm.rs`) ─▶ confirmation: leader, time
//!  each peer       ─▶ PeerRequest::Pulse ─▶ its clock, its load, and its own confirmations
//! ```
//!
//! openraft alone cannot tell who leads: a leader that has lost its quorum still believes that it leads, and a
//! follower without connection still believes in its leader. So a leader counts only for [`LASTS`] after it was
//! confirmed. These checks don't wake hibernating groups.
//!
//! The answers also spread the rules that the cluster agrees on (`cluster_version/rules.rs`), tell of newer cluster maps, and let nodes rely on their users
//! (`cluster/rpc/known_users.rs`). The confirmations also tell archives where the logs of idle groups end (`archive/archiver.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::loads::{CALM, Loads};
use super::outage::Outage;
use crate::health::{Health, PulseAnswer};
use crate::rpc::agreed::{Agreed, HOME};
use crate::rpc::known_map::KnownMap;
use crate::rpc::known_users::{self, KnownUsers};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{LogEnd, Pulse};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::{Coordinator, Machine, Read, Rules};
use quorate_raft::{ClockVerdict, Clocks, Group};

/// How often the other nodes are asked.
const EVERY: Duration = Duration::from_millis(500);
/// How often this node looks for new leaders of its replicas' groups. If there are any, it asks at once.
const LOOK: Duration = Duration::from_millis(100);
/// Time for a node to answer.
const ANSWER: Duration = Duration::from_millis(400);
/// How long a leader counts after it was confirmed. Longer than [`EVERY`], because some answers may be lost.
const LASTS: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct Confirmation {
    leader: NodeId,
    at: Instant,
}

/// The confirmed leaders and the comparison of clocks. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LeaderWatch {
    inner: Arc<Inner>,
}

struct Inner {
    me: NodeId,
    clocks: Clocks,
    health: Health,
    loads: Loads,
    /// Since when each group has had no leader while most others had one. Without those, this node itself may be cut off.
    lost_alone: Mutex<BTreeMap<GroupId, Instant>>,
    confirmed: Mutex<BTreeMap<GroupId, Confirmation>>,
    /// Where the logs of the groups led here ended when that was last confirmed.
    ends: Mutex<BTreeMap<GroupId, (LogEnd, Instant)>>,
    agreed: Agreed,
    map: KnownMap,
    users: KnownUsers,
}

impl LeaderWatch {
    #[must_use]
    pub(crate) fn new(
        me: NodeId,
        clocks: Clocks,
        health: Health,
        map: KnownMap,
        users: KnownUsers,
    ) -> LeaderWatch {
        let inner = Inner {
            me,
            clocks,
            health,
            loads: Loads::default(),
            lost_alone: Mutex::default(),
            confirmed: Mutex::default(),
            ends: Mutex::default(),
            agreed: Agreed::default(),
            map,
            users,
        };
        LeaderWatch {
            inner: Arc::new(inner),
        }
    }

    #[must_use]
    pub(crate) fn clocks(&self) -> &Clocks {
        &self.inner.clocks
    }

    #[must_use]
    pub(crate) fn health(&self) -> &Health {
        &self.inner.health
    }

    #[must_use]
    pub(crate) fn loads(&self) -> &Loads {
        &self.inner.loads
    }

    /// How busy this node is, in percent.
    #[must_use]
    pub(crate) fn own_load(&self) -> Option<u8> {
        let load = self.inner.loads.of(self.inner.me, Instant::now());
        load.map(|load| load.percent)
    }

    /// The members that can lead a group which has to leave this node. Slow or sick ones count only if there are no others.
    pub(crate) fn successors(&self, group: &Group, router: &Router, heartbeat: Duration) -> BTreeSet<NodeId> {
        let mut all = &group.members() & &router.electable();
        all.retain(|&node| !router.is_absent(node, group.id()) && !self.health().has_stalled_lately(node));
        let is_slow = |&node: &NodeId| !self.health().may_lead(node, heartbeat);
        let (slow, fast): (BTreeSet<_>, _) = all.into_iter().partition(is_slow);
        if fast.is_empty() { slow } else { fast }
    }

    /// The rules that the cluster agrees on.
    #[must_use]
    pub(crate) fn agreed(&self) -> &Agreed {
        &self.inner.agreed
    }

    /// This node's answer to [`PeerRequest::Pulse`].
    #[must_use]
    pub(crate) fn answer(&self, asker: NodeId) -> PeerReply {
        let pulse = Box::new(self.pulse(asker));
        // Nodes of 0.4.0 can't decode it, and none is left once the upgrade is final.
        let is_understood = pulse.agreed >= Rules::RELEASE_0_5;
        match pulse.report.overload.clone().filter(|_| is_understood) {
            Some(overload) => PeerReply::OverloadedPulse(pulse, overload),
            None => PeerReply::Pulse(pulse),
        }
    }

    fn pulse(&self, asker: NodeId) -> Pulse {
        let (health, vitals) = (self.health(), self.health().vitals(asker));
        let (report, contact_ms) = health.own_report();
        let confirmed = self.inner.confirmed.lock();
        let mine = confirmed
            .iter()
            .filter(|(_, entry)| entry.leader == self.inner.me);
        let age = |entry: &Confirmation| u32::try_from(entry.at.elapsed().as_millis()).unwrap_or(u32::MAX);
        // In this order: see `KnownUsers::left`.
        let users_ms = u32::try_from(self.inner.users.left().as_millis()).unwrap_or(u32::MAX);
        Pulse {
            clock: self.inner.clocks.own(),
            epoch: self.inner.map.get().epoch,
            leads: mine.map(|(&group, entry)| (group, age(entry))).collect(),
            agreed: self.inner.agreed.get(),
            users: self.inner.users.version(),
            users_ms,
            load: self.own_load(),
            lag_us: health.lag().as_micros() as u64,
            has_slow_disk: health.delays.slowness(&[]).sync_ms.is_some(),
            vitals,
            report,
            contact_ms,
        }
    }

    /// Where the logs of these groups have ended lately, for those that are idle and led here.
    #[must_use]
    pub(crate) fn log_ends(&self, groups: &[GroupId]) -> Vec<LogEnd> {
        let ends = self.inner.ends.lock();
        let known = groups.iter().filter_map(|group| ends.get(group));
        known
            .filter(|(_, at)| at.elapsed() < 2 * EVERY)
            .map(|(end, _)| *end)
            .collect()
    }

    fn note(&self, group: GroupId, leader: NodeId, at: Instant) {
        let mut confirmed = self.inner.confirmed.lock();
        let entry = confirmed.entry(group).or_insert(Confirmation { leader, at });
        if entry.at <= at {
            *entry = Confirmation { leader, at };
        }
    }

    /// The leader of a group, if a quorum has confirmed it or its predecessor within [`LASTS`], and this node can reach it.
    #[must_use]
    pub(crate) fn leader(&self, group: GroupId, router: &Router) -> Option<NodeId> {
        let replica = router.group(group);
        let linked = router.linked();
        let entry = self.inner.confirmed.lock().get(&group).copied();
        let lately = entry
            .filter(|entry| entry.at.elapsed() < LASTS)
            .map(|entry| entry.leader);
        let leads = |leader: &NodeId| {
            if *leader == self.inner.me {
                replica.as_ref().is_some_and(Group::is_leader)
            } else {
                linked.contains(leader)
            }
        };
        // After a transfer, the replica here knows the successor before a pulse confirms it.
        let successor = || replica.as_ref()?.leader().0.filter(leads);
        Some(lately?).filter(leads).or_else(successor)
    }

    /// The groups that have had no leader for so long, while most others had one.
    pub(crate) fn lost_for(&self, time: Duration) -> Vec<GroupId> {
        let lost = self.inner.lost_alone.lock();
        lost.iter()
            .filter(|(_, since)| since.elapsed() > time)
            .map(|(&group, _)| group)
            .collect()
    }

    fn note_lost(&self, lost: &BTreeSet<GroupId>, all: usize) {
        let mut alone = self.inner.lost_alone.lock();
        let since = |&group| (group, alone.get(&group).copied().unwrap_or_else(Instant::now));
        *alone = lost.iter().filter(|_| 2 * lost.len() <= all).map(since).collect();
    }

    /// Asks the other nodes, and logs changes, until the runtime ends.
    pub(crate) async fn run(self, router: Router) {
        let mut links = router.watch_links();
        let (mut leaders, mut due) = (Vec::new(), Instant::now());
        let mut outage = Outage::default();
        loop {
            let now: Vec<_> = router.groups().iter().map(Group::leader).collect();
            if now != leaders || Instant::now() >= due {
                leaders = now;
                due = Instant::now() + EVERY;
                self.ask(&router).await;
            }
            let all = router.all_groups();
            let lost = all
                .iter()
                .copied()
                .filter(|&group| self.leader(group, &router).is_none())
                .collect();
            self.note_lost(&lost, all.len());
            if let Some(event) = outage.look(&lost, Instant::now()) {
                event.log(&router.missing());
            }
            tokio::select! {
                biased;
                () = self.inner.clocks.wanted() => due = Instant::now(),
                Ok(()) = links.changed() => {
                    // The new peer may show that this node's clock is wrong.
                    self.inner.clocks.doubt();
                    due = Instant::now();
                }
                () = tokio::time::sleep(until_beat(LOOK)) => {}
            }
        }
    }

    async fn ask(&self, router: &Router) {
        let peers = async {
            let (begun, linked) = (Instant::now(), router.linked());
            let relying = join_all(linked.into_iter().map(|peer| self.ask_peer(peer, router))).await;
            self.rely_on_shards(relying.into_iter().flatten().collect(), begun);
            match self.inner.clocks.compare() {
                None => {}
                Some(ClockVerdict::Off(by)) => tracing::error!("{}", clock_is_off(by)),
                Some(ClockVerdict::Right) => {
                    tracing::info!("this node's clock is back in sync: it can lead groups again");
                }
            }
        };
        let groups = router.groups();
        let here = groups
            .iter()
            .filter(|group| group.is_leader())
            .map(|group| async move {
                // In this order: all that was committed at `time` is in the log that a quorum confirms afterwards.
                let (begun, time, settled) = (Instant::now(), self.inner.clocks.now(), group.settled());
                if timeout(ANSWER, group.confirm_leadership()).await == Ok(true) {
                    self.note(group.id(), self.inner.me, begun);
                    if let Some(index) = settled.filter(|_| group.settled() == settled) {
                        let group = group.id();
                        self.inner
                            .ends
                            .lock()
                            .insert(group, (LogEnd { group, index, time }, begun));
                    }
                    if group.id() == HOME {
                        self.rely_on_users_of(group, begun).await;
                    }
                }
            });
        futures::join!(peers, join_all(here));
    }

    /// Relies on the users in the first coordinator's state, whose leader is here and was confirmed after `begun`.
    async fn rely_on_users_of(&self, home: &Group, begun: Instant) {
        // A new leader may have to apply what the one before it has acknowledged. A read waits for that, but would wake a sleeping group.
        let is_newest = home.settled().is_some()
            || matches!(timeout(ANSWER, home.read(Read::Users(u64::MAX))).await, Ok(Ok(_)));
        if !is_newest {
            return;
        }
        let users = |machine: &Machine| machine.as_coordinator().map(Coordinator::users).cloned();
        if let Some(users) = home.peek(users) {
            let version = users.version();
            self.inner.users.learn(users);
            self.inner.users.rely_until(version, begun + known_users::LASTS);
        }
    }

    /// Goes on relying on the users if a quorum of some shard did so after `begun`. `relying`: such peers, with their users' versions.
    fn rely_on_shards(&self, relying: BTreeMap<NodeId, u64>, begun: Instant) {
        let Inner { me, users, map, .. } = &*self.inner;
        if !users.are_reliable() || map.is_old() {
            return;
        }
        let newest = relying.values().copied().max().unwrap_or(0);
        let nodes = relying.into_keys().chain([*me]).collect();
        if map.get().quorums(&nodes).any(|(_, is_quorum)| is_quorum) {
            users.rely_until(newest, begun + known_users::LASTS);
        }
    }

    /// Takes the peer's users.
    async fn fetch_users(&self, peer: NodeId, router: &Router) {
        let ask = PeerRequest::Users(self.inner.users.version());
        let asking = router.try_node(peer, HOME, &ask);
        if let Ok(Ok(PeerReply::Users(Some(users)))) = timeout(ANSWER, asking).await {
            self.inner.users.learn(users);
        }
    }

    /// Returns the peer with the version of its users, if it relies on them.
    async fn ask_peer(&self, peer: NodeId, router: &Router) -> Option<(NodeId, u64)> {
        let begun = Instant::now();
        let ask = PeerRequest::Pulse(self.inner.me);
        // Any group will do, because the request is for the node.
        let answer = timeout(ANSWER, router.try_node(peer, GroupId::Coordinator(0), &ask)).await;
        if self.health().is_doubtful(begun.elapsed(), &router.linked()) {
            router.doubt_link(peer);
        }
        let pulse = match answer {
            Ok(Ok(PeerReply::Pulse(pulse))) => pulse,
            Ok(Ok(PeerReply::OverloadedPulse(mut pulse, overload))) => {
                Arc::make_mut(&mut pulse.report).overload = Some(overload);
                pulse
            }
            // The peer did not answer in time, or is still starting.
            _ => {
                self.health().hear(peer, begun.elapsed(), None);
                return None;
            }
        };
        let heard = PulseAnswer {
            has_slow_disk: pulse.has_slow_disk,
            is_busy: pulse.load.max(self.own_load()) >= Some(CALM),
            lag: Duration::from_micros(pulse.lag_us).max(self.health().lag()),
            vitals: pulse.vitals,
            report: pulse.report,
            contact_ms: pulse.contact_ms,
        };
        self.health().hear(peer, begun.elapsed(), Some(heard));
        if let Some(percent) = pulse.load {
            self.inner.loads.note(peer, percent, Instant::now());
        }
        self.inner.clocks.hear(peer, pulse.clock, begun.elapsed());
        self.inner.agreed.hear(pulse.agreed);
        self.inner.map.hear(pulse.epoch);
        if pulse.users > self.inner.users.version() {
            self.fetch_users(peer, router).await;
        }
        let relies_for = Duration::from_millis(pulse.users_ms.into());
        self.inner.users.rely_until(pulse.users, begun + relies_for);
        for (group, age) in pulse.leads {
            if let Some(at) = begun.checked_sub(Duration::from_millis(age.into())) {
                self.note(group, peer, at);
                if router.bypasses_replicas() && self.leader(group, router) == Some(peer) {
                    router.remember(group, peer);
                }
            }
        }
        (pulse.users_ms > 0).then_some((peer, pulse.users))
    }
}

/// The message about a clock that is `by` milliseconds ahead of the other nodes' clocks, or behind if negative.
fn clock_is_off(by: i64) -> String {
    let way = if by > 0 { "ahead of" } else { "behind" };
    let seconds = by.unsigned_abs() / 1000;
    format!(
        "clock skew: this node's clock is {seconds} s {way} the other nodes' clocks: the node leads no group until its clock is corrected"
    )
}
