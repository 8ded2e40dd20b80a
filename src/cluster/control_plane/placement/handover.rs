//! Gives up this node's leaderships and read leases before it stops. Otherwise writes would wait for an election or the end of a lease.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::control_plane::monitors::leader_watch::LeaderWatch;
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_raft::Group;

/// How often a group is handed over. It comes back if the other node stops at the same time.
const TRIES: usize = 3;
/// Time for another node to take over. It takes some milliseconds, or else an election.
const TAKES_OVER: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

pub struct Leaving {
    pub(crate) router: Router,
    pub(crate) leader_watch: LeaderWatch,
    pub(crate) heartbeat: Duration,
}

impl Leaving {
    /// Waits until this node's read leases have ended. It gets no new ones.
    pub async fn give_up_leases(&self) {
        join_all(self.router.groups().iter().map(Group::give_up_lease)).await;
    }

    /// Hands all groups that are led here over to other nodes. Returns those that are still led here at the deadline, or that no other node
    /// can lead.
    pub async fn hand_over_all(&self, deadline: Instant) -> Vec<GroupId> {
        // With a stalled disk, a replica goes on believing that it leads.
        let mut groups = self.router.groups();
        groups.retain(|group| self.router.leader(group.id()) == self.router.me());
        join_all(groups.iter().map(|group| self.hand_over(group, deadline))).await;
        let led = groups.iter().filter(|group| group.is_leader());
        led.map(Group::id).collect()
    }

    async fn hand_over(&self, group: &Group, deadline: Instant) {
        let is_led_elsewhere = || group.leader().0.is_some_and(|leader| leader != self.router.me());

        let mut tries = 0;
        while group.is_leader() && tries < TRIES && Instant::now() < deadline {
            let electable = self.leader_watch.successors(group, &self.router, self.heartbeat);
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
