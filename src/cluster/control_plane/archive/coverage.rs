//! Finds the groups that no node archives, in a cluster that is meant to have an archive. One such group is enough to make the present
//! moment impossible to restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::control_plane::monitors::outage::names;
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};

const EVERY: Duration = Duration::from_secs(1);
/// How long a node's word counts. It repeats it every second.
const LASTS: Duration = Duration::from_secs(4);
/// A group is reported when nobody has archived it for so long. Nodes that start and groups that are new need a moment.
const GRACE: Duration = Duration::from_secs(4);

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage(Arc<Mutex<CoverageReports>>);

#[derive(Debug, Default)]
struct CoverageReports {
    /// The groups that each node archives, and when it has said so.
    told: BTreeMap<NodeId, (Vec<GroupId>, Instant)>,
    /// Since when nobody archives a group.
    missing: BTreeMap<GroupId, Instant>,
}

impl Coverage {
    /// Notes that a node archives these groups.
    pub(crate) fn hear(&self, node: NodeId, groups: &[GroupId]) {
        self.0.lock().told.insert(node, (groups.to_vec(), Instant::now()));
    }

    /// The groups that nobody archives. Empty in a cluster without an archive.
    #[must_use]
    pub(crate) fn unarchived(&self) -> Vec<GroupId> {
        let known = self.0.lock();
        let long = known.missing.iter().filter(|(_, since)| since.elapsed() >= GRACE);
        long.map(|(group, _)| *group).collect()
    }

    /// `is_wanted`: the node's config has an archive for some node.
    fn look(&self, groups: BTreeSet<GroupId>, is_wanted: bool) {
        let mut known = self.0.lock();
        known.told.retain(|_, (_, at)| at.elapsed() < LASTS);
        let mut missing = if is_wanted || !known.told.is_empty() {
            groups
        } else {
            BTreeSet::new()
        };
        for group in known.told.values().flat_map(|(groups, _)| groups) {
            missing.remove(group);
        }
        let since = |group| known.missing.get(&group).copied().unwrap_or_else(Instant::now);
        known.missing = missing.into_iter().map(|group| (group, since(group))).collect();
    }

    /// Logs changes until the runtime ends.
    pub(crate) async fn run(self, router: Router, is_wanted: bool) {
        let mut logged = Vec::new();
        loop {
            sleep(EVERY).await;
            self.look(router.all_groups().into_iter().collect(), is_wanted);
            let now = self.unarchived();
            if now.is_empty() && !logged.is_empty() {
                tracing::info!("all groups are archived again");
            } else if now != logged {
                tracing::warn!(
                    "no node archives {}, so point-in-time restore is not possible. Set `dir` under [archive] on all nodes, and check \
                     their logs for errors on the archive disk",
                    names(&now)
                );
            }
            logged = now;
        }
    }
}
