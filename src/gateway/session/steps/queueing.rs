//! Makes a step wait for its admission (`connections/admission/`).
//!
//! A client that gives up while a step with a write is open has to abandon it, and that costs a log entry in every group. So on a lane the
//! step ends instead, and its requests keep their place in the queue:
//!
//! ```text
//!  STEP ─▶ WAIT, DONE without replies ─┬─ admitted ─▶ GO ─▶ STEP, with the next number ─▶ runs
//!                                      └─ the lane is closed ─▶ dropped; no step is open, so nothing is in doubt
//! ```
//!
//! Passing over the number is safe for the same reason as in `numbering.rs`: no other node has had the step. One that may be a copy stays
//! open while it waits.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, timeout};

use super::cut::Kind;
use super::run::gone;
use super::{FIRST_NUMBER, StepOutcome, Steps, add_line, header};
use crate::connections::admission::intake::needs_ticket;
use crate::connections::admission::{Pass, Place};
use crate::connections::hang_up::wait_at;
use crate::session::requests::Session;

/// A large request loses its ticket if no piece of it comes for this long. The proxy may be holding it back behind a write of a closed
/// connection, which needs a ticket itself.
const TICKET_SILENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Queueing {
    /// For the memory of a large request, which arrives in several steps.
    ticket: Option<Pass>,
    /// For the requests of the open or next step.
    pass: Option<Pass>,
    /// Set after a `WAIT`, with whether it is a place for a ticket.
    place: Option<(Place, bool)>,
}

impl Queueing {
    fn keep(&mut self, pass: Option<Pass>, is_ticket: bool) {
        *(if is_ticket {
            &mut self.ticket
        } else {
            &mut self.pass
        }) = pass;
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.place.is_some()
    }

    /// Whether the wait for the next message has to go through [`Session::read_in_queue`].
    pub(super) fn is_queued(&self) -> bool {
        self.place.is_some() || self.ticket.is_some()
    }

    /// Adds the frame that is due before a `DONE`.
    pub(super) fn tell(&self, frames: &mut String) {
        if self.is_waiting() {
            add_line(frames, "WAIT", [0; 4]);
        }
    }

    /// To be called when the connection has ended.
    pub(super) fn give_up(&mut self) {
        if let Some((place, _)) = self.place.take() {
            place.give_up();
        }
        // The client may have given up before it got the `GO`.
        let has_waited = |pass: &mut Pass| !pass.waited().is_zero();
        let unused = [self.ticket.take_if(has_waited), self.pass.take_if(has_waited)];
        unused.into_iter().flatten().for_each(Pass::drop_unused);
    }
}

impl Drop for Queueing {
    /// Too many uploads at once all time out, although none has had to wait. So each one that is cut short counts.
    fn drop(&mut self) {
        self.ticket.iter().for_each(Pass::note_abandoned);
    }
}

impl Session {
    /// Returns when a step of `count` requests may run. Otherwise it has to end like this.
    pub(super) async fn await_admission(
        &mut self,
        steps: &mut Steps,
        kind: Kind,
        count: usize,
    ) -> io::Result<Option<StepOutcome>> {
        let is_first = steps.id.seq == FIRST_NUMBER;
        // A first step never writes. The other two only go on with work that was admitted.
        if is_first && kind != Kind::Repeatable || steps.waiter.is_some() || self.replies.unwanted.is_some() {
            return Ok(None);
        }
        let Some((mut place, is_ticket)) = steps.queueing.place.take().or_else(|| self.enter(steps, count))
        else {
            return Ok(None);
        };
        if self.client.is_lane() && (!steps.may_be_copy || is_first && count == 0) {
            let Some(pass) = (&mut place).now_or_never() else {
                steps.queueing.place = Some((place, is_ticket));
                return Ok(Some(StepOutcome::Done(0)));
            };
            steps.queueing.keep(Some(pass), is_ticket);
            return Ok(None);
        }
        let pass = steps
            .attend(&self.node, wait_at(place, &self.context, &self.client))
            .await?;
        let ending = pass.is_none().then(gone);
        steps.queueing.keep(pass, is_ticket);
        Ok(ending)
    }

    /// Asks for what the step lacks. Returns its place if it has to wait.
    fn enter(&mut self, steps: &mut Steps, count: usize) -> Option<(Place, bool)> {
        let (admission, unfinished) = (&self.shared.admission, steps.unconsumed.unfinished());
        let is_ticket = count == 0;
        let entered = if is_ticket && needs_ticket(unfinished) && steps.queueing.ticket.is_none() {
            admission.enter_upload(unfinished).map(Some)
        } else if !is_ticket && steps.queueing.pass.is_none() {
            steps.queueing.ticket.iter_mut().for_each(Pass::note_arrival);
            let work = self.work_of(&steps.unconsumed.requests()[steps.state.queued..][..count]);
            admission.enter(&work, &mut self.applicant, Instant::now())
        } else {
            return None;
        };
        let kept = entered.map(|pass| steps.queueing.keep(pass, is_ticket));
        kept.err().map(|place| (place, is_ticket))
    }

    /// As [`Session::read`], but also sends `GO` when that is due, and takes the ticket from a silent client.
    pub(super) async fn read_in_queue(&mut self, steps: &mut Steps) -> io::Result<bool> {
        let Some((place, is_ticket)) = &mut steps.queueing.place else {
            let read = timeout(TICKET_SILENCE, self.read(&mut steps.stream, &mut steps.input)).await;
            return read.unwrap_or_else(|_| {
                steps.queueing.ticket = None;
                Ok(true)
            });
        };
        let (pass, is_ticket) = tokio::select! {
            biased;
            is_open = self.read(&mut steps.stream, &mut steps.input) => return is_open,
            pass = place => (pass, *is_ticket),
        };
        steps.queueing.place = None;
        steps.queueing.keep(Some(pass), is_ticket);
        self.replies.out.prepend(header("GO", 0).as_bytes());
        self.send_frames(&mut steps.stream).await.map(|()| true)
    }

    /// To be called when a step has ended. Returns its pass, if that has to last until the replies are sent: the lanes of a link share its
    /// bandwidth, which may be the bottleneck. On a socket of its own, only the client can be slow.
    pub(super) fn end_admission(&mut self, steps: &mut Steps) -> Option<Pass> {
        steps
            .queueing
            .ticket
            .take_if(|_| !needs_ticket(steps.unconsumed.bytes().max(steps.unconsumed.unfinished())));
        self.end_pass(steps.queueing.pass.take())
            .filter(|_| self.client.is_lane())
    }
}
