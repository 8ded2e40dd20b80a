//! Decides whether a step that may write gets its number, under which id the cluster records it, and which number is next.

use std::time::Duration;

use tokio::time::Instant;

use super::cut::is;
use super::{FIRST_NUMBER, StepOutcome, Steps};
use crate::access::doors::Refused;
use crate::session::requests::Session;
use quorate_base::limits::COORDINATORS_MAX;
use quorate_base::{Error, GroupId, Mutant, Reply, RequestId, mutant};

/// The coordinator that a session prefers is chosen again after this time, since leaders move.
const PREFERRED_FOR: Duration = Duration::from_millis(250);
/// At most so many numbers are passed over, which is enough to reach any coordinator. The loans of 32 numbers in a row share an entry in
/// the state (`receipts.rs`), so a session with loans passes over fewer.
const SKIPPED: u64 = 2 * COORDINATORS_MAX as u64;
const SKIPPED_WITH_LOANS: u64 = 8;

/// The coordinator to which the numbers of a session should lead, and until when.
#[derive(Default)]
pub(super) struct Preferred(Option<GroupId>, Option<Instant>);

impl Session {
    /// Numbers a step of `count` requests, or ends it.
    pub(super) async fn admit_step(&mut self, steps: &mut Steps, count: usize) -> Result<(), StepOutcome> {
        // A refusal that closes the connection inside a numbered step would send the client to the next node, without the reason.
        if self.state.login.is_shut_out && !steps.may_be_copy {
            self.reply(&Refused::Protected.reply());
            return Err(StepOutcome::End);
        }
        self.number_step(steps, count).await?;
        if !self.client.is_guest()
            && let Err(refused) = self.shared.doors.count_connection(&mut self.state.login)
            && steps.fence(&self.node).await?
        {
            self.reply(&refused.reply());
            return Err(StepOutcome::End);
        }
        // A plain connection would avoid this coordinator, too. No other node has had the step, so its number can be passed over.
        if !steps.may_be_copy && self.node.planner().has_better_numbers(steps.recorded_id) {
            steps.preferred = Preferred::default();
            return Err(StepOutcome::Done(0));
        }
        Ok(())
    }

    /// Finds the number under which the cluster records a step of `count` requests that may write.
    pub(super) async fn number_step(&mut self, steps: &mut Steps, count: usize) -> Result<(), StepOutcome> {
        let (sessions, elsewhere) = (self.node.sessions(), |error: Error| {
            StepOutcome::Elsewhere(error.to_string())
        });
        if steps.id.seq == FIRST_NUMBER {
            let is_inherited = sessions.is_inherited(steps.id).await.map_err(elsewhere)?;
            if !is_inherited && !mutant::is(Mutant::FirstStepWrites) {
                // An earlier connection may have left a copy at a node that hangs. It does nothing either, whenever it is read.
                return Err(StepOutcome::Done(0));
            }
            steps.has_all_writes = !is_inherited;
        }
        let admitted = sessions.admit(steps.id, self.state.login.session_owner()).await;
        steps.recorded_id = match admitted {
            Ok(id) => id,
            // No other node has had this step, so it is certain to have no effect.
            Err(error @ Error::Retry(_)) if !steps.may_be_copy && steps.waiter.is_none() => {
                return Err(self.refuse_step(steps, &error, count));
            }
            Err(error) => return Err(elsewhere(error)),
        };
        let session = steps.recorded_id.session;
        if steps.session.as_ref().is_none_or(|open| open.id() != session) {
            // After a change of the user, the earlier session is left to get idle. If it comes back, its earlier writes are not noted.
            steps.has_all_writes &= steps.session.take().is_none();
            steps.session = Some(sessions.open(session));
        }
        Ok(())
    }

    /// The number of the step after this one. A step's number decides its coordinator, and transactions share a commit only if they have
    /// the same one. So a proxy, which knows `SKIP`, is given numbers that lead to one coordinator.
    pub(super) fn next_number(&self, steps: &mut Steps) -> u64 {
        let next = steps.id.seq.wrapping_add(1);
        if !self.client.is_lane() {
            return next;
        }
        let (planner, Preferred(preferred, until)) = (self.node.planner(), &mut steps.preferred);
        let session = self.state.login.session_owner().session(steps.id.session);
        let now = Instant::now();
        if until.is_none_or(|until| until <= now) {
            let current = planner.coordinator_of(RequestId { session, ..steps.id });
            *preferred =
                planner.coordinator_for_session(session as u64, self.client.is_guest().then_some(current));
            *until = Some(now + PREFERRED_FOR);
        }
        let suits = |&seq: &u64| {
            preferred.is_none_or(|group| planner.coordinator_of(RequestId { session, seq }) == group)
        };
        let most = if steps.state.loans.is_empty() {
            SKIPPED
        } else {
            SKIPPED_WITH_LOANS
        };
        (next..next.saturating_add(most)).find(suits).unwrap_or(next)
    }

    /// Answers all requests of a step with an error. That ends the transaction whose `EXEC` or `COMMIT` is among them.
    fn refuse_step(&mut self, steps: &mut Steps, error: &Error, count: usize) -> StepOutcome {
        let requests = &steps.unconsumed.requests()[steps.state.queued..][..count];
        if requests.iter().any(|request| is(request, "exec")) {
            self.transaction.discard();
        }
        if requests.iter().any(|request| is(request, "commit")) {
            self.transaction.roll_back();
        }
        self.order.fail(None);
        let reply = Reply::err(error.to_string());
        for _ in 0..count {
            self.reply(&reply);
        }
        StepOutcome::Done(count)
    }
}
