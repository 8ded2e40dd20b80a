//! Numbers the grants of locks: the fencing tokens.
//!
//! ```text
//!  version of what the log entry writes (40 bits) · counter within that entry (13 bits)
//! ```
//!
//! Versions only grow, also when a key moves to another shard or comes from a backup (see
//! [`SlotState::ahead`](crate::SlotState::ahead)). So a token is larger than those of all earlier grants of its key, whatever has
//! happened to the key since: it needn't be remembered. An entry has commands of many clients, and may grant the same lock to several of
//! them one after another, hence the counter. Tokens have 53 bits, because some clients read integers as doubles.

use quorate_base::bounds::ENTRY_LOCKS_MAX;
use quorate_base::{Millis, Mutant, Reply, mutant};

const COUNTER_BITS: u32 = 13;
const _: () = assert!(ENTRY_LOCKS_MAX.normal() == 1 << COUNTER_BITS);

/// A version that no key can have exceeded until `now`, if the highest one was `version` at the time `then`. Callers add to `now` by how much
/// clocks may differ.
#[must_use]
pub fn version_bound(version: u64, then: Millis, now: Millis) -> u64 {
    /// A shard's versions rise by 1 with each log entry.
    const VERSIONS_PER_MS: u64 = 10;
    /// Longer times count as 100 days, since versions are limited, too.
    const MS_MAX: Millis = 100 * 86_400_000;
    // If `then` is in the future, a clock was wrong, and any time may have passed.
    let passed = now.checked_sub(then).unwrap_or(MS_MAX);
    version.saturating_add(VERSIONS_PER_MS * passed.min(MS_MAX))
}

/// The version of the log entry that has granted a token.
#[must_use]
pub fn version_of(token: u64) -> u64 {
    token >> COUNTER_BITS
}

/// The tokens of the current log entry. All replicas apply it from its beginning, so they get the same ones, and snapshots needn't contain
/// the last one.
#[derive(Debug, Clone, Copy, Default)]
pub struct Grants {
    entry: u64,
    next: u64,
    /// The commands run outside of a log entry, so there are no tokens.
    outside: bool,
}

impl Grants {
    /// No tokens, for commands that run outside the log.
    pub const NONE: Grants = Grants {
        entry: 0,
        next: 0,
        outside: true,
    };

    /// The tokens that are left for the log entry whose writes get the version `entry`.
    #[must_use]
    pub fn within(self, entry: u64) -> Grants {
        if self.entry == entry {
            return self;
        }
        Grants {
            entry,
            ..Grants::default()
        }
    }

    /// The token of the next grant.
    ///
    /// # Errors
    /// The reply if there is none.
    pub fn token(&mut self) -> Result<u64, Reply> {
        if self.outside {
            return Err(Reply::err(
                "ERR a lock can't be taken in one transaction with scripts, or with commands that read several shards, such as RENAME",
            ));
        }
        if ENTRY_LOCKS_MAX.is_reached(self.next as usize) {
            return Err(Reply::err("TRYAGAIN too many locks are taken at once"));
        }
        let counter = self.next;
        self.next += 1;
        Ok(self.first() | counter)
    }

    /// The first token of the log entry.
    fn first(self) -> u64 {
        if mutant::is(Mutant::TokensRepeat) {
            return 1 << COUNTER_BITS;
        }
        self.entry << COUNTER_BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_rise_within_an_entry_and_from_entry_to_entry() {
        let mut grants = Grants::default();
        let mut last = None;
        for entry in [1, 1, 2, 9] {
            grants = grants.within(entry);
            for _ in 0..3 {
                let token = grants.token().ok();
                assert!(token > last, "{token:?} after {last:?}");
                last = token;
            }
        }
    }

    #[test]
    fn an_entry_without_tokens_left_refuses_instead_of_repeating_one() {
        let mut grants = Grants::default().within(7);
        let all: Vec<u64> = std::iter::from_fn(|| grants.token().ok()).collect();
        assert_eq!(all.len(), ENTRY_LOCKS_MAX.get());
        ENTRY_LOCKS_MAX.assert_reached();
        assert!(grants.within(8).token().ok() > all.last().copied());
        let mut none = Grants::NONE;
        assert!(none.token().is_err());
    }
}
