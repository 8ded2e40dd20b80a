//! Repeats commands that have run outside the log, at the time at which they ran there. The transaction's conditions ensure that they find
//! the same values, so they have the same effect. `effects.rs` decides when that is cheaper than to store the new values.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Command;
use crate::overlay::Overlay;
use quorate_base::{Millis, Reply};

/// Commands to repeat. They cause no keyspace events, since their gateway has collected those. One that has run later than the others, as
/// between `BEGIN` and `COMMIT`, is in a `Redo` of its own among them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Redo {
    /// All keys that the commands use. They have the same slot.
    pub keys: Vec<Bytes>,
    pub time: Millis,
    pub commands: Vec<Command>,
}

impl Redo {
    pub(super) fn run(&self, view: &mut Overlay<'_>) -> Reply {
        for key in &self.keys {
            // The gateway was told that it is absent. By an earlier time, an expired value would be back.
            if !view.contains(key) {
                view.remove(key);
            }
        }
        let now = view.set_now(self.time);
        for command in &self.commands {
            command.perform(view);
        }
        view.set_now(now);
        Reply::ok()
    }
}
