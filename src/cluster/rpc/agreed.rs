//! The rules that all groups follow, which decide what a node may send. `control_plane/cluster_version/rules.rs` spreads them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_base::GroupId;
use quorate_machine::{Machine, Rules};
use quorate_raft::Group;

/// The group whose state has the cluster map.
pub(crate) const HOME: GroupId = GroupId::Coordinator(0);
/// How often a starting node looks at its replicas.
const LOOK: Duration = Duration::from_millis(10);

/// The rules in the cluster map, as far as this node knows. They only rise. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Agreed(Arc<AtomicU32>);

impl Agreed {
    /// [`Rules::FIRST`] until the node has heard of a map.
    #[must_use]
    pub(crate) fn get(&self) -> Rules {
        self.0.load(Ordering::Relaxed).into()
    }

    pub(crate) fn hear(&self, rules: Rules) {
        self.0.fetch_max(rules.into(), Ordering::Relaxed);
    }

    /// Waits until all these replicas follow the rules.
    pub(crate) async fn followed_by(&self, groups: &[Group]) {
        while !self.are_followed_by(groups) {
            tokio::time::sleep(LOOK).await;
        }
    }

    fn are_followed_by(&self, groups: &[Group]) -> bool {
        let rules = self.get();
        let follows = |group: &Group| group.peek(Machine::rules) >= rules;
        groups.iter().all(follows)
    }
}
