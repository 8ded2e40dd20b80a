//! Fetches the values of keys, for commands that run outside the log.
//!
//! Values from a replica on this node are shared, not copied. So if another node leads the shard, only small
//! values may come from there; for large ones, the gateway waits until its own replica has caught up. Without a replica, large
//! values stay at the leader (`data_plane/remote/`).

use std::collections::BTreeMap;
use std::iter::Zip;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::vec::IntoIter;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use smallvec::SmallVec;
use tokio::time::{Instant, sleep, timeout_at};

use super::validating::ReadSet;
use super::whole::Whole;
use crate::data_plane::disputes::Disputes;
use crate::data_plane::executor::context::Context;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::reader::{ReadOptions, Reader};
use crate::data_plane::executor::time::ClusterTime;
use crate::data_plane::recent::Recent;
use crate::data_plane::remote::references;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::COPIED_VALUE_BYTES_MAX;
use quorate_base::database::key_in;
use quorate_base::limits::{REPLIES_BYTES_MAX, SMALL_VALUES_BYTES};
use quorate_base::{Error, GroupId, Millis, Mutant, Reply, Result, RetryReason, mutant};
use quorate_machine::key_table::{KeyTable, key_hash};
use quorate_machine::{
    Body, Command, Condition, KeyContent, Read, ReadOutcome, Request, Rules, Seen, Shard, Terms, is_remote,
    soonest,
};
use quorate_raft::Group;
use quorate_txn::{Optimistic, Stamped, Work};

/// Time for the shards to answer the reads of a batch. It doubles with each try.
pub(crate) const READ: Duration = Duration::from_millis(200);
/// The values are checked when the script has read no further key for this long.
const QUIET: Duration = Duration::from_millis(100);

/// A key's value, and the condition that it has not changed since.
pub(crate) type Fetched = (KeyContent, Condition);
pub(crate) type ByKey = KeyTable<Bytes, Fetched>;
/// A [`Fetched`] for each key that was asked for.
type InOrder = Zip<IntoIter<KeyContent>, IntoIter<Condition>>;

/// Where the values for a run may come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fresh {
    /// Only from the leaders, because others have probably changed the keys.
    Newest,
    /// From this node, except for keys whose values here have been too old lately.
    Likely,
    /// From this node, for keys that a script finds. Others rarely write those, and then the next run begins with the newest values.
    Found,
}

/// What to do with a large value that only other nodes have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Large {
    Copy,
    /// Get a reference, which has to stay valid for so long.
    Refer(Duration),
}

pub(crate) struct Fetcher {
    pub router: Router,
    pub disputes: Arc<Disputes>,
    pub planner: Arc<Planner>,
    pub time: Arc<ClusterTime>,
    pub reader: Arc<Reader>,
    /// Values that this gateway's last batches have written.
    pub recent: Arc<Recent>,
}

impl Fetcher {
    /// The values of `keys`, which may be older than those of the last acknowledged writes. So they only count if their conditions hold
    /// when the result is committed.
    ///
    /// They are those that this gateway has just written, or those of a follower here, unless `fresh` speaks against that.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the values that are copied from one shard exceed [`REPLIES_BYTES_MAX`]; [`Error::is_moved`] if a shard
    /// doesn't have all of its keys any more; otherwise as for a read.
    pub(crate) async fn fetch(
        &self,
        context: &Context,
        keys: &[Bytes],
        fresh: Fresh,
        large: Large,
        deadline: Instant,
    ) -> Result<ByKey> {
        let mut fetched = ByKey::with_capacity_and_hasher(keys.len(), <_>::default());
        let rest = self.fetch_here(keys, fresh, &mut fetched);
        self.fetch_rest(context, rest, large, deadline, &mut fetched)
            .await?;
        for one in fetched.values_mut() {
            self.use_kept_copy(one);
        }
        Ok(fetched)
    }

    /// Adds the values that this node has at once to `fetched`. Returns the other keys, by shard.
    pub(crate) fn fetch_here(
        &self,
        keys: &[Bytes],
        fresh: Fresh,
        fetched: &mut ByKey,
    ) -> Vec<(u16, Vec<Bytes>)> {
        let ring = self.planner.ring();
        let mut placed: SmallVec<_, 4> = keys.iter().map(|key| (ring.shard_of(key), key)).collect();
        placed.sort_by_key(|(shard, _)| *shard);
        let of_shard = |placed: &[(u16, &Bytes)]| {
            let (shard, mut keys) = (placed[0].0, Vec::new());
            let group = self.router.live_replica(GroupId::Shard(shard));
            for &(_, key) in placed {
                match self.recent(group.as_ref(), key, fresh) {
                    Some(recent) => drop(fetched.insert(key.clone(), recent)),
                    None => keys.push(key.clone()),
                }
            }
            keys.first()?;
            let suits = |group: &Group| match fresh {
                _ if group.is_leader() => true,
                Fresh::Newest => false,
                _ => !self.router.is_refilling() && (fresh == Fresh::Found || !self.lags(&keys)),
            };
            let Some(seen) = group.filter(suits).and_then(|group| self.peek(&group, &keys)) else {
                return Some((shard, keys));
            };
            fetched.extend(keys.into_iter().zip(seen));
            None
        };
        placed
            .chunk_by(|one, next| one.0 == next.0)
            .filter_map(of_shard)
            .collect()
    }

    /// Asks the leaders for what [`Fetcher::fetch_here`] has left.
    pub(crate) async fn fetch_rest(
        &self,
        context: &Context,
        rest: Vec<(u16, Vec<Bytes>)>,
        large: Large,
        deadline: Instant,
        fetched: &mut ByKey,
    ) -> Result<()> {
        let reads = rest
            .iter()
            .map(|(shard, keys)| self.fetch_of(context, *shard, keys, large, deadline));
        for (seen, (_, keys)) in join_all(reads).await.into_iter().zip(rest) {
            fetched.extend(keys.into_iter().zip(seen?));
        }
        Ok(())
    }

    /// Replaces a reference by the copy that the last batches have left. Equal versions of a key have equal values, except that the leader
    /// leaves out the fields that have expired.
    fn use_kept_copy(&self, (held, condition): &mut Fetched) {
        if is_remote(held)
            && let Condition::Key { key, version } = condition
            && let Some(kept) = self.recent.get(key)
            && (kept.version == *version || mutant::is(Mutant::KeptCopyUnchecked))
            && soonest(&kept.held) == soonest(held)
        {
            *held = kept.held;
        }
    }

    /// The values of `keys`, each by a linearizable read. Together they need not be of one moment.
    ///
    /// # Errors
    /// As for [`Fetcher::fetch`].
    pub(crate) async fn fetch_current(
        &self,
        context: &Context,
        keys: &[Bytes],
        large: Large,
        deadline: Instant,
    ) -> Result<ByKey> {
        let (ring, mut by_shard) = (self.planner.ring(), BTreeMap::<u16, Vec<Bytes>>::new());
        for key in keys {
            by_shard.entry(ring.shard_of(key)).or_default().push(key.clone());
        }
        let mut fetched = ByKey::default();
        self.fetch_rest(context, Vec::from_iter(by_shard), large, deadline, &mut fetched)
            .await?;
        Ok(fetched)
    }

    /// Whether others write any of these keys so often that a follower's values are too old.
    fn lags(&self, keys: &[Bytes]) -> bool {
        keys.iter().any(|key| self.disputes.has_lost_on(key_hash(key)))
    }

    /// What this gateway's last batches have left at a key, unless it seems to have changed. `group` is the replica here.
    fn recent(&self, group: Option<&Group>, key: &Bytes, fresh: Fresh) -> Option<Fetched> {
        let stamped = self.recent.get(key).filter(|_| fresh != Fresh::Newest)?;
        let sees_changes = fresh != Fresh::Likely || group.is_some_and(Group::is_leader);
        let is_usable = (sees_changes || !self.lags(std::slice::from_ref(key)))
            && soonest(&stamped.held).is_none_or(|at| at > self.time.now())
            && !group.is_some_and(|group| has_changed(group, key, &stamped));
        let (key, version) = (key.clone(), stamped.version);
        is_usable.then_some((stamped.held, Condition::Key { key, version }))
    }

    async fn fetch_of(
        &self,
        context: &Context,
        shard: u16,
        keys: &[Bytes],
        large: Large,
        deadline: Instant,
    ) -> Result<InOrder> {
        let group = GroupId::Shard(shard);
        let read = |most| self.reader.read(context, shard, values_of(keys, most), deadline);
        let lasts = match large {
            Large::Refer(lasts) if self.planner.agreed_rules() >= Rules::REMOTE_VALUES => Some(lasts),
            _ => None,
        };
        let mut seen = match (self.router.follower(group), lasts) {
            (Some(_), _) => read(SMALL_VALUES_BYTES).await?,
            // It would most likely be the answer.
            (None, Some(_)) if keys.iter().any(|key| self.recent.was_remote(key)) => Seen::TooMuch(0),
            // Many small values shouldn't take a second round trip.
            (None, Some(_)) => read((COPIED_VALUE_BYTES_MAX.get() * keys.len().div_ceil(32)) as u64).await?,
            (None, None) => read(REPLIES_BYTES_MAX as u64).await?,
        };
        let here = self
            .router
            .live_replica(group)
            .filter(|_| !self.router.is_refilling());
        if let (Seen::TooMuch(_), Some(here)) = (&seen, &here) {
            seen = self.read_large(here, keys, deadline).await.unwrap_or(seen);
        }
        match (&seen, lasts) {
            (Seen::TooMuch(_), Some(lasts)) => {
                seen = Box::pin(references::pin(&self.router, group, keys, lasts, deadline)).await?;
                if let Seen::Values { held, .. } = &seen {
                    for (key, _) in keys.iter().zip(held).filter(|(_, held)| is_remote(held)) {
                        self.recent.note_remote(key);
                    }
                }
            }
            (Seen::TooMuch(_), None) if here.is_some() => seen = read(REPLIES_BYTES_MAX as u64).await?,
            _ => {}
        }
        match seen {
            Seen::Values { held, touched } => Ok(self.observed(held, touched)),
            Seen::TooMuch(_) if here.is_some() => Err(Error::Unavailable(format!(
                "the local replica of {group} has not caught up"
            ))),
            Seen::TooMuch(bytes) => Err(Error::Invalid(format!(
                "its keys hold {bytes} bytes, and only {REPLIES_BYTES_MAX} can be read from another node: send it to one with a replica of {group}"
            ))),
            Seen::Moved => Err(Error::Again(RetryReason::Moved)),
            other => Err(unexpected(&PeerReply::Seen(other))),
        }
    }

    /// Reads values of any size from the replica here. `None` if it lags, or its role changes.
    async fn read_large(&self, here: &Group, keys: &[Bytes], deadline: Instant) -> Option<Seen> {
        let read = values_of(keys, u64::MAX);
        if here.is_leader() {
            return timeout_at(deadline, here.read(read)).await.ok()?.ok();
        }
        // A follower learns with the next log entry what the leader has committed, so there has to be one.
        let entry = PeerRequest::Propose(Request::anonymous(Body::Sweep));
        let logged = self.router.ask(here.id(), &entry, deadline);
        tokio::join!(here.read_as_follower(read), logged).0.ok()
    }

    /// The values that this replica has now. `None` if one of the keys is locked, has moved, or has expired and this isn't logged yet.
    fn peek(&self, group: &Group, keys: &[Bytes]) -> Option<InOrder> {
        let (read, now) = (values_of(keys, u64::MAX), self.time.now());
        match group.peek(|machine| machine.read(&read, now, u64::MAX)) {
            ReadOutcome::Ready(Seen::Values { held, touched }) => Some(self.observed(held, touched)),
            _ => None,
        }
    }

    /// Takes the time of the shard's last script from its answer.
    fn observed(&self, held: Vec<KeyContent>, touched: Terms) -> InOrder {
        if let Some(time) = touched.options.script_time() {
            self.time.hybrid.observe(time);
        }
        held.into_iter().zip(touched.conditions)
    }

    /// Leaves out the keys and fields that expire by `as_of`.
    ///
    /// # Errors
    /// As for a read of all shards.
    pub(crate) async fn read_whole(
        &self,
        context: &Context,
        as_of: Option<Millis>,
        deadline: Instant,
    ) -> Result<Whole> {
        let mut whole = Whole {
            as_of,
            ..Whole::default()
        };
        let ring = self.planner.ring();
        let shards = || (0..ring.shards()).map(|shard| (shard, ring.given(shard)));
        for (shard, given) in shards() {
            // Also logs the expiry of keys that have expired.
            let size = vec![Command::DbSize];
            let (_, version) = self.look_at_shard(context, shard, given, size, deadline).await?;
            match self.router.live_replica(GroupId::Shard(shard)) {
                Some(group) => {
                    caught_up(&group, version, deadline).await?;
                    let copied = group.peek_loaded(|machine| {
                        let shard = machine.as_shard()?;
                        whole.add_shard(shard.keyspace());
                        Some(shard.last_write())
                    });
                    let version = timeout_at(deadline, copied).await.map_err(|_| lags(&group))?;
                    let version = version.unwrap_or_default();
                    whole.touched.push(Condition::Whole { version });
                }
                None => {
                    self.copy_shard(context, shard, given, &mut whole, deadline)
                        .await?;
                }
            }
        }
        // Slots may have moved between two shards since the first of them was read.
        let looks = shards()
            .map(|(shard, given)| self.look_at_shard(context, shard, given, vec![Command::DbSize], deadline));
        try_join_all(looks).await?;
        Ok(whole)
    }

    /// Runs commands that read a whole shard, from which `given` moves have taken slots. Also returns the version of the shard's last
    /// write.
    async fn look_at_shard(
        &self,
        context: &Context,
        shard: u16,
        given: u64,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<(Vec<Reply>, u64)> {
        let given = (given > 0).then_some(Condition::Given(given));
        let work = Work {
            commands,
            terms: Vec::from_iter(given).into(),
        };
        let read = self
            .reader
            .read_one(context, shard, work, ReadOptions::VERSIONS, deadline)
            .await?;
        match read {
            Some((replies, touched)) => match touched[..] {
                [Condition::Whole { version }] => Ok((replies, version)),
                _ => Err(Error::Stopped(format!("shard {shard} returned no version"))),
            },
            None => Err(Error::Stopped(format!("shard {shard} did not answer"))),
        }
    }

    /// Copies the keys of a shard that has no replica here.
    async fn copy_shard(
        &self,
        context: &Context,
        shard: u16,
        given: u64,
        whole: &mut Whole,
        deadline: Instant,
    ) -> Result<()> {
        let all = |database| Command::Within {
            database,
            command: Box::new(Command::Keys {
                pattern: Bytes::from_static(b"*"),
            }),
        };
        let all = (0..self.planner.databases()).map(all).collect();
        let (listed, version) = self.look_at_shard(context, shard, given, all, deadline).await?;
        let mut keys = Vec::new();
        for (database, names) in (0..).zip(listed) {
            let Reply::Array(names) = names else {
                return Err(Error::Stopped(format!("shard {shard} returned no keys")));
            };
            keys.extend(names.into_iter().filter_map(|name| match name {
                Reply::Bulk(name) => Some(key_in(database, &name)),
                _ => None,
            }));
        }
        let seen = self
            .fetch_of(context, shard, &keys, Large::Copy, deadline)
            .await?;
        for (key, (held, _)) in keys.iter().zip(seen) {
            whole.set(key, held);
        }
        whole.touched.push(Condition::Whole { version });
        Ok(())
    }

    /// Runs until it is dropped. Values that were consistent once aren't checked again: the script's next try has to know how long it takes.
    pub(crate) async fn keep_validating<Never>(&self, context: &Context, read: &ReadSet) -> Never {
        // One condition is of one moment.
        let (mut last, mut checked) = (0, 1);
        loop {
            sleep(QUIET).await;
            let count = read.conditions.lock().len();
            if std::mem::replace(&mut last, count) != count || count <= checked {
                continue;
            }
            let conditions = Optimistic::conditions(&[], read.conditions.lock().clone());
            let work = self.planner.plan_for(&[], &conditions).unwrap_or_default().work;
            let deadline = Instant::now() + self.planner.request_timeout();
            // After an error, the next round asks again.
            if let Ok(seen) = self
                .reader
                .read_each(context, &work, ReadOptions::REPLIES, deadline)
                .await
            {
                read.is_outdated.fetch_or(seen.is_none(), Ordering::Relaxed);
                checked = count;
            }
        }
    }
}

/// Waits until the replica has applied all writes up to the log entry `version`.
async fn caught_up(group: &Group, version: u64, deadline: Instant) -> Result<()> {
    let mut applied = group.watch_applied();
    let wait = async {
        while group.peek(|machine| machine.as_shard().map_or(0, Shard::last_write)) < version {
            if applied.changed().await.is_err() {
                return;
            }
        }
    };
    timeout_at(deadline, wait).await.map_err(|_| lags(group))
}

fn lags(group: &Group) -> Error {
    let id = group.id();
    Error::Unavailable(format!(
        "timed out waiting for the local replica of {id} to catch up"
    ))
}

fn values_of(keys: &[Bytes], most: u64) -> Read {
    let keys = keys.to_vec();
    Read::Values { keys, most }
}

fn has_changed(group: &Group, key: &[u8], stamped: &Stamped) -> bool {
    group.peek(|machine| {
        let shard = machine.as_shard();
        shard.is_some_and(|shard| shard.has_changed(key, stamped.version, stamped.since))
    })
}
