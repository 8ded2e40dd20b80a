//! What only some streams have. It is encoded behind the stream, so that all others are encoded as in the first release.

use serde::{Deserialize, Serialize};

use super::{Key, Producers, ReleasedEntry, Stream};

/// Idempotent producers, and the pending entries without a consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct More {
    producers: Option<Box<Producers>>,
    /// For each group that has any.
    released: Vec<(Key, Vec<ReleasedEntry>)>,
}

impl Stream {
    /// What [`Stream`]'s own encoding leaves out; `None` if there is nothing.
    #[must_use]
    pub fn more(&self) -> Option<More> {
        let groups = self.groups().filter(|(_, group)| group.released_len() > 0);
        let released: Vec<_> = groups
            .map(|(name, group)| (name.clone(), group.released()))
            .collect();
        let producers = self.producers.clone();
        (producers.is_some() || !released.is_empty()).then_some(More { producers, released })
    }

    /// Adds what was encoded behind the stream.
    ///
    /// # Errors
    /// It doesn't fit to this stream.
    pub(crate) fn with_more(mut self, more: More) -> Result<Stream, &'static str> {
        self.producers = more.producers;
        for (name, released) in more.released {
            let restored = self.edit_group(&name, |_, group| group.restore_released(released));
            restored.ok_or("a group with released entries is missing")??;
        }
        Ok(self)
    }
}
