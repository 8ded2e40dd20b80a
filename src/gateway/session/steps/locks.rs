//! Ends a connection whose locks with `SESSION` were taken at an earlier node, since that one releases them when it notices the end of its
//! link. It leaves alone what later steps have taken (`leases.rs`).

use std::io;

use bytes::Bytes;

use super::cut::{Kind, is};
use super::{StepOutcome, Steps};
use crate::session::numbered;
use crate::session::requests::Session;
use quorate_base::{Mutant, mutant};

fn locks_for_session(request: &[Bytes]) -> bool {
    let is_option = |word: &Bytes| word.eq_ignore_ascii_case(b"session");
    is(request, "lock") && request.iter().skip(4).any(is_option)
}

impl Session {
    /// Returns whether the connection has to end after this copy of a step, which then only gets its recorded replies.
    ///
    /// # Errors
    /// The step must not run, and ends with this outcome instead.
    pub(super) async fn check_locks(
        &self,
        steps: &mut Steps,
        kind: Kind,
        count: usize,
    ) -> Result<bool, StepOutcome> {
        let requests = &steps.unconsumed.requests()[steps.state.queued..][..count];
        let takes = requests.iter().any(|request| locks_for_session(request));
        // The step's number doesn't tell whether such a command has run.
        let has_own_number = |request: &Vec<Bytes>| numbered::called(request).is_some_and(locks_for_session);
        let is_called = requests.iter().any(has_own_number);
        let instead = match () {
            () if steps.state.holds_locks => StepOutcome::End,
            () if is_called => return Ok(true),
            // The earlier node may release whatever is taken under this number, so the lock is taken under the next one.
            () if takes && !mutant::is(Mutant::CopyKeepsLock) => StepOutcome::Done(0),
            () => return Ok(false),
        };
        // `fence` is true if no earlier copy has committed or ever will. If one has, the client gets its replies before the end.
        if kind == Kind::Repeatable || steps.fence(&self.node).await? {
            return Err(instead);
        }
        Ok(true)
    }

    /// After a step, finds out which locks the connection has. Without any, it can go on at another node.
    pub(super) async fn review_locks(&mut self, steps: &mut Steps) -> io::Result<()> {
        if self.leases.has_doubts() && self.transaction.is_outside() && steps.waiter.is_none() {
            steps.attend(&self.node, self.leases.forget_free_ones()).await?;
        }
        Ok(())
    }
}
