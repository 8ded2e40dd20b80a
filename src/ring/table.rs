//! Assigns slots to shards by consistent hashing with bounded loads.
//!
//! Each shard has many points (virtual nodes) on a 64-bit circle. A slot belongs to the first point clockwise
//! of its hash whose shard is not full. Plain consistent hashing (Karger et al., 1997) distributes slots
//! unevenly, so each shard is limited to 1.12 × its fair share; see "Consistent Hashing with Bounded Loads"
//! (Mirrokni, Thorup, Zadimoghaddam, 2016).
//!
//! That is the ring of a cluster's first start. Later, slots move one by one (`slots.rs`), and the cluster map tells where each one is.
//!
//! Not supported: weights.

use std::collections::BTreeMap;

use quorate_base::slot::{SLOTS, slot_of};
use quorate_base::splitmix::mix;
use quorate_machine::map::Slots;

/// Default number of virtual nodes per shard.
pub const VIRTUAL_NODES_DEFAULT: u32 = 3072;

/// Maximum number of slots of a shard, in percent of its fair share.
pub(super) const LOAD_BOUND_PERCENT: usize = 112;

/// Which shard owns which slot. Immutable; a change creates a ring with the next epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ring {
    epoch: u64,
    shards: u16,
    virtual_nodes: u32,
    owner: Vec<u16>,
    /// The number of slots of each shard.
    loads: Vec<usize>,
    /// How many moves have taken slots from a shard.
    given: BTreeMap<u16, u64>,
}

impl Ring {
    /// Builds the ring of `shards` (1 to 1024) shards with `virtual_nodes` (1 to 8192) points each.
    ///
    /// # Panics
    /// If `shards` or `virtual_nodes` is zero; the config refuses both.
    #[must_use]
    pub fn new(epoch: u64, shards: u16, virtual_nodes: u32) -> Ring {
        assert!(
            shards > 0 && virtual_nodes > 0,
            "a ring needs a shard and a virtual node"
        );
        let points = points(shards, virtual_nodes);
        let bound = (usize::from(SLOTS) * LOAD_BOUND_PERCENT).div_ceil(usize::from(shards) * 100);
        let mut loads = vec![0; usize::from(shards)];
        let mut owner = vec![0u16; usize::from(SLOTS)];
        for slot in 0..SLOTS {
            // Slots are hashes of keys, so they need no further hashing and are spaced evenly on the circle.
            // That leaves only the virtual nodes' positions random.
            let hash = u64::from(slot) << (64 - SLOTS.trailing_zeros());
            let clockwise = points.range(hash..).chain(points.range(..hash));
            let shard = clockwise
                .map(|(_, &shard)| shard)
                .find(|&shard| loads[usize::from(shard)] < bound)
                .unwrap_or(0);
            loads[usize::from(shard)] += 1;
            owner[usize::from(slot)] = shard;
        }
        Ring {
            epoch,
            shards,
            virtual_nodes,
            owner,
            loads,
            given: BTreeMap::new(),
        }
    }

    /// The ring of a cluster map. `founding` is the one of the cluster's first start, which holds until slots move.
    #[must_use]
    pub fn from_map(founding: &Ring, slots: &Slots) -> Ring {
        let Some(last) = slots.owners.iter().max() else {
            return founding.clone();
        };
        let mut loads = vec![0; usize::from(*last) + 1];
        for &owner in &slots.owners {
            loads[usize::from(owner)] += 1;
        }
        Ring {
            epoch: founding.epoch + slots.given.values().sum::<u64>(),
            shards: last + 1,
            virtual_nodes: founding.virtual_nodes,
            owner: slots.owners.clone(),
            loads,
            given: slots.given.clone(),
        }
    }

    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The number of the last shard with slots, plus 1. Some of those before it may have none.
    #[must_use]
    pub fn shards(&self) -> u16 {
        self.shards
    }

    /// How many moves have taken slots from the shard. See [`Condition::Given`](quorate_machine::Condition::Given).
    #[must_use]
    pub fn given(&self, shard: u16) -> u64 {
        self.given.get(&shard).copied().unwrap_or(0)
    }

    /// The shard of each slot.
    #[must_use]
    pub fn owners(&self) -> &[u16] {
        &self.owner
    }

    #[must_use]
    pub fn virtual_nodes(&self) -> u32 {
        self.virtual_nodes
    }

    /// The shard that owns `slot` (below [`SLOTS`]).
    #[must_use]
    pub fn shard_of_slot(&self, slot: u16) -> u16 {
        self.owner[usize::from(slot % SLOTS)]
    }

    /// The shard that owns `key`.
    #[must_use]
    pub fn shard_of(&self, key: &[u8]) -> u16 {
        if self.loads.len() == 1 {
            return 0;
        }
        self.shard_of_slot(slot_of(key))
    }

    /// Number of slots that `shard` owns.
    #[must_use]
    pub fn slots_of(&self, shard: u16) -> usize {
        self.loads.get(usize::from(shard)).copied().unwrap_or(0)
    }
}

fn points(shards: u16, virtual_nodes: u32) -> BTreeMap<u64, u16> {
    let mut points = BTreeMap::new();
    for shard in 0..shards {
        for replica in 0..virtual_nodes {
            let hash = mix(u64::from(shard) << 32 | u64::from(replica) | 1 << 63);
            points.entry(hash).or_insert(shard);
        }
    }
    points
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(a: &Ring, b: &Ring) -> usize {
        (0..SLOTS)
            .filter(|&slot| a.shard_of_slot(slot) != b.shard_of_slot(slot))
            .count()
    }

    #[test]
    fn the_founding_ring_holds_until_slots_move() {
        let founding = Ring::new(1, 4, 64);
        let mut slots = Slots::default();
        assert_eq!(Ring::from_map(&founding, &slots), founding);
        slots.owners = founding.owners().to_vec();
        assert_eq!(Ring::from_map(&founding, &slots), founding);
        slots.owners[7] = 5;
        slots.given = [(founding.shard_of_slot(7), 1)].into();
        let ring = Ring::from_map(&founding, &slots);
        assert_eq!((ring.epoch(), ring.shards(), ring.shard_of_slot(7)), (2, 6, 5));
        assert_eq!((ring.slots_of(4), ring.slots_of(5)), (0, 1));
        assert_eq!((ring.given(founding.shard_of_slot(7)), ring.given(5)), (1, 0));
    }

    #[test]
    fn no_shard_owns_more_than_1_15_of_its_fair_share() {
        for shards in 3..=64u16 {
            let ring = Ring::new(1, shards, VIRTUAL_NODES_DEFAULT);
            let fair = f64::from(SLOTS) / f64::from(shards);
            let total: usize = (0..shards).map(|s| ring.slots_of(s)).sum();
            assert_eq!(total, usize::from(SLOTS));
            for shard in 0..shards {
                let share = ring.slots_of(shard) as f64 / fair;
                assert!(
                    share <= 1.15,
                    "{shards} shards: shard {shard} owns {share:.3} of its fair share"
                );
                assert!(
                    share >= 0.70,
                    "{shards} shards: shard {shard} owns only {share:.3} of its fair share"
                );
            }
        }
    }

    #[test]
    fn adding_or_removing_a_shard_moves_at_most_its_fair_share_plus_a_tenth() {
        let mut large = Ring::new(1, 3, VIRTUAL_NODES_DEFAULT);
        for shards in 3..64u16 {
            let small = std::mem::replace(&mut large, Ring::new(2, shards + 1, VIRTUAL_NODES_DEFAULT));
            let fair = f64::from(SLOTS) / f64::from(shards + 1);
            let moved = moved(&small, &large) as f64;
            // Read in the other direction, this is the removal of the last shard.
            assert!(
                moved <= fair * 1.10,
                "{shards} → {}: moved {moved}, fair share {fair:.0}",
                shards + 1
            );
            assert!(
                moved > fair * 0.5,
                "{shards} → {}: only {moved} moved: is the new shard used?",
                shards + 1
            );
        }
    }
}
