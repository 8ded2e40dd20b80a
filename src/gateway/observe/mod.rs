//! What a node measures, for its operators: counters, latencies, slow commands, the memory of the process; `MONITOR`; the audit log; and
//! which other nodes are there. May import `catalogue` and `access`.

pub(crate) mod alive;
pub(crate) mod audit;
pub(crate) mod breakdown;
pub(crate) mod families;
pub(crate) mod history;
pub(crate) mod hot_keys;
pub(crate) mod latency;
pub(crate) mod monitors;
pub(crate) mod process;
pub(crate) mod replies;
pub(crate) mod slowlog;
pub(crate) mod stats;
