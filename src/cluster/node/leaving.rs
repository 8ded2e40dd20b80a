//! Gives up this node's leaderships and read leases before it stops. Otherwise writes would wait for an election or the end of a lease.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::Node;
use quorate_base::{GroupId, NodeId};
use quorate_raft::Group;

/// How often a group is handed over. It comes back if the other node stops at the same time.
const TRIES: usize = 3;
/// Time for another node to take over. It takes some milliseconds, or else an election.
const TAKES_OVER: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

impl Node {
    /// Waits until this node's read leases have ended. It gets no new ones.
    pub async fn give_up_leases(&self) {
        join_all(self.local_groups().iter().map(Group::give_up_lease)).await;
    }

    /// Hands all groups that are led here over to other nodes. Returns those that are still led here at the deadline, or that no other node
    /// can lead.
    pub async fn hand_over_all(&self, deadline: Instant) -> Vec<GroupId> {
        let groups = self.local_groups();
        join_all(groups.iter().map(|group| self.hand_over(group, deadline))).await;
        let led = groups.iter().filter(|group| group.is_leader());
        led.map(Group::id).collect()
    }

    /// The members that can lead the group next. Slow ones count only if there are no others.
    fn successors(&self, group: &Group) -> BTreeSet<NodeId> {
        let heartbeat = Duration::from_millis(self.config().timeouts.heartbeat_ms);
        let is_slow = |&node: &NodeId| {
            self.node_state()
                .leader_watch
                .is_too_slow_to_lead(node, heartbeat)
        };
        let all = &group.members() & &self.router().electable();
        let (slow, fast): (BTreeSet<_>, _) = all.into_iter().partition(is_slow);
        if fast.is_empty() { slow } else { fast }
    }

    async fn hand_over(&self, group: &Group, deadline: Instant) {
        let is_led_elsewhere = || group.leader().0.is_some_and(|leader| leader != self.id());
        let mut tries = 0;
        while group.is_leader() && tries < TRIES && Instant::now() < deadline {
            let electable = self.successors(group);
            if electable.is_empty() {
                return;
            }
            if group.resign(&electable).await.is_none() {
                // Each of them lacks more of the log than it can get at once.
                tokio::time::sleep(LOOK).await;
                continue;
            }
            tries += 1;
            let limit = deadline.min(Instant::now() + TAKES_OVER);
            while !is_led_elsewhere() && Instant::now() < limit {
                tokio::time::sleep(LOOK).await;
            }
        }
    }
}
