//! Knows which keys of a database may be evicted, and how much memory they take.
//!
//! Writes keep the count up to date. After a change of the settings, the keys are counted again in short steps. Where few keys are
//! evictable, a walk would take long to find one, so they also get an index.
//!
//! None of this is replicated, and no key's safety depends on it: sampling checks each key against the current settings.

use bytes::Bytes;

use super::database::Part;
use super::slots::place_of;
use super::{Database, Garbage, Key, Keyspace, Stored, ValueRef};
use crate::feed::Feed;
use quorate_base::database::{LEDGERS, split};
use quorate_base::memory::Policy;
use quorate_base::mutant::{self, Mutant};
use quorate_base::protection::{IMPORT_MARK, Protection, is_reserved};
use quorate_base::slot::{SLOTS, slot_of_name};

/// There is an index once fewer than one key in this many is evictable, and until twice as many are.
pub(super) const INDEXED_BELOW: usize = 16;

/// Names by their [place](place_of), so that neighbours are a random sample.
pub(super) type Index = imbl::OrdSet<(u64, Key)>;
/// A slot, and a place in it.
type Cursor = (u16, u64);

/// The settings that say which keys may be evicted.
#[derive(Debug, Clone)]
pub struct Eviction {
    pub(super) policy: Policy,
    protected_databases: Vec<u16>,
    pub(super) filter: Filter,
}

impl Eviction {
    #[must_use]
    pub fn new(policy: Policy, protection: Protection) -> Eviction {
        Eviction {
            policy,
            protected_databases: protection.databases,
            filter: Filter {
                prefixes: protection.prefixes,
                only_volatile: policy.only_volatile(),
            },
        }
    }

    /// The policy of unprotected databases.
    #[must_use]
    pub fn policy(&self) -> Policy {
        self.policy
    }

    #[must_use]
    pub fn policy_of(&self, database: u16) -> Policy {
        if self.protected_databases.contains(&database) {
            Policy::NoEviction
        } else {
            self.policy
        }
    }
}

/// Says which keys of an unprotected database are spared.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Filter {
    prefixes: Vec<Bytes>,
    only_volatile: bool,
}

impl Filter {
    fn spares(&self, name: &[u8], is_pinned: bool, expires: bool) -> bool {
        is_pinned
            || self.only_volatile && !expires
            || is_reserved(name)
            || name == IMPORT_MARK.as_bytes()
            || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    pub(super) fn allows(&self, key: Stored<'_>) -> bool {
        !self.spares(key.name(), is_pinned(key.value()), key.expires().is_some())
    }
}

/// Whether a value is spared under any name: it is a lock or a feed.
pub(super) fn is_pinned(value: ValueRef<'_>) -> bool {
    value.token().is_some() && !mutant::is(Mutant::LocksEvicted) || Feed::of(value).is_some()
}

/// A number of keys, and their memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub keys: usize,
    pub bytes: u64,
}

impl std::iter::Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(all: I) -> Amount {
        all.fold(Amount::default(), |sum, one| Amount {
            keys: sum.keys + one.keys,
            bytes: sum.bytes + one.bytes,
        })
    }
}

#[derive(Debug, Clone, Default)]
enum Stage {
    /// The keys from here on are not counted yet.
    Counting(Cursor),
    #[default]
    Counted,
    /// The index of evictable keys. Those from the cursor on may still be missing.
    Indexed(Index, Option<Cursor>),
}

/// The count of a database's spared keys.
#[derive(Debug, Clone, Default)]
pub(super) struct Census {
    filter: Filter,
    spared: Amount,
    stage: Stage,
}

impl Census {
    pub(super) fn uncounted(filter: Filter) -> Census {
        Census {
            filter,
            spared: Amount::default(),
            stage: Stage::Counting((0, 0)),
        }
    }

    /// Follows a write of a key.
    #[inline]
    pub(super) fn account(&mut self, name: &[u8], before: &Part, now: &Part) {
        // `None` for an absent key.
        let spared = |part: &Part| {
            (part.sums.len > 0).then(|| self.filter.spares(name, part.is_pinned, part.sums.expiring > 0))
        };
        let (was_spared, is_spared) = (spared(before), spared(now));
        match &mut self.stage {
            Stage::Counting(cursor) if is_ahead(name, *cursor) => return,
            Stage::Indexed(index, _) if was_spared != is_spared => {
                if is_spared == Some(false) {
                    index.insert((place_of(name), name.into()));
                } else if was_spared == Some(false) {
                    index.remove(&(place_of(name), name.into()));
                }
            }
            _ => {}
        }
        if is_spared == Some(true) {
            self.spared.keys += 1;
            self.spared.bytes += now.sums.bytes;
        }
        if was_spared == Some(true) {
            self.spared.keys -= 1;
            self.spared.bytes -= before.sums.bytes;
        }
    }

    /// Follows the arrival of all keys of another database. A new count instead would never end while slots keep moving.
    pub(super) fn take_in(&mut self, other: &Database) {
        let is_counted = |census: &Census| matches!(census.stage, Stage::Counted);
        if is_counted(self) && is_counted(&other.census) && self.filter == other.census.filter {
            self.spared = [self.spared, other.census.spared].into_iter().sum();
            return;
        }
        for key in other.iter() {
            self.account(key.name(), &Part::default(), &Part::of(key));
        }
    }

    /// Leaves the freeing of the index to another thread.
    pub(super) fn drop_index(&mut self, garbage: &mut Garbage) {
        if let Stage::Indexed(index, _) = &mut self.stage {
            garbage.2.push(std::mem::take(index));
            self.stage = Stage::Counted;
        }
    }

    /// The evictable keys, if they are indexed. Some may be missing while the index is built.
    pub(super) fn index(&self, filter: &Filter) -> Option<&Index> {
        match &self.stage {
            Stage::Indexed(index, _) if self.filter == *filter && !index.is_empty() => Some(index),
            _ => None,
        }
    }

    /// Whether a key of this database may be evicted by the current settings.
    pub(super) fn allows(&self, eviction: &Eviction, key: Stored<'_>) -> bool {
        if mutant::is(Mutant::ProtectedOnlyOnceCounted) {
            return self.filter.allows(key);
        }
        eviction.filter.allows(key)
    }

    /// Counts or indexes about `most` keys. Returns whether there may be more to do.
    fn advance(&mut self, database: &Database, most: usize, garbage: &mut Garbage) -> bool {
        let Census {
            filter,
            spared,
            stage,
        } = self;
        let evictable = database.len() - spared.keys;
        match stage {
            Stage::Counting(cursor) => {
                let next = database.visit(*cursor, most, |key| {
                    if !filter.allows(key) {
                        spared.keys += 1;
                        spared.bytes += key.cost(crate::Rules::COMPACT_VALUES);
                    }
                });
                *stage = next.map_or(Stage::Counted, Stage::Counting);
            }
            Stage::Counted if evictable * INDEXED_BELOW < database.len() => {
                *stage = Stage::Indexed(Index::new(), (evictable > 0).then_some((0, 0)));
            }
            Stage::Indexed(..) if evictable * INDEXED_BELOW > 2 * database.len() => self.drop_index(garbage),
            Stage::Indexed(index, cursor) => {
                let Some(from) = *cursor else { return false };
                *cursor = database.visit(from, most, |key| {
                    if filter.allows(key) {
                        index.insert((place_of(key.name()), key.name().into()));
                    }
                });
            }
            Stage::Counted => return false,
        }
        true
    }
}

/// Whether the count will still come by this key, and see it as it is then.
fn is_ahead(name: &[u8], cursor: Cursor) -> bool {
    !mutant::is(Mutant::WritesCountedTwice) && (slot_of_name(name), place_of(name)) >= cursor
}

impl Database {
    /// Passes about `most` keys to `look`. Returns where to go on, unless these were the last ones.
    fn visit(&self, from: Cursor, mut most: usize, mut look: impl FnMut(Stored<'_>)) -> Option<Cursor> {
        for slot in (from.0..SLOTS).filter(|slot| self.slot_len(*slot) > 0) {
            let place = if slot == from.0 { from.1 } else { 0 };
            let scanned = self.scan(slot, place, most)?;
            most = most.saturating_sub(scanned.keys.len());
            scanned.keys.into_iter().for_each(&mut look);
            match scanned.next {
                Some(place) => return Some((slot, place)),
                None if most == 0 => return Some((slot + 1, 0)),
                None => {}
            }
        }
        None
    }

    /// Keys that are not counted yet are taken as evictable, so that no write is refused while there are some.
    fn evictable(&self, filter: &Filter) -> Amount {
        if filter.only_volatile && self.sums.expiring == 0 {
            return Amount::default();
        }
        let spared = if self.census.filter == *filter {
            self.census.spared
        } else {
            Amount::default()
        };
        Amount {
            keys: self.len() - spared.keys,
            bytes: self.sums.bytes - spared.bytes,
        }
    }
}

impl Keyspace {
    /// The keys that may be evicted. Too many, until [`Keyspace::count_evictable`] has finished.
    #[must_use]
    pub fn evictable(&self, eviction: &Eviction) -> Amount {
        self.evictable_by_database(eviction)
            .map(|(_, _, amount)| amount)
            .sum()
    }

    /// Keeps those of the chosen keys, given with their versions, that these settings allow to evict. A leader does so before it logs an
    /// eviction, since the node that has chosen them may have missed a change of the settings while it hung or was cut off.
    pub fn keep_evictable(&self, eviction: &Eviction, chosen: &mut Vec<(Bytes, u64)>) {
        if mutant::is(Mutant::EvictionsUnchecked) {
            return;
        }
        chosen.retain(|(key, version)| {
            eviction.policy_of(split(key).0) != Policy::NoEviction
                && self
                    .get(key)
                    .is_some_and(|it| it.version() == *version && eviction.filter.allows(it))
        });
    }

    pub(super) fn evictable_by_database(
        &self,
        eviction: &Eviction,
    ) -> impl Iterator<Item = (u16, &Database, Amount)> {
        self.databases()
            .filter(|(number, _)| eviction.policy_of(*number) != Policy::NoEviction)
            .map(|(number, database)| (number, database, database.evictable(&eviction.filter)))
            .filter(|(_, _, amount)| amount.keys > 0)
    }

    /// Brings the counts and indexes closer to these settings, by looking at about `most` keys. Returns whether there may be more to do.
    pub fn count_evictable(&mut self, eviction: &Eviction, most: usize) -> bool {
        let others = self.others.range_mut(..LEDGERS);
        let mut all = std::iter::once((&0, &mut self.first)).chain(others);
        all.any(|(number, database)| {
            if eviction.policy_of(*number) == Policy::NoEviction {
                database.census.drop_index(&mut self.garbage);
                return false;
            }
            let mut census = std::mem::take(&mut database.census);
            if census.filter != eviction.filter {
                census.drop_index(&mut self.garbage);
                census = Census::uncounted(eviction.filter.clone());
            }
            let has_more = census.advance(database, most, &mut self.garbage);
            database.census = census;
            has_more
        })
    }
}
