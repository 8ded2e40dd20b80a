//! How a node joins a running cluster, and how it comes back.
//!
//! ```text
//!  newcomer ─ Request ─▶ any node (`host`) ─ Applicant ─▶ the first coordinator's leader (`admission`) ─ MapChange::Node ─▶ its log
//!  newcomer ◀─ Joined ── adds the settings ◀─ id and map ─ the same leader
//! ```
//!
//! The newcomer keeps what it is told in its data directory (`remembered`), so that it needs nobody to start again. When it comes back, it
//! asks once more, to tell its addresses and to learn whether it was removed. But it soon starts without an answer, since all nodes may be
//! starting.
//!
//! A node with an empty data directory is the member that its config names, or else the one that has its peer address. Then it is refilled
//! (`start/join.rs`). Only if there is no such member, it gets a new id. The id in a config may have been removed, or belong to a node that
//! has joined; then the others don't link with the node, and it asks them why. If none of its seeds is left, the cluster calls it
//! (`claims`).

pub(crate) mod admission;
pub(crate) mod claims;
pub(crate) mod error;
pub(crate) mod host;
pub(crate) mod newcomer;
pub(crate) mod remembered;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::remembered::Joined;
use crate::rpc::payloads::NotAdmitted;
use quorate_base::NodeId;
use quorate_base::codec::{self, CodecError};
use quorate_machine::map::Member;

/// How often a node that has joined later calls the others. Nodes that have lost their data know of it only by its calls (`host::Callers`).
pub(crate) const CALL_EVERY: Duration = Duration::from_millis(100);
/// Stands for a cluster that the node has yet to find. Ids of clusters are random.
const UNKNOWN: u128 = 0;

/// What a newcomer sends to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Request {
    /// The name that the cluster must have.
    name: Option<String>,
    /// The cluster and the node that the data directory belongs to. With [`UNKNOWN`], the directory is empty, and the node asks for this id.
    home: Option<(u128, NodeId)>,
    member: Member,
    /// The token that the cluster must have, if the directory is empty. Follows the other fields unless it is empty itself.
    #[serde(skip)]
    token: String,
}

impl Request {
    fn encode(&self) -> Result<Vec<u8>, CodecError> {
        if self.token.is_empty() {
            return codec::encode(self);
        }
        codec::encode(&(self, &self.token))
    }

    fn decode(message: &[u8]) -> Result<Request, CodecError> {
        let (mut request, used) = codec::decode_prefix::<Request>(message)?;
        if used < message.len() {
            request.token = codec::decode_first(&message[used..])?;
        }
        Ok(request)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Answer {
    Admitted(Box<Joined>),
    Refused(NotAdmitted),
}
