//! Tells the policy what this node knows of the groups that it leads, and transfers their leadership as that chooses.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::workload::Workload;
use super::{Choice, Replica, Situation, Unfit};
use crate::control_plane::monitors::leader_watch::LeaderWatch;
use crate::control_plane::monitors::members;
use crate::control_plane::placement::replica_mover::Progress;
use crate::findings::Usable;
use crate::health::distance::to_quorum;
use crate::rpc::readers::{self, Candidate};
use crate::rpc::router::Router;
use crate::rpc::writers::Writes;
use crate::settings::{Setting, Settings};
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_config::Leading;
use quorate_machine::map::ClusterMap;
use quorate_raft::{Group, Groups, LeaseScope};

/// While this node is drained or its clock is wrong, its replicas stand for election only in groups that have had no leader for this
/// long.
const OTHERS_FIRST: Duration = Duration::from_secs(5);
/// How often a sick node tries to hand its groups over.
const RESIGN_EVERY: Duration = Duration::from_millis(500);
const CHECK_EVERY: Duration = Duration::from_secs(2);

pub(crate) struct Steering {
    pub router: Router,
    pub leader_watch: LeaderWatch,
    pub settings: Settings,
    pub leading: Leading,
    pub heartbeat: Duration,
    /// Why each group that is led here is.
    pub reasons: Progress,
}

/// What [`Steering`] remembers between its looks.
pub(crate) struct Course {
    workload: Workload,
    checked: Instant,
    resigned: Instant,
    /// Since when each group has had no leader, while this node abstains.
    leaderless: BTreeMap<GroupId, Instant>,
}

impl Course {
    pub(crate) fn new() -> Course {
        Course {
            workload: Workload::default(),
            checked: Instant::now(),
            resigned: Instant::now(),
            leaderless: BTreeMap::new(),
        }
    }
}

/// What holds for all groups in one look.
struct View<'a> {
    map: &'a ClusterMap,
    usable: &'a Usable,
    /// The members, each with the reason if it should lead no group.
    unfit: BTreeMap<NodeId, Option<Unfit>>,
    zones: Vec<String>,
}

impl Steering {
    /// To be called about ten times a second.
    pub(crate) async fn look(&self, all: &Groups, course: &mut Course) {
        let (groups, me, now) = (all.all(), self.router.me(), Instant::now());
        let usable = members::usable(&self.router, self.leader_watch.health());
        self.abstain(&groups, &usable, &mut course.leaderless);
        for group in &groups {
            course.workload.see(group.id(), group.is_leader(), now);
            if !group.is_leader() {
                self.reasons.note(group.id(), None);
            }
        }
        let resigns = usable.is_sick(me) && now >= course.resigned + RESIGN_EVERY;
        let checks = now >= course.checked + CHECK_EVERY;
        if !resigns && !checks {
            return;
        }
        let (map, zones) = (
            self.router.map().get(),
            self.settings.value(Setting::LeaderZones).text,
        );
        let view = View {
            map: &map,
            usable: &usable,
            unfit: self.fitness(all, &map, &usable),
            zones: zones
                .iter()
                .flat_map(|text| text.split_ascii_whitespace())
                .flat_map(|word| word.split_terminator(','))
                .map(String::from)
                .collect(),
        };
        if checks {
            course.checked = now;
            self.choose_readers(&view);
            self.check(&groups, &view, &mut course.workload).await;
        }
        if resigns {
            course.resigned = now;
            self.resign(&groups, &view).await;
        }
    }

    fn fitness(&self, groups: &Groups, map: &ClusterMap, usable: &Usable) -> BTreeMap<NodeId, Option<Unfit>> {
        let (health, clocks) = (self.leader_watch.health(), self.leader_watch.clocks());
        let (me, electable) = (self.router.me(), self.router.electable());
        let of_node = |&node: &NodeId| {
            let is_peer = node != me;
            let is_sick = usable.is_sick(node) && (is_peer || !mutant::is(Mutant::SickNodesLead));
            let is_clock_off = if is_peer {
                !clocks.is_right(node)
            } else {
                clocks.off().is_some()
            };
            let reasons = [
                (is_peer && !electable.contains(&node), Unfit::Absent),
                (is_sick || is_peer && health.has_stalled_lately(node), Unfit::Sick),
                (!groups.room().may_lead(node), Unfit::DiskFull),
                (is_clock_off, Unfit::ClockOff),
                (is_peer && !health.may_lead(node, self.heartbeat), Unfit::Unsteady),
            ];
            (
                node,
                reasons.into_iter().find_map(|(holds, why)| holds.then_some(why)),
            )
        };
        map.nodes.keys().map(of_node).collect()
    }

    fn replicas(&self, group: GroupId, voters: &[NodeId], view: &View<'_>) -> Vec<Replica> {
        let replica = |&node: &NodeId| {
            let followers = voters
                .iter()
                .filter(|&&other| other != node && view.usable.counts(other));
            let round_trips = followers.map(|&other| self.leader_watch.health().between(node, other));
            let runs = !self.router.is_absent(node, group);
            Replica {
                node,
                zone: view.map.nodes.get(&node).and_then(|member| member.zone.clone()),
                unfit: view
                    .unfit
                    .get(&node)
                    .filter(|_| runs)
                    .map_or(Some(Unfit::Absent), |it| *it),
                to_quorum: round_trips
                    .collect::<Option<_>>()
                    .and_then(|all| to_quorum(voters.len(), all)),
            }
        };
        voters.iter().map(replica).collect()
    }

    /// Chooses which replica answers this node's reads of each shard that it lacks: one that is fit to lead, and near.
    fn choose_readers(&self, view: &View<'_>) {
        let (me, nodes) = (self.router.me(), &view.map.nodes);
        let zone = |node: NodeId| nodes.get(&node).and_then(|member| member.zone.as_ref());
        let has_leases = self.settings.lease_scope() == LeaseScope::Voters;
        for (&group, voters) in view.map.groups.range(GroupId::Shard(0)..) {
            let is_fit =
                |&node: &NodeId| view.unfit.get(&node) == Some(&None) && !self.router.is_absent(node, group);
            let fit = voters
                .iter()
                .copied()
                .filter(|node| has_leases && !voters.contains(&me) && is_fit(node));
            let fit = fit.map(|node| Candidate {
                node,
                is_in_zone: zone(me).is_some() && zone(me) == zone(node),
                round_trip: self.leader_watch.health().between(me, node),
            });
            let turn = nodes
                .range(..me)
                .filter(|(node, _)| !voters.contains(node))
                .count();
            self.router
                .readers()
                .choose(group, readers::best(fit.collect(), turn));
        }
    }

    /// Asks the policy about a group, and carries its choice out.
    async fn steer(
        &self,
        group: &Group,
        voters: &[NodeId],
        view: &View<'_>,
        choose: impl FnOnce(&Situation<'_>) -> Option<Choice>,
    ) {
        let replicas = self.replicas(group.id(), voters, view);
        let me = replicas.iter().find(|replica| replica.node == self.router.me());
        let choice = me.and_then(|me| {
            choose(&Situation {
                group: group.id(),
                me,
                replicas: &replicas,
                zones: &view.zones,
            })
        });
        let Some(Choice { to, why }) = choice else { return };
        let reason = match to.first() {
            Some(to) => format!("it is handing over to node {to}, because {why}"),
            None => why.clone(),
        };
        self.reasons.note(group.id(), Some(reason));
        for to in to {
            if group.transfer_leader(to).await {
                return tracing::info!(group = %group.id(), to, "transferring leadership because {why}");
            }
        }
    }

    /// A sick node doesn't wait for the next check, nor for the end of a move.
    async fn resign(&self, groups: &[Group], view: &View<'_>) {
        let me = self.router.me();
        // With a stalled disk, a replica goes on believing that it leads.
        let leads = |group: &&Group| {
            group.is_leader() && self.router.leader(group.id()) == me
                || self.leader_watch.leader(group.id(), &self.router) == Some(me)
        };
        for group in groups.iter().filter(leads) {
            let replicas = view.map.replicas(group.id());
            #[allow(
                clippy::redundant_closure_for_method_calls,
                reason = "the method is tied to one lifetime"
            )]
            self.steer(group, &replicas, view, |situation| situation.escape())
                .await;
        }
    }

    /// Checks for each group that is led here whether another node should lead it.
    async fn check(&self, groups: &[Group], view: &View<'_>, workload: &mut Workload) {
        let (me, map, now) = (self.router.me(), view.map, Instant::now());
        let led = || groups.iter().filter(|group| group.is_leader());
        let placed = map
            .groups
            .values()
            .filter(|replicas| replicas.first() == Some(&me));
        let shards = map
            .groups
            .keys()
            .filter(|group| matches!(group, GroupId::Shard(_)));
        let (mut writes, sent) = (self.router.writers().take(), self.router.writers().take_sent());
        let follows_writes = matches!(self.leading, Leading::Near);
        let load = |&node: &NodeId| Some((node, self.leader_watch.loads().of(node, now)?));
        let loads = map
            .nodes
            .keys()
            .filter(|_| follows_writes)
            .filter_map(load)
            .collect();
        workload.begin_check(me, loads, led().count() > placed.count(), shards.count());
        if follows_writes {
            let shards = groups
                .iter()
                .filter(|group| matches!(group.id(), GroupId::Shard(_)));
            workload
                .written
                .check(shards.map(|group| (group.id(), group.applied(), group.leader().0)));
            workload.note_sent(me, &sent, CHECK_EVERY, now);
        } else {
            writes.clear();
        }
        if view.unfit.get(&me) == Some(&Some(Unfit::Sick)) {
            return;
        }
        for group in led() {
            // While its replicas move, the group itself chooses a leader that stays.
            let Some(voters) = map
                .groups
                .get(&group.id())
                .filter(|_| !map.moves.contains_key(&group.id()))
            else {
                self.reasons
                    .note(group.id(), Some("the group is changing its replicas".into()));
                continue;
            };
            let writes: Writes = writes.remove(&group.id()).unwrap_or_default();
            let choose =
                |situation: &Situation<'_>| Some(situation.choose(workload, &writes, Instant::now()));
            self.steer(group, voters, view, choose).await;
        }
    }

    /// See [`OTHERS_FIRST`]. The replicas can't abstain for good, because only this node may have the newest log.
    fn abstain(&self, groups: &[Group], usable: &Usable, leaderless: &mut BTreeMap<GroupId, Instant>) {
        let is_drained = usable.is_drained(self.router.me()) && !mutant::is(Mutant::SickNodesLead);
        let (is_unfit, now) = (
            is_drained || self.leader_watch.clocks().off().is_some(),
            Instant::now(),
        );
        if !is_unfit && leaderless.is_empty() {
            return;
        }
        for group in groups {
            let since = *leaderless.entry(group.id()).or_insert(now);
            // The replica itself remembers its last leader for as long as it abstains, even a dead one.
            if self.leader_watch.leader(group.id(), &self.router).is_some() {
                leaderless.insert(group.id(), now);
            }
            group.abstain(is_unfit && now - since < OTHERS_FIRST);
        }
        if !is_unfit {
            leaderless.clear();
        }
    }
}
