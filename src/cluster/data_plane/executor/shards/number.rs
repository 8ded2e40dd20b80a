//! The number (idempotency key) of a write, by which a group recognizes its retries.

use crate::rpc::caller::Callers;
use crate::rpc::numbering::Numbered;
use quorate_base::{Mutant, RequestId, mutant};

pub(crate) enum Number {
    /// Assigned by this gateway, so no other node sends a copy.
    Ours(Numbered),
    /// Chosen by the client, with its watermark. The client may send copies through any node.
    Clients(RequestId, u64),
}

impl Number {
    pub(crate) fn id(&self) -> RequestId {
        match self {
            Number::Ours(numbered) => numbered.id,
            Number::Clients(id, _) => *id,
        }
    }

    /// The id by which a shard recognizes a repeated request.
    pub(super) fn sent_id(&self) -> Option<RequestId> {
        if mutant::is(Mutant::RequestsUnnumbered) {
            return None;
        }
        Some(self.id())
    }

    /// Whether to withdraw the request at once, because its client has given up. A client with a number of its own hangs up in order to
    /// send the request through another node, so that number must stay usable.
    pub(super) fn is_withdrawn(&self, callers: &Callers) -> bool {
        matches!(self, Number::Ours(_)) && callers.are_abandoned()
    }

    /// Whether the client has given up here, and the outcome is left to its next copy of the request.
    pub(super) fn is_left_open(&self, callers: &Callers) -> bool {
        matches!(self, Number::Clients(..)) && callers.are_abandoned()
    }

    pub(crate) fn below(&self) -> u64 {
        match self {
            Number::Ours(numbered) => numbered.below,
            Number::Clients(_, below) => *below,
        }
    }
}
