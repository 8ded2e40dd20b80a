//! Remembers the transactions that have just lost at this node, so that a retry is recognized even on a new connection. No result depends
//! on it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::turns::Hashes;
use quorate_base::bounds::CONTENDED_KEYS_MAX;
use quorate_base::{Mutant, mutant};
use quorate_machine::Condition;
use quorate_machine::key_table::KeyTable;

/// A retry comes within this time.
const REMEMBERED: Duration = Duration::from_secs(3);
/// The keys of interactive transactions that take as much room as one entry of another kind.
const KEYS_PER_ENTRY: usize = 16;

#[derive(Default)]
pub(crate) struct Losers(Mutex<State>);

#[derive(Default)]
struct State {
    /// By the hash of a transaction's keys.
    streaks: KeyTable<u64, Streak>,
    /// All keys of an interactive transaction, by the first disputed one that it has read.
    keys: KeyTable<u64, Hashes>,
    /// Entries that were added since both were cleared.
    added: usize,
}

struct Streak {
    losses: u8,
    /// The hash of the versions with which it has lost last.
    versions: u64,
    until: Instant,
}

fn hash_of(parts: impl Iterator<Item = impl Hash>) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.for_each(|part| part.hash(&mut hasher));
    hasher.finish()
}

fn name_of(conditions: &[Condition]) -> u64 {
    hash_of(conditions.iter().map(Condition::key))
}

impl State {
    fn make_room(&mut self, entries: usize) {
        self.added += entries;
        if CONTENDED_KEYS_MAX.is_exceeded(self.added) {
            *self = State {
                added: entries,
                ..State::default()
            };
        }
    }
}

impl Losers {
    /// Counts a loss. Returns how often transactions on the same keys have lost in a row.
    pub(super) fn note_loss(&self, conditions: &[Condition]) -> u8 {
        let (name, versions) = (
            name_of(conditions),
            hash_of(conditions.iter().map(Condition::seen)),
        );
        let (mut state, now) = (self.0.lock(), Instant::now());
        let losses = match state.streaks.remove(&name) {
            _ if mutant::is(Mutant::NewConnectionsForgotten) => 0,
            // One write makes all who watch its key lose. That is one loss of each, and no streak.
            Some(last) if last.until > now => last.losses.saturating_add(u8::from(last.versions != versions)),
            _ => {
                state.make_room(1);
                1
            }
        };
        let until = now + REMEMBERED;
        state.streaks.insert(
            name,
            Streak {
                losses,
                versions,
                until,
            },
        );
        losses
    }

    pub(super) fn note_win(&self, conditions: &[Condition]) {
        let mut state = self.0.lock();
        if !state.streaks.is_empty() {
            state.streaks.remove(&name_of(conditions));
        }
    }

    /// Keeps the keys of an interactive transaction for its retry, which will begin with the same `first` disputed one.
    pub(super) fn keep_keys(&self, first: u64, keys: Hashes) {
        let mut state = self.0.lock();
        state.make_room(keys.len().div_ceil(KEYS_PER_ENTRY));
        state.keys.insert(first, keys);
    }

    pub(super) fn take_keys(&self, first: u64) -> Hashes {
        self.0.lock().keys.remove(&first).unwrap_or_default()
    }
}
