//! What commands on whole databases have done: `FLUSHALL`, `FLUSHDB` and `SWAPDB`. No key is touched for them. Instead an arrangement tells
//! for each database from which one its keys come.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_base::database::LEDGERS;

/// Where the keys of each database come from; see the module.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arrangement(Option<Box<Changed>>);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Changed {
    /// Databases that are not in `from` are empty, and not unchanged.
    others_are_empty: bool,
    /// The database whose keys this one has now; `None` if it is empty.
    from: BTreeMap<u16, Option<u16>>,
}

impl Arrangement {
    /// All databases are empty.
    #[must_use]
    pub(crate) fn all_empty() -> Arrangement {
        Arrangement(Some(Box::new(Changed {
            others_are_empty: true,
            from: BTreeMap::new(),
        })))
    }

    /// One database is empty.
    #[must_use]
    pub fn empty(database: u16) -> Arrangement {
        Arrangement::of([(database, None)])
    }

    /// Two databases have changed places.
    #[must_use]
    pub fn swapped(one: u16, other: u16) -> Arrangement {
        if one == other {
            return Arrangement::default();
        }
        Arrangement::of([(one, Some(other)), (other, Some(one))])
    }

    fn of<const N: usize>(from: [(u16, Option<u16>); N]) -> Arrangement {
        Arrangement(Some(Box::new(Changed {
            others_are_empty: false,
            from: from.into(),
        })))
    }

    #[must_use]
    pub fn is_unchanged(&self) -> bool {
        self.0.is_none()
    }

    #[must_use]
    pub(crate) fn is_all_empty(&self) -> bool {
        *self == Arrangement::all_empty()
    }

    /// The databases that are named in it, and may have changed.
    pub fn named(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|changed| changed.from.keys().copied())
    }

    /// The database from which this one has its keys; `None` if it is empty.
    #[must_use]
    pub fn source(&self, database: u16) -> Option<u16> {
        let Some(changed) = &self.0 else {
            return Some(database);
        };
        // Loans end with a swap, too: their gateways would confirm them in the wrong database.
        if let Some(lender) = database.checked_sub(LEDGERS) {
            return (self.source(lender) == Some(lender)).then_some(database);
        }
        match changed.from.get(&database) {
            Some(from) => *from,
            None => (!changed.others_are_empty).then_some(database),
        }
    }

    /// The database that has the keys of this one now; `None` if they are removed.
    #[must_use]
    pub fn target(&self, database: u16) -> Option<u16> {
        let Some(changed) = &self.0 else {
            return Some(database);
        };
        let moved = changed.from.iter().find(|(_, from)| **from == Some(database));
        let stays = || self.source(database) == Some(database);
        moved.map(|(&to, _)| to).or_else(|| stays().then_some(database))
    }

    /// This change, followed by `next`.
    #[must_use]
    pub fn then(&self, next: &Arrangement) -> Arrangement {
        let (Some(first), Some(second)) = (&self.0, &next.0) else {
            return if next.is_unchanged() { self } else { next }.clone();
        };
        let named = first.from.keys().chain(second.from.keys());
        let others_are_empty = first.others_are_empty || second.others_are_empty;
        let mut from: BTreeMap<u16, Option<u16>> = named
            .map(|&database| (database, next.source(database).and_then(|from| self.source(from))))
            .collect();
        // Equal changes have equal arrangements.
        from.retain(|&database, from| *from != (!others_are_empty).then_some(database));
        if from.is_empty() && !others_are_empty {
            return Arrangement::default();
        }
        Arrangement(Some(Box::new(Changed {
            others_are_empty,
            from,
        })))
    }
}

/// 0: unchanged, 1: all are empty, 2: a [`Changed`] follows. Until there were databases, a `bool` stood here that told whether all keys were
/// removed, so what was stored then is still read.
impl Serialize for Arrangement {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(changed) = self.0.as_ref().filter(|_| !self.is_all_empty()) else {
            let mut tuple = serializer.serialize_tuple(1)?;
            tuple.serialize_element(&u8::from(!self.is_unchanged()))?;
            return tuple.end();
        };
        let mut tuple = serializer.serialize_tuple(2)?;
        tuple.serialize_element(&2u8)?;
        tuple.serialize_element(changed)?;
        tuple.end()
    }
}

impl<'de> Deserialize<'de> for Arrangement {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Parts;

        impl<'de> Visitor<'de> for Parts {
            type Value = Arrangement;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an arrangement of databases")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Arrangement, A::Error> {
                match parts.next_element::<u8>()? {
                    Some(0) => Ok(Arrangement::default()),
                    Some(1) => Ok(Arrangement::all_empty()),
                    Some(2) => Ok(Arrangement(parts.next_element()?)),
                    _ => Err(A::Error::custom("unknown arrangement of databases")),
                }
            }
        }

        deserializer.deserialize_tuple(2, Parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::codec;

    /// Sixteen databases, each with its own number as its only content.
    fn after(steps: &[Arrangement]) -> Vec<Option<u16>> {
        steps
            .iter()
            .fold((0..16).map(Some).collect(), |before: Vec<Option<u16>>, step| {
                (0..16)
                    .map(|database| before[usize::from(step.source(database)?)])
                    .collect()
            })
    }

    #[test]
    fn a_sequence_of_changes_is_one_change() {
        let steps = [
            Arrangement::swapped(0, 1),
            Arrangement::empty(2),
            Arrangement::swapped(1, 2),
            Arrangement::swapped(5, 5),
            Arrangement::all_empty(),
            Arrangement::swapped(3, 4),
            Arrangement::empty(3),
        ];
        for end in 0..=steps.len() {
            for start in 0..=end {
                let steps = &steps[start..end];
                let joined = steps
                    .iter()
                    .fold(Arrangement::default(), |all, step| all.then(step));
                let content = after(steps);
                let told: Vec<_> = (0..16).map(|database| joined.source(database)).collect();
                assert_eq!(told, content, "{steps:?}");
                for database in 0..16 {
                    let target = content.iter().position(|held| *held == Some(database));
                    assert_eq!(joined.target(database).map(usize::from), target);
                }
                let bytes = codec::encode(&(&joined, 7u8)).expect("it is encoded");
                assert_eq!(
                    codec::decode_whole::<(Arrangement, u8)>(&bytes).expect("it is decoded"),
                    (joined, 7)
                );
            }
        }
        let twice = Arrangement::swapped(0, 1).then(&Arrangement::swapped(1, 0));
        assert!(twice.is_unchanged());
    }

    #[test]
    fn the_flag_of_earlier_versions_is_read() {
        for (flag, meaning) in [(false, Arrangement::default()), (true, Arrangement::all_empty())] {
            let bytes = codec::encode(&flag).expect("it is encoded");
            assert_eq!(
                codec::decode_whole::<Arrangement>(&bytes).expect("it is decoded"),
                meaning
            );
            assert_eq!(codec::encode(&meaning).expect("it is encoded"), bytes);
        }
    }
}
