//! Predicts that a key which a script finds is absent, so that the script needn't wait for another node. Most such keys are: the hash of a
//! new job, its lock, its dependencies.
//!
//! A batch checks all its guesses in one round trip after its run, and runs again if one was wrong. No result depends on them, since its
//! commit has the condition that each of these keys is absent.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use parking_lot::Mutex;

use super::fetcher::ByKey;
use quorate_base::bounds::SCRIPT_PROFILES_MAX;
use quorate_host::is_simulated;
use quorate_machine::key_table::KeyTable;
use quorate_machine::{Command, Condition};

/// A command's name, and the words of its key that have no digits. `HSET job:17` and `HSET job:18` have the same one.
pub(crate) type Pattern = u64;
/// A key that was taken for absent.
pub(crate) type Guess = (Bytes, Pattern);

fn pattern_of(command: &Command, key: &[u8]) -> Pattern {
    let mut hasher = DefaultHasher::new();
    command.plain().spec().map(|spec| spec.name).hash(&mut hasher);
    for word in key.split(|byte| !byte.is_ascii_alphanumeric()) {
        (!word.iter().any(u8::is_ascii_digit))
            .then_some(word)
            .hash(&mut hasher);
    }
    hasher.finish()
}

/// For each pattern, how many of its keys in a row were absent.
#[derive(Default)]
pub(crate) struct Absences(Mutex<KeyTable<Pattern, u8>>);

impl Absences {
    /// A wrong guess costs a whole batch, so it takes a long streak. A simulation is too short for that.
    fn is_likely(&self, pattern: Pattern) -> bool {
        let least = if is_simulated() { 1 } else { u8::MAX };
        self.0.lock().get(&pattern).is_some_and(|streak| *streak >= least)
    }

    /// Adds a command's keys to `ready` as absent, if that is likely for all of them. Returns whether it has.
    pub(super) fn guess(
        &self,
        command: &Command,
        keys: &[Bytes],
        guesses: &mut Vec<Guess>,
        ready: &mut ByKey,
    ) -> bool {
        if !keys.iter().all(|key| self.is_likely(pattern_of(command, key))) {
            return false;
        }
        for key in keys {
            guesses.push((key.clone(), pattern_of(command, key)));
            let absent = Condition::Key {
                key: key.clone(),
                version: 0,
            };
            ready.insert(key.clone(), (None, absent));
        }
        true
    }

    /// Notes which of a command's keys are absent in `ready`.
    pub(super) fn learn(&self, command: &Command, keys: &[Bytes], ready: &ByKey) {
        for key in keys {
            let is_absent = ready.get(key).is_some_and(|(held, _)| held.is_none());
            self.note(pattern_of(command, key), is_absent);
        }
    }

    pub(super) fn note(&self, pattern: Pattern, is_absent: bool) {
        let mut streaks = self.0.lock();
        if !is_absent {
            streaks.remove(&pattern);
            return;
        }
        if !streaks.contains_key(&pattern) && SCRIPT_PROFILES_MAX.is_reached(streaks.len()) {
            streaks.clear();
        }
        let streak = streaks.entry(pattern).or_default();
        *streak = streak.saturating_add(1);
    }
}
