//! SplitMix64: Steele, Lea, Flood, "Fast splittable pseudorandom number generators", 2014.
//!
//! Its numbers must never change: they decide where keys are stored, and what logged commands such as `SPOP` do.

/// Advances the state, and returns the next number.
#[inline]
pub fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// The first number from a seed, which also serves as a hash of it.
#[must_use]
pub fn mix(mut seed: u64) -> u64 {
    next(&mut seed)
}
