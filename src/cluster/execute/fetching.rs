//! Fetches the values of keys, for commands that run at the gateway.
//!
//! Values from a replica on this node are shared, not copied. So if another node leads the shard, only small
//! values may come from there; for large ones, the gateway waits until its own replica has caught up.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use quorate_base::limits::{REPLIES_BYTES_MAX, SMALL_VALUES_BYTES};
use quorate_base::{Error, GroupId, Millis, Result};
use quorate_machine::key_table::KeyTable;
use quorate_machine::{Body, Condition, Held, Read, ReadOutcome, Request, Seen};
use quorate_raft::Group;
use quorate_txn::Stamped;

/// A key's value, and the condition that it has not changed since.
pub(super) type Fetched = (Held, Condition);

/// Where the values for a run may come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fresh {
    /// Only from the leaders, because others have probably changed the keys.
    Newest,
    /// From this node, except for keys whose values here have been too old lately.
    Likely,
    /// As `Likely`, and from this gateway's last batches for those keys, too: no other gateway has had a turn since.
    Turn,
}

impl Node {
    /// The values of `keys`, which may be older than those of the last acknowledged writes. So they only count if their conditions hold
    /// when the result is committed.
    ///
    /// They are those that this gateway has just written, or those of a follower here, unless `fresh` speaks against that.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the values of one shard exceed [`REPLIES_BYTES_MAX`]; [`Error::is_moved`] if a shard doesn't have all of its keys
    /// any more; otherwise as for a read.
    pub(super) async fn fetch(
        &self,
        keys: &[Bytes],
        fresh: Fresh,
        deadline: Instant,
    ) -> Result<KeyTable<Bytes, Fetched>> {
        let ring = self.ring();
        let mut by_shard: BTreeMap<u16, Vec<Bytes>> = BTreeMap::new();
        for key in keys {
            by_shard.entry(ring.shard_of(key)).or_default().push(key.clone());
        }
        let mut fetched = KeyTable::default();
        by_shard.retain(|&shard, keys| {
            self.take_recent(shard, keys, fresh, &mut fetched);
            !keys.is_empty()
        });
        let reads = by_shard.into_iter().map(|(shard, keys)| async move {
            let group = GroupId::Shard(shard);
            let suits = |group: &Group| {
                group.is_leader() || fresh != Fresh::Newest && !self.is_refilling() && !self.lags(&keys)
            };
            let here = self.group(group).filter(suits);
            if let Some(group) = &here {
                group.wait_until_free().await;
            }
            let (held, touched) = match here.and_then(|group| self.peek(&group, &keys)) {
                Some(seen) => seen,
                None => Box::pin(self.fetch_of(group, keys.clone(), deadline)).await?,
            };
            Ok(keys.into_iter().zip(held.into_iter().zip(touched)))
        });
        for read in join_all(reads).await {
            fetched.extend(read?);
        }
        Ok(fetched)
    }

    /// Whether others write any of these keys so often that a follower's values are too old.
    fn lags(&self, keys: &[Bytes]) -> bool {
        self.execution().lagging.has_any(keys) || self.execution().contention.has_any(keys)
    }

    /// Moves those of a shard's `keys` to `fetched` that this gateway's last batches have left behind, unless they seem to have changed.
    pub(super) fn take_recent(
        &self,
        shard: u16,
        keys: &mut Vec<Bytes>,
        fresh: Fresh,
        fetched: &mut KeyTable<Bytes, Fetched>,
    ) {
        let recent = &self.execution().recent;
        if fresh == Fresh::Newest || recent.is_empty() {
            return;
        }
        let group = self
            .group(GroupId::Shard(shard))
            .filter(|group| !group.is_occupied());
        let sees_changes = fresh == Fresh::Turn || group.as_ref().is_some_and(Group::is_leader);
        let now = self.now();
        keys.retain(|key| {
            let is_usable = |stamped: &Stamped| {
                (sees_changes || !self.lags(std::slice::from_ref(key)))
                    && soonest(&stamped.held).is_none_or(|at| at > now)
                    && !group
                        .as_ref()
                        .is_some_and(|group| has_changed(group, key, stamped))
            };
            let Some(Stamped { held, version, .. }) = recent.get(key).filter(is_usable) else {
                return true;
            };
            let key = key.clone();
            fetched.insert(key.clone(), (held, Condition::Key { key, version }));
            false
        });
    }

    pub(super) async fn fetch_of(
        &self,
        group: GroupId,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<(Vec<Held>, Vec<Condition>)> {
        let read = |most: u64| Read::Values {
            keys: keys.clone(),
            most,
        };
        let follower = self.router().follower(group);
        let most = match follower {
            Some(_) => SMALL_VALUES_BYTES,
            None => REPLIES_BYTES_MAX as u64,
        };
        let mut seen = self.read_values(group, read(most), deadline).await?;
        if let (Seen::TooMuch(_), Some(follower)) = (&seen, follower) {
            // The follower learns with the next log entry what the leader has committed, so there has to be one.
            let entry = PeerRequest::Propose(Request::anonymous(Body::Sweep));
            let (here, _) = tokio::join!(
                follower.read_as_follower(read(u64::MAX)),
                self.router().ask(group, &entry, deadline)
            );
            seen = match here {
                Ok(seen) => seen,
                Err(_) => {
                    self.read_values(group, read(REPLIES_BYTES_MAX as u64), deadline)
                        .await?
                }
            };
        }
        match seen {
            Seen::Values { held, touched } => Ok(self.observed(held, touched)),
            Seen::TooMuch(bytes) => Err(Error::Invalid(format!(
                "its keys hold {bytes} bytes, which cannot be read at once: {REPLIES_BYTES_MAX} can"
            ))),
            Seen::Moved => Err(Error::moved()),
            other => Err(unexpected(&PeerReply::Seen(other))),
        }
    }

    async fn read_values(&self, group: GroupId, read: Read, deadline: Instant) -> Result<Seen> {
        self.ask_to_read(group, &PeerRequest::Read(read), deadline).await
    }

    /// The values that this replica has now. `None` if one of the keys is locked, has moved, or has expired and this isn't logged yet.
    pub(super) fn peek(&self, group: &Group, keys: &[Bytes]) -> Option<(Vec<Held>, Vec<Condition>)> {
        let read = Read::Values {
            keys: keys.to_vec(),
            most: u64::MAX,
        };
        let now = group.now();
        match group.peek(|machine| machine.read(&read, now, u64::MAX)) {
            ReadOutcome::Ready(Seen::Values { held, touched }) => Some(self.observed(held, touched)),
            _ => None,
        }
    }

    /// Takes the time of the shard's last script from its answer.
    fn observed(&self, held: Vec<Held>, mut touched: Vec<Condition>) -> (Vec<Held>, Vec<Condition>) {
        if let Some(&Condition::Time(time)) = touched.last() {
            self.execution().time.observe(time);
            touched.pop();
        }
        (held, touched)
    }
}

fn has_changed(group: &Group, key: &[u8], stamped: &Stamped) -> bool {
    group.peek(|machine| {
        let shard = machine.as_shard();
        shard.is_some_and(|shard| shard.has_changed(key, stamped.version, stamped.since))
    })
}

/// When a key or the first field of its hash expires.
pub(super) fn soonest(held: &Held) -> Option<Millis> {
    let (value, expires) = held.as_ref()?;
    value.view().next_expiry().into_iter().chain(*expires).min()
}

/// What is left of a key at `time`, if nobody writes it.
pub(super) fn as_of(held: Held, time: Millis) -> Held {
    let (mut value, expires) = held.filter(|(_, expires)| expires.is_none_or(|at| at > time))?;
    (value.drop_expired(time) == 0 || !value.is_empty()).then_some((value, expires))
}
