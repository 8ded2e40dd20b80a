//! The components that a node's mergers share. A merger is the task that joins the changes of all shards into one change feed, in order.

use std::sync::Arc;

use super::Feeds;
use super::pages::Pages;
use crate::control_plane::backups::cluster_copy::Copier;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::time::ClusterTime;
use crate::rpc::router::Router;
use crate::settings::Settings;

pub(crate) struct MergeContext {
    pub router: Router,
    pub settings: Settings,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    /// Finds a moment that is consistent across all shards, as for a backup.
    pub copier: Arc<Copier>,
    pub feeds: Arc<Feeds>,
    /// Reads the changes that shards have captured.
    pub pages: Arc<Pages>,
}
