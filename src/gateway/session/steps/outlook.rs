//! The frames before a `DONE` that tell the client about its next step. Clients of 0.4.0 skip them.
//!
//! **`TAKES`.** A client that gives up has to tell the application which writes its step's id stands for, but it can't work out the cut. So
//! a step commits only if it takes all whole requests that may write, or if the client knows where it ends. Within a pipeline, each `DONE`
//! tells that for the next step. Only the first step on new bytes may need a round trip more.
//!
//! **`HOLD`.** After a failure, a plain connection holds the error back and refuses writes until no more requests arrive (`burst/order.rs`).
//! Here further requests wait at the client. So that holds the replies back, and says `BEHIND` if it has any. It takes another state then,
//! with which each copy of the next step refuses them.

use bytes::Bytes;

use super::cut::Kind;
use super::{StepOutcome, Steps};
use crate::session::requests::Session;
use quorate_base::{Mutant, mutant};
use quorate_cluster::Node;
use quorate_machine::commands;

impl Steps {
    /// Whether a step with this cut may commit, and leaves a request behind that may write.
    fn takes_part(&mut self, kind: Kind, count: usize) -> bool {
        let may_write =
            |request: &Vec<Bytes>| commands::find(&request[0]).is_none_or(commands::Spec::may_write);
        kind != Kind::Repeatable
            && self.unconsumed.requests()[self.state.queued + count..]
                .iter()
                .any(may_write)
    }

    /// Ends a step without running it, if its client would take it for a larger one. A node of 0.4.0 may have committed an earlier copy.
    pub(super) async fn check_announced(
        &mut self,
        node: &Node,
        kind: Kind,
        count: usize,
    ) -> Result<(), StepOutcome> {
        let is_known = self.state.announced == self.id.seq || mutant::is(Mutant::PartUnannounced);
        if !is_known && self.takes_part(kind, count) && Box::pin(self.fence(node)).await? {
            return Err(StepOutcome::Done(0));
        }
        Ok(())
    }

    /// The `TAKES` frame for the step with the number `next`, which gets no further bytes, if it needs one.
    pub(super) fn announce_next(&mut self, next: u64) -> Option<String> {
        let (kind, count) = self.cut().ok()?;
        if !self.takes_part(kind, count) {
            return None;
        }
        self.state.announced = next;
        let bytes = self.unconsumed.bytes_of(self.state.queued + count);
        Some(format!("+TAKES {bytes} 0 0 0\r\n"))
    }

    /// The `HOLD` frame after a failure. The replies can't wait for the end of a blocking command.
    pub(super) fn offer_to_hold(&self) -> Vec<u8> {
        if self.waiter.is_some() || mutant::is(Mutant::QueuedWritesFollowFailure) {
            return Vec::new();
        }
        let mut state = self.state.clone();
        state.has_failed = true;
        let state = state.encode();
        [format!("+HOLD 0 0 {} 0\r\n", state.len()).as_bytes(), &state].concat()
    }
}

impl Session {
    /// `BEHIND`: the client has taken the state of the last `HOLD`.
    pub(super) fn go_on_refusing(&mut self, steps: &mut Steps) {
        self.order.fail(None);
        (steps.state.has_failed, steps.told.has_failed) = (true, true);
    }
}
