//! Entries that wait for their time. They have no id yet, and only [`Stream::promote`] makes them visible.

use imbl::OrdMap;

use super::{Id, OVERHEAD_BYTES, Packed, Stream, share};
use crate::values::diff::{Difference, of_maps};
use quorate_base::Millis;

/// By their places: the time at which they are due, and a number among those with this time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Delayed {
    entries: OrdMap<Id, Packed>,
    pub bytes: usize,
    pub digest: u64,
}

fn delayed_share(place: Id, fields: u64) -> u64 {
    // Keeps it apart from the shares of entries.
    const DELAYED: u64 = 0x1656_67b1_9e37_79f9;
    share(place, fields ^ DELAYED)
}

fn weight(fields: &Packed) -> usize {
    fields.bytes() + 2 * OVERHEAD_BYTES
}

impl Delayed {
    pub(super) fn digest_by_walk(&self) -> u64 {
        let shares = self
            .entries
            .iter()
            .map(|(place, fields)| delayed_share(*place, fields.hash_by_bytes()));
        shares.fold(0, u64::wrapping_add)
    }
}

impl Stream {
    /// The delayed entries with their places, in the order in which they will be added.
    pub fn delayed(&self) -> impl ExactSizeIterator<Item = (Id, &Packed)> {
        self.delayed
            .entries
            .iter()
            .map(|(place, fields)| (*place, fields))
    }

    /// When the first delayed entry is due.
    #[must_use]
    pub fn next_due(&self) -> Option<Millis> {
        self.delayed.entries.get_min().map(|(place, _)| place.ms)
    }

    /// Adds a delayed entry, behind all that are due at the same time.
    pub(crate) fn delay(&mut self, due: Millis, fields: Packed) {
        let before = self.delayed.entries.get_prev(&Id {
            ms: due,
            seq: u64::MAX,
        });
        let seq = before
            .filter(|(place, _)| place.ms == due)
            .map_or(0, |(place, _)| place.seq + 1);
        self.delay_at(Id { ms: due, seq }, fields);
    }

    /// Adds a delayed entry at its place; returns `false` if that is taken.
    pub(crate) fn delay_at(&mut self, place: Id, fields: Packed) -> bool {
        let delayed = &mut self.delayed;
        if delayed.entries.contains_key(&place) {
            return false;
        }
        delayed.bytes += weight(&fields);
        delayed.digest = delayed.digest.wrapping_add(delayed_share(place, fields.hash()));
        delayed.entries.insert(place, fields);
        true
    }

    /// Makes the first delayed entry a real one, whose id must be greater than the last. Returns its size; `None` if there is none.
    pub fn promote(&mut self, id: Id) -> Option<usize> {
        let place = self.delayed.entries.get_min()?.0;
        let fields = self.undelay(place)?;
        self.add(id, &fields);
        Some(fields.bytes())
    }

    /// Removes the delayed entry at a place.
    pub(crate) fn undelay(&mut self, place: Id) -> Option<Packed> {
        let delayed = &mut self.delayed;
        let fields = delayed.entries.remove(&place)?;
        delayed.bytes -= weight(&fields);
        delayed.digest = delayed.digest.wrapping_sub(delayed_share(place, fields.hash()));
        Some(fields)
    }

    /// The delayed entries that differ in `after`, by place.
    pub(crate) fn delayed_differences<'a>(
        &'a self,
        after: &'a Stream,
    ) -> impl Iterator<Item = Difference<'a, Id, Packed>> {
        of_maps(&self.delayed.entries, &after.delayed.entries)
    }

    /// Splits the delayed entries into streams of about `bytes` bytes.
    pub(super) fn delayed_pieces(&self, bytes: usize) -> impl Iterator<Item = Stream> {
        let mut rest = self.delayed().peekable();
        std::iter::from_fn(move || {
            rest.peek()?;
            let mut piece = self.bare();
            while piece.delayed.bytes < bytes.max(1)
                && let Some((place, fields)) = rest.next()
            {
                piece.delay_at(place, fields.clone());
            }
            Some(piece)
        })
    }

    pub(super) fn absorb_delayed(
        &mut self,
        entries: impl IntoIterator<Item = (Id, Packed)>,
    ) -> Result<(), &'static str> {
        let is_new = entries
            .into_iter()
            .all(|(place, fields)| self.delay_at(place, fields));
        is_new.then_some(()).ok_or("a delayed entry occurs twice")
    }
}
