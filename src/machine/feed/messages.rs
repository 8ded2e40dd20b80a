//! Captures the messages of `PUBLISH` and `SPUBLISH` for Redis replicas. They follow the changes of their transaction, as changes whose name
//! is the channel. Other feeds and standbys don't get them.
//!
//! Redis replicas get only what is in the logs. So while their feed exists, gateways commit plain messages too.

use bytes::Bytes;

use super::Change;
use super::change::Audience;
use crate::keyspace::Keyspace;
use crate::{ChannelMessage, Command, Rules};

/// A script's keyspace events are committed among its messages. A replica has its own, by its own settings.
fn is_keyspace_event(message: &ChannelMessage) -> bool {
    let prefixes: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];
    !message.is_sharded && prefixes.iter().any(|prefix| message.channel.starts_with(prefix))
}

impl Change {
    fn of_message(message: &ChannelMessage) -> Change {
        let command = if message.is_sharded { "SPUBLISH" } else { "PUBLISH" };
        // Copied, because slices would keep the whole log entry in memory.
        Change {
            name: Some(Bytes::copy_from_slice(&message.channel)),
            audience: Audience::RedisReplicas,
            ..Change::new(0, command, vec![Bytes::copy_from_slice(&message.text)])
        }
    }

    #[must_use]
    pub fn is_message(&self) -> bool {
        matches!(&*self.command, "PUBLISH" | "SPUBLISH")
    }
}

impl Keyspace {
    /// The messages of these commands, if a feed gets them.
    pub(crate) fn messages_in(&self, commands: &[Command]) -> Vec<Change> {
        let is_wanted = self.rules >= Rules::REPLICATED_MESSAGES
            && self.queues.feeds().any(|(filter, _)| filter.is_for_redis());
        if !is_wanted {
            return Vec::new();
        }
        let messages = commands.iter().flat_map(|command| match command {
            Command::Publish { messages, .. } => &messages[..],
            _ => &[],
        });
        let messages = messages.filter(|message| !is_keyspace_event(message));
        messages.map(Change::of_message).collect()
    }

    /// Adds the messages of these commands to the current transaction.
    pub(crate) fn capture_messages(&mut self, commands: &[Command]) {
        let messages = self.messages_in(commands);
        self.open.messages.extend(messages);
    }
}
