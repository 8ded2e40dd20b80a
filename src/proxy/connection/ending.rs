//! When a connection ends, and what becomes of its requests.
//!
//! ```text
//!  the application closes ─┬─ right after its requests ─▶ they run, as on a plain connection ─▶ one blocks, stalls or meets a failure ─┐
//!                          └─ after it has waited ─────────────────────────────────────────────────────────────────────────────────────┤
//!  the deadline passes, or the buffers are full ─▶ an error for each request ─────────────────────────────────▶ the step is abandoned ◀┘
//! ```

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::{Connection, Way};
use crate::requests::{Requests, first_blocking, may_write};
use crate::unsettled::Ticket;

/// An application has given up if it closes so long after its last request,
const GAVE_UP: Duration = Duration::from_millis(50);
/// or while an earlier one has been waiting so long.
const GAVE_UP_SENDING: Duration = Duration::from_millis(200);
/// The requests of one that has closed at once are dropped after this time without progress. Other writes wait meanwhile.
const DRAINING: Duration = Duration::from_secs(2);
/// When the proxy stops, busy connections may send requests for this long, and get replies for that long.
const LAST_REQUESTS: Duration = Duration::from_secs(1);
const LAST_REPLIES: Duration = Duration::from_secs(20);
/// A connection with smaller buffers is never closed because of the others'.
const MODEST_BYTES: usize = 2 << 20;
/// Later errors of a pipeline are sent without their explanation.
const EXPLAINED: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Phase {
    Serving,
    /// The application has closed without waiting for its replies.
    Draining,
    /// Since then.
    Stopping(Instant),
}

pub(super) enum End {
    /// The application needs no more replies, or has all that it is going to get.
    Closed,
    /// The node has ended the session, and nothing without a reply has run.
    Ended,
    /// The node says why no node can go on with the session.
    Failed(String),
    GivenUp(String),
}

impl Connection {
    pub(super) fn stop(&mut self) {
        if matches!(self.phase, Phase::Serving) {
            self.phase = Phase::Stopping(Instant::now());
        }
    }

    pub(super) fn takes_requests(&self, now: Instant) -> bool {
        !matches!(self.phase, Phase::Stopping(since) if now >= since + LAST_REQUESTS)
    }

    /// Whether the next request isn't worth waiting for. An application that has closed only its sending side may want the reply to an
    /// `XREAD`, but nothing is popped for one that may be gone.
    fn blocks(&self) -> bool {
        let first = first_blocking(&self.session.sent, &self.application.queued);
        first.is_some_and(|spec| spec.may_write() || matches!(self.phase, Phase::Stopping(_)))
    }

    /// The application sends no more.
    pub(super) fn note_close(&mut self, now: Instant) -> Result<(), End> {
        let has_waited =
            now >= self.application.heard_at + GAVE_UP || now >= self.waits_since + GAVE_UP_SENDING;
        if !self.has_requests() || has_waited || self.failing.is_some() || self.blocks() {
            return Err(End::Closed);
        }
        self.phase = Phase::Draining;
        self.ticket =
            may_write(&[&self.session.sent, &self.application.queued]).then(|| Ticket::take(&self.shared));
        Ok(())
    }

    /// Ends a connection that is draining or stopping, between two of its steps.
    pub(super) fn check_phase(&self, now: Instant) -> Result<(), End> {
        let is_stuck = || !self.session.is_open && self.blocks();
        let is_over = match self.phase {
            Phase::Serving => false,
            Phase::Draining => !self.has_requests() || is_stuck(),
            // What is left in `sent` is an open transaction, or the start of a request.
            Phase::Stopping(_) => {
                !self.has_requests() && (self.session.sent.is_empty() || !self.takes_requests(now))
                    || is_stuck()
            }
        };
        if is_over { Err(End::Closed) } else { Ok(()) }
    }

    /// Returns the next time at which the connection may have to end.
    pub(super) fn check_deadlines(&self, now: Instant) -> Result<Option<Instant>, End> {
        let deadline = self.shared.deadline;
        let failing = self
            .failing
            .as_ref()
            .map(|failing| (failing.since + deadline, &failing.last[..]));
        let held = (self.held.as_ref()).map(|held| {
            (
                held.since + deadline,
                "a write of a closed connection is not settled",
            )
        });
        let phase = match self.phase {
            Phase::Serving => None,
            Phase::Draining => Some((
                self.waits_since + DRAINING,
                "the client has closed its connection",
            )),
            Phase::Stopping(since) if self.takes_requests(now) => return Ok(Some(since + LAST_REQUESTS)),
            Phase::Stopping(since) => Some((since + LAST_REPLIES, "the proxy is stopping")),
        };
        match [failing, held, phase].into_iter().flatten().min() {
            Some((at, why)) if at <= now => Err(End::GivenUp(why.into())),
            next => Ok(next.map(|(at, _)| at)),
        }
    }

    pub(super) fn check_memory(&mut self) -> Result<(), End> {
        let of_link = match &self.way {
            Way::Linked(link) => link.input.len() + link.output.len(),
            Way::Dialling(_) => 0,
        };
        let own = self.application.bytes() + self.session.sent.len() + of_link;
        let (has_grown, all) = (own > self.memory.get(), self.memory.set(own));
        if has_grown && own > MODEST_BYTES && all > self.shared.buffers_max {
            let why = "the proxy's buffers are full: read the replies of a long pipeline while you send it, or raise --max-buffers";
            return Err(End::GivenUp(why.into()));
        }
        Ok(())
    }

    /// Answers all requests with errors. Merely closing would make many libraries send their writes again.
    ///
    /// The first requests in `sent` may have their replies already, as those of an open transaction do. Then there are too many errors,
    /// but each write in doubt still gets an `UNKNOWN`, and the connection ends behind them.
    fn refuse_requests(&mut self, why: &str, is_in_doubt: bool) {
        let (why, id, metrics) = (
            why.replace(['\r', '\n'], " "),
            self.session.id(),
            &self.shared.metrics,
        );
        let count = |parts: &[&[u8]]| Requests::of(parts).count();
        let all = if self.has_requests() {
            count(&[&self.session.sent, &self.application.queued])
        } else {
            0
        };
        let unknown = if is_in_doubt {
            count(&[&self.session.sent])
        } else {
            0
        };
        if is_in_doubt {
            metrics.unknown.add(1);
            tracing::warn!("the outcome of step {id} is unknown: {why}");
        } else if all > 0 {
            metrics.refused.add(1);
            tracing::debug!("giving up a connection: {why}");
        }
        let in_doubt = format!(
            "-UNKNOWN {id} the outcome is unknown; ask TXN STATUS before you repeat a write: {why}\r\n"
        );
        let not_run = format!("-CLUSTERDOWN the proxy has given up, and nothing was written: {why}\r\n");
        for at in 0..all {
            let error = if at < unknown { &in_doubt } else { &not_run };
            let error = if at < EXPLAINED {
                error
            } else {
                error.split(" the ").next().unwrap_or(error)
            };
            self.application.reply(error.trim_end().as_bytes());
            self.application.reply(b"\r\n");
        }
    }

    pub(super) async fn end(mut self, end: End) {
        let is_in_doubt = !matches!(end, End::Ended) && self.session.is_in_doubt();
        let abandons = is_in_doubt && !matches!(end, End::Failed(_));
        // Before the application hears of the end, so that its next write waits.
        let ticket = self.ticket.take().filter(|_| abandons);
        let ticket = ticket.or_else(|| abandons.then(|| Ticket::take(&self.shared)));
        if let End::Failed(why) | End::GivenUp(why) = &end {
            self.refuse_requests(why, is_in_doubt);
        }
        let Connection {
            shared,
            application,
            mut session,
            way,
            node,
            mut memory,
            ..
        } = self;
        // This closes the link in any case.
        if let (Way::Linked(mut link), End::Closed) = (way, &end) {
            session.quit(&mut link.output);
            // An idle socket has room for it.
            poll_fn(|cx| Poll::Ready(link.send(cx))).await;
        }
        memory.set(application.bytes() + session.sent.len());
        let settling = async {
            if let Some((ticket, node)) = ticket.zip(node) {
                ticket.abandon(&mut session, node).await;
            }
        };
        tokio::join!(settling, application.close(shared.deadline));
    }
}
