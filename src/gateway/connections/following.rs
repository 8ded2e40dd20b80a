//! What `INFO` and `ROLE` show of a connection that is a replica.

use tokio::time::Instant;

/// A replica that follows the cluster's changes.
#[derive(Debug, Clone)]
pub(crate) struct Following {
    /// Where it listens.
    pub host: String,
    pub port: u16,
    /// What it has acknowledged, and when. `None`: it has not loaded the data yet.
    pub offset: Option<u64>,
    pub heard: Instant,
}
