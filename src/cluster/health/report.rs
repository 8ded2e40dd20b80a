//! What a node tells of itself: to its peers with each pulse, and to operators in `/status`. These are plain figures, which `findings/`
//! judges.
//!
//! The tools read it from the JSON of any release, so a missing field must mean that nothing is known to be wrong.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Slowness;
use quorate_base::NodeId;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub uptime_s: u64,
    /// The peers that it is linked with. `None`: not known.
    pub connected: Option<Vec<NodeId>>,
    /// The peers that have answered it at any time since it started.
    pub met: Vec<NodeId>,
    /// The shortest round trip to each peer in about the last 15 seconds.
    pub round_trip_us: BTreeMap<NodeId, u64>,
    /// It has lost its data, and still gets it from the others.
    pub refilling: bool,
    /// It has not had all that its groups had committed since it started.
    pub catching_up: bool,
    /// It has been told to stop.
    pub stopping: bool,
    /// The voters of groups that it leads which lack entries that were committed half a second ago.
    pub lagging: Vec<NodeId>,
    /// If it is new and has not seen the cluster whole yet: what is missing.
    pub stands_in: Option<String>,
    pub memory: MemoryStatus,
    pub disk: DiskStatus,
    /// How many seconds its clock is ahead of the others (negative: behind), if it is too wrong for the node to lead.
    pub clock_off_s: Option<i64>,
    /// How many seconds replicated time is ahead of the clocks, if that is more than their skew may be.
    pub log_time_ahead_s: Option<u64>,
    /// In how many seconds the first certificate of its chain expires (negative: it has expired). `None`: it has none.
    pub certificate_expires_s: Option<i64>,
    /// Names that certificate, if it is a CA's.
    pub expiring_certificate: Option<String>,
    /// Users whose passwords in its config are not in effect.
    pub ignored_passwords: Vec<String>,
    /// A sentence on each replica there that is halted at a log entry, and on each that is still replaying its log.
    pub halted: Vec<String>,
    pub replaying: Vec<String>,
    pub slow: Slowness,
    /// Bytes of replies that wait for clients to take them.
    pub unread_replies: u64,
    /// Peers get it beside the report, whose bytes are those of wire version 20.
    #[serde(with = "only_in_json")]
    pub overload: Option<Overload>,
    /// A sentence on each thing that would keep it from starting again with its data.
    pub start_obstacles: Vec<String>,
    pub archive: Option<ArchiveStatus>,
}

/// A node's clients ask for more than the cluster can do.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Overload {
    /// The kinds of work, in a few words each.
    pub by: Vec<String>,
    /// The connections that wait for their admission.
    pub waiting: u64,
    /// Those whose requests were dropped since the overload began, because their clients had given up.
    pub dropped: u64,
}

/// Leaves a field out of the binary encoding.
mod only_in_json {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            value.serialize(to)
        } else {
            to.serialize_unit()
        }
    }

    pub(super) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if from.is_human_readable() {
            T::deserialize(from)
        } else {
            <()>::deserialize(from).map(|()| T::default())
        }
    }
}

/// Memory that keys and values take on a node, and what was removed to limit it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStatus {
    /// Bytes.
    pub used: u64,
    /// The part of that which may be evicted, and the rest.
    pub evictable: u64,
    pub protected: u64,
    /// `maxmemory` in bytes; 0 means no limit.
    pub limit: u64,
    /// The bytes that keys may take within the machine's memory. `None`: not known.
    pub machine_limit: Option<u64>,
    pub policy: String,
    /// Whether writes that need memory are refused, or evict keys.
    pub full: bool,
    /// Whether they are refused, because no key may be evicted.
    pub refuses: bool,
    /// Keys that this node's replicas have evicted or expired since the node started.
    pub evicted: u64,
    pub expired: u64,
}

/// The disk of a node's data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskStatus {
    /// Bytes.
    pub free: u64,
    /// Bytes that must stay free for snapshots and the log.
    pub reserve: u64,
    /// Whether writes are refused because less than that is free.
    pub refuses: bool,
}

/// A node's archive of log entries. Its sizes are bytes, and all 0 if it has failed before it could be measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveStatus {
    /// What its disk has free, without the part that the archive leaves alone.
    pub free: u64,
    /// Its net growth in the next day, if writes go on as in the last one.
    pub growth_per_day: u64,
    /// Its growth until it deletes as much as it writes. It runs out of space only if this is more than `free`.
    pub growth_left: u64,
    /// Why it can't be written.
    pub failure: Option<String>,
}
