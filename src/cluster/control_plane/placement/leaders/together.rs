//! Gathers the leaders of shards that are being written on one node, while that has room. Pure.
//!
//! Leaders on one node share messages and syncs, and a transaction over their shards needs no message to reach them. The *host* is the node
//! that leads most of these shards, so all nodes choose the same one, and each transfer confirms the choice.
//!
//! **Leaders don't oscillate.** A busy host hands leaders back (`workload.rs`), and these stay away until their writes have halved. Clients
//! that keep writing through one node draw their leader back, and it stays with them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::control_plane::monitors::loads::{BUSY, Load};
use quorate_base::{GroupId, NodeId};

/// A shard is being written if it has applied so many log entries since the last check.
const ENTRIES_MIN: u64 = 40;
/// A leader moves after so many checks with enough writes. By then, leaders have moved to the clients that write to them.
const LOOKS: u32 = 5;

/// Which node leads how many of the shards that are being written, as far as they have a replica here.
#[derive(Debug, Default)]
pub(super) struct Written {
    applied: BTreeMap<GroupId, u64>,
    leads: BTreeMap<NodeId, u8>,
}

impl Written {
    /// Takes each shard with the index that it has applied, and its leader.
    pub(super) fn check(&mut self, shards: impl Iterator<Item = (GroupId, u64, Option<NodeId>)>) {
        let before = std::mem::take(self).applied;
        for (shard, applied, leader) in shards {
            self.applied.insert(shard, applied);
            if let Some(leader) = leader.filter(|_| {
                before
                    .get(&shard)
                    .is_some_and(|before| applied >= before + ENTRIES_MIN)
            }) {
                let count = self.leads.entry(leader).or_default();
                *count = count.saturating_add(1);
            }
        }
    }

    /// `None`: there is nothing to gather.
    pub(super) fn host(&self) -> Option<NodeId> {
        let (&node, &count) = self
            .leads
            .iter()
            .max_by_key(|(node, count)| (**count, Reverse(**node)))?;
        (count > 1 || self.leads.len() > 1).then_some(node)
    }

    /// Whether the host would not be busy with one more of the shards that `me` leads. About half of a leader's work moves with it.
    pub(super) fn has_room(&self, host: NodeId, me: NodeId, loads: &BTreeMap<NodeId, Load>) -> bool {
        let led = self.leads.get(&me).copied().unwrap_or(1);
        let both = loads.get(&host).zip(loads.get(&me));
        both.is_some_and(|(host, own)| {
            !host.busy && host.percent.saturating_add(own.percent / 2 / led) < BUSY
        })
    }
}

/// What keeps a leader from moving to the host.
#[derive(Debug, Default)]
pub(super) struct Restraint {
    /// Whether it has come here for this node's clients.
    is_drawn: bool,
    /// How many other nodes could lead at the first check.
    others: Option<usize>,
    /// The checks with enough writes.
    looks: u32,
    /// The most writes in a check while one of the group's nodes was busy.
    heavy: Option<u64>,
}

impl Restraint {
    pub(super) fn new(is_drawn: bool) -> Restraint {
        Restraint {
            is_drawn,
            ..Restraint::default()
        }
    }

    /// Notes how many other nodes could lead. If one returns, this one may have come to lead only by that one's failure. Behind a proxy, its
    /// writes then look as if they had drawn it.
    pub(super) fn note_others(&mut self, count: usize) {
        self.is_drawn &= count <= *self.others.get_or_insert(count);
    }

    /// Notes a check with so many `writes`, and returns whether the leader may move. `are_own`: most of them come through this node.
    pub(super) fn lets_go(&mut self, writes: u64, are_own: bool, is_any_busy: bool) -> bool {
        self.looks = self.looks.saturating_add(1);
        if is_any_busy {
            self.heavy = self.heavy.max(Some(writes));
        }
        self.looks >= LOOKS
            && !(self.is_drawn && are_own)
            && self.heavy.is_none_or(|heavy| writes * 2 <= heavy)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::Instant;

    use super::super::workload::{Candidates, Workload};
    use super::*;
    use crate::control_plane::monitors::loads::Loads;
    use crate::rpc::writers::Writes;

    const CHECK: Duration = Duration::from_secs(2);
    const NODES: [NodeId; 3] = [1, 2, 3];

    /// Three nodes and three shards, of which each prefers another node.
    struct Model {
        workloads: [Workload; 3],
        leaders: [NodeId; 3],
        loads: Loads,
        now: Instant,
        entries: u64,
        transfers: usize,
    }

    impl Model {
        fn new() -> Model {
            Model {
                workloads: Default::default(),
                leaders: NODES,
                loads: Loads::default(),
                now: Instant::now(),
                entries: 0,
                transfers: 0,
            }
        }

        /// Each shard takes so many percent of its leader. Its writes come through the nodes that `through` gives for its number and leader.
        fn run(
            &mut self,
            seconds: u32,
            percent: u8,
            through: impl Fn(usize, NodeId) -> Vec<NodeId>,
        ) -> ([NodeId; 3], usize) {
            let shard = |number: usize| GroupId::Shard(number as u16);
            for _ in 0..seconds / 2 {
                let (leaders, before) = (self.leaders, self.now);
                (self.now, self.entries) = (before + CHECK, self.entries + 1000);
                let writes = |number| -> Writes {
                    through(number, leaders[number])
                        .into_iter()
                        .map(|node| (node, u64::from(percent) * 200))
                        .collect()
                };
                for node in NODES {
                    let led = leaders.iter().filter(|leader| **leader == node).count() as u8;
                    self.loads.note(node, (10 + led * percent).min(100), self.now);
                }
                for (me, workload) in NODES.into_iter().zip(&mut self.workloads) {
                    (0..3).for_each(|number| workload.see(shard(number), leaders[number] == me, before));
                    let loads = NODES
                        .into_iter()
                        .filter_map(|node| Some((node, self.loads.of(node, self.now)?)));
                    let led: Vec<usize> = (0..3).filter(|&number| leaders[number] == me).collect();
                    workload.begin_check(me, loads.collect(), led.len() > 1, 3);
                    workload
                        .written
                        .check((0..3).map(|number| (shard(number), self.entries, Some(leaders[number]))));
                    let sent = (0..3).filter_map(|number| Some((shard(number), *writes(number).get(&me)?)));
                    workload.note_sent(me, &sent.collect(), CHECK, self.now);
                    let eligible: Vec<NodeId> = NODES.into_iter().filter(|node| *node != me).collect();
                    for number in led {
                        let candidates = Candidates {
                            preferred: NODES[number],
                            eligible: &eligible,
                        };
                        self.leaders[number] = workload
                            .look(shard(number), me, candidates, &writes(number), self.now)
                            .0;
                        self.transfers += usize::from(self.leaders[number] != me);
                    }
                }
            }
            (self.leaders, std::mem::take(&mut self.transfers))
        }
    }

    #[test]
    fn leaders_gather_while_a_node_has_room_and_part_for_good_when_it_is_busy() {
        let (spread, routed) = (|_, _| NODES.to_vec(), |_, leader| vec![leader]);
        for through in [&spread as &dyn Fn(usize, NodeId) -> Vec<NodeId>, &routed] {
            let mut model = Model::new();
            assert_eq!(model.run(20, 10, through), ([1; 3], 2));
            assert_eq!(model.run(600, 10, through), ([1; 3], 0));
            assert_eq!(model.run(20, 45, through), (NODES, 2));
            assert_eq!(model.run(3600, 45, through), (NODES, 0));
            assert_eq!(model.run(60, 10, through), ([1; 3], 2));
        }
    }

    #[test]
    fn a_leader_that_a_failure_has_moved_is_let_go_when_the_node_is_back() {
        let after = |others: [usize; 2]| {
            let mut restraint = Restraint::new(true);
            for count in others {
                restraint.note_others(count);
            }
            (0..LOOKS).any(|_| restraint.lets_go(1000, true, false))
        };
        assert_eq!([[2, 2], [2, 1], [1, 2]].map(after), [false, false, true]);
    }

    #[test]
    fn a_leader_that_its_clients_draw_back_stays_with_them() {
        let (mut model, fixed) = (Model::new(), |number: usize, _| vec![NODES[number]]);
        assert_eq!(model.run(60, 10, fixed), (NODES, 4));
        assert_eq!(model.run(3600, 10, fixed), (NODES, 0));
        assert_eq!(Model::new().run(600, 10, |_, _| vec![3]), ([3; 3], 2));
    }
}
