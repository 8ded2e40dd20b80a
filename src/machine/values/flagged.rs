//! A string with the metadata of memcached clients. A Redis command that changes the string stores a plain one; one
//! that only moves the key or changes its expiry keeps the metadata.

use serde::{Deserialize, Serialize};

use super::Blob;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flagged {
    pub data: Blob,
    /// Chosen by the client that stored the string; Quorate only returns them.
    pub flags: u32,
    /// Marked as out of date, so that a client is asked to renew it.
    pub stale: bool,
    /// A client was already asked to renew it, so others aren't.
    pub won: bool,
    /// The CAS number of this value, if a client was given one within the log entry that stored it; else 0. See
    /// `commands::memcached::cas`.
    pub issued_cas: u64,
}

impl Flagged {
    /// Approximate size in bytes.
    pub(super) fn weight(&self) -> usize {
        self.data.len() + size_of::<Flagged>()
    }

    /// The hash of the whole value, from that of its data.
    pub(super) fn mix(&self, data: u64) -> u64 {
        // Odd constants, like those in `digest.rs`. The rotation gives a value without metadata another hash than a
        // plain string, so that the digest also reveals replicas that differ only in that.
        let marks = u64::from(self.flags) << 2 | u64::from(self.stale) << 1 | u64::from(self.won);
        let beside =
            marks.wrapping_mul(0xff51_afd7_ed55_8ccd) ^ self.issued_cas.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
        (data ^ beside).rotate_left(1)
    }
}
