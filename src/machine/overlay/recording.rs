//! What an overlay records beside its writes: keyspace events, messages, and which keys a command has written.

use bytes::Bytes;

use super::{Base, Lookups, Overlay};
use crate::Command;
use crate::notices::{Before, ChannelMessage, Notice, Publication, Touched};

impl Overlay<'_> {
    /// Starts or stops recording events.
    pub fn record(&mut self, wanted: bool) {
        self.touched = wanted.then(Vec::new);
    }

    #[must_use]
    pub fn records(&self) -> bool {
        self.touched.is_some()
    }

    /// For a command that has set a key: if that has expired at once, it counts as created and deleted for `WATCH`. Adds no event.
    pub(crate) fn note_if_gone(&mut self, key: &Bytes) {
        if self.rules() >= crate::Rules::EXACT_WATCHES && self.before(key) == Before::Absent {
            let touched = self.touched.take();
            self.write(key, None);
            self.touched = touched;
        }
    }

    /// Runs something that causes no events, and whose lookups count neither as hits nor as uses.
    pub(crate) fn unobserved<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let before = (
            self.touched.take(),
            std::mem::replace(&mut self.lookups, Lookups::Ignored),
        );
        let result = self.uncounted(run);
        (self.touched, self.lookups) = before;
        result
    }

    /// Whether the view is from [`Overlay::scratch`].
    pub(crate) fn is_scratch(&self) -> bool {
        matches!(self.base, Base::Scratch(_))
    }

    /// Takes the writes that were recorded since the last call.
    pub(crate) fn take_touched(&mut self) -> Vec<Touched> {
        self.touched.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn say(&mut self, notices: Vec<Notice>) {
        if self.records() {
            self.published.extend(notices.into_iter().map(Publication::Event));
        }
    }

    /// Adds a message, which is published if the writes are committed.
    pub fn publish(&mut self, message: ChannelMessage) {
        self.published.push(Publication::Message(message));
    }

    /// Lets feeds have the messages of a command among direct writes. Those of buffered ones are captured with their commit.
    pub(crate) fn capture_messages(&mut self, command: &Command) {
        if let Base::Direct { keyspace, .. } = &mut self.base {
            keyspace.capture_messages(std::slice::from_ref(command));
        }
    }

    /// Takes the events and messages since the last call.
    pub fn take_published(&mut self) -> Vec<Publication> {
        std::mem::take(&mut self.published)
    }

    /// As [`Overlay::take_published`], for commands that publish only events.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        let event = |publication| match publication {
            Publication::Event(notice) => Some(notice),
            Publication::Message(_) => None,
        };
        self.take_published().into_iter().filter_map(event).collect()
    }

    /// Takes the keys that were written since the last call. Only a view from [`Overlay::scratch`] records them.
    pub(crate) fn take_written(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.written)
    }

    pub(super) fn touch(&mut self, key: &Bytes, before: Before, after: bool) {
        if let Some(touched) = &mut self.touched {
            let key = Bytes::copy_from_slice(key);
            touched.push(Touched { key, before, after });
        }
    }

    /// The current state of a key, for the event of the next write.
    pub(crate) fn before(&self, key: &[u8]) -> Before {
        if let Some(write) = self.writes.keys.get(key) {
            return if write.is_some() {
                Before::There
            } else {
                Before::Absent
            };
        }
        match self.kept(key) {
            None => Before::Absent,
            Some(object) if object.expired(self.now) => Before::Expired,
            Some(_) => Before::There,
        }
    }
}
