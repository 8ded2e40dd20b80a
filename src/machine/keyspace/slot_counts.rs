//! The number of keys in each slot, to find the nth key of a shard without counting all keys. `RANDOMKEY` needs that.

use quorate_base::slot::SLOTS;

/// Slots per block. Blocks have sums of their own, so that a search adds up to 256 numbers instead of 16384.
const BLOCK: usize = 128;

#[derive(Debug, Clone)]
pub(crate) struct SlotCounts {
    /// Keys by slot.
    slots: Vec<u32>,
    /// Keys by block of [`BLOCK`] slots.
    blocks: Vec<u64>,
}

impl Default for SlotCounts {
    fn default() -> Self {
        let slots = usize::from(SLOTS);
        SlotCounts {
            slots: vec![0; slots],
            blocks: vec![0; slots.div_ceil(BLOCK)],
        }
    }
}

impl SlotCounts {
    /// Sets the number of keys in a slot.
    pub(crate) fn set(&mut self, slot: u16, keys: usize) {
        let slot = usize::from(slot);
        let keys = u32::try_from(keys).unwrap_or(u32::MAX);
        let before = std::mem::replace(&mut self.slots[slot], keys);
        let block = &mut self.blocks[slot / BLOCK];
        *block = *block + u64::from(keys) - u64::from(before);
    }

    /// The number of keys in all slots before this one.
    pub(crate) fn before(&self, slot: u16) -> usize {
        let slot = usize::from(slot);
        let blocks: u64 = self.blocks[..slot / BLOCK].iter().sum();
        let slots = &self.slots[slot / BLOCK * BLOCK..slot];
        let slots: u64 = slots.iter().copied().map(u64::from).sum();
        usize::try_from(blocks + slots).unwrap_or(usize::MAX)
    }

    /// The slot of the nth key, counted from 0, and the key's number within the slot. `None` if there are not so many keys.
    pub(crate) fn find(&self, nth: usize) -> Option<(u16, usize)> {
        let mut left = nth as u64;
        let mut walk = |count: u64| {
            let here = left < count;
            if !here {
                left -= count;
            }
            here
        };
        let block = self.blocks.iter().position(|&count| walk(count))?;
        let mut slots = self.slots.iter().skip(block * BLOCK);
        let slot = block * BLOCK + slots.position(|&count| walk(count.into()))?;
        Some((u16::try_from(slot).ok()?, usize::try_from(left).ok()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_and_before_agree_for_all_keys_after_changes() {
        let mut counts = SlotCounts::default();
        assert_eq!(counts.find(0), None);
        for (slot, keys) in [(0, 2), (5, 9), (127, 1), (128, 3), (16383, 2), (5, 1)] {
            counts.set(slot, keys);
        }
        let expected = [
            (0, 0),
            (0, 1),
            (5, 0),
            (127, 0),
            (128, 0),
            (128, 1),
            (128, 2),
            (16383, 0),
            (16383, 1),
        ];
        let found: Vec<(u16, usize)> = (0..).map_while(|nth| counts.find(nth)).collect();
        assert_eq!(found, expected);
        for (nth, (slot, place)) in expected.into_iter().enumerate() {
            assert_eq!(counts.before(slot) + place, nth);
        }
    }
}
