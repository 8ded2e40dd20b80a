//! Finds the streams for which the leader has something to do.

use bytes::Bytes;

use super::{Keyspace, in_order};
use quorate_base::Millis;

impl Keyspace {
    /// The streams with a chore at or before `until`, earliest first.
    pub(crate) fn with_chores(&self, until: Millis) -> impl Iterator<Item = (Millis, Bytes)> {
        let needed = self
            .databases()
            .filter(|(_, database)| !database.chores.is_empty());
        let indexes = needed
            .map(|(number, database)| (number, database.chores.iter().map(|(at, name)| (*at, &name[..]))));
        in_order(indexes, until)
    }
}
