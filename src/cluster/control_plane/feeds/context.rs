//! The components that the mergers of a node share.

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
    pub copier: Arc<Copier>,
    pub feeds: Arc<Feeds>,
    pub pages: Arc<Pages>,
}
