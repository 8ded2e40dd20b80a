//! Finds the voters that lag behind the groups which this node leads. Only a leader can tell: a node that was paused or cut off doesn't know
//! what it has missed. Lag is measured in time, since a thousand entries may take a millisecond or a minute.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use quorate_base::{GroupId, NodeId};
use quorate_machine::map::ClusterMap;
use quorate_raft::Group;

/// How far each replica here had applied its log at the last look but one, and at the last.
#[derive(Default)]
pub(crate) struct Lagging(Mutex<[BTreeMap<GroupId, u64>; 2]>);

impl Lagging {
    /// To be called at regular times. A follower has one such period to get an entry after it was applied here.
    pub(crate) fn look(&self, groups: &[Group]) {
        let now = groups.iter().map(|group| (group.id(), group.applied())).collect();
        let [earlier, last] = &mut *self.0.lock();
        *earlier = std::mem::replace(last, now);
    }

    pub(crate) fn voters(&self, groups: &[Group], map: &ClusterMap) -> Vec<NodeId> {
        let due = self.0.lock()[0].clone();
        let mut lagging = BTreeSet::new();
        for group in groups.iter().filter(|group| group.is_leader()) {
            if let (Some(voters), Some(&index)) = (map.groups.get(&group.id()), due.get(&group.id())) {
                lagging.extend(group.lacking(index).into_iter().filter(|id| voters.contains(id)));
            }
        }
        lagging.into_iter().collect()
    }
}
