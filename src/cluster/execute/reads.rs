//! Sends reads to shards. The router chooses between the shard's leader and an up-to-date replica on this node.

use std::collections::BTreeMap;

use futures::future::join_all;
use tokio::time::Instant;

use crate::node::Node;
use crate::rpc::errors::{not_read, unexpected};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::sent::{self, Sent};
use quorate_base::{Error, Events, GroupId, Reply, Result};
use quorate_host::random_u64;
use quorate_machine::{Condition, Read, Seen};
use quorate_txn::Work;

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

impl Node {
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
                self.node_state().missed.add(missed);
                Ok(Some((replies, touched)))
            }
            Seen::Conflict => Ok(None),
            Seen::Moved => Err(Error::moved()),
            other => Err(unexpected(&PeerReply::Seen(other))),
        }
    }

    /// Sends a read of any kind to a shard.
    pub(super) async fn ask_to_read(
        &self,
        group: GroupId,
        request: &PeerRequest,
        deadline: Instant,
    ) -> Result<Seen> {
        sent::note(Sent::Read(group));
        match self.router().ask(group, request, deadline).await {
            Ok(PeerReply::Seen(seen)) => Ok(seen),
            Ok(other) => Err(unexpected(&other)),
            Err(error) => Err(not_read(error)),
        }
    }

    /// Whether reads have to tell the keys that they don't find.
    pub(super) fn reports_misses(&self) -> bool {
        self.settings().notify_keyspace_events().tells(Events::MISS)
    }
}
