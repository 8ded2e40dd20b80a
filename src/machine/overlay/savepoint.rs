//! Takes back a part of an overlay's buffered writes.

use super::Overlay;
use crate::Writes;

/// The buffer of an overlay between two commands.
#[derive(Debug)]
pub struct Savepoint {
    writes: Writes,
    published: usize,
}

impl Overlay<'_> {
    /// `None` if that would copy buffered writes, unless [`Overlay::keeps_savepoints`] is set. Not for direct writes.
    #[must_use]
    pub fn savepoint(&self) -> Option<Savepoint> {
        (self.keeps_savepoints || self.writes.is_empty()).then(|| Savepoint {
            writes: self.writes.clone(),
            published: self.published.len(),
        })
    }

    /// Drops the writes, events and messages since the savepoint.
    pub fn roll_back(&mut self, savepoint: Savepoint) {
        self.writes = savepoint.writes;
        self.in_scan_order.take();
        self.published.truncate(savepoint.published);
    }
}
