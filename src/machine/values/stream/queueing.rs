//! What streams have only under [`Rules::QUEUES`](crate::Rules::QUEUES). Like [`More`](super::More), it is encoded behind the stream.

use serde::{Deserialize, Serialize};

use super::delayed::Delayed;
use super::{DeadLetters, Id, Key, Packed, Stream};
use quorate_base::Millis;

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

    /// From when on the leader has something to do for this stream: see `shard/chores.rs`.
    pub(crate) fn next_chore(&self) -> Option<Millis> {
        if self.groups_with_dead > 0 {
            return Some(0);
        }
        self.next_due()
    }
}
