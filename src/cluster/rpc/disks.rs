//! What requests need to know about full disks. `raft/disk_space.rs` decides which writes are refused.

use std::collections::BTreeMap;

use super::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_raft::{DiskLevel, Members, Need};
use quorate_txn::Work;

impl Router {
    /// Free space of this node's disk, and whether writes are refused because of it.
    #[must_use]
    pub fn disk_level(&self) -> DiskLevel {
        self.inner.groups.room().own()
    }

    #[must_use]
    pub fn full_disks(&self) -> Vec<(NodeId, DiskLevel)> {
        self.inner.groups.room().full()
    }

    /// Stores another node's report of its disk space.
    pub(crate) fn hear_of_disk(&self, node: NodeId, level: DiskLevel) {
        self.inner.groups.room().hear(node, level);
    }

    /// Why a shard would refuse its part of a transaction for want of disk space. `None`: no shard would.
    #[must_use]
    pub(crate) fn no_room_for(&self, work: &BTreeMap<u16, Work>) -> Option<String> {
        let room = self.inner.groups.room();
        if room.is_ample() {
            return None;
        }
        work.iter().find_map(|(&shard, work)| {
            let group = GroupId::Shard(shard);
            let map = self.inner.map.get();
            let members: Members = map.groups.get(&group)?.iter().copied().collect();
            room.refuses(self.leader(group), &members, Need::of(&work.commands))
        })
    }
}
