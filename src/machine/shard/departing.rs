//! Copies the contents of slots for another shard. A copy has only pointers, so it is taken at once, and another thread can compare and
//! encode it while the shard goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::{Answered, Shard};
use crate::digest::share_at;
use crate::keyspace::arriving::digest_in;
use crate::keyspace::{Database, Object, Slot, Stored};
use crate::rules::Rules;
use crate::sessions::{Record, Sessions};
use crate::slots::{Arrival, SlotSet};
use quorate_base::RequestId;
use quorate_base::database::{LEDGERS, key_in};
use quorate_base::limits::SNAPSHOT_SECTION_BYTES;

/// The keys of some slots at one moment.
#[derive(Debug, Clone, Default)]
pub struct SlotsCopy {
    databases: BTreeMap<u16, Copied>,
}

#[derive(Debug, Clone)]
struct Copied {
    /// See [`Database::placed`].
    placed: u64,
    slots: BTreeMap<u16, Arc<Slot>>,
}

/// One slot of a database. `None`: it has no keys.
#[derive(Clone, Copy)]
struct Content<'a> {
    placed: u64,
    slot: Option<&'a Arc<Slot>>,
}

impl Shard {
    /// Copies the keys of these slots.
    #[must_use]
    pub fn copy_slots(&self, slots: &SlotSet) -> SlotsCopy {
        SlotsCopy::of(self.keyspace.databases().chain(self.keyspace.ledgers()), slots)
    }

    /// Copies the keys that an unfinished move has brought here.
    pub(super) fn copy_arrived(&self) -> SlotsCopy {
        SlotsCopy::of(self.keyspace.arriving(), &SlotSet::all())
    }

    /// What the new shard of some slots has to know besides their keys. It is final once the slots are closed and
    /// [drained](Shard::is_drained).
    #[must_use]
    pub fn copy_sessions(&self, slots: &SlotSet) -> SessionsCopy {
        SessionsCopy {
            table: self.head.sessions.clone(),
            slots: slots.clone(),
            rules: self.keyspace.rules,
        }
    }
}

/// The sessions of clients at one moment, with the responses to their requests on some slots. It shares them with the shard.
#[derive(Debug, Clone)]
pub struct SessionsCopy {
    table: Sessions<Answered>,
    slots: SlotSet,
    rules: Rules,
}

impl SessionsCopy {
    pub fn arrivals(&self) -> impl Iterator<Item = Arrival> {
        let sessions = self.table.departing().flat_map(|(row, replies)| {
            let (session, below) = (row.session, row.below);
            let reply = move |(id, answered): (RequestId, &Answered)| match answered {
                Answered::Done(response) => Some(Arrival::Reply {
                    id,
                    below,
                    response: (**response).clone(),
                }),
                // It is refused, and may be executed by the new shard.
                Answered::Parked(_) => None,
            };
            let first = if self.rules >= Rules::LASTING_SESSIONS {
                Arrival::Session(row)
            } else {
                Arrival::Finished { session, below }
            };
            let replies =
                replies.filter(|(_, answered)| answered.slot().is_none_or(|slot| self.slots.contains(slot)));
            std::iter::once(first).chain(replies.filter_map(reply))
        });
        sessions.chain(self.table.forgotten().cloned().map(Arrival::Forgotten))
    }
}

impl SlotsCopy {
    fn of<'a>(databases: impl Iterator<Item = (u16, &'a Database)>, slots: &SlotSet) -> SlotsCopy {
        let copied = |(number, database): (u16, &Database)| {
            let kept = slots
                .iter()
                .filter_map(|slot| Some((slot, database.frozen_slot(slot)?)));
            let copied = Copied {
                placed: database.placed(),
                slots: kept.collect(),
            };
            (number, copied)
        };
        SlotsCopy {
            databases: databases.map(copied).collect(),
        }
    }

    /// The highest version of each slot that has keys, in all databases together.
    pub(super) fn versions_by_slot(&self) -> BTreeMap<u16, u64> {
        let mut highest = BTreeMap::new();
        for &number in self.databases.keys() {
            for slot in self.slots_of(number) {
                let versions = self.content(number, slot).keys().map(|(.., version)| version);
                if let Some(version) = versions.max() {
                    let known = highest.entry(slot).or_insert(version);
                    *known = version.max(*known);
                }
            }
        }
        highest
    }

    /// The memory that the keys of each slot take, in all databases together.
    #[must_use]
    pub fn bytes_by_slot(&self) -> BTreeMap<u16, u64> {
        let mut bytes = BTreeMap::new();
        for (&number, slot) in self.databases.values().flat_map(|copied| &copied.slots) {
            let costs = slot.iter().map(|key| key.cost(Rules::COMPACT_VALUES));
            *bytes.entry(number).or_default() += costs.sum::<u64>();
        }
        bytes
    }

    /// The digest that the keys have where they arrive, for [`SlotStep::Seal`](crate::SlotStep::Seal).
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.digest_since(&SlotsCopy::default(), 0)
    }

    /// As [`SlotsCopy::digest`], if that of an earlier copy is `known`. Looks only at slots that were written since.
    #[must_use]
    pub fn digest_since(&self, before: &SlotsCopy, known: u64) -> u64 {
        let mut digest = known;
        for number in self.numbers(before) {
            for slot in self.slots_in(before, number) {
                let [now, then] = [self, before].map(|copy| copy.content(number, slot));
                if !now.is_same(then) {
                    let change = now.digest().wrapping_sub(then.digest());
                    digest = digest.wrapping_add(digest_in(number, change));
                }
            }
        }
        digest
    }

    /// What has to be imported where `before` has arrived, so that it becomes equal to this copy. For a first import, `before` is an empty
    /// copy. Large values come in several pieces, of [`SNAPSHOT_SECTION_BYTES`] each.
    pub fn changes_since<'a>(&'a self, before: &'a SlotsCopy) -> impl Iterator<Item = Arrival> + 'a {
        self.numbers(before).into_iter().flat_map(move |number| {
            let slots = self.slots_in(before, number);
            slots.into_iter().flat_map(move |slot| {
                let [now, then] = [self, before].map(|copy| copy.content(number, slot));
                changes(number, now, then)
            })
        })
    }

    /// The databases of both copies.
    fn numbers(&self, other: &SlotsCopy) -> BTreeSet<u16> {
        let numbers = self.databases.keys().chain(other.databases.keys());
        numbers.copied().collect()
    }

    /// The slots of a database in both copies.
    fn slots_in(&self, other: &SlotsCopy, number: u16) -> BTreeSet<u16> {
        self.slots_of(number).chain(other.slots_of(number)).collect()
    }

    fn slots_of(&self, number: u16) -> impl Iterator<Item = u16> {
        let copied = self.databases.get(&number).into_iter();
        copied.flat_map(|copied| copied.slots.keys().copied())
    }

    fn content(&self, number: u16, slot: u16) -> Content<'_> {
        let copied = self.databases.get(&number);
        Content {
            placed: copied.map_or(0, |copied| copied.placed),
            slot: copied.and_then(|copied| copied.slots.get(&slot)),
        }
    }
}

impl<'a> Content<'a> {
    /// The keys by name, with their objects and versions.
    fn keys(self) -> impl Iterator<Item = (&'a [u8], Stored<'a>, u64)> {
        let objects = self.slot.into_iter().flat_map(|slot| slot.iter());
        objects.map(move |object| (object.name(), object, object.version().max(self.placed)))
    }

    fn digest(self) -> u64 {
        let shares = self.keys().map(|(_, object, version)| share_at(object, version));
        shares.fold(0, u64::wrapping_add)
    }

    /// The version of a key. `None` if it is absent.
    fn version(self, name: &[u8]) -> Option<u64> {
        let object = self.slot?.get(name)?;
        Some(object.version().max(self.placed))
    }

    /// Whether nothing was written between the two copies.
    fn is_same(self, other: Content<'_>) -> bool {
        match (self.slot, other.slot) {
            (Some(one), Some(other_slot)) => self.placed == other.placed && Arc::ptr_eq(one, other_slot),
            (one, other) => one.is_none() && other.is_none(),
        }
    }
}

/// The differences between two copies of one slot. Each write changes a key's version, so only versions are compared. A ledger may
/// keep its version (`stamps.rs`).
fn changes<'a>(number: u16, now: Content<'a>, then: Content<'a>) -> impl Iterator<Item = Arrival> + 'a {
    let differ = (!now.is_same(then)).then_some((now, then)).into_iter();
    differ.flat_map(move |(now, then)| {
        let written = now
            .keys()
            .filter(move |(name, _, version)| number >= LEDGERS || then.version(name) != Some(*version))
            .flat_map(move |(name, object, version)| arrivals(key_of(number, name), object, version));
        let removed = then
            .keys()
            .filter(move |(name, ..)| now.version(name).is_none())
            .map(move |(name, ..)| Arrival::Remove {
                key: key_of(number, name),
            });
        written.chain(removed)
    })
}

fn key_of(number: u16, name: &[u8]) -> Bytes {
    key_in(number, &Bytes::copy_from_slice(name))
}

/// A key as it is imported, with this version.
fn arrivals(key: Bytes, object: Stored<'_>, version: u64) -> impl Iterator<Item = Arrival> {
    let pieces = object.value().pieces(SNAPSHOT_SECTION_BYTES).enumerate();
    pieces.map(move |(at, piece)| {
        let key = key.clone();
        if at == 0 {
            let object = Object::new(piece, object.expires(), version);
            Arrival::Set { key, object }
        } else {
            Arrival::More { key, piece }
        }
    })
}
