//! When consumers last got an entry, as opposed to when they last asked for one.

use super::{Consumer, Group, Key, consumer_share};
use quorate_base::Millis;

/// When a consumer last got an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Active {
    /// When it was last seen. The only state under rules before [`Rules::QUEUES`](crate::Rules::QUEUES).
    #[default]
    WhenSeen,
    At(Millis),
    Never,
}

impl Active {
    /// Its part of the consumer's digest.
    pub(super) fn seed(self) -> u64 {
        match self {
            Active::WhenSeen => 0,
            Active::At(at) => at.wrapping_add(1).wrapping_mul(0xc2b2_ae3d_27d4_eb4f),
            Active::Never => u64::MAX,
        }
    }
}

impl Consumer {
    /// When it last got an entry; `None` if it never did.
    #[must_use]
    pub fn active(&self) -> Option<Millis> {
        match self.active {
            Active::WhenSeen => Some(self.seen),
            Active::At(at) => Some(at),
            Active::Never => None,
        }
    }
}

impl Group {
    /// Records that a consumer has asked for entries, and creates it if necessary.
    pub(crate) fn note_attempt(&mut self, name: &[u8], now: Millis) {
        let active = self.consumer(name).and_then(Consumer::active);
        self.see(name, now);
        self.set_active(name, active);
    }

    /// Sets when a consumer last got an entry. Returns whether the consumer exists.
    pub(crate) fn set_active(&mut self, name: &[u8], at: Option<Millis>) -> bool {
        let Some(consumer) = self.consumers.get_mut(name) else {
            return false;
        };
        self.digest = self.digest.wrapping_sub(consumer_share(name, consumer));
        consumer.active = match at {
            Some(at) if at == consumer.seen => Active::WhenSeen,
            Some(at) => Active::At(at),
            None => Active::Never,
        };
        self.digest = self.digest.wrapping_add(consumer_share(name, consumer));
        true
    }

    /// The consumers that got nothing when they were last seen, each with [`Consumer::active`].
    pub(crate) fn unserved(&self) -> impl Iterator<Item = (&Key, Option<Millis>)> {
        let unserved = self.consumers().filter(|(_, it)| it.active != Active::WhenSeen);
        unserved.map(|(name, consumer)| (name, consumer.active()))
    }
}
