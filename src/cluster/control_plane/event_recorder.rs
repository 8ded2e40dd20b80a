//! Records a node's events (`activity/`): twice a second, it compares what the node knows with what it knew before.
//!
//! Nothing else reports events. So they don't depend on the log's level, and can't contain what a log line may quote of a client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::activity::changes::Changes;
use super::activity::conditions::{Condition, Conditions};
use super::activity::events::some_of;
use super::status::{readiness, verdict};
use crate::findings::Finding;
use crate::node::Node;
use crate::rpc::activity::EventKind;
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::map::ClusterMap;
use quorate_machine::settings::StoredSettings;
use quorate_machine::users::Users;
use quorate_ring::Ring;

const EVERY: Duration = Duration::from_millis(500);

/// What a node knows at one look.
struct ClusterObservation {
    map: Arc<ClusterMap>,
    ring: Arc<Ring>,
    settings: Arc<StoredSettings>,
    users: Arc<Users>,
    /// Of the groups with a replica here. During an election, the last one.
    leaders: BTreeMap<GroupId, NodeId>,
}

impl ClusterObservation {
    fn of(node: &Node, last_leaders: &BTreeMap<GroupId, NodeId>) -> ClusterObservation {
        let leaders = node.local_groups().into_iter().filter_map(|group| {
            let leader = group.leader().0.or(last_leaders.get(&group.id()).copied());
            Some((group.id(), leader?))
        });
        ClusterObservation {
            map: node.known_map(),
            ring: node.ring(),
            settings: node.settings().stored(),
            users: node.users().get(),
            leaders: leaders.collect(),
        }
    }

    fn compare(&self, new: &ClusterObservation, changes: &mut Changes) {
        changes.of_leaders(&self.leaders, &new.leaders);
        if self.map.epoch != new.map.epoch {
            changes.of_map(&self.map, &new.map);
        }
        if !Arc::ptr_eq(&self.ring, &new.ring) {
            changes.of_slots(self.ring.owners(), new.ring.owners());
        }
        if self.settings.version() != new.settings.version() {
            changes.of_settings(&self.settings, &new.settings);
        }
        if self.users.version() != new.users.version() {
            changes.of_users(&self.users, &new.users);
        }
    }
}

/// Begins to record. To be called when the node has fetched the cluster's settings and users, which would otherwise count as changes.
pub fn record_events(node: &Node) {
    let (node, me) = (node.clone(), node.id());
    let clocks = node.node_state().leader_watch.clocks().clone();
    let look = move || Changes {
        at: clocks.now(),
        events: Vec::new(),
    };
    let (log, mut start) = (Arc::clone(&node.node_state().activity), look());
    start.at = start
        .at
        .saturating_sub(node.node_state().started.elapsed().as_millis() as u64);
    let text = format!(
        "node {me} has started, with release {}",
        env!("CARGO_PKG_VERSION")
    );
    start.add(EventKind::Node, format!("start {me}"), text);
    log.events.record(start.events);
    let (mut known, mut conditions) = (
        ClusterObservation::of(&node, &BTreeMap::new()),
        Conditions::default(),
    );
    quorate_host::spawn(async move {
        loop {
            tokio::time::sleep(until_beat(EVERY)).await;
            let (new, mut changes) = (ClusterObservation::of(&node, &known.leaders), look());
            known.compare(&new, &mut changes);
            known = new;
            let is_reachable = |other| {
                let is_member = !known.map.removed.contains(&other);
                is_member.then(|| other == me || node.connected().contains(&other))
            };
            let warnings = conditions.look(warnings(&node), changes.at, is_reachable);
            log.events.record(changes.events.into_iter().chain(warnings));
        }
    });
}

/// This node's findings, one for each cause and culprit.
fn warnings(node: &Node) -> Vec<Condition> {
    let condition = |finding: Finding| match (&*finding.cause, finding.node) {
        // The reason changes from try to try, and from node to node.
        ("silent", Some(other)) => Some(Condition {
            ended: format!("node {other} is reachable again"),
            ..Condition::new("link", Some(other), format!("node {other} is unreachable"))
        }),
        // An outage that spreads is one event after another, whichever groups it has reached.
        ("no_quorum" | "no_leader", _) => None,
        (cause, None) => Some(Condition::new(
            &format!("{cause} {}", finding.culprit),
            None,
            finding.what,
        )),
        (cause, culprit) => Some(Condition::new(cause, culprit, finding.what)),
    };
    let mut all: Vec<Condition> = verdict(node).findings.into_iter().filter_map(condition).collect();
    all.sort_by(|one, other| one.subject.cmp(&other.subject));
    all.dedup_by(|one, other| one.subject == other.subject);
    let lost = readiness(node).lost;
    all.extend((!lost.is_empty()).then(|| Condition {
        ended: "all groups have leaders again".into(),
        extent: lost.len(),
        ..Condition::new("leaders", None, format!("no leader for {}", some_of(&lost)))
    }));
    all
}
