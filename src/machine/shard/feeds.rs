//! A shard's part in change feeds: the steps that concern its queues, and the pages that mergers read.

use super::Shard;
use crate::feed::{Feed, FeedStep, Page};
use crate::request::Response;
use crate::values::stream::{self, Stream};

impl Shard {
    pub(super) fn step_feeds(&mut self, step: &FeedStep) -> Response {
        let is_in_time = match step {
            FeedStep::Cut { id, .. } => self.is_still(*id),
            // A late copy of the step would order later transactions wrongly.
            FeedStep::Inherit { id, .. } => {
                let arriving = self.slots.arriving.as_ref();
                arriving.is_some_and(|arriving| arriving.id == *id && arriving.sealed)
            }
            FeedStep::Start(_) | FeedStep::Stop(_) | FeedStep::Trim { .. } => true,
        };
        if !is_in_time {
            return Response::Conflict;
        }
        self.keyspace.queues.step(step, self.head.time);
        Response::Done
    }

    /// Whether all slots are closed under this id, and no transaction changes them any more.
    pub(crate) fn is_still(&self, id: u64) -> bool {
        let closed = self.slots.closed.as_ref();
        closed.is_some_and(|closed| closed.id == id && closed.slots.is_all()) && self.is_drained()
    }

    /// The feeds whose keys are here.
    pub fn feeds(&self) -> impl Iterator<Item = (&Feed, &Stream)> {
        self.keyspace.queues.feeds().filter_map(|(filter, _)| {
            let stream = stream::of(self.keyspace.get(&filter.key)?.value())?;
            Some((stream.feed().filter(|feed| feed.filter.id == filter.id)?, stream))
        })
    }

    /// The records for a feed from a number on.
    #[must_use]
    pub fn captured(&self, feed: u64, from: u64) -> Page {
        Page {
            prepared: self.head.prepared.keys().copied().collect(),
            closed: self.slots.closed.as_ref().map(|closed| closed.id),
            given: self.slots.given,
            ..self.keyspace.queues.page(feed, from)
        }
    }
}
