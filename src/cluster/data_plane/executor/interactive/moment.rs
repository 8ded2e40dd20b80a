//! Tells that a key was as it is now at an earlier moment, without checking the transaction's other keys again.
//!
//! Before that moment, a gateway notes the [settled](Shard::settled) version of each of its replicas: all writes up to it had taken effect.
//! If a linearizable read later finds that a key's last write is among them, the key hasn't changed since. An old replica only makes this
//! fail more often. For a shard without a replica here, the version is the last one that its leader has told.

use std::collections::BTreeMap;

use bytes::Bytes;
use tokio::time::Instant;

use crate::data_plane::executor::computed::fetcher::READ;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, Millis, Mutant, mutant};
use quorate_machine::{Command, Condition, Read, Seen, Shard};

#[derive(Default)]
pub(super) struct Moment {
    /// That of the cluster map. Versions of different shards can't be compared, so a move of slots makes the others useless.
    epoch: u64,
    settled: BTreeMap<u16, u64>,
    /// What leaders have told since. It serves for the next moment.
    heard: BTreeMap<u16, u64>,
}

impl Moment {
    /// Serves for any moment from now on.
    pub(super) fn next(&self, router: &Router) -> Moment {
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
        let mut heard = self.heard.clone();
        heard.retain(|_, _| self.epoch == epoch);
        Moment {
            epoch,
            settled: heard.clone().into_iter().chain(settled).collect(),
            heard,
        }
    }

    /// Whether the keys already were as a read has just `found` them.
    pub(super) async fn has_seen(&mut self, router: &Router, found: &[Condition], now: Millis) -> bool {
        let (ring, mut by_shard) = (router.map().ring(), BTreeMap::<u16, Vec<&Condition>>::new());
        for (key, one) in found.iter().filter_map(|one| Some((one.key()?, one))) {
            by_shard.entry(ring.shard_of(key)).or_default().push(one);
        }
        let mut has_seen = true;
        for (shard, found) in by_shard {
            let since = self.settled.get(&shard).copied();
            let keys = found.iter().filter_map(|one| one.key().cloned()).collect();
            // Also after a failure, so that the next moment knows this shard.
            let is_unchanged = self
                .is_unchanged(router, shard, keys, since.unwrap_or(0), now)
                .await;
            let is_old = |found: &&Condition| {
                (Some(found.seen()) <= since || mutant::is(Mutant::MomentByReplica))
                    && !matches!(found, Condition::Absent { expired: 1.., .. })
            };
            has_seen &= since.is_some() && is_unchanged && found.iter().all(is_old);
        }
        has_seen && self.epoch == router.map().get().epoch
    }

    /// An expiry gives no new version until it is logged. Any replica that has applied `since` knows when that is.
    async fn is_unchanged(
        &mut self,
        router: &Router,
        shard: u16,
        keys: Vec<Bytes>,
        since: u64,
        now: Millis,
    ) -> bool {
        if let Some(replica) = router.live_replica(GroupId::Shard(shard)) {
            return replica.peek(|machine| {
                let shard = machine
                    .as_shard()
                    .filter(|it| !machine.is_unloaded() && it.last_write() >= since);
                shard.is_some_and(|shard| keys.iter().all(|key| shard.is_unchanged(key, since, now)))
            });
        }
        let read = PeerRequest::Read(Read::Pipeline {
            commands: vec![Command::Exists { keys }],
            seed: 0,
            misses: false,
            since: Some(since),
        });
        let asked = Box::pin(router.ask(GroupId::Shard(shard), &read, Instant::now() + READ)).await;
        let Ok(PeerReply::Seen(Seen::Pipeline {
            unchanged, settled, ..
        })) = asked
        else {
            return false;
        };
        self.heard.insert(shard, settled);
        unchanged == 1
    }
}
