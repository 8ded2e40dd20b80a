//! Remembers the transactions that have just lost at this node, so that a retry is recognized even on a new connection. No result depends
//! on it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::turns::{Hashes, Turn};
use super::watching::TimedTurn;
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
    /// By the hash of a transaction's keys, or for an interactive one by the first disputed key that it has read.
    by_name: KeyTable<u64, Loser>,
    /// Entries that were added since the table was cleared.
    added: usize,
}

enum Loser {
    /// Its losses in a row, the hash of the versions with which it has lost last, and when.
    Streak(u8, u64, Instant),
    /// All keys of an interactive transaction.
    Keys(Hashes),
    /// The turn in which its comparison has failed, and when.
    Turn(TimedTurn, Instant),
}

fn hash_of(parts: impl Iterator<Item = impl Hash>) -> u64 {
    let mut hasher = DefaultHasher::new();
    parts.for_each(|part| part.hash(&mut hasher));
    hasher.finish()
}

fn name_of(conditions: &[Condition]) -> u64 {
    hash_of(conditions.iter().map(Condition::key))
}

impl Losers {
    fn keep(&self, name: u64, loser: Loser, entries: usize) {
        let mut state = self.0.lock();
        if CONTENDED_KEYS_MAX.is_exceeded(state.added + entries) {
            *state = State::default();
        }
        state.added += entries;
        state.by_name.insert(name, loser);
    }

    fn take(&self, name: u64) -> Option<Loser> {
        self.0.lock().by_name.remove(&name)
    }

    /// Counts a loss. Returns how often transactions on the same keys have lost in a row.
    pub(super) fn note_loss(&self, conditions: &[Condition]) -> u8 {
        let versions = hash_of(conditions.iter().map(Condition::seen));
        let (losses, is_new) = match self.take(name_of(conditions)) {
            _ if mutant::is(Mutant::NewConnectionsForgotten) => return 0,
            // One write makes all who watch its key lose. That is one loss of each, and no streak.
            Some(Loser::Streak(losses, last, at)) if at.elapsed() < REMEMBERED => {
                (losses.saturating_add((last != versions).into()), false)
            }
            _ => (1, true),
        };
        self.keep(
            name_of(conditions),
            Loser::Streak(losses, versions, Instant::now()),
            is_new.into(),
        );
        losses
    }

    pub(super) fn note_win(&self, conditions: &[Condition]) {
        self.take(name_of(conditions));
    }

    /// Keeps the keys of an interactive transaction for its retry, which will begin with the same `first` disputed one.
    pub(super) fn keep_keys(&self, first: u64, keys: Hashes) {
        let entries = keys.len().div_ceil(KEYS_PER_ENTRY);
        self.keep(first, Loser::Keys(keys), entries);
    }

    pub(super) fn take_keys(&self, first: u64) -> Hashes {
        match self.take(first) {
            Some(Loser::Keys(keys)) => keys,
            _ => Hashes::new(),
        }
    }

    /// Offers a turn on these keys to the retry of the `EXEC` that has had it.
    pub(super) fn offer_turn(&self, keys: &Hashes, turn: TimedTurn) {
        self.keep(hash_of(keys.iter()), Loser::Turn(turn, Instant::now()), 1);
    }

    /// The turn for a connection that was `opened` then. An older one isn't the retry: it is mostly the last winner, who would win again.
    pub(super) fn take_turn(&self, keys: &Hashes, opened: Instant) -> Option<Turn> {
        match self.0.lock().by_name.get(&hash_of(keys.iter()))? {
            Loser::Turn(turn, lost) if *lost <= opened && !mutant::is(Mutant::TurnsEndWithConnections) => {
                turn.clone().take()
            }
            _ => None,
        }
    }
}
