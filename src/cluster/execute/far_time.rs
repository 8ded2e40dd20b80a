//! The replicated time of groups without a replica on this node. After their leader's clock was ahead, they would refuse all transactions
//! of this gateway as late, until the clocks have caught up.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::{GroupId, Millis};

/// Time for the groups to answer.
const ANSWER: Duration = Duration::from_millis(200);

impl Node {
    /// The time from which a transaction's deadline counts.
    pub(super) fn latest_time(&self) -> Millis {
        let far = self.execution().far_time();
        self.now().max(far)
    }

    /// Asks those of the groups that have no replica here for their time.
    pub(super) async fn ask_for_time(&self, groups: Vec<GroupId>) {
        let (router, limit) = (self.router(), Instant::now() + ANSWER);
        let far = groups.into_iter().filter(|&group| !router.has_replica(group));
        let asked: Vec<_> = far
            .map(|group| router.ask_member(router.leader(group), group, &PeerRequest::Time, limit))
            .collect();
        for reply in join_all(asked).await {
            if let Some(PeerReply::Time(time)) = reply
                && time > self.latest_time()
            {
                self.execution().note_far_time(time);
            }
        }
    }
}
