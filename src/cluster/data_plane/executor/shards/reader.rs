//! Sends reads to shards. The router chooses between the shard's leader and an up-to-date replica on this node.
//!
//! Several shards are read as of one moment in two rounds: the first reads replies and versions, and the second checks the versions. If
//! none has changed, all replies were valid between the end of the first round and the start of the second.
//!
//! For an absent key, the second round also checks that it wasn't created and deleted in between. If the keys keep changing, the read takes
//! locks like a write (`machine/unrecorded.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use tokio::time::Instant;

use super::Ran;
use super::bundles::{Bundles, REQUEST_BYTES_MAX};
use crate::data_plane::executor::context::Context;
use crate::data_plane::pubsub::events::Missed;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{Bundled, PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::seats::Arrival;
use crate::rpc::sent::Sent;
use crate::settings::Settings;
use quorate_base::{Error, Events, GroupId, Reply, Result, RetryReason};
use quorate_host::random_u64;
use quorate_machine::{Command, Condition, Read, Seen};
use quorate_txn::{Plan, Work};

/// What a read returns besides the replies.
#[derive(Clone, Copy)]
pub(crate) struct ReadOptions {
    /// The versions of the keys, as conditions for a later commit.
    pub versions: bool,
    /// The keys that were not found, for keyspace events. Off for reads that only prepare a command.
    pub misses: bool,
}

impl ReadOptions {
    pub(crate) const REPLIES: ReadOptions = ReadOptions {
        versions: false,
        misses: true,
    };
    pub(crate) const VERSIONS: ReadOptions = ReadOptions {
        versions: true,
        misses: false,
    };
}

pub(crate) struct Reader {
    pub router: Router,
    pub settings: Settings,
    pub missed: Missed,
    pub bundles: Arc<Bundles>,
}

impl Reader {
    /// Reads each shard once. Returns replies and, if wanted, versions by shard; `None` if a condition did not
    /// hold.
    pub(crate) async fn read_each(
        &self,
        context: &Context,
        work: &BTreeMap<u16, Work>,
        wanted: ReadOptions,
        deadline: Instant,
    ) -> Result<Option<(BTreeMap<u16, Vec<Reply>>, BTreeMap<u16, Vec<Condition>>)>> {
        let reads = work.iter().map(|(&shard, work)| async move {
            (
                shard,
                self.read_one(context, shard, work.clone(), wanted, deadline)
                    .await,
            )
        });
        let (mut replies, mut touched) = (BTreeMap::new(), BTreeMap::new());
        for (shard, read) in join_all(reads).await {
            let Some((some, keys)) = read? else {
                return Ok(None);
            };
            replies.insert(shard, some);
            touched.insert(shard, keys);
        }
        Ok(Some((replies, touched)))
    }

    /// Reads one shard. `None` if a condition did not hold.
    ///
    /// # Errors
    /// [`Error::Again`], or no leader in time.
    pub(crate) async fn read_one(
        &self,
        context: &Context,
        shard: u16,
        work: Work,
        wanted: ReadOptions,
        deadline: Instant,
    ) -> Result<Option<(Vec<Reply>, Vec<Condition>)>> {
        let read = Read::Run {
            commands: work.commands,
            terms: work.terms,
            seed: random_u64(),
            versions: wanted.versions,
            misses: wanted.misses && self.reports_misses(),
        };
        match self.read(context, shard, read, deadline).await? {
            Seen::Run {
                replies,
                touched,
                missed,
            } => {
                self.missed.add(missed);
                Ok(Some((replies, touched)))
            }
            Seen::Conflict => Ok(None),
            Seen::WatchInDoubt => Err(Error::Again(RetryReason::WatchInDoubt)),
            Seen::Moved => Err(Error::Again(RetryReason::Moved)),
            other => Err(unexpected(&PeerReply::Seen(other))),
        }
    }

    /// Answers a read of any kind under a lease, or else sends it to its shard.
    pub(crate) async fn read(
        &self,
        context: &Context,
        shard: u16,
        read: Read,
        deadline: Instant,
    ) -> Result<Seen> {
        match self.router.read_under_lease(GroupId::Shard(shard), &read) {
            Some(seen) => Ok(seen),
            None => self.send(context, shard, &read, deadline).await,
        }
    }

    /// Sends a read to its shard. The first try is in a bundle, and nearly always the last.
    pub(super) async fn send(
        &self,
        context: &Context,
        shard: u16,
        read: &Read,
        deadline: Instant,
    ) -> Result<Seen> {
        let (group, bytes) = (GroupId::Shard(shard), weight_of(read));
        context.sent.note(Sent::Read(group));
        let mut begun = None;
        if bytes <= REQUEST_BYTES_MAX {
            let waiting = (&context.callers, deadline);
            let (mut seat, _) = self
                .bundles
                .add(shard, Bundled::Read(read.clone()), bytes, waiting);
            match seat.arrival().await {
                Arrival::Answered(Ok(PeerReply::Seen(seen))) => return Ok(seen),
                arrival => begun = Some(Box::new((seat, arrival))),
            }
        }
        let ask = Box::new(PeerRequest::Read(read.clone()));
        let asking = match begun {
            Some(begun) => self.router.go_on(&context.callers, group, &ask, deadline, *begun),
            None => self.router.ask_for(&context.callers, group, &ask, deadline),
        };
        match asking.await {
            Ok((PeerReply::Seen(seen), _)) => Ok(seen),
            Ok((other, _)) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Whether reads have to report missing keys, for `keymiss` events.
    pub(crate) fn reports_misses(&self) -> bool {
        self.settings.notify_keyspace_events().tells(Events::MISS)
    }

    /// Reads several shards as of one moment, in the two rounds described above. `None`: a key has changed between them.
    pub(crate) async fn read_snapshot(
        &self,
        context: &Context,
        plan: &Plan,
        deadline: Instant,
    ) -> Result<Option<Ran>> {
        let wanted = ReadOptions {
            versions: true,
            ..ReadOptions::REPLIES
        };
        let Some((replies, touched)) = self.read_each(context, &plan.work, wanted, deadline).await? else {
            return Ok(Some(Ran::Conflict));
        };
        let check = |(shard, mut conditions): (u16, Vec<Condition>)| {
            // Without this condition, a check of a whole shard gets `Moved` if that shard has ever given slots away.
            conditions.extend(plan.work.get(&shard).and_then(Work::given));
            let (commands, terms) = (Vec::new(), conditions.into());
            (shard, Work { commands, terms })
        };
        let checks: BTreeMap<u16, Work> = touched.into_iter().map(check).collect();
        let unchanged = self
            .read_each(context, &checks, ReadOptions::REPLIES, deadline)
            .await?;
        Ok(unchanged.map(|_| Ran::Replies(replies)))
    }
}

/// The approximate size of a read, in bytes.
fn weight_of(read: &Read) -> usize {
    let of = |commands: &[Command]| commands.iter().map(Command::weight).sum::<usize>();
    match read {
        Read::Run { commands, terms, .. } => of(commands) + terms.weight(),
        Read::Pipeline { commands, .. } => of(commands),
        Read::Values { keys, .. } => keys.iter().map(|key| 16 + key.len()).sum(),
        _ => 0,
    }
}
