//! Lets one command of a gateway's transaction run at another node, with the result that it would have had on the transaction's overlay.
//!
//! ```text
//!  gateway: overlay ─▶ Circumstances, values of the command's keys ─▶ other node: a new overlay, run
//!           overlay ◀─ adopt ◀─ Aftermath, values that were written ◀─┘
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Overlay;
use super::room::Room;
use crate::keyspace::{Keyspace, Value};
use crate::{ChannelMessage, Command, KeyContent, Publication, Rules, Touches};
use quorate_base::{Events, Millis};

/// All that a command's result depends on, apart from the values of its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Circumstances {
    pub now: Millis,
    seed: u64,
    rules: Rules,
    in_script: bool,
    records_events: bool,
    pub room: Room,
}

/// All that a command has done to an overlay, apart from its writes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Aftermath {
    seed: u64,
    /// Its keyspace events.
    messages: Vec<ChannelMessage>,
    claimed: u64,
    is_out_of_room: bool,
    deferred: Option<u64>,
}

impl Circumstances {
    /// An overlay in these circumstances. The caller adds the values by [`Overlay::hold`].
    pub fn overlay(self, keyspace: &mut Keyspace) -> Overlay<'_> {
        keyspace.rules = self.rules;
        let mut view = Overlay::scratch(keyspace, self.now, self.seed);
        view.record(self.records_events);
        (view.in_script, view.room) = (self.in_script, self.room);
        view
    }
}

impl Overlay<'_> {
    /// Those of the next command.
    #[must_use]
    pub fn circumstances(&self) -> Circumstances {
        Circumstances {
            now: self.now,
            seed: self.seed,
            rules: self.rules(),
            in_script: self.in_script,
            records_events: self.records(),
            room: self.room_left(),
        }
    }

    /// Whether one of the command's values is at another node.
    #[must_use]
    pub fn has_remote_value(&self, command: &Command) -> bool {
        let is_remote = |key: &&Bytes| self.get(key).is_some_and(|(value, _)| value.remote().is_some());
        matches!(command.touches(), Touches::Keys(keys) if keys.iter().any(is_remote))
    }

    /// Ends an overlay from [`Circumstances::overlay`]. `events` are those to publish.
    #[must_use]
    pub fn into_aftermath(mut self, events: Events) -> (Aftermath, Vec<(Bytes, KeyContent)>) {
        let aftermath = Aftermath {
            seed: self.seed,
            messages: Publication::messages(self.take_published(), events),
            claimed: self.claimed(),
            is_out_of_room: self.is_out_of_room(),
            deferred: self.deferred(),
        };
        (aftermath, self.writes.keys.into_iter().collect())
    }

    /// Goes on as if the command had run here.
    pub fn adopt(&mut self, aftermath: Aftermath, written: Vec<(Bytes, KeyContent)>) {
        self.seed = aftermath.seed;
        self.add_claims(aftermath.claimed, aftermath.is_out_of_room, aftermath.deferred);
        // The events of these writes are among the messages.
        self.unobserved(|view| {
            for (key, content) in written {
                view.write(&key, content);
            }
        });
        for message in aftermath.messages {
            self.publish(message);
        }
    }

    /// Puts a value in the place of the [`Value::Remote`] that has stood for it. That is no write.
    pub fn resolve(&mut self, key: &[u8], value: Value) {
        if let Some(Some((written, _))) = self.writes.keys.get_mut(key) {
            *written = value;
        } else if let Some(expires) = self.kept(key).map(crate::keyspace::Stored::expires) {
            self.hold(key, Some((value, expires)));
        }
    }
}
