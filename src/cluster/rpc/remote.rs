//! Messages about large values that stay at their node while a gateway's transaction uses them. `data_plane/remote/` has the protocol.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_base::{Millis, NodeId, Reply};
use quorate_machine::overlay::{Aftermath, Circumstances};
use quorate_machine::values::{Outline, Value};
use quorate_machine::{Command, Terms};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum RemoteRequest {
    /// Shard: as [`Read::Values`](quorate_machine::Read::Values), but pin the large ones, for so long at the most.
    Pin {
        gateway: NodeId,
        keys: Vec<Bytes>,
        lasts_ms: u64,
    },
    /// Run a command on these values. That changes none of them: what it writes are new values.
    Run {
        command: Command,
        circumstances: Circumstances,
        values: Vec<(Bytes, Content)>,
    },
    /// Send this pinned value whole.
    Copy(u64),
    Unpin(u64),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RemoteReply {
    Pinned {
        /// The node that has answered.
        node: NodeId,
        values: Vec<Content>,
        touched: Terms,
    },
    Ran {
        reply: Reply,
        aftermath: Aftermath,
        written: Vec<(Bytes, Content)>,
    },
    Copied(Value),
    /// The answer wouldn't fit into a message.
    TooLarge,
    /// A value isn't pinned any more: its time is over, or the node has restarted.
    Gone,
}

/// The value and expiry of a key, or `None` if it is absent.
pub(crate) type Content = Option<(Operand, Option<Millis>)>;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Operand {
    Whole(Value),
    /// With its id at the node that has it.
    Pinned(u64, Outline),
}

fn weight_of(content: &Content) -> usize {
    match content {
        Some((Operand::Whole(value), _)) => value.weight(),
        _ => 0,
    }
}

impl RemoteRequest {
    /// Approximate size of the payload, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let RemoteRequest::Run { command, values, .. } = self else {
            return 0;
        };
        command.weight() + values.iter().map(|(_, one)| weight_of(one)).sum::<usize>()
    }
}

impl RemoteReply {
    pub(crate) fn contents(&self) -> Vec<&Content> {
        match self {
            RemoteReply::Pinned { values, .. } => values.iter().collect(),
            RemoteReply::Ran { written, .. } => written.iter().map(|(_, one)| one).collect(),
            _ => Vec::new(),
        }
    }

    /// Approximate size of the payload, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let own = match self {
            RemoteReply::Ran { reply, .. } => reply.weight(),
            RemoteReply::Copied(value) => value.weight(),
            _ => 0,
        };
        own + self.contents().into_iter().map(weight_of).sum::<usize>()
    }
}
