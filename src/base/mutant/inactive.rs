//! Builds without faults.

use super::Mutant;

/// True if this fault is active.
#[must_use]
#[inline]
pub const fn is(_mutant: Mutant) -> bool {
    false
}
