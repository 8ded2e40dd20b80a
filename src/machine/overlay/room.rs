//! Limits the memory of commands whose results are far larger than their arguments, such as `BITOP` and `SUNIONSTORE`. The leader can't
//! tell that from the request, so each of them claims its result before it writes anything. Claims decide replies: they depend only on
//! replicated state, and a change of their sizes needs new [`Rules`](crate::Rules).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Overlay;
use crate::shard::eviction::out_of_memory;
use crate::values::{Kind, ValueRef};
use quorate_base::{Mutant, Reply, mutant};

/// A claim of this size is remembered with its key.
const LARGE_BYTES: u64 = 64 << 10;

/// The bytes that commands may add.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// By `maxmemory`. As in Redis, the command that exceeds it still runs, and the next one doesn't.
    pub soft: u64,
    /// By the memory of the machine or container. No command exceeds it.
    pub hard: u64,
    /// What `hard` can be for a later try, when no other request shares it and keys have been evicted.
    pub later: u64,
}

impl Room {
    pub const UNLIMITED: Room = Room {
        soft: u64::MAX,
        hard: u64::MAX,
        later: u64::MAX,
    };

    /// Whether independent commands should wait for a new look at the memory, after others have taken so much.
    fn is_used_up_by(self, taken: u64) -> bool {
        taken > self.soft.min(self.hard / 2)
    }

    /// The room for the next request, after others have taken so much. `None`: it should wait for a new look at the memory.
    #[must_use]
    pub fn after(self, taken: u64) -> Option<Room> {
        (!self.is_used_up_by(taken)).then(|| Room {
            soft: self.soft - taken,
            hard: self.hard - taken,
            ..self
        })
    }
}

/// The claims in one view.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// At least what the commands have added.
    bytes: Cell<u64>,
    large: RefCell<BTreeMap<Bytes, u64>>,
    was_refused: Cell<bool>,
    /// See [`Overlay::deferred`].
    deferred: Cell<Option<u64>>,
}

/// What an element takes beside its bytes: its allocation and its places in trees.
fn overhead(kind: Option<Kind>) -> usize {
    match kind {
        None | Some(Kind::Stream | Kind::Json) => 0,
        Some(Kind::List) => 40,
        Some(Kind::Set) => 64,
        Some(Kind::Hash | Kind::Zset) => 112,
    }
}

/// The claim for a copy of a value.
pub(crate) fn size_of_copy(value: ValueRef<'_>) -> usize {
    value.weight()
        + value
            .large()
            .map_or(0, |large| large.len() * overhead(value.kind()))
}

/// The claim for a collection whose elements have these lengths.
pub(crate) fn size_of_new(kind: Kind, lengths: impl Iterator<Item = usize>) -> usize {
    lengths.map(|len| len + overhead(Some(kind))).sum()
}

impl Overlay<'_> {
    /// Claims memory for a key's next value.
    ///
    /// # Errors
    /// `OOM`. The command must have no effect.
    pub(crate) fn claim(&self, key: &Bytes, bytes: usize) -> Result<(), Reply> {
        if self.room == Room::UNLIMITED {
            return Ok(());
        }
        self.check_room(bytes)?;
        let bytes = bytes as u64;
        self.claims.bytes.update(|claimed| claimed + bytes);
        if bytes >= LARGE_BYTES {
            self.claims.large.borrow_mut().insert(key.clone(), bytes);
        }
        Ok(())
    }

    /// Fails as [`Overlay::claim`] would, for a command whose result is still growing.
    pub(crate) fn check_room(&self, bytes: usize) -> Result<(), Reply> {
        let (claims, bytes) = (&self.claims, bytes as u64);
        if bytes == 0 || mutant::is(Mutant::ClaimsAlwaysGranted) {
            return Ok(());
        }
        let fits =
            |(net, held): (u64, u64)| net <= self.room.soft && held.saturating_add(bytes) <= self.room.hard;
        let mut added = (claims.bytes.get(), claims.bytes.get());
        // A transaction may have replaced or deleted its earlier results.
        if !fits(added) && self.entry().is_none() {
            added = self.buffered();
        }
        if !fits(added) {
            claims.was_refused.set(true);
            // Direct writes are of independent commands, and those before this one aren't repeated.
            let needed = bytes.saturating_add(if self.entry().is_some() { 0 } else { added.1 });
            if added.0 <= self.room.soft && needed <= self.room.later {
                claims.deferred.set(Some(needed));
            }
            return Err(out_of_memory());
        }
        claims.bytes.set(added.1);
        Ok(())
    }

    /// The room in which a new overlay grants the next claim only if this one would.
    pub(super) fn room_left(&self) -> Room {
        let claimed = self.claimed();
        let (net, held) = match self.room {
            Room::UNLIMITED => return self.room,
            room if room.is_used_up_by(claimed) => self.buffered(),
            _ => (claimed, claimed),
        };
        let left = |bytes: u64| {
            if net > self.room.soft {
                0
            } else {
                bytes.saturating_sub(held)
            }
        };
        Room {
            soft: self.room.soft.saturating_sub(net),
            hard: left(self.room.hard),
            later: left(self.room.later),
        }
    }

    /// Adds the claims of a command that has run on another overlay.
    pub(super) fn add_claims(&self, bytes: u64, was_refused: bool, deferred: Option<u64>) {
        self.claims.bytes.update(|claimed| claimed + bytes);
        self.claims.was_refused.update(|before| before || was_refused);
        self.claims.deferred.update(|before| deferred.or(before));
    }

    /// What the buffered writes will add, and what they take until then, while the old values still exist.
    fn buffered(&self) -> (u64, u64) {
        let (large, mut sums) = (self.claims.large.borrow(), (0, 0));
        for (key, grown) in self.writes.growths(self.base()) {
            sums = (
                sums.0 + grown,
                sums.1 + large.get(key).map_or(grown, |claimed| grown.max(*claimed)),
            );
        }
        sums
    }

    /// The bytes that a later try needs at least, if a claim was refused that may be granted then.
    #[must_use]
    pub fn deferred(&self) -> Option<u64> {
        self.claims.deferred.get()
    }

    /// At least what the commands that claim have added.
    #[must_use]
    pub fn claimed(&self) -> u64 {
        self.claims.bytes.get()
    }

    /// Whether a pipeline should end here, and its further commands come again.
    #[must_use]
    pub fn has_used_up_room(&self) -> bool {
        self.room.is_used_up_by(self.claimed())
    }

    /// Whether a claim was refused. Redis never stops a transaction or a script halfway for that, so its writes must be dropped.
    #[must_use]
    pub fn is_out_of_room(&self) -> bool {
        self.claims.was_refused.get()
    }
}
