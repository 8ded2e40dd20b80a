//! Remembers on which channels the last log entries of other nodes have published. If their leader fails, nobody knows whether it has
//! delivered those messages, so the next leader has their subscribers disconnected (`cluster/data_plane/pubsub/gaps.rs`).

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ChannelMessage;
use quorate_base::Millis;
use quorate_base::bounds::NOTED_CHANNELS_MAX;
use quorate_base::limits::NOTED_CHANNEL_BYTES_MAX;

/// A channel is remembered for at least this long after its entry. By then a leader has delivered the message, or told of its failure.
const WINDOW: Millis = 3000;

/// What may not have been delivered.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unsure {
    pub channels: BTreeSet<Bytes>,
    /// Those of `SPUBLISH`.
    pub shard_channels: BTreeSet<Bytes>,
    /// There may have been keyspace events. Followers don't compute them, so their channels are not known.
    pub has_events: bool,
    /// There were more or longer channels than are remembered.
    pub is_all: bool,
}

/// The present window of the log, and the one before.
#[derive(Debug, Clone, Default)]
pub(super) struct Recent {
    newer: Unsure,
    older: Unsure,
    since: Millis,
}

impl Recent {
    /// To be called before each entry of another node.
    pub(super) fn begin_entry(&mut self, time: Millis, has_events: bool) {
        if time >= self.since + WINDOW {
            self.older = std::mem::take(&mut self.newer);
            self.since = time;
        }
        self.newer.has_events |= has_events;
    }

    pub(super) fn add(&mut self, message: &ChannelMessage) {
        let channels = if message.is_sharded {
            &mut self.newer.shard_channels
        } else {
            &mut self.newer.channels
        };
        if channels.contains(&message.channel) {
            return;
        }
        if NOTED_CHANNELS_MAX.is_reached(channels.len()) || message.channel.len() > NOTED_CHANNEL_BYTES_MAX {
            self.newer.is_all = true;
            return;
        }
        // A slice would keep the whole log entry in memory.
        channels.insert(Bytes::copy_from_slice(&message.channel));
    }

    pub(super) fn take(&mut self) -> [Unsure; 2] {
        [std::mem::take(&mut self.older), std::mem::take(&mut self.newer)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_forgotten_only_when_the_log_has_gone_on_for_a_whole_window() {
        let mut recent = Recent::default();
        for (time, channel) in [(WINDOW, "a"), (2 * WINDOW, "b"), (1000 * WINDOW, "c")] {
            recent.begin_entry(time, false);
            recent.add(&ChannelMessage::new(channel, ""));
        }
        let channels = recent.take().into_iter().flat_map(|unsure| unsure.channels);
        assert_eq!(channels.collect::<Vec<_>>(), ["b", "c"]);
    }

    #[test]
    fn beyond_the_limit_all_channels_count() {
        let mut recent = Recent::default();
        for n in 0..=NOTED_CHANNELS_MAX.get() {
            assert!(!recent.newer.is_all);
            recent.add(&ChannelMessage::new(n.to_string(), ""));
        }
        assert!(recent.newer.is_all && recent.newer.channels.len() == NOTED_CHANNELS_MAX.get());
    }
}
