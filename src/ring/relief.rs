//! Chooses the slots that a hot or full shard hands over. Pure: equal inputs give equal results.
//!
//! **Slots don't move back and forth.** After a move, both shards have less than the giving one had before, and the receiving one isn't
//! overloaded by the other measure. So a single hot or large key stays where it is: it would only overload another shard.

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

use quorate_machine::SlotSet;

/// A shard with less than this is not overloaded, however little the others have.
const BYTES_MIN: u64 = 32 << 20;
const WRITES_MIN: u64 = 1000 * 60;
/// A move has to take this fraction of a shard's load, as a divisor.
const WORTH: u64 = 10;

/// The load of a shard or a slot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub bytes: u64,
    /// Writes a minute, because most slots get less than one a second.
    pub writes: u64,
}

/// What a shard can have too much of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Measure {
    Bytes,
    Writes,
}

impl Measure {
    fn of(self, load: Load) -> u64 {
        match self {
            Measure::Bytes => load.bytes,
            Measure::Writes => load.writes,
        }
    }

    fn other(self) -> Measure {
        match self {
            Measure::Bytes => Measure::Writes,
            Measure::Writes => Measure::Bytes,
        }
    }

    /// A shard with more than this is overloaded: one and a half times the mean.
    fn limit(self, shards: &[Load]) -> u64 {
        let mean = shards.iter().map(|&load| self.of(load)).sum::<u64>() / shards.len().max(1) as u64;
        let least = Load {
            bytes: BYTES_MIN,
            writes: WRITES_MIN,
        };
        (mean + mean / 2).max(self.of(least))
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Measure::Bytes => "data",
            Measure::Writes => "writes",
        })
    }
}

/// The shards that have far more data or writes than the others. `shards` has the load of each, by number.
#[must_use]
pub fn overloaded(shards: &[Load]) -> Vec<(u16, Measure)> {
    let by = |measure: Measure| {
        let limit = measure.limit(shards);
        let over = (0..)
            .zip(shards)
            .filter(move |(_, load)| measure.of(**load) > limit);
        over.map(move |(shard, _)| (shard, measure))
    };
    by(Measure::Bytes).chain(by(Measure::Writes)).collect()
}

/// Chooses the shard with the least load, and those of `slots` that even it out with the shard `from`. `None`: no move would help.
#[must_use]
pub fn relief(
    shards: &[Load],
    from: u16,
    measure: Measure,
    mut slots: Vec<(u16, Load)>,
) -> Option<(u16, SlotSet)> {
    let (other, here) = (measure.other(), measure.of(*shards.get(usize::from(from))?));
    let other_limit = other.limit(shards);
    let (to, &there) = (0..)
        .zip(shards)
        .filter(|&(shard, &load)| shard != from && other.of(load) <= other_limit)
        .min_by_key(|&(_, &load)| measure.of(load))?;
    let difference = here.checked_sub(measure.of(there))?;
    // The limit is a little above half, so that two keys with about the same load can part.
    let (wanted, most) = (difference / 2, difference / 5 * 3);
    let (mut moved, mut other_room) = (0, other_limit - other.of(there));
    slots.sort_by_key(|&(slot, load)| (Reverse(measure.of(load)), slot));
    let mut chosen = Vec::new();
    for (slot, load) in slots {
        if moved >= wanted || measure.of(load) == 0 {
            break;
        }
        if moved + measure.of(load) <= most && other.of(load) <= other_room {
            moved += measure.of(load);
            other_room -= other.of(load);
            chosen.push(slot);
        }
    }
    chosen.sort_unstable();
    (moved > here / WORTH).then(|| (to, chosen.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A slot's shard, its MiB and its writes a second.
    type Slot = (u16, u64, u64);

    fn slots_of(all: &[Slot], shard: u16) -> Vec<(u16, Load)> {
        let load = |&(_, mib, writes): &Slot| Load {
            bytes: mib << 20,
            writes: writes * 60,
        };
        let own = (0..).zip(all).filter(|(_, slot)| slot.0 == shard);
        own.map(|(number, slot)| (number, load(slot))).collect()
    }

    fn shards(all: &[Slot]) -> Vec<Load> {
        let add = |sum: Load, (_, load): (u16, Load)| Load {
            bytes: sum.bytes + load.bytes,
            writes: sum.writes + load.writes,
        };
        let sum = |shard| slots_of(all, shard).into_iter().fold(Load::default(), add);
        (0..4).map(sum).collect()
    }

    /// Moves slots between four shards until no move helps, and returns the number of moves.
    fn settle(all: &mut [Slot]) -> usize {
        let mut moves = 0;
        loop {
            let loads = shards(all);
            let mut over = overloaded(&loads).into_iter();
            let Some((to, slots)) =
                over.find_map(|(from, measure)| relief(&loads, from, measure, slots_of(all, from)))
            else {
                return moves;
            };
            slots.iter().for_each(|slot| all[usize::from(slot)].0 = to);
            moves += 1;
            assert!(moves < 50, "slots move back and forth");
        }
    }

    #[test]
    fn data_and_writes_of_one_shard_are_spread_over_all() {
        for slot in [(0, 10, 0), (0, 0, 500)] {
            let mut all = [slot; 100];
            assert_eq!(settle(&mut all), 3);
            assert!((0..4).all(|shard| slots_of(&all, shard).len() == 25));
        }
    }

    #[test]
    fn a_single_hot_key_stays_and_two_part() {
        assert_eq!(settle(&mut [(0, 1, 9000), (0, 1, 20), (1, 1, 20)]), 0);
        let mut two = [(0, 1, 9000), (0, 1, 8500)];
        assert_eq!(settle(&mut two), 1);
        assert_ne!(two[0].0, two[1].0);
    }

    #[test]
    fn small_and_quiet_shards_keep_their_slots() {
        assert_eq!(settle(&mut [(0, 1, 30); 30]), 0);
    }

    #[test]
    fn a_full_shard_gets_no_slots_of_a_hot_one() {
        let mut all = [(0, 1, 9000), (0, 1, 9000), (1, 900, 0), (2, 1, 5), (3, 1, 9)];
        assert_eq!(settle(&mut all), 1);
        assert_eq!(all[0].0, 2);
    }

    proptest! {
        #[test]
        fn moves_end_and_overload_no_shard_further(
            drawn in prop::collection::vec((0..4_u16, 0..12_u32, 0..16_u32), 1..40),
        ) {
            let slot = |(shard, mib, writes)| (shard, 2_u64.pow(mib), 2_u64.pow(writes));
            let mut all: Vec<Slot> = drawn.into_iter().map(slot).collect();
            let before = shards(&all);
            settle(&mut all);
            for measure in [Measure::Bytes, Measure::Writes] {
                let most = |loads: &[Load]| loads.iter().map(|&load| measure.of(load)).max();
                prop_assert!(most(&shards(&all)) <= most(&before).max(Some(measure.limit(&before))));
            }
        }
    }
}
