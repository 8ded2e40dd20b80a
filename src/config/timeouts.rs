//! The section `[timeouts]`. `check.rs` has its limits.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    pub request_ms: u64,
    pub txn_ms: u64,
    pub recovery_ms: u64,
    pub digest_ms: u64,
    /// Pause between two checks of the snapshots at rest; 0: never.
    pub scrub_ms: u64,
    /// Idle time after which a group hibernates; 0: never.
    pub hibernate_ms: u64,
    /// A node that is away for so long is replaced on the others; 0: never.
    pub replace_after_ms: u64,
    /// A shard that has far more data or writes than the others for so long hands over slots; 0: never.
    pub relieve_after_ms: u64,
}

impl Default for Timeouts {
    fn default() -> Self {
        Timeouts {
            heartbeat_ms: 100,
            election_min_ms: 400,
            election_max_ms: 800,
            request_ms: 10_000,
            txn_ms: 5_000,
            recovery_ms: 1_000,
            digest_ms: 5_000,
            scrub_ms: 21_600_000,
            hibernate_ms: 5_000,
            replace_after_ms: 900_000,
            relieve_after_ms: 900_000,
        }
    }
}
