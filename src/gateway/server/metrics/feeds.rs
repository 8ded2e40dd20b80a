//! Metrics of change feeds. A node reports on the shards that it leads.

use std::collections::BTreeMap;

use quorate_base::Millis;
use quorate_base::database::{name_of, split};
use quorate_base::prometheus::{Page, labels};
use quorate_cluster::Node;
use quorate_machine::Shard;

/// What the shards here know of one feed.
#[derive(Default)]
struct Figures {
    /// The age of the oldest change that waits for the merger.
    lag_ms: Millis,
    /// Of the feed's own key: how far its slowest group is behind, and whether it has ended.
    own: Option<(Millis, bool)>,
}

fn add(shard: &Shard, now: Millis, all: &mut BTreeMap<bytes::Bytes, Figures>) {
    let queues = &shard.keyspace().queues;
    for (filter, _) in queues.feeds() {
        let age = queues
            .backlog(filter.id)
            .map_or(0, |(time, _)| now.saturating_sub(time));
        let figures = all.entry(filter.key.clone()).or_default();
        figures.lag_ms = figures.lag_ms.max(age);
    }
    for (feed, stream) in shard.feeds() {
        let behind = stream
            .oldest_unprocessed()
            .map_or(0, |id| now.saturating_sub(id.ms));
        all.entry(feed.filter.key.clone()).or_default().own = Some((behind, feed.progress.ended.is_some()));
    }
}

pub(super) fn write(page: &mut Page, node: &Node) {
    let mut all = BTreeMap::new();
    for group in node.local_groups().iter().filter(|group| group.is_leader()) {
        let now = group.now();
        group.peek(|machine| machine.as_shard().map(|shard| add(shard, now, &mut all)));
    }
    let feeds = || {
        all.iter().map(|(key, figures)| {
            let (database, name) = (split(key).0.to_string(), name_of(key));
            (
                labels(&[("feed", &String::from_utf8_lossy(&name)), ("db", &database)]),
                figures,
            )
        })
    };
    let seconds = |ms| std::time::Duration::from_millis(ms).as_secs_f64();
    page.gauges(
        "quorate_feed_lag_seconds",
        "Age of the oldest change that a shard led here still keeps for the feed",
        feeds().map(|(feed, figures)| (feed, seconds(figures.lag_ms))),
    );
    page.gauges(
        "quorate_feed_consumer_lag_seconds",
        "Age of the oldest entry that a consumer group of the feed has not acknowledged",
        feeds().filter_map(|(feed, figures)| Some((feed, seconds(figures.own?.0)))),
    );
    page.gauges(
        "quorate_feed_ended",
        "1 if the feed gets no more changes",
        feeds().filter_map(|(feed, figures)| Some((feed, u8::from(figures.own?.1)))),
    );
}
