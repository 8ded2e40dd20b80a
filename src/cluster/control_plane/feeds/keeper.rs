//! Runs the mergers of the feeds whose keys are led here, and cleans up after feeds that are gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::context::MergeContext;
use super::merging;
use crate::rpc::agreed::HOME;
use quorate_base::{GroupId, Result};
use quorate_host::until_beat;
use quorate_machine::feed::{FeedStep, Filter};
use quorate_machine::{Machine, Shard};
use quorate_raft::Group;

/// How often to look for feeds that need a merger, and for queues and registrations that have no feed.
const LOOK: Duration = Duration::from_millis(200);
const SWEEP: Duration = Duration::from_secs(2);

/// The feeds that `choose` finds in a shard which is led here.
fn led(group: &Group, choose: impl FnOnce(&Shard) -> Vec<Filter>) -> Vec<Filter> {
    if !group.is_leader() {
        return Vec::new();
    }
    let look = |machine: &Machine| machine.as_shard().map(choose).unwrap_or_default();
    group.peek(look)
}

fn to_merge(shard: &Shard) -> Vec<Filter> {
    let running = shard.feeds().filter(|(feed, _)| feed.progress.ended.is_none());
    running.map(|(feed, _)| feed.filter.clone()).collect()
}

fn captured_for(shard: &Shard) -> Vec<Filter> {
    let feeds = shard.keyspace().queues.feeds();
    feeds.map(|(filter, _)| filter.clone()).collect()
}

pub(crate) struct Keeper {
    pub stopping: Arc<AtomicBool>,
    pub context: Arc<MergeContext>,
}

impl Keeper {
    /// Runs until the node stops.
    pub(crate) async fn keep_feeds(self: Arc<Self>) {
        let sweeping = quorate_host::spawn(Arc::clone(&self).sweep_feeds());
        let mut mergers: BTreeMap<(GroupId, u64), JoinHandle<()>> = BTreeMap::new();
        while !self.stopping.load(Ordering::Relaxed) {
            let mut before = std::mem::take(&mut mergers);
            for group in self.context.router.groups() {
                for filter in led(&group, to_merge) {
                    let place = (group.id(), filter.id);
                    let running = before.remove(&place).filter(|task| !task.is_finished());
                    let start = || quorate_host::spawn(merging::run(Arc::clone(&self.context), filter));
                    mergers.insert(place, running.unwrap_or_else(start));
                }
            }
            before.values().for_each(JoinHandle::abort);
            sleep(until_beat(LOOK)).await;
        }
        mergers.values().chain([&sweeping]).for_each(JoinHandle::abort);
    }

    async fn sweep_feeds(self: Arc<Self>) {
        loop {
            sleep(SWEEP).await;
            if let Err(error) = self.sweep_feeds_once().await {
                tracing::debug!("cannot clean up after dropped feeds: {error}");
            }
        }
    }

    async fn sweep_feeds_once(&self) -> Result<()> {
        let MergeContext { router, feeds, .. } = &*self.context;
        let mut queues: BTreeMap<u64, (Filter, Vec<GroupId>)> = BTreeMap::new();
        for group in router.groups() {
            for filter in led(&group, captured_for) {
                let (_, groups) = queues.entry(filter.id).or_insert((filter, Vec::new()));
                groups.push(group.id());
            }
        }
        for (filter, groups) in queues.into_values() {
            let found = feeds.find_feed(&filter).await?;
            if found.is_none_or(|found| found.feed.progress.ended.is_some()) {
                for group in groups {
                    self.context.step_feeds(group, FeedStep::Stop(filter.id)).await?;
                }
            }
        }
        if router.group(HOME).is_some_and(|home| home.is_leader()) {
            feeds.forget_dropped_feeds().await?;
        }
        Ok(())
    }
}
