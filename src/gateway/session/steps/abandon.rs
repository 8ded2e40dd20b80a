//! `ABANDON`: settles a step whose client has given up.
//!
//! ```text
//!  all groups refuse the step's number ─┬─ none had executed it ─────────────────────────────────────────────▶ END
//!                                       └─ one has ─▶ the recorded replies ─▶ put back what they have popped ─▶ END
//! ```
//!
//! After the `END`, no copy of the step can commit, wherever it is held up. The client sends no later write before that, so none is overtaken.
//!
//! The client may ask several nodes, also at the same time. The elements return once, because the request for that takes the next number of
//! the session, which the client will never use. It leaves the watermark alone, so each node finds the step's record.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use super::cut::Kind;
use super::run::{ABORTS_MAX, gone};
use super::{StepOutcome, Steps};
use crate::session::requests::Session;
use quorate_base::{Mutant, RequestId, mutant};
use quorate_cluster::{Context, Execution, Node};
use quorate_machine::commands::{self, Loan, LoanStep, step_loan_id};
use quorate_machine::{Command, Rules};

fn undecided() -> StepOutcome {
    StepOutcome::Elsewhere("TRYAGAIN a group doesn't say whether it has executed the step".into())
}

/// Returns whether the request has committed. If not, it never will.
///
/// A group that has long had no leader is left out, or else its outage would stop the client's writes to all others. By now each node has
/// stopped sending the request there, so it is either in that group's log, ahead of all later writes, or nowhere.
async fn rule_out(node: &Node, id: RequestId) -> Result<bool, StepOutcome> {
    let skipped = node.groups_out_of_service();
    node.lookup().rule_out(id, &skipped).await.ok_or_else(undecided)
}

/// The commands that put back what a step has popped from each key.
fn undoing(node: &Node, step: RequestId, popped: BTreeMap<Bytes, Vec<Loan>>) -> Vec<Command> {
    let mut commands = Vec::new();
    for (key, loans) in popped {
        if node.follows(Rules::CLAIMED_LOANS) && !mutant::is(Mutant::ReturnUnnumbered) {
            // The leader or the node of the step may have returned them already.
            let (id, is_abandoned) = (step_loan_id(step), true);
            commands.push(
                LoanStep::Undo {
                    id,
                    loans,
                    is_abandoned,
                }
                .at(&key),
            );
        } else {
            commands.extend(
                loans
                    .into_iter()
                    .rev()
                    .map(|loan| LoanStep::Restore(loan).at(&key)),
            );
        }
    }
    commands
}

/// Runs the commands once, under the first number behind the step's that isn't aborted.
async fn put_back(
    node: &Node,
    step: RequestId,
    below: u64,
    commands: Vec<Command>,
) -> Result<(), StepOutcome> {
    let mut last = None;
    for next in 1..=ABORTS_MAX as u64 {
        let id = RequestId {
            seq: step.seq.wrapping_add(next),
            ..step
        };
        let request = Execution {
            commands: commands.clone(),
            id: Some((id, below)).filter(|_| !mutant::is(Mutant::ReturnUnnumbered)),
            is_step: true,
            ..Execution::default()
        };
        last = node.execute(&Context::default(), request).await.err();
        if last.is_none() || node.lookup().rule_out(id, &[]).await.ok_or_else(undecided)? {
            return Ok(());
        }
    }
    let why = last.map(|error| error.to_string()).unwrap_or_default();
    tracing::warn!(
        "a client has given up before it got the elements that it had popped, and they cannot be put back: {why}"
    );
    Err(StepOutcome::Fail(why))
}

impl Session {
    pub(super) async fn abandon(
        mut self: Box<Self>,
        steps: &mut Steps,
    ) -> io::Result<(Box<Session>, StepOutcome)> {
        match self.settle(steps).await {
            Ok(true) => {}
            Ok(false) => return Ok((self, StepOutcome::End)),
            Err(ending) => return Ok((self, ending)),
        }
        // The step has committed, so this copy only gets its replies.
        (self.replies.unwanted, steps.may_be_copy) = (Some(BTreeMap::new()), true);
        let (mut session, ending) = self.step(steps).await?;
        session.replies.out.forget();
        // No reply is sent, so nothing may be confirmed.
        session.replies.step = None;
        if !matches!(ending, StepOutcome::Done(_)) {
            return Ok((session, ending));
        }
        let popped = session.replies.unwanted.take().unwrap_or_default();
        let commands = undoing(&session.node, steps.id, popped);
        if commands.is_empty() || mutant::is(Mutant::AbandonedPopKept) {
            return Ok((session, StepOutcome::End));
        }
        let returning = put_back(&session.node, steps.recorded_id, steps.id.seq, commands);
        let ending = steps.attend(&session.node, returning).await?.err();
        Ok((session, ending.unwrap_or(StepOutcome::End)))
    }

    /// Returns whether the step has committed, and may have popped elements that its client was waiting for.
    async fn settle(&mut self, steps: &mut Steps) -> Result<bool, StepOutcome> {
        // No node may ever have room for so large a step, and all later writes of its client are waiting. It is no pop, since those are small.
        let (kind, count) = if steps.unconsumed.has_overflowed {
            (Kind::Once, 0)
        } else {
            steps.cut()?
        };
        if kind == Kind::Repeatable
            || self.state.login.is_stranger
            || mutant::is(Mutant::AbandonedStepUnsettled)
        {
            return Ok(false);
        }
        match self.number_step(steps, count).await {
            // The first step of a session never writes.
            Err(StepOutcome::Done(_)) => return Ok(false),
            numbered => numbered?,
        }
        let has_committed = steps
            .attend(&self.node, rule_out(&self.node, steps.recorded_id))
            .await;
        if !has_committed.map_err(|_| gone())?? || kind != Kind::Burst || steps.state.muted != 0 {
            return Ok(false);
        }
        let is_pop =
            |request: &Vec<Bytes>| commands::find(&request[0]).is_some_and(|spec| spec.name.contains("pop"));
        Ok(steps.unconsumed.requests()[steps.state.queued..][..count]
            .iter()
            .any(is_pop))
    }
}
