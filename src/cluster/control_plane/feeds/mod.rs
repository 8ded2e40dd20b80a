//! Change feeds on a running node. `machine/feed/` has their state, and `txn/feed/` the rules by which changes are merged.
//!
//! ```text
//!  FEED CREATE ─▶ the feed's key ─▶ keeper, at the key's leader ─▶ merging: register ─▶ start on all shards ─▶ first cut ─▶ entries
//!  FEED DROP   ─▶ the key is gone ─▶ keepers stop the shards' queues, and remove the registration
//! ```
//!
//! The key alone decides whether a feed exists. All other steps follow from it and may be repeated, so any node may die at any of them.

pub(crate) mod context;
pub(crate) mod keeper;
mod merging;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use crate::control_plane::metadata::users::ClusterUsers;
use crate::data_plane::executor::Executor;
use crate::data_plane::executor::context::Context;
use crate::rpc::known_users::KnownUsers;
use quorate_base::bounds::FEEDS_MAX;
use quorate_base::database::shown;
use quorate_base::{Error, Millis, Reply, RequestId, Result};
use quorate_host::random_u64;
use quorate_machine::Command;
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{Description, Feed, Filter, Format, Options, Progress};
use quorate_machine::values::stream::Id;
use quorate_txn::{Execution, Outcome};

/// How long a feed may take to begin. Its registration waits for silent nodes, and its first cut for open transactions.
const BEGINS: Duration = Duration::from_secs(55);
/// How long a cut may take to reach a feed.
const MERGES: Duration = Duration::from_secs(15);
/// Pause between two looks at a feed.
const LOOK: Duration = Duration::from_millis(10);

/// A client's number for a request, and the one below which it has all replies.
type Number = Option<(RequestId, u64)>;

/// A feed that isn't created yet.
#[must_use]
pub fn new_feed(key: &[u8], options: Options, format: Format) -> Feed {
    Feed {
        filter: Filter {
            id: random_u64(),
            key: Bytes::copy_from_slice(key),
            prefixes: options.prefixes,
            database: options.database,
        },
        format,
        max_age_ms: options.max_age_ms,
        max_bytes: options.max_bytes,
        trimmed: Id::default(),
        progress: Progress::default(),
    }
}

pub struct Feeds {
    pub(crate) users: KnownUsers,
    pub(crate) executor: Arc<Executor>,
    pub(crate) cluster_users: Arc<ClusterUsers>,
}

impl Feeds {
    pub(crate) async fn on_feed(
        &self,
        context: &Context,
        key: &Bytes,
        command: FeedCommand,
        id: Number,
    ) -> Result<Reply> {
        let (key, command) = (key.clone(), Box::new(command));
        let request = Execution {
            commands: vec![Command::Feed { key, command }],
            id,
            ..Execution::default()
        };
        match self.executor.execute(context, request).await? {
            Outcome::Replies(mut replies) if replies.len() == 1 => Ok(replies.remove(0)),
            other => Err(Error::Invalid(format!(
                "unexpected reply about a feed: {other:?}"
            ))),
        }
    }

    /// Creates a feed's key, and returns the reply. The feed gets changes after [`Feeds::feed_begun`].
    ///
    /// # Errors
    /// As `Executor::execute`.
    pub async fn create_feed(
        &self,
        context: &Context,
        feed: Feed,
        expires: Option<Millis>,
        id: Number,
    ) -> Result<Reply> {
        let key = feed.filter.key.clone();
        self.on_feed(context, &key, FeedCommand::Create(feed, expires), id)
            .await
    }

    /// Removes a feed. Replies with 1, or with 0 if the key is no feed.
    ///
    /// # Errors
    /// As `Executor::execute`.
    pub async fn drop_feed(&self, context: &Context, key: &Bytes, id: Number) -> Result<Reply> {
        let reply = self.on_feed(context, key, FeedCommand::Drop, id).await?;
        // So that its place is free at once. A keeper does the same later.
        if let Err(error) = self.forget_dropped_feeds().await {
            tracing::debug!("a dropped feed stays registered for now: {error}");
        }
        Ok(reply)
    }

    /// `None` if the key is no feed.
    ///
    /// # Errors
    /// The key's shard doesn't answer.
    pub async fn describe_feed(&self, key: &Bytes) -> Result<Option<Description>> {
        described(
            self.on_feed(&Context::default(), key, FeedCommand::Describe, None)
                .await?,
        )
    }

    /// `None` if this feed is gone. Always asks its shard: the filter proves that the cluster has feeds, also to a restarted node that
    /// hasn't heard the agreed rules yet.
    pub(crate) async fn find_feed(&self, filter: &Filter) -> Result<Option<Description>> {
        let found = self.describe_feed(&filter.key).await?;
        Ok(found.filter(|found| found.feed.filter.id == filter.id))
    }

    /// The clients' feeds, sorted by key.
    ///
    /// # Errors
    /// A group doesn't answer.
    pub async fn list(&self) -> Result<Vec<Description>> {
        let filters: Vec<Filter> = self.cluster_users.newest_users().await?.feeds().collect();
        let found = try_join_all(filters.iter().map(|filter| self.find_feed(filter))).await?;
        let mut feeds: Vec<Description> = found.into_iter().flatten().collect();
        feeds.sort_by(|a, b| a.feed.filter.key.cmp(&b.feed.filter.key));
        Ok(feeds)
    }

    /// Waits until the feed at this key gets all later changes.
    ///
    /// # Errors
    /// It was dropped, has ended, or takes too long.
    pub async fn feed_begun(&self, key: &Bytes) -> Result<Filter> {
        let has_begun = |feed: &Feed| feed.has_begun().then(|| feed.filter.clone());
        self.wait_for_feed(key, BEGINS, has_begun).await
    }

    /// The id of a feed's last entry before the moment of a [`ClusterCopy`](crate::ClusterCopy). The feed must have begun before.
    ///
    /// # Errors
    /// It was dropped, has ended, or is far behind.
    pub async fn feed_position(&self, filter: &Filter, copy: u64) -> Result<Id> {
        let position = |feed: &Feed| {
            let cut = feed.progress.cuts.iter().find(|(id, _)| *id == copy);
            cut.filter(|_| feed.filter.id == filter.id).map(|(_, at)| *at)
        };
        self.wait_for_feed(&filter.key, MERGES, position).await
    }

    /// The clients' feeds that get changes now, as far as this node can find out.
    pub async fn running_feeds(&self) -> Vec<Filter> {
        let filters: Vec<Filter> = self.users.get().feeds().collect();
        let found = join_all(filters.iter().map(|filter| self.find_feed(filter))).await;
        let runs = |it: &Description| it.feed.has_begun() && it.feed.progress.ended.is_none();
        let may_run = |found: &Result<Option<Description>>| match found {
            Ok(found) => found.as_ref().is_some_and(runs),
            Err(_) => true,
        };
        let all = filters.into_iter().zip(found);
        all.filter(|(_, found)| may_run(found))
            .map(|(filter, _)| filter)
            .collect()
    }

    async fn wait_for_feed<T>(
        &self,
        key: &Bytes,
        time: Duration,
        done: impl Fn(&Feed) -> Option<T>,
    ) -> Result<T> {
        let (until, name) = (Instant::now() + time, shown(key));
        while Instant::now() < until {
            match self.describe_feed(key).await {
                Ok(None) => return Err(Error::Invalid(format!("the feed '{name}' was dropped meanwhile"))),
                Ok(Some(Description { feed, .. })) => {
                    if let Some(why) = &feed.progress.ended {
                        return Err(Error::Invalid(format!("the feed '{name}' has ended: {why}")));
                    }
                    if let Some(result) = done(&feed) {
                        return Ok(result);
                    }
                }
                Err(error) => tracing::debug!("cannot read the feed '{name}': {error}"),
            }
            sleep(LOOK).await;
        }
        Err(Error::Invalid(format!(
            "the feed '{name}' exists, but has not heard from all shards in {} s. See FEED INFO and QUORATE STATUS",
            time.as_secs()
        )))
    }

    /// Registers a client's feed with the users (`machine/users.rs`). A change of the users holds on all nodes when it returns, so every
    /// gateway guards a feed's key, and commits each transaction by itself, before the feed has its first entry.
    ///
    /// Returns false if the cluster has too many feeds. A registered feed is registered again, since not all nodes may have heard of it.
    pub(crate) async fn register_feed(&self, filter: &Filter) -> Result<bool> {
        loop {
            let users = self.cluster_users.newest_users().await?;
            if !filter.is_for_replicas()
                && FEEDS_MAX.is_reached(users.feeds().filter(|other| other.id != filter.id).count())
            {
                return Ok(false);
            }
            let change = users.with_feed(random_u64(), filter);
            let change = change.map_err(|e| Error::Invalid(e.to_string()))?;
            if self
                .cluster_users
                .change_users(&Context::default(), change)
                .await?
            {
                return Ok(true);
            }
        }
    }

    /// Removes the registrations of feeds whose keys are gone. An ended feed still has entries to guard.
    pub(crate) async fn forget_dropped_feeds(&self) -> Result<()> {
        let filters: Vec<Filter> = self.users.get().all_feeds().collect();
        let mut gone = Vec::new();
        for filter in filters {
            if self.find_feed(&filter).await?.is_none() {
                gone.push(filter.id);
            }
        }
        while !gone.is_empty() {
            let change = self
                .cluster_users
                .newest_users()
                .await?
                .without_feeds(random_u64(), &gone);
            if self
                .cluster_users
                .change_users(&Context::default(), change)
                .await?
            {
                break;
            }
        }
        Ok(())
    }
}

/// Decodes the reply to `Describe` or `Append`.
fn described(reply: Reply) -> Result<Option<Description>> {
    match reply {
        Reply::Nil => Ok(None),
        other => Description::from_reply(&other)
            .map(Some)
            .ok_or_else(|| Error::Invalid(format!("unexpected reply about a feed: {other:?}"))),
    }
}
