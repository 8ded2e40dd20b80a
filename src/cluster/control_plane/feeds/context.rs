//! The components that a node's mergers share. A merger is the task that joins the changes of all shards into one change feed, in order.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Feeds;
use crate::control_plane::backups::cluster_copy::Copier;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::ClusterTime;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::{GroupId, Result};
use quorate_machine::feed::{FeedStep, Page};
use quorate_machine::{Body, Read, Request, Seen};

/// Time for a request, with retries.
const ANSWER: Duration = Duration::from_secs(3);

pub(crate) struct MergeContext {
    pub router: Router,
    pub settings: Settings,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    /// Finds a moment that is consistent across all shards, as for a backup.
    pub copier: Arc<Copier>,
    pub feeds: Arc<Feeds>,
}

/// Requests to the shards.
impl MergeContext {
    /// A shard's records from a number on, as soon as there are any, or after a while. The page may be outdated.
    pub(crate) async fn await_page(&self, shard: u16, feed: u64, from: u64) -> Result<Page> {
        self.page(shard, &PeerRequest::Captured { feed, from }).await
    }

    /// A shard's records from a number on, by a linearizable read.
    pub(crate) async fn read_page(&self, shard: u16, feed: u64, from: u64) -> Result<Page> {
        self.page(shard, &PeerRequest::Read(Read::Captured { feed, from }))
            .await
    }

    async fn page(&self, shard: u16, request: &PeerRequest) -> Result<Page> {
        let asked = self
            .router
            .ask(GroupId::Shard(shard), request, Instant::now() + ANSWER);
        match asked.await.map_err(not_read)? {
            PeerReply::Seen(Seen::Captured(page)) => Ok(*page),
            other => Err(unexpected(&other)),
        }
    }

    /// Has a shard log a step that is possible at any time.
    pub(crate) async fn step_feeds(&self, shard: GroupId, step: FeedStep) -> Result<()> {
        let request = PeerRequest::Propose(Request::anonymous(Body::Feeds(Box::new(step))));
        let asked = self.router.ask(shard, &request, Instant::now() + ANSWER);
        asked.await.map(drop).map_err(not_read)
    }
}
