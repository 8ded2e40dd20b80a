//! What streams have only under [`Rules::QUEUES`](crate::Rules::QUEUES). Like [`More`](super::More), it is encoded behind the stream.

use serde::{Deserialize, Serialize};

use super::delayed::Delayed;
use super::{DeadLetters, Group, Id, Key, Packed, Stream};
use quorate_base::Millis;

/// While a stream has a group of this name, leaders do no chores for it, because an import copies their effects from another cluster. As a
/// group, the hold stays with the value wherever that goes. Dumps for Redis, backups and feeds leave it out.
pub const HELD: &[u8] = b"\0quorate:held";

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queueing {
    /// Group, consumer, and when it last got an entry, unless that was when it was last seen.
    unserved: Vec<(Key, Key, Option<Millis>)>,
    /// For each group that has any.
    dead_letters: Vec<(Key, DeadLetters)>,
    delayed: Vec<(Id, Packed)>,
}

impl Stream {
    /// What [`Stream`]'s own encoding and [`Stream::more`] leave out; `None` if there is nothing.
    #[must_use]
    pub fn queueing(&self) -> Option<Queueing> {
        let mut all = Queueing::default();
        for (name, group) in self.groups() {
            let named = |(consumer, active): (&Key, _)| (name.clone(), consumer.clone(), active);
            all.unserved.extend(group.unserved().map(named));
            all.dead_letters
                .extend(group.dead_letters.clone().map(|it| (name.clone(), it)));
        }
        all.delayed
            .extend(self.delayed().map(|(place, fields)| (place, fields.clone())));
        (all != Queueing::default()).then_some(all)
    }

    /// Adds what [`Stream::queueing`] has returned.
    ///
    /// # Errors
    /// It doesn't fit to this stream.
    pub(crate) fn with_queueing(mut self, queueing: Queueing) -> Result<Stream, &'static str> {
        for (name, consumer, active) in queueing.unserved {
            if self.edit_group(&name, |_, group| group.set_active(&consumer, active)) != Some(true) {
                return Err("a consumer with a time of activity is missing");
            }
        }
        for (name, dead_letters) in queueing.dead_letters {
            let set = self.edit_group(&name, |_, group| group.dead_letters = Some(dead_letters));
            set.ok_or("a group with dead letters is missing")?;
        }
        self.absorb_delayed(queueing.delayed)?;
        Ok(self)
    }

    /// Removes the delayed entries and the settings for dead letters.
    pub(crate) fn drop_queue(&mut self) {
        self.delayed = Delayed::default();
        let names: Vec<Key> = self.groups().map(|(name, _)| name.clone()).collect();
        for name in names {
            self.edit_group(&name, |_, group| group.dead_letters = None);
        }
    }

    /// See [`HELD`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.group(HELD).is_some()
    }

    /// Returns false if it was held already.
    pub(crate) fn hold(&mut self) -> bool {
        self.add_group(HELD, Group::new(Id::MAX, None))
    }

    /// From when on the leader has something to do for this stream: see `shard/chores.rs`.
    pub(crate) fn next_chore(&self) -> Option<Millis> {
        let next = if self.groups_with_dead > 0 {
            Some(0)
        } else {
            self.next_due()
        };
        next.filter(|_| !self.is_held())
    }
}
