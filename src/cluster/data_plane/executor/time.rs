//! The time at which commands run outside the log. Keys expire by the time of their shard, so their TTLs have to count from that, and not
//! from the gateway's clock. With a clock that is behind, `SET … PX` would end early. With one that is ahead, `PEXPIREAT` would.
//!
//! Usually all nodes agree on the time. They differ by small skews, and by larger ones while only two clocks are known (`raft/clocks.rs`). A
//! transaction has one time, so if the leaders of its shards disagree, it takes the latest.
//!
//! A deadline counts from the later of the wall clock and replicated time. Otherwise, after a leader's clock was ahead, each new deadline
//! would have passed already.
//!
//! After an abort, the groups' leaders are asked for their time. If that is ahead, they would otherwise refuse all transactions of this
//! gateway as late: until the clocks have caught up, or a replica here has.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::planner::Planner;
use crate::data_plane::time::HybridClock;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, Millis, Mutant, mutant};
use quorate_machine::{Rules, SharedTime};
use quorate_raft::{Clocks, Groups};

/// Smaller differences between times are due to their measurement.
pub(crate) const TOLERANCE_MS: Millis = 5;
/// Time for the groups to answer.
const ANSWER: Duration = Duration::from_millis(200);

pub(crate) struct ClusterTime {
    router: Router,
    groups: Arc<Groups>,
    clocks: Clocks,
    planner: Arc<Planner>,
    /// The time that `TIME` replies.
    pub hybrid: HybridClock,
    /// The latest replicated time that a leader on another node has told, and when.
    far: Mutex<Option<(Millis, Instant)>>,
}

impl ClusterTime {
    pub(crate) fn new(
        router: Router,
        groups: Arc<Groups>,
        clocks: Clocks,
        planner: Arc<Planner>,
    ) -> ClusterTime {
        ClusterTime {
            hybrid: HybridClock::default(),
            far: Mutex::default(),
            router,
            groups,
            clocks,
            planner,
        }
    }

    /// The latest time that any group may have: that of the foremost clock, or replicated time if that is later. A deadline or an expiry
    /// that counted from this node's clock alone might be over before it is set.
    #[must_use]
    pub(crate) fn now(&self) -> Millis {
        if mutant::is(Mutant::TtlsByGatewayClock) {
            return self.groups.now(self.clocks.now());
        }
        self.groups.now(self.clocks.latest())
    }

    /// As [`ClusterTime::now`], but later than any time that a client or script has got here.
    #[must_use]
    pub(crate) fn precise_now(&self) -> quorate_base::Micros {
        self.hybrid.tick(self.now())
    }

    /// As [`Clocks::sure`].
    pub(crate) async fn sure(&self) {
        self.clocks.sure().await;
    }

    /// Waits until this node's clock shows the time, if there is one.
    pub(crate) async fn wait_until(&self, time: Option<Millis>) {
        if let Some(left) = time.and_then(|time| time.checked_sub(self.now())) {
            tokio::time::sleep(Duration::from_millis(left)).await;
        }
    }

    /// An estimate of the latest replicated time of the groups that other nodes lead. 0 if none has told it.
    fn far_time(&self) -> Millis {
        let heard = *self.far.lock();
        // Replicated time that is ahead of the clocks goes on at half speed.
        heard.map_or(0, |(time, at)| time + at.elapsed().as_millis() as u64 / 2)
    }

    /// How far the latest of these keys' shards is behind [`ClusterTime::now`]. It is 0 if the clocks agree, and `None` without keys.
    pub(crate) fn lag_of(&self, keys: &[Bytes]) -> Option<Millis> {
        let ring = self.planner.ring();
        self.lag_of_shards(keys.iter().map(|key| ring.shard_of(key)))
    }

    /// The time for a request whose commands run at these shards. `None` until all shards know the option.
    pub(crate) async fn shared_time(&self, shards: impl Iterator<Item = u16>) -> Option<SharedTime> {
        if self.planner.agreed_rules() < Rules::SHARED_TIME {
            return None;
        }
        self.sure().await;
        Some(SharedTime {
            time: self.now().saturating_sub(self.lag_of_shards(shards)?),
            is_awaited: false,
        })
    }

    fn lag_of_shards(&self, shards: impl Iterator<Item = u16>) -> Option<Millis> {
        let mut least = None;
        for shard in shards {
            let now = self.now();
            let time = self.time_of(GroupId::Shard(shard));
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
        let (clocks, leader) = (&self.clocks, self.router.leader(shard));
        let clock = if leader == self.router.me() {
            clocks.now()
        } else {
            clocks.of(leader)?
        };
        match self.router.live_replica(shard) {
            Some(group) => Some(group.now_by(clock)),
            None => Some(clock.max(self.far_time())),
        }
    }

    /// The time from which a transaction's deadline counts.
    pub(crate) fn latest_time(&self) -> Millis {
        let far = self.far_time();
        self.now().max(far)
    }

    /// Asks those of the groups that other nodes lead for their time.
    pub(crate) async fn ask_for_time(&self, groups: Vec<GroupId>) {
        let (router, limit) = (&self.router, Instant::now() + ANSWER);
        let far = groups
            .into_iter()
            .filter(|&group| router.leader(group) != router.me());
        let asked: Vec<_> = far
            .map(|group| router.ask_member(router.leader(group), group, &PeerRequest::Time, limit))
            .collect();
        for reply in join_all(asked).await {
            if let Some(PeerReply::Time(time)) = reply
                && time > self.latest_time()
            {
                *self.far.lock() = Some((time, Instant::now()));
            }
        }
    }
}
