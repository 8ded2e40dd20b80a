//! Tells the wait queues of blocking commands (`cluster/blocking/blocked_clients.rs`) whether a key has something for them.

use super::Shard;
use crate::commands::Need;
use crate::keyspace::{Object, Value};
use quorate_base::Millis;

impl Shard {
    /// How many blocking commands with this need could now run on the key one after another.
    #[must_use]
    pub fn serves(&self, key: &[u8], need: &Need, now: Millis) -> usize {
        need.served_by(self.live(key, now), now.max(self.head.time))
    }

    /// Whether a command with this need doesn't wait: the key has a value of the wrong type, or is a lock that its owner holds already.
    #[must_use]
    pub fn refuses(&self, key: &[u8], need: &Need, now: Millis) -> bool {
        self.live(key, now).is_some_and(|value| !need.suits(value))
    }

    fn live(&self, key: &[u8], now: Millis) -> Option<&Value> {
        let found = self.keyspace.get(key);
        let found = found.filter(|object| !object.expired(now.max(self.head.time)));
        found.map(Object::value)
    }
}
