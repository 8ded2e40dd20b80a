//! A stream that is a change feed (`machine/feed/`).

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Id, Stream};
use crate::feed::Feed;

impl Stream {
    #[must_use]
    pub fn feed(&self) -> Option<&Feed> {
        self.feed.as_deref()
    }

    pub(crate) fn set_feed(&mut self, feed: Option<Feed>) {
        self.feed = feed.map(Box::new);
    }

    /// The oldest entry that one of the groups has not got, or not acknowledged. Of those that a feed has dropped, it is the last.
    #[must_use]
    pub fn oldest_unprocessed(&self) -> Option<Id> {
        let of_groups = self.groups().filter_map(|(_, group)| {
            let lost = self
                .feed()
                .map(|feed| feed.trimmed)
                .filter(|trimmed| group.delivered < *trimmed);
            let undelivered = || lost.or_else(|| self.after(group.delivered).next().map(|(id, _)| id));
            group.pending_ends().map(|(first, _)| first).or_else(undelivered)
        });
        of_groups.min()
    }

    /// The weight of the entries.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.bytes
    }

    /// 0 for an ordinary stream. All else that a feed has is logged together with its step.
    pub(super) fn feed_digest(&self) -> u64 {
        let digest = |feed: &Feed| xxh3_64_with_seed(&feed.progress.step.to_le_bytes(), feed.filter.id);
        self.feed().map_or(0, digest)
    }
}
