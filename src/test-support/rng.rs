//! SplitMix64 (Steele, Lea, Flood, 2014): the simulation's only random number generator.

#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x51ed_270b_9f2c_1a77)
    }

    #[expect(
        clippy::should_implement_trait,
        reason = "it never ends, so callers want no `Option`"
    )]
    pub fn next(&mut self) -> u64 {
        quorate_base::splitmix::next(&mut self.0)
    }

    /// A number below `n`, which must not be zero.
    pub fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    /// An index into a list of `len` elements, which must not be empty.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("an index below a length fits")
    }

    pub fn per_mille(&mut self, n: u64) -> bool {
        self.below(1000) < n
    }
}
