//! The time at which commands run at a gateway. Keys expire by the time of their shard, so their TTLs have to count from that, and not from
//! the gateway's clock. With a clock that is behind, `SET … PX` would end early. With one that is ahead, `PEXPIREAT` would.
//!
//! Usually all nodes agree on the time. They differ by small skews, and by larger ones while only two clocks are known (`raft/clocks.rs`). A
//! batch has one time, so if the leaders of its shards disagree, it takes the latest.

use bytes::Bytes;

use crate::node::Node;
use quorate_base::{GroupId, Millis, Mutant, mutant};

/// Smaller differences between times are due to their measurement.
pub(super) const TOLERANCE_MS: Millis = 5;

impl Node {
    /// How far the latest of these keys' shards is behind [`Node::now`]. It is 0 if the clocks agree, and `None` without keys.
    pub(super) fn lag_of(&self, keys: &[Bytes]) -> Option<Millis> {
        let (ring, mut least) = (self.ring(), None);
        for key in keys {
            let now = self.now();
            let time = self.time_of(GroupId::Shard(ring.shard_of(key)));
            let lag = time.map_or(0, |time| now.saturating_sub(time));
            if lag <= TOLERANCE_MS || mutant::is(Mutant::TtlsByGatewayClock) {
                return Some(0);
            }
            least = Some(lag.min(least.unwrap_or(lag)));
        }
        least
    }

    /// The time that the shard's leader would give a log entry. `None` if this node can't tell at once.
    fn time_of(&self, shard: GroupId) -> Option<Millis> {
        let (clocks, leader) = (
            self.node_state().leader_watch.clocks(),
            self.router().leader(shard),
        );
        let clock = if leader == self.id() {
            clocks.now()
        } else {
            clocks.of(leader)?
        };
        match self.router().live_replica(shard) {
            Some(group) => Some(group.now_by(clock)),
            None => Some(clock.max(self.execution().far_time())),
        }
    }
}
