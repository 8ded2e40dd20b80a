//! A set of slots.

use std::fmt;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use quorate_base::slot::SLOTS;

const WORDS: usize = SLOTS as usize / 64;

/// A set of slots. Its encoded form has a few bytes for each range of neighbouring slots.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    len: u16,
    /// One bit for each slot.
    bits: Box<[u64]>,
}

impl Default for SlotSet {
    fn default() -> SlotSet {
        SlotSet {
            len: 0,
            bits: vec![0; WORDS].into_boxed_slice(),
        }
    }
}

impl SlotSet {
    #[must_use]
    pub fn all() -> SlotSet {
        SlotSet::of_bits(vec![u64::MAX; WORDS].into_boxed_slice())
    }

    fn of_bits(bits: Box<[u64]>) -> SlotSet {
        let len: u32 = bits.iter().map(|word| word.count_ones()).sum();
        SlotSet {
            len: len as u16,
            bits,
        }
    }

    #[must_use]
    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn is_all(&self) -> bool {
        self.len == SLOTS
    }

    #[must_use]
    pub fn contains(&self, slot: u16) -> bool {
        let word = self.bits.get(usize::from(slot / 64));
        word.is_some_and(|word| word >> (slot % 64) & 1 == 1)
    }

    /// Adds a slot. Returns whether it was not in the set. Numbers from [`SLOTS`] on are no slots and are ignored.
    pub fn insert(&mut self, slot: u16) -> bool {
        let is_new = slot < SLOTS && !self.contains(slot);
        if is_new {
            self.bits[usize::from(slot / 64)] |= 1 << (slot % 64);
            self.len += 1;
        }
        is_new
    }

    /// Removes a slot. Returns whether it was in the set.
    pub fn remove(&mut self, slot: u16) -> bool {
        let was_there = self.contains(slot);
        if was_there {
            self.bits[usize::from(slot / 64)] &= !(1 << (slot % 64));
            self.len -= 1;
        }
        was_there
    }

    /// The slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let words = (0u16..).step_by(64).zip(self.bits.iter());
        let words = words.filter(|(_, word)| **word != 0);
        words.flat_map(|(first, &word)| (first..first + 64).filter(move |slot| word >> (slot % 64) & 1 == 1))
    }

    /// The slots of both sets.
    #[must_use]
    pub fn union(&self, other: &SlotSet) -> SlotSet {
        self.combined(other, |one, other| one | other)
    }

    /// The slots of this set that are not in the other.
    #[must_use]
    pub fn subtract(&self, other: &SlotSet) -> SlotSet {
        self.combined(other, |one, other| one & !other)
    }

    /// Whether no slot is in both sets.
    #[must_use]
    pub fn is_disjoint(&self, other: &SlotSet) -> bool {
        self.bits
            .iter()
            .zip(other.bits.iter())
            .all(|(one, other)| one & other == 0)
    }

    fn combined(&self, other: &SlotSet, word: impl Fn(u64, u64) -> u64) -> SlotSet {
        let words = self.bits.iter().zip(other.bits.iter());
        SlotSet::of_bits(words.map(|(&one, &other)| word(one, other)).collect())
    }

    /// The first and the last slot of each range of neighbouring ones.
    #[must_use]
    pub fn ranges(&self) -> Vec<(u16, u16)> {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for slot in self.iter() {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == slot => *last = slot,
                _ => ranges.push((slot, slot)),
            }
        }
        ranges
    }
}

impl Extend<u16> for SlotSet {
    fn extend<T: IntoIterator<Item = u16>>(&mut self, slots: T) {
        for slot in slots {
            self.insert(slot);
        }
    }
}

impl FromIterator<u16> for SlotSet {
    fn from_iter<T: IntoIterator<Item = u16>>(slots: T) -> SlotSet {
        let mut set = SlotSet::default();
        set.extend(slots);
        set
    }
}

/// Shows ranges, as in `0-99 200`.
impl fmt::Display for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.ranges().into_iter().enumerate() {
            f.write_str(if at == 0 { "" } else { " " })?;
            if first == last {
                write!(f, "{first}")?;
            } else {
                write!(f, "{first}-{last}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotSet({self})")
    }
}

/// For each range, its distance from the one before, and how many slots follow its first one.
impl Serialize for SlotSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut end = 0;
        let ranges = self.ranges().into_iter().map(|(first, last)| {
            let gap = first - end;
            end = last;
            (gap, last - first)
        });
        ranges.collect::<Vec<(u16, u16)>>().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SlotSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SlotSet, D::Error> {
        let ranges: Vec<(u16, u16)> = Deserialize::deserialize(deserializer)?;
        let (mut set, mut end) = (SlotSet::default(), 0u16);
        for (gap, more) in ranges {
            let first = end.saturating_add(gap);
            end = first.saturating_add(more);
            if end >= SLOTS {
                return Err(D::Error::custom("a set of slots has a number that is no slot"));
            }
            set.extend(first..=end);
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use quorate_base::codec;

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_set_and_survives_its_encoding(
            one in prop::collection::btree_set(0..SLOTS, 0..100),
            other in prop::collection::btree_set(0..SLOTS, 0..100),
            run in 0..SLOTS,
        ) {
            let one: BTreeSet<u16> = one.into_iter().chain(run..SLOTS.min(run + 200)).collect();
            let [a, b] = [&one, &other].map(|slots| slots.iter().copied().collect::<SlotSet>());
            let listed = |set: &SlotSet| set.iter().collect::<BTreeSet<u16>>();
            prop_assert_eq!((listed(&a), a.len()), (one.clone(), one.len()));
            prop_assert_eq!(listed(&a.union(&b)), &one | &other);
            prop_assert_eq!(listed(&a.subtract(&b)), &one - &other);
            prop_assert_eq!(a.is_disjoint(&b), one.is_disjoint(&other));
            let mut left = a.clone();
            for slot in &one {
                prop_assert!(left.remove(*slot) && !left.remove(*slot));
            }
            prop_assert!(left.is_empty() && left == SlotSet::default());
            let bytes = codec::encode(&a).expect("it can be encoded");
            prop_assert_eq!(codec::decode::<SlotSet>(&bytes).expect("it can be decoded"), a);
        }
    }

    #[test]
    fn all_slots_take_few_bytes_and_numbers_that_are_no_slots_are_refused() {
        let all = SlotSet::all();
        assert!(all.is_all() && all.iter().eq(0..SLOTS));
        assert_eq!(all.to_string(), "0-16383");
        assert!(codec::encode(&all).expect("it can be encoded").len() < 8);
        let beyond = codec::encode(&vec![(1u16, SLOTS - 1)]).expect("it can be encoded");
        assert!(codec::decode::<SlotSet>(&beyond).is_err());
        assert!(!SlotSet::default().insert(SLOTS));
        assert_eq!([7, 1, 3, 2].into_iter().collect::<SlotSet>().to_string(), "1-3 7");
    }
}
