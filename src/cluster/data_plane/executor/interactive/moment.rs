//! Tells that a key was as it is now at an earlier moment, without asking its shard again.
//!
//! Before that moment, a gateway notes the [settled](Shard::settled) version of each of its replicas: all writes up to it had taken effect.
//! If a linearizable read later finds that a key's last write is among them, the key hasn't changed since. An old replica only makes this
//! fail more often.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::rpc::router::Router;
use quorate_base::{GroupId, Millis, Mutant, mutant};
use quorate_machine::{Condition, Machine, Shard};

#[derive(Default)]
pub(super) struct Moment {
    /// That of the cluster map. Versions of different shards can't be compared, so a move of slots makes the others useless.
    epoch: u64,
    settled: BTreeMap<u16, u64>,
}

impl Moment {
    /// Serves for any moment from now on.
    pub(super) fn now(router: &Router) -> Moment {
        let epoch = router.map().get().epoch;
        let settled = router.groups().into_iter().filter_map(|group| {
            let GroupId::Shard(shard) = group.id() else {
                return None;
            };
            Some((
                shard,
                group.peek(|machine| machine.as_shard().map(Shard::settled))?,
            ))
        });
        Moment {
            epoch,
            settled: settled.collect(),
        }
    }

    /// Whether the key already was as a read has just `found` it.
    pub(super) fn has_seen(&self, router: &Router, key: &Bytes, found: &Condition, now: Millis) -> bool {
        let shard = router.map().ring().shard_of(key);
        let since = self
            .settled
            .get(&shard)
            .filter(|_| self.epoch == router.map().get().epoch);
        let (Some(&since), Some(replica)) = (since, router.live_replica(GroupId::Shard(shard))) else {
            return false;
        };
        // An expiry gives no new version until it is logged. The replica here has applied `since`, so it knows when that is.
        let has_not_expired = |machine: &Machine| {
            let shard = machine.as_shard().filter(|_| !machine.is_unloaded());
            shard.is_some_and(|shard| shard.is_unchanged(key, since, now))
        };
        let is_expired = matches!(found, Condition::Absent { expired: 1.., .. });
        (found.seen() <= since || mutant::is(Mutant::MomentByReplica))
            && !is_expired
            && replica.peek(has_not_expired)
    }
}
