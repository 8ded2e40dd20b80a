//! What streams have only under [`Rules::QUEUES`](crate::Rules::QUEUES). Like [`More`](super::More), it is encoded behind the stream.

use serde::{Deserialize, Serialize};

use super::{Key, Stream};
use quorate_base::Millis;

/// See the module.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queueing {
    /// Group, consumer, and when it last got an entry, unless that was when it was last seen.
    unserved: Vec<(Key, Key, Option<Millis>)>,
}

impl Stream {
    /// What [`Stream`]'s own encoding and [`Stream::more`] leave out; `None` if there is nothing.
    #[must_use]
    pub fn queueing(&self) -> Option<Queueing> {
        let mut all = Queueing::default();
        for (name, group) in self.groups() {
            let named = |(consumer, active): (&Key, _)| (name.clone(), consumer.clone(), active);
            all.unserved.extend(group.unserved().map(named));
        }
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
        Ok(self)
    }
}
