//! What a reply table keeps of the idle sessions that it has forgotten: a fixed amount, however many they are.
//!
//! Whoever asks for the outcome of an id that the table doesn't know must not hear "never executed" if its session was forgotten. An id
//! doesn't tell its age, so a Bloom filter tells whether that can be. It errs only towards "perhaps": for one in a thousand ids after
//! 200,000 sessions, and for one in seven after a million. A caller that knows that its request is recent needn't ask the filter.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::owner::family;
use quorate_base::bounds::{FORGOTTEN_FILTER_WORDS, SESSION_IDLE_MS};
use quorate_base::{Millis, Mutant, SessionId, mutant};

/// Bits that each session sets.
const HASHES: u64 = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forgotten {
    horizon: Millis,
    /// Empty until the first session is forgotten.
    filter: Arc<Vec<u64>>,
}

/// The words of the filter in which a session sets a bit, each with that bit. The owner plays no part: a caller may not know it.
fn bits(session: SessionId, words: usize) -> impl Iterator<Item = (usize, u64)> {
    (0..HASHES).map(move |seed| {
        let hash = xxh3_64_with_seed(&family(session).to_le_bytes(), seed);
        ((hash >> 6) as usize % words, 1 << (hash & 63))
    })
}

impl Forgotten {
    /// Later than the deadlines of all requests of the forgotten sessions, and minutes before the present.
    pub(super) fn horizon(&self) -> Millis {
        self.horizon
    }

    pub(super) fn is_empty(&self) -> bool {
        self.filter.is_empty()
    }

    pub(super) fn may_contain(&self, session: SessionId) -> bool {
        !self.is_empty()
            && !mutant::is(Mutant::ForgottenTakenForNew)
            && bits(session, self.filter.len()).all(|(word, bit)| self.filter[word] & bit != 0)
    }

    /// Adds a session that was last used at `touched`.
    pub(super) fn add(&mut self, session: SessionId, touched: Millis) {
        // A deadline is seconds after its request was sent, and an idle session was last used minutes ago. Halfway between the two, the
        // horizon is clear of both, whatever the gateways' clocks differ by.
        self.horizon = self.horizon.max(touched + SESSION_IDLE_MS.get_u64() / 2);
        let filter = Arc::make_mut(&mut self.filter);
        if filter.is_empty() {
            filter.resize(FORGOTTEN_FILTER_WORDS.get(), 0);
        }
        for (word, bit) in bits(session, filter.len()) {
            filter[word] |= bit;
            FORGOTTEN_FILTER_WORDS.note_if(filter[word] == u64::MAX);
        }
    }

    /// Adds what another shard has forgotten.
    pub(super) fn merge(&mut self, other: &Forgotten) {
        self.horizon = self.horizon.max(other.horizon);
        if self.is_empty() {
            self.filter = Arc::clone(&other.filter);
            return;
        }
        for (word, theirs) in Arc::make_mut(&mut self.filter)
            .iter_mut()
            .zip(other.filter.iter())
        {
            *word |= theirs;
        }
    }

    /// Approximate size in bytes, for limits.
    pub(crate) fn weight(&self) -> usize {
        9 * self.filter.len()
    }
}
