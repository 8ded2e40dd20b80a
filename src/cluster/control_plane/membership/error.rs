//! Why a node can't join a cluster or come back to it.

use std::io;

use quorate_base::{Millis, NodeId};
use quorate_storage::IdentityError;

/// Why a node can't join, and what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(
        "this node belongs to no cluster yet. Name the peer address of one that does: --join HOST:PEER_PORT, or `join` in \
         its config file"
    )]
    NoSeed,
    #[error(
        "no node of the cluster answers: {}. Start one of them, or name others with --join HOST:PEER_PORT. If the cluster does not \
         exist yet, start its first nodes with --bootstrap or QUORATE_BOOTSTRAP instead",
        .0.join("; ")
    )]
    Nobody(Vec<String>),
    #[error(
        "{address} is a port for {whom}, not a peer port. Use the `peer` address in that node's config file; it is usually the Redis port \
         + 100"
    )]
    WrongPort { address: String, whom: &'static str },
    #[error(
        "{address} runs another version of Quorate: {why}. Install the same version here as on the cluster's nodes"
    )]
    Version { address: String, why: String },
    #[error(
        "{address} belongs to the cluster {name:?}, which doesn't match `name` in this node's config file. Correct `name`, or join a node \
         of that cluster"
    )]
    Name { address: String, name: String },
    #[error(
        "the data directory belongs to another cluster than {address}. To join that one, keep the directory elsewhere, and start \
         with an empty data directory; to go back to the old one, name its nodes with --join or `join`"
    )]
    Foreign { address: String },
    #[error(
        "node {node} was removed from this cluster{}. To use the machine again, move the data directory away (in Kubernetes, \
         delete its volume claim). A node of the cluster's config file also needs a file of its own: `quorate init node`",
        .at.map_or(String::new(), |at| format!(" on {}", date(at)))
    )]
    Removed { node: NodeId, at: Option<Millis> },
    #[error(
        "this node announces the address {address}, but node {node} runs there. Give it an address of its own: `peer`, or `announce_peer`"
    )]
    Address { address: String, node: NodeId },
    #[error(
        "node {node} of this cluster has joined with another data directory. Start it with that one, or add this machine as a new \
         node: `quorate init node`"
    )]
    Taken { node: NodeId },
    #[error(
        "node {node} already runs at {address}, so this data directory is a copy of that node's. Never start a node twice. To add a node, \
         start one with an empty directory: `quorate init node`"
    )]
    Running { node: NodeId, address: String },
    #[error(
        "{address} belongs to a cluster with another `token` than this node's config has. Correct `token`, or join a node of that cluster"
    )]
    Token { address: String },
    #[error(
        "the data directory is empty, and {address} knows this address as the first node of its cluster, which has another token. To \
         return to that cluster, set `token = {token:?}`. To create a new one, give this node another peer address"
    )]
    Claimed { address: String, token: String },
    #[error("{address} refuses this node: {why}")]
    Refused { address: String, why: String },
    #[error("cannot use the data directory: {0}")]
    Storage(#[from] io::Error),
    #[error("cannot use the data directory: {0}")]
    Identity(#[from] IdentityError),
    #[error(
        "the data directory has a journal but no identity: store/db is truncated or missing. Keep it: it may have the last copy \
         of some keys. To join as a new node, move it away, and start with an empty one"
    )]
    NoIdentity,
}

impl JoinError {
    /// Whether the cluster itself has decided, so that no other node would answer otherwise.
    pub(super) fn is_final(&self) -> bool {
        matches!(self, JoinError::Removed { .. } | JoinError::Taken { .. })
    }

    /// Whether a node that has joined before must not start. In other cases, its peers are only away.
    pub(super) fn keeps_out(&self) -> bool {
        let is_misled = matches!(
            self,
            JoinError::Foreign { .. } | JoinError::Name { .. } | JoinError::Address { .. }
        );
        is_misled || self.is_final()
    }
}

/// A time as text: `2026-02-28 09:05 UTC`.
fn date(at: Millis) -> String {
    format!("{:.16} UTC", quorate_base::date::text(at).replace('T', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_readable() {
        assert_eq!(date(20_512 * 86_400_000 + 60_000), "2026-02-28 00:01 UTC");
    }
}
