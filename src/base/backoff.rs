//! Gives up a wait that gains nothing, and tries it again less and less often.

/// The largest number of waits that are skipped in a row.
const SKIPPED_MAX: u32 = 1 << 10;

#[derive(Debug, Default)]
pub struct Backoff {
    /// How many waits were skipped after the last one in vain. The next one in vain doubles it.
    skipped: u32,
    /// How many waits are still to be skipped.
    left: u32,
}

impl Backoff {
    /// Whether to skip the next wait.
    pub fn skips(&mut self) -> bool {
        let skips = self.left > 0;
        self.left -= u32::from(skips);
        skips
    }

    /// Records whether a wait has gained something.
    pub fn note(&mut self, has_gained: bool) {
        if has_gained {
            self.skipped /= 2;
        } else {
            self.skipped = (self.skipped * 2).clamp(1, SKIPPED_MAX);
            self.left = self.skipped;
        }
    }
}
