//! Chooses among the replicas that are fit to lead a group: the one whose clients send most of its writes, if there is one;
//! otherwise the one that the placement prefers.
//!
//! A gateway that leads a group doesn't forward its clients' writes, which saves a third of the processor time
//! of a `SET` (measured). The node has no more work than before, because leading costs as much as forwarding.
//! CockroachDB calls this "follow the workload". Writes that come from all nodes, or follow their leader, let leaders gather
//! (`together.rs`). Those of idle groups are spread over the nodes.
//!
//! Only writes count, because followers answer reads. They often come in bursts, so a pause changes nothing for a minute, and a burst
//! moves a leader only if its node has also sent most of the recent writes.
//!
//! Load limits this (`loads.rs`). No leader moves to a busy node from one that has more room, and a busy node that
//! leads more groups than the placement gives it hands them back, one in each check. Each transfer is a short pause
//! for clients, so it takes more to undo one than to leave it. A node whose load is unknown counts as neither busy
//! nor as having room.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::together::{Restraint, Written};
use crate::control_plane::monitors::loads::{BUSY, Load};
use crate::rpc::writers::Writes;
use quorate_base::{GroupId, NodeId};

const WRITES_MIN: u64 = 16;
/// Leadership moves towards the writes after so many checks with enough of them have found the same node, and away from a
/// busy node after so many in a row have found it busy.
const LOOKS: u32 = 2;
/// If other nodes have written much recently, it takes so many checks without a pause.
const LASTING_LOOKS: u32 = 4;
/// After writes have paused for this long, it no longer matters where they came from. It is also the time constant of [`Recent`].
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A leader that is younger than this has not seen enough writes.
const NEW: Duration = Duration::from_secs(1);
/// A leader doesn't move to a busy node if its own has a load that is lower by so many percentage points.
const STAY_GAP: u8 = 10;
/// A busy node hands a leader back to one whose load is lower by so many.
const HAND_BACK_GAP: u8 = 30;
/// A group that returns after it was handed back is not handed back again within this time. One group may carry
/// enough load to close the gap between two nodes.
const HAND_BACK_AGAIN: Duration = Duration::from_secs(60);

/// At a lower rate of writes to a group, another leader isn't worth an election. More shards divide the same load into smaller rates. Below
/// 25 a second, chance would too often make one of two equal gateways seem the main one.
fn writes_a_second_min(shards: usize) -> f64 {
    800.0 / shards.clamp(4, 32) as f64
}

/// The groups that are led here, with what their last checks have found.
#[derive(Debug, Default)]
pub(crate) struct Workload {
    tenures: BTreeMap<GroupId, Tenure>,
    /// The loads that are known in this check.
    loads: BTreeMap<NodeId, Load>,
    /// The number of shards in the cluster.
    shards: usize,
    /// The number of checks in a row that have found this node at [`BUSY`] or above.
    busy_looks: u32,
    /// Whether this check may still hand a group back.
    may_hand_back: bool,
    handed_back: BTreeMap<GroupId, Instant>,
    /// When this node's clients last wrote much to each group, whoever led it. A leader may arrive only after their burst.
    own_writes: BTreeMap<GroupId, Instant>,
    recent: BTreeMap<GroupId, Recent>,
    pub(super) written: Written,
}

/// The writes to a group by gateway, with exponential decay. Those of other nodes are only seen while this one leads.
#[derive(Debug, Default)]
struct Recent(BTreeMap<NodeId, f64>);

impl Recent {
    fn add(&mut self, node: NodeId, writes: u64) {
        *self.0.entry(node).or_default() += writes as f64;
    }

    /// Returns whether any writes are left.
    fn decay(&mut self, period: Duration) -> bool {
        self.0.retain(|_, writes| {
            *writes *= (-period.div_duration_f64(PAUSE_MAX)).exp();
            *writes >= 1.0
        });
        !self.0.is_empty()
    }

    fn has_share(&self, node: NodeId, share: f64) -> bool {
        self.0
            .get(&node)
            .is_some_and(|&own| own >= share * self.0.values().sum::<f64>())
    }
}

/// Where a group's leadership can go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidates<'a> {
    /// The placement's choice.
    pub preferred: NodeId,
    /// The replicas that can take over now.
    pub eligible: &'a [NodeId],
}

/// Why a node should lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Motive {
    Placement,
    Writes,
    Together,
    /// It leads, and needs more checks.
    Undecided,
    /// It leads, and this better one is busy.
    TargetBusy(NodeId),
    /// The leader is busy.
    Busy,
}

#[derive(Debug)]
struct Tenure {
    since: Instant,
    looked: Instant,
    /// The time of the last check with enough writes.
    written: Instant,
    /// The other node that most writes came from, and the number of such checks in a row that have found it.
    sought: Option<(NodeId, u32)>,
    /// The number of checks since the last pause.
    unbroken: u32,
    /// The number of checks in a row that have found the leader far from a quorum.
    far: u32,
    restraint: Restraint,
}

impl Workload {
    /// Records whether this node leads the group. Call it more often than [`Workload::look`], which needs to
    /// know since when the node leads.
    pub(crate) fn see(&mut self, group: GroupId, leads: bool, now: Instant) {
        if !leads {
            self.tenures.remove(&group);
            return;
        }
        let restraint = Restraint::new(self.own_writes.contains_key(&group));
        self.tenures.entry(group).or_insert(Tenure {
            since: now,
            looked: now,
            written: now,
            sought: None,
            unbroken: 0,
            far: 0,
            restraint,
        });
    }

    /// Returns how many checks in a row have found the leader far from a quorum.
    pub(crate) fn count_far(&mut self, group: GroupId, is_far: bool) -> u32 {
        self.tenures.get_mut(&group).map_or(0, |tenure| {
            tenure.far = if is_far { tenure.far.saturating_add(1) } else { 0 };
            tenure.far
        })
    }

    /// Begins a check of all groups. `has_surplus`: `me` leads more groups than the placement gives it.
    pub(crate) fn begin_check(
        &mut self,
        me: NodeId,
        loads: BTreeMap<NodeId, Load>,
        has_surplus: bool,
        shards: usize,
    ) {
        let is_busy = loads.get(&me).is_some_and(|load| load.percent >= BUSY);
        self.busy_looks = if is_busy {
            LOOKS.min(self.busy_looks + 1)
        } else {
            0
        };
        self.may_hand_back = has_surplus && self.busy_looks == LOOKS;
        self.loads = loads;
        self.shards = shards;
    }

    /// Records how many writes this node's clients have sent to each group in the `period` since the last check.
    pub(crate) fn note_sent(
        &mut self,
        me: NodeId,
        sent: &BTreeMap<GroupId, u64>,
        period: Duration,
        now: Instant,
    ) {
        let enough = writes_a_second_min(self.shards) * period.as_secs_f64();
        let written = sent.iter().filter(|&(_, &writes)| 2.0 * writes as f64 >= enough);
        self.own_writes.extend(written.map(|(&group, _)| (group, now)));
        self.own_writes.retain(|_, at| now < *at + PAUSE_MAX);
        self.recent.retain(|_, recent| recent.decay(period));
        for (&group, &writes) in sent {
            self.recent.entry(group).or_default().add(me, writes);
        }
    }

    /// Returns the node that should lead the group, which `me` leads now. `writes` are those since the last check.
    pub(crate) fn look(
        &mut self,
        group: GroupId,
        me: NodeId,
        candidates: Candidates<'_>,
        writes: &Writes,
        now: Instant,
    ) -> (NodeId, Motive) {
        let Some(tenure) = self.tenures.get_mut(&group) else {
            return (me, Motive::Undecided);
        };
        let seconds = now.duration_since(tenure.looked).as_secs_f64();
        tenure.looked = now;
        if now.duration_since(tenure.since) < NEW {
            return (me, Motive::Undecided);
        }
        let (preferred, since) = (candidates.preferred, tenure.since);
        let recent = self.recent.entry(group).or_default();
        for (&node, &writes) in writes.iter().filter(|&(&node, _)| node != me) {
            recent.add(node, writes);
        }
        let writes_min = writes_a_second_min(self.shards) * seconds;
        let (wanted, mut motive) = match tenure.look(me, candidates, writes, recent, writes_min) {
            Some(wanted) => self.gather(group, me, candidates, writes).unwrap_or(wanted),
            None if self.own_writes.contains_key(&group) && recent.has_share(me, 0.25) => {
                (me, Motive::Writes)
            }
            None => (preferred, Motive::Placement),
        };
        if wanted != me {
            self.own_writes.remove(&group);
            if !(self.is_busy(wanted) && self.has_more_room(me, wanted, STAY_GAP)) {
                return (wanted, motive);
            }
            motive = Motive::TargetBusy(wanted);
        }
        let handed_back = self.handed_back.get(&group);
        let has_returned = handed_back.is_some_and(|&at| at < since && now < at + HAND_BACK_AGAIN);
        let has_room = candidates.eligible.contains(&preferred)
            && !self.is_busy(preferred)
            && self.has_more_room(preferred, me, HAND_BACK_GAP);
        if !self.may_hand_back || !has_room || has_returned {
            return (me, motive);
        }
        self.may_hand_back = false;
        self.handed_back.insert(group, now);
        (preferred, Motive::Busy)
    }

    /// The host of `together.rs`, if it should lead a group that is being written, and no other node draws that.
    fn gather(
        &mut self,
        group: GroupId,
        me: NodeId,
        candidates: Candidates<'_>,
        writes: &Writes,
    ) -> Option<(NodeId, Motive)> {
        let is_any_busy = candidates
            .eligible
            .iter()
            .chain([&me])
            .any(|&node| self.is_busy(node));
        let (tenure, all) = (self.tenures.get_mut(&group)?, writes.values().sum::<u64>());
        let are_own = writes.get(&me).is_some_and(|own| own * 2 >= all);
        tenure.restraint.note_others(candidates.eligible.len());
        let may_go = tenure.restraint.lets_go(all, are_own, is_any_busy);
        let host = self.written.host().filter(|_| tenure.sought.is_none())?;
        let has_room = candidates.eligible.contains(&host) && self.written.has_room(host, me, &self.loads);
        (host == me && !are_own || may_go && has_room).then_some((host, Motive::Together))
    }

    fn is_busy(&self, node: NodeId) -> bool {
        self.loads.get(&node).is_some_and(|load| load.busy)
    }

    /// Whether both loads are known, and that of `node` is lower by at least `gap`.
    fn has_more_room(&self, node: NodeId, than: NodeId, gap: u8) -> bool {
        let both = self.loads.get(&node).zip(self.loads.get(&than));
        both.is_some_and(|(one, other)| other.percent.saturating_sub(one.percent) >= gap)
    }
}

impl Tenure {
    /// `None` if there were too few writes to tell.
    fn look(
        &mut self,
        me: NodeId,
        candidates: Candidates<'_>,
        writes: &Writes,
        recent: &Recent,
        writes_min: f64,
    ) -> Option<(NodeId, Motive)> {
        let Candidates { preferred, eligible } = candidates;
        let all: u64 = writes.values().sum();
        if all < WRITES_MIN || (all as f64) < writes_min {
            if self.looked >= self.written + PAUSE_MAX {
                (self.sought, self.restraint) = (None, Restraint::default());
            }
            self.unbroken = 0;
            return None;
        }
        (self.written, self.unbroken) = (self.looked, self.unbroken + 1);
        let of = |node: &NodeId| writes.get(node).copied().unwrap_or(0);
        if let Some(&node) = eligible
            .iter()
            .find(|node| **node != me && of(node) * 4 >= all * 3)
        {
            let before = self.sought.filter(|(sought, _)| *sought == node);
            let looks = before.map_or(0, |(_, looks)| looks) + 1;
            self.sought = Some((node, looks));
            let moves =
                looks >= LOOKS && recent.has_share(node, 0.75) || looks.min(self.unbroken) >= LASTING_LOOKS;
            return Some(if moves {
                (node, Motive::Writes)
            } else {
                (me, Motive::Undecided)
            });
        }
        self.sought = None;
        Some(if of(&me) * 2 >= all {
            (me, Motive::Writes)
        } else {
            (preferred, Motive::Placement)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::writers::Writers;

    const GROUP: GroupId = GroupId::Shard(0);
    const CANDIDATES: Candidates<'_> = Candidates {
        preferred: 2,
        eligible: &[2, 3],
    };
    const LOOK: Duration = Duration::from_secs(2);
    const QUIET_LOOKS: u64 = PAUSE_MAX.as_secs() / LOOK.as_secs();

    /// A group that node 1 leads and for which the placement prefers node 2.
    struct Group {
        leaders: Workload,
        now: Instant,
    }

    impl Group {
        fn new() -> Group {
            let mut group = Group {
                leaders: Workload::default(),
                now: Instant::now(),
            };
            group.leaders.see(GROUP, true, group.now);
            group
        }

        fn look(&mut self, writes: &[(NodeId, u64)]) -> NodeId {
            self.now += LOOK;
            let writes: Writes = writes.iter().copied().collect();
            let sent = writes.get(&1).map(|&own| (GROUP, own));
            self.leaders
                .note_sent(1, &sent.into_iter().collect(), LOOK, self.now);
            self.leaders.look(GROUP, 1, CANDIDATES, &writes, self.now).0
        }

        /// A check in which all writes come from `gateway`, and nodes have these loads in percent.
        fn check(&mut self, gateway: NodeId, loads: &[(NodeId, u8)], has_surplus: bool) -> NodeId {
            let load = |&(node, percent): &(NodeId, u8)| {
                let busy = percent >= BUSY;
                (node, Load { percent, busy })
            };
            self.leaders
                .begin_check(1, loads.iter().map(load).collect(), has_surplus, 4);
            self.look(&[(gateway, 5000)])
        }
    }

    /// The results of the first two checks of a group.
    fn checked(gateway: NodeId, loads: &[(NodeId, u8)], has_surplus: bool) -> [NodeId; 2] {
        let mut group = Group::new();
        [(); 2].map(|()| group.check(gateway, loads, has_surplus))
    }

    #[test]
    fn a_leader_does_not_move_to_a_busy_node_while_its_own_has_more_room() {
        assert_eq!(checked(3, &[(1, 20), (3, 85)], false), [1, 1]);
        assert_eq!(checked(3, &[(1, 20), (3, 70)], false), [1, 3], "not busy");
        assert_eq!(checked(3, &[(1, 86), (3, 95)], false), [1, 3], "no more room");
        assert_eq!(checked(3, &[(1, 20)], false), [1, 3], "its load is unknown");
        let mut group = Group::new();
        group.check(3, &[(1, 20), (2, 90)], false);
        assert_eq!(group.look(&[]), 1, "nor to the preferred node");
    }

    #[test]
    fn leaders_follow_a_load_that_is_divided_among_many_shards() {
        for (shards, rate, leader) in [(4, 150, 2), (8, 150, 3), (32, 30, 3), (256, 30, 3), (256, 20, 2)] {
            let mut group = Group::new();
            group.leaders.begin_check(1, BTreeMap::new(), false, shards);
            let [_, second] = [(); 2].map(|()| group.look(&[(3, rate * LOOK.as_secs())]));
            assert_eq!(second, leader, "{shards} shards with {rate} writes a second each");
        }
    }

    #[test]
    fn a_busy_node_hands_its_surplus_back_to_nodes_with_room() {
        assert_eq!(checked(1, &[(1, 85), (2, 55)], true), [1, 2]);
        assert_eq!(checked(1, &[(1, 84), (2, 10)], true), [1, 1], "not busy");
        assert_eq!(checked(1, &[(1, 85), (2, 56)], true), [1, 1], "too little room");
        assert_eq!(checked(1, &[(1, 99), (2, 10)], false), [1, 1], "no surplus");
        assert_eq!(checked(1, &[(1, 99)], true), [1, 1], "its load is unknown");
    }

    #[test]
    fn a_check_hands_back_one_group_and_none_that_has_just_returned() {
        let (mut group, loads) = (Group::new(), [(1, 95), (2, 20)]);
        let other = GroupId::Shard(1);
        group.leaders.see(other, true, group.now);
        let look_at_other = |group: &mut Group| {
            group
                .leaders
                .look(other, 1, CANDIDATES, &[(1, 5000)].into(), group.now)
                .0
        };
        group.check(1, &loads, true);
        assert_eq!(group.check(1, &loads, true), 2);
        assert_eq!(look_at_other(&mut group), 1);
        group.leaders.see(GROUP, false, group.now);
        group.leaders.see(GROUP, true, group.now + NEW / 2);
        assert_eq!(group.check(1, &loads, true), 1);
        assert_eq!(look_at_other(&mut group), 2);
        for _ in 2..HAND_BACK_AGAIN.as_secs() / LOOK.as_secs() {
            assert_eq!(group.check(1, &loads, true), 1);
        }
        assert_eq!(group.check(1, &loads, true), 2);
    }

    #[test]
    fn leadership_moves_when_two_checks_find_three_quarters_of_the_writes_at_one_node() {
        let mut group = Group::new();
        assert_eq!(group.look(&[(3, 5000)]), 1, "one check is not enough");
        assert_eq!(group.look(&[(3, 4000), (1, 1000)]), 3);
        let mut group = Group::new();
        group.look(&[(3, 500)]);
        assert_eq!(
            group.look(&[(2, 5000)]),
            1,
            "another node: the count starts again"
        );
        assert_eq!(group.look(&[(2, 5000)]), 2);
    }

    #[test]
    fn the_preferred_node_leads_without_writes_or_if_they_come_from_all_nodes() {
        assert_eq!(Group::new().look(&[]), 2);
        assert_eq!(Group::new().look(&[(3, 399)]), 2, "fewer than 200 a second");
        assert_eq!(Group::new().look(&[(1, 199)]), 2, "fewer than half of that here");
        let mut group = Group::new();
        assert_eq!(group.look(&[(1, 1000), (2, 1000), (3, 1000)]), 2);
        assert_eq!(group.look(&[]), 2, "also if it can only take over later");
    }

    #[test]
    fn a_leader_near_the_writes_stays_for_a_minute_after_they_stop() {
        let mut group = Group::new();
        assert_eq!(group.look(&[(1, 5000), (3, 4000)]), 1);
        for _ in 1..QUIET_LOOKS {
            assert_eq!(group.look(&[]), 1);
        }
        assert_eq!(group.look(&[]), 2);
        assert_eq!(
            group.look(&[(1, 4000), (3, 5000)]),
            2,
            "less than half of the writes"
        );
    }

    #[test]
    fn the_preferred_node_leads_if_the_writes_come_from_one_that_cannot() {
        assert_eq!(checked(4, &[], false), [2, 2]);
    }

    #[test]
    fn leadership_follows_bursts_that_are_less_than_a_minute_apart() {
        for (pause, expected) in [(QUIET_LOOKS - 1, 3), (QUIET_LOOKS, 1)] {
            let mut group = Group::new();
            assert_eq!(group.look(&[(3, 5000)]), 1);
            for _ in 0..pause {
                group.look(&[]);
            }
            assert_eq!(group.look(&[(3, 5000)]), expected);
        }
    }

    #[test]
    fn a_leader_that_arrives_after_a_burst_stays_for_the_next_one() {
        let mut group = Group::new();
        group.leaders.see(GROUP, false, group.now);
        group.look(&[(1, 5000)]);
        group.leaders.see(GROUP, true, group.now);
        assert_eq!([(); 3].map(|()| group.look(&[])), [1; 3]);
    }

    #[test]
    fn rare_bursts_do_not_outweigh_steady_writes_at_a_low_rate() {
        let mut group = Group::new();
        for _ in 0..5 {
            assert_eq!([(); 19].map(|()| group.look(&[(1, 300)])), [1; 19]);
            assert_eq!(group.look(&[(1, 300), (3, 1200)]), 1);
        }
        let mut group = Group::new();
        group.look(&[(1, 1200)]);
        assert!((0..19).any(|_| group.look(&[(2, 300)]) == 2));
    }

    #[test]
    fn leadership_does_not_chase_bursts_that_alternate_between_nodes() {
        let mut group = Group::new();
        for node in [1, 3, 1, 3, 1] {
            assert_eq!([(); 2].map(|()| group.look(&[(node, 5000)])), [1; 2]);
            assert_eq!([(); 5].map(|()| group.look(&[])), [1; 5]);
        }
        let lasting = [(); 4].map(|()| group.look(&[(3, 5000)]));
        assert_eq!(lasting, [1, 1, 1, 3]);
    }

    #[test]
    fn a_new_leader_keeps_the_group_for_a_second() {
        let mut group = Group::new();
        let writes = Writes::default();
        let soon = group.now + NEW / 2;
        assert_eq!(group.leaders.look(GROUP, 1, CANDIDATES, &writes, soon).0, 1);
        // The rate counts: 400 writes in half a second are enough.
        assert_eq!(
            group
                .leaders
                .look(GROUP, 1, CANDIDATES, &[(1, 400)].into(), soon + NEW / 2)
                .0,
            1
        );
        group.leaders.see(GROUP, false, group.now);
        assert_eq!(group.look(&[]), 1, "only the leader decides");
    }

    #[test]
    fn writes_are_counted_by_gateway_and_returned_once() {
        let writers = Writers::default();
        for (node, commands) in [(1, 1), (2, 2), (2, 5)] {
            writers.note(GROUP, node, std::iter::repeat_n((), commands), |()| None);
        }
        assert_eq!(writers.clone().take(), [(GROUP, [(1, 1), (2, 7)].into())].into());
        assert_eq!(writers.take(), BTreeMap::new());
    }
}
