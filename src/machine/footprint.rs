//! What a log entry may change, as far as that can be told before it is applied. A replica with a read lease answers a read although it
//! knows of such entries, if the read doesn't depend on them.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::{Batch, Body, Command, Condition, Read, Scope, Shard, Touches};
use quorate_base::{Millis, Mutant, mutant};

/// Hashes of keys. `None`: all keys.
type Keys = Option<SmallVec<u64, 2>>;

/// The keys that an entry may write or lock, and its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Footprint {
    /// Sorted.
    keys: Keys,
    /// Keys that expire by then may be absent on a replica that has applied the entry.
    pub time: Millis,
}

impl Footprint {
    /// That of an entry which may change anything.
    pub const EVERYTHING: Footprint = Footprint { keys: None, time: 0 };

    #[must_use]
    pub fn of(batch: &Batch) -> Footprint {
        let mut keys = batch
            .requests
            .iter()
            .try_fold(SmallVec::new(), |mut all, request| {
                all.extend(changed_by(&request.body)?);
                Some(all)
            });
        if let Some(keys) = &mut keys {
            keys.sort_unstable();
        }
        Footprint {
            keys,
            time: batch.time,
        }
    }
}

fn changed_by(body: &Body) -> Keys {
    let none = Some(SmallVec::new());
    match body {
        Body::Run { commands, .. } => hashes(commands.iter().filter(|command| command.is_write()), &[]),
        Body::Prepare(_) if mutant::is(Mutant::HolderIgnoresPrepares) => none,
        Body::Prepare(prepare) => match &prepare.scope {
            Scope::Keys(keys) => Some(keys.iter().map(|key| xxh3_64(key)).collect()),
            Scope::All => None,
        },
        Body::Evict(keys) => Some(keys.iter().map(|(key, _)| xxh3_64(key)).collect()),
        // A sweep removes only what has expired by the entry's time. The others change only keys that are locked or waited for.
        Body::Sweep
        | Body::Finish(_)
        | Body::Inquire { .. }
        | Body::Forget(_)
        | Body::Withdraw
        | Body::EndSession(_)
        | Body::Digest
        | Body::Used(_)
        | Body::Feeds(_)
        | Body::Room { .. }
        | Body::Full => none,
        Body::Slots(_) if mutant::is(Mutant::LeaseKeptAfterSlotsLeft) => none,
        _ => None,
    }
}

fn hashes<'a>(commands: impl IntoIterator<Item = &'a Command>, conditions: &[Condition]) -> Keys {
    let mut all = SmallVec::new();
    for command in commands {
        let Touches::Keys(keys) = command.touches() else {
            return None;
        };
        all.extend(keys.into_iter().map(|key| xxh3_64(key)));
    }
    for condition in conditions {
        if matches!(condition, Condition::Whole { .. }) {
            return None;
        }
        all.extend(condition.key().map(|key| xxh3_64(key)));
    }
    Some(all)
}

impl Read {
    /// Whether the read is one of clients' keys, their changes, or functions. Only those are answered under a lease.
    #[must_use]
    pub fn is_of_data(&self) -> bool {
        matches!(
            self,
            Read::Run { .. }
                | Read::Pipeline { .. }
                | Read::Values { .. }
                | Read::Functions(_)
                | Read::Captured { .. }
        )
    }

    fn keys(&self) -> Keys {
        match self {
            Read::Run { commands, terms, .. } => hashes(commands, &terms.conditions),
            Read::Pipeline { commands, .. } => hashes(commands, &[]),
            Read::Values { keys, .. } => Some(keys.iter().map(|key| xxh3_64(key)).collect()),
            Read::Functions(_) => Some(SmallVec::new()),
            _ => None,
        }
    }
}

impl Shard {
    /// Whether any of these later entries may change the result of the read. Locks and expiries are left to the read itself.
    pub fn may_change<'a>(&self, read: &Read, entries: impl IntoIterator<Item = &'a Footprint>) -> bool {
        let mut entries = entries.into_iter().peekable();
        if entries.peek().is_none() {
            return false;
        }
        let Some(read) = read.keys() else {
            return true;
        };
        // An entry that unlocks keys lets parked requests run, and those also write keys that aren't locked.
        let is_awaited = self.locks().is_awaited(|key| read.contains(&xxh3_64(key)))
            && !mutant::is(Mutant::HolderIgnoresParked);
        let has_key = |keys: &[u64]| read.iter().any(|key| keys.binary_search(key).is_ok());
        is_awaited || entries.any(|entry| entry.keys.as_deref().is_none_or(has_key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::{Mode, Origin, Request, Terms, Ticket};

    fn entry(body: Body) -> Footprint {
        Footprint::of(&Batch {
            origin: Origin { node: 1, nonce: 0 },
            time: 0,
            seed: 0,
            requests: vec![Request::anonymous(body)],
        })
    }

    fn run(command: &str) -> Footprint {
        entry(Body::Run {
            commands: vec![parsed(command)],
            terms: Terms::default(),
            mode: Mode::Each,
        })
    }

    fn read(command: &str) -> Read {
        Read::Pipeline {
            commands: vec![parsed(command)],
            seed: 0,
            misses: false,
            since: None,
        }
    }

    #[test]
    fn a_read_depends_on_the_entries_that_write_its_keys() {
        let shard = Shard::default();
        for (written, asked, depends) in [
            ("SET a 1", "GET a", true),
            ("SET a 1", "GET b", false),
            ("GET a", "GET a", false),
            ("RENAME a b", "MGET c b", true),
            ("SET a 1", "DBSIZE", true),
            ("FLUSHALL", "GET a", true),
        ] {
            assert_eq!(
                shard.may_change(&read(asked), [&run(written)]),
                depends,
                "{written}; {asked}"
            );
        }
        assert!(!shard.may_change(&read("DBSIZE"), []));
    }

    #[test]
    fn any_entry_may_write_the_keys_of_a_parked_request() {
        let (mut shard, sweep) = (Shard::default(), entry(Body::Sweep));
        assert!(!shard.may_change(&read("GET b"), [&sweep]));
        let scope = Scope::Keys(vec!["a".into(), "b".into()]);
        shard.head.locks.wait(&scope, Ticket { index: 1, at: 0 });
        assert!(shard.may_change(&read("GET b"), [&sweep]));
        assert!(!shard.may_change(&read("GET c"), [&sweep]));
    }
}
