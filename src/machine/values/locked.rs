//! A string that is a lock with a fencing token. All commands on strings see only the owner. One that changes the string stores a plain
//! one, without a token; one that only changes the expiry keeps the token.

use serde::{Deserialize, Serialize};

use super::Blob;
use quorate_base::RequestId;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locked {
    /// Who holds the lock: the string.
    pub owner: Blob,
    /// Larger than that of every earlier grant of the key; see `keyspace/grants.rs`.
    pub token: u64,
}

impl Locked {
    /// Approximate size in bytes.
    pub(super) fn weight(&self) -> usize {
        self.owner.len() + size_of::<Locked>()
    }

    /// The hash of the whole value, from that of the owner.
    pub(super) fn mix(&self, owner: u64) -> u64 {
        // An odd constant, like those in `digest.rs`. The rotation differs from that of `Flagged`.
        (owner ^ self.token.wrapping_mul(0x9e37_79b9_7f4a_7c15)).rotate_left(2)
    }
}

/// A lock that ends with a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionLock {
    pub lock: Locked,
    /// The connection that has last taken it, and in which of its steps.
    pub holder: RequestId,
}

impl SessionLock {
    pub(super) fn weight(&self) -> usize {
        self.lock.weight() + size_of::<u128>() + size_of::<u64>()
    }

    /// As [`Locked::mix`].
    pub(super) fn mix(&self, owner: u64) -> u64 {
        let RequestId { session, seq } = self.holder;
        let holder = (session >> 64) as u64 ^ (session as u64).rotate_left(1) ^ seq.rotate_left(32);
        self.lock.mix(owner ^ holder).rotate_left(1)
    }
}
