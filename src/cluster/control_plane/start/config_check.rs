//! The hook by which a running node asks the program that has read its config whether the next start would work (`next.rs`).

use std::io;
use std::sync::Arc;

use quorate_base::NodeId;
use quorate_config::Config;
use quorate_machine::users::Users;
use quorate_storage::Identity;

/// Reads a node's configuration as its next start would, and returns a sentence on each obstacle. It has a thread of its own, and fails if
/// it can't tell.
pub type CheckConfig = dyn Fn(&Running) -> io::Result<Vec<String>> + Send + Sync;

/// What [`CheckConfig`] has to know of the running node.
pub struct Running {
    /// Its config, with the IP addresses at which it listens.
    pub config: Arc<Config>,
    pub identity: Identity,
    /// The linked peers, with their addresses.
    pub peers: Vec<(NodeId, String)>,
    /// What would keep those from starting again.
    pub obstacles_of_peers: Vec<String>,
    /// The users that it knows, with the keys for its links.
    pub users: Arc<Users>,
}
