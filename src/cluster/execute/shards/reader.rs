//! Sends reads to shards. The router chooses between the shard's leader and an up-to-date replica on this node.
//!
//! Several shards are read as of one moment in two rounds: the first reads replies and versions, and the second checks the versions. If
//! none has changed, all replies were valid between the end of the first round and the start of the second.
//!
//! For an absent key, the second round also checks that it wasn't created and deleted in between. If the keys keep changing, the read takes
//! locks like a write (`machine/unrecorded.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::Ran;
use super::moved::{Waits, is_moved};
use crate::execute::planner::Planner;
use crate::pubsub::events::Missed;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use crate::rpc::sent::{self, Sent};
use crate::settings::Settings;
use quorate_base::{Error, Events, GroupId, Reply, Result};
use quorate_host::random_u64;
use quorate_machine::{Command, Condition, Read, Rules, Seen};
use quorate_txn::{Plan, Work};

/// Maximum number of tries to read several shards without locks.
const SNAPSHOT_TRIES: usize = 3;
/// No further try begins after this time. A try that takes longer has mostly waited for the locks of writers, and so would the next one.
const SNAPSHOT_TIME: Duration = Duration::from_millis(2);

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
    pub planner: Arc<Planner>,
}

impl Reader {
    /// The versions of keys, as conditions for a later request. `is_watch`: leaders remember those that are absent.
    ///
    /// # Errors
    /// No leader in time.
    pub(crate) async fn versions(&self, keys: &[Bytes], is_watch: bool) -> Result<Vec<Condition>> {
        let deadline = Instant::now() + self.planner.request_timeout();
        let exists = [Command::Exists { keys: keys.to_vec() }];
        let mut waits = Waits::until(deadline);
        loop {
            let Some(mut plan) = self.planner.plan_for(&exists, &[]) else {
                return Ok(Vec::new());
            };
            if is_watch && self.planner.agreed_rules() >= Rules::EXACT_WATCHES {
                for work in plan.work.values_mut() {
                    work.conditions.push(Condition::Watch);
                }
            }
            let seen = self.read_each(&plan.work, ReadOptions::VERSIONS, deadline).await;
            if is_moved(&seen) && waits.wait(&self.planner).await {
                continue;
            }
            let touched = seen?.map(|(_, touched)| touched).unwrap_or_default();
            return Ok(touched.into_values().flatten().collect());
        }
    }

    /// Reads each shard once. Returns replies and, if wanted, versions by shard; `None` if a condition did not
    /// hold.
    pub(crate) async fn read_each(
        &self,
        work: &BTreeMap<u16, Work>,
        wanted: ReadOptions,
        deadline: Instant,
    ) -> Result<Option<(BTreeMap<u16, Vec<Reply>>, BTreeMap<u16, Vec<Condition>>)>> {
        let reads = work.iter().map(|(&shard, work)| async move {
            (shard, self.read_one(shard, work.clone(), wanted, deadline).await)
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
    /// [`Error::is_moved`]: the shard doesn't have all of the keys any more.
    pub(crate) async fn read_one(
        &self,
        shard: u16,
        work: Work,
        wanted: ReadOptions,
        deadline: Instant,
    ) -> Result<Option<(Vec<Reply>, Vec<Condition>)>> {
        let request = PeerRequest::Read(Read::Run {
            commands: work.commands,
            conditions: work.conditions,
            seed: random_u64(),
            versions: wanted.versions,
            misses: wanted.misses && self.reports_misses(),
        });
        match self
            .ask_to_read(GroupId::Shard(shard), &request, deadline)
            .await?
        {
            Seen::Run {
                replies,
                touched,
                missed,
            } => {
                self.missed.add(missed);
                Ok(Some((replies, touched)))
            }
            Seen::Conflict => Ok(None),
            Seen::Moved => Err(Error::moved()),
            other => Err(unexpected(&PeerReply::Seen(other))),
        }
    }

    /// Sends a read of any kind to a shard.
    pub(crate) async fn ask_to_read(
        &self,
        group: GroupId,
        request: &PeerRequest,
        deadline: Instant,
    ) -> Result<Seen> {
        sent::note(Sent::Read(group));
        match self.router.ask(group, request, deadline).await {
            Ok(PeerReply::Seen(seen)) => Ok(seen),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Whether reads have to tell the keys that they don't find.
    pub(crate) fn reports_misses(&self) -> bool {
        self.settings.notify_keyspace_events().tells(Events::MISS)
    }

    /// `None`: the data has changed during each try, so locks are needed.
    pub(crate) async fn read_snapshot(&self, plan: &Plan, deadline: Instant) -> Result<Option<Ran>> {
        let last_try = Instant::now() + SNAPSHOT_TIME;
        for _ in 0..SNAPSHOT_TRIES {
            let wanted = ReadOptions {
                versions: true,
                ..ReadOptions::REPLIES
            };
            let Some((replies, touched)) = self.read_each(&plan.work, wanted, deadline).await? else {
                return Ok(Some(Ran::Conflict));
            };
            let check = |(shard, mut conditions): (u16, Vec<Condition>)| {
                conditions.extend(plan.work.get(&shard).and_then(Work::given));
                let commands = Vec::new();
                (shard, Work { commands, conditions })
            };
            let checks: BTreeMap<u16, Work> = touched.into_iter().map(check).collect();
            if self
                .read_each(&checks, ReadOptions::REPLIES, deadline)
                .await?
                .is_some()
            {
                return Ok(Some(Ran::Replies(replies)));
            }
            if Instant::now() >= last_try {
                break;
            }
        }
        Ok(None)
    }
}
