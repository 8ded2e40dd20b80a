//! When a connection ends, and what becomes of its requests.
//!
//! ```text
//!  the application closes ─┬─ right after its requests ─▶ they run, as on a plain connection ─▶ one blocks, or meets a failure ────────┐
//!                          └─ after it has waited ─────────────────────────────────────────────────────────────────────────────────────┤
//!  the deadline passes, or the buffers are full ─▶ an error for each request ─────────────────────────────────▶ the step is abandoned ◀┘
//! ```

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::{Connection, Way};
use crate::requests::{Requests, first_blocking, mutes, takes_elements, written_keys};
use crate::unsettled::{Ticket, give_receipt};

/// An application has given up if it closes when nothing has moved for so long,
const GAVE_UP: Duration = Duration::from_millis(50);
/// or so long after its last request, although a long pipeline is getting its replies.
const GAVE_UP_READING: Duration = Duration::from_millis(500);
/// Other writes don't wait longer for a closed connection that makes progress. That is a bulk load, which has no order with them.
const BULK: Duration = Duration::from_secs(1);
/// After this time, a read of a closed connection that may block is taken to do so.
const BLOCKED: Duration = Duration::from_secs(1);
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
    /// The application has closed then, without waiting for its replies.
    Draining(Instant),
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
    fn blocks(&self, now: Instant) -> bool {
        let first = first_blocking(&self.session.sent, &self.application.queued);
        first.is_some_and(|spec| spec.may_write() || now >= self.waits_since + BLOCKED)
    }

    /// The application sends no more.
    pub(super) fn note_close(&mut self, now: Instant) -> Result<(), End> {
        let heard_at = self.application.heard_at;
        let has_waited = now >= heard_at.max(self.waits_since) + GAVE_UP
            || now >= heard_at + GAVE_UP_READING
            || self.upload.unread_for(&self.shared.backlog, now) >= GAVE_UP;
        // An overloaded proxy may be reading a request and a late hang-up together. Only for a pop would running it lose something.
        let may_lose_pop = || {
            self.shared.backlog.is_overloaded()
                && takes_elements(&[&self.session.sent, &self.application.queued])
        };
        let wants_replies = || !self.is_muted && !mutes(&self.session.sent, &self.application.queued);
        if !self.has_requests()
            || (has_waited || may_lose_pop()) && wants_replies()
            || self.failing.is_some()
            || self.blocks(now)
        {
            self.upload.note_timeout(&self.shared.backlog, heard_at, now);
            return Err(End::Closed);
        }
        self.phase = Phase::Draining(now);
        self.ticket = Ticket::take(
            &self.shared,
            written_keys(&[&self.session.sent, &self.application.queued]),
        );
        Ok(())
    }

    /// Ends a connection that is draining or stopping, between two of its steps.
    pub(super) fn check_phase(&mut self, now: Instant) -> Result<(), End> {
        if matches!(self.phase, Phase::Draining(since) if self.waits_since >= since + BULK || self.application.is_behind())
        {
            self.ticket = None;
        }
        let is_stuck = || !self.session.is_open && self.blocks(now);
        let is_over = match self.phase {
            Phase::Serving => false,
            Phase::Draining(_) => !self.has_requests() || is_stuck(),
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
        // Otherwise a request that comes late in an outage would hardly wait at all.
        let asked_at = self.has_requests().then_some(self.waits_since);
        let failing = self.failing.as_ref().map(|failing| {
            (
                asked_at.map_or(failing.since, |at| at.max(failing.since)) + deadline,
                &failing.last[..],
            )
        });
        let held = (self.held.as_ref()).map(|held| {
            (
                held.since + deadline,
                "a write of a closed connection is not settled",
            )
        });
        let phase = match self.phase {
            Phase::Serving => None,
            Phase::Draining(_) => Some((
                self.waits_since + deadline,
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
        let of_lane = match &self.way {
            Way::Linked(lane) => lane.input.len() + lane.output.len(),
            Way::Dialling(_) => 0,
        };
        let own = self.application.bytes() + self.session.sent.len() + of_lane;
        let (has_grown, all) = (own > self.memory.get(), self.memory.set(own));
        if has_grown && own > MODEST_BYTES && all > self.shared.buffers_max {
            let why = "the proxy's buffers are full: read the replies of a long pipeline while you send it, or raise --max-buffers";
            return Err(End::GivenUp(why.into()));
        }
        Ok(())
    }

    /// Answers all requests with errors. Merely closing would make many libraries send their writes again.
    fn refuse_requests(&mut self, why: &str, is_in_doubt: bool) {
        let (why, id, metrics) = (
            why.replace(['\r', '\n'], " "),
            self.session.id(),
            &self.shared.metrics,
        );
        let count = |parts: &[&[u8]]| {
            Requests::of(parts)
                .count()
                .saturating_sub(self.session.answered())
        };
        let all = if self.has_requests() {
            count(&[&self.session.sent, &self.application.queued])
        } else {
            0
        };
        let unknown = if is_in_doubt {
            count(&[self.session.step()])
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
        // Without an open step, nothing of this connection can run meanwhile.
        if self.application.has_ended && self.waits_for_admission() && !self.session.is_open {
            self.application.queued.clear();
            sleep_until(self.shared.backlog.note_quitter(Instant::now())).await;
        }
        let is_in_doubt = !matches!(end, End::Ended) && self.session.is_in_doubt();
        let abandons = is_in_doubt && !matches!(end, End::Failed(_));
        // Before the application hears of the end, so that its next write waits.
        let ticket = self.ticket.take().filter(|_| abandons);
        let take = || Ticket::take(&self.shared, written_keys(&[self.session.step()]));
        let ticket = ticket.or_else(|| abandons.then(take).flatten());
        if let End::Failed(why) | End::GivenUp(why) = &end {
            self.refuse_requests(why, is_in_doubt);
        }
        let owes_receipt = self.session.owes_receipt && matches!(end, End::Closed | End::GivenUp(_));
        let may_finish = ticket.is_some()
            && matches!(end, End::Closed)
            && self.shared.backlog.is_overloaded()
            && !owes_receipt
            && !takes_elements(&[self.session.step()]);
        let Connection {
            shared,
            application,
            mut session,
            way,
            mut visits,
            mut node,
            mut memory,
            ..
        } = self;
        let mut kept = None;
        // This closes the lanes, unless an answer on the current one is needed. An attempt to connect must go now: others wait for its link.
        if let Some(mut lane) = way.into_lane() {
            node = Some(lane.seat.address().into());
            let parked = visits.parked.iter_mut().map(Box::as_mut);
            let has_quit = matches!(end, End::Closed) && session.quit(parked.chain([lane.as_mut()]));
            for lane in visits.parked.iter_mut().chain([&mut lane]).filter(|_| has_quit) {
                // An idle lane has room for it.
                poll_fn(|cx| Poll::Ready(lane.send(cx))).await;
            }
            kept = (has_quit && owes_receipt || may_finish).then_some(lane);
        }
        visits.end(&shared.visitors);
        memory.set(application.bytes() + session.sent.len());
        let settling = async {
            match (ticket, node) {
                (Some(ticket), Some(node)) => {
                    ticket
                        .settle(&mut session, kept.filter(|_| may_finish), node)
                        .await;
                }
                (None, Some(node)) if owes_receipt => {
                    give_receipt(&shared.nodes, &mut session, kept, node).await;
                }
                _ => {}
            }
        };
        tokio::join!(settling, application.close(shared.deadline));
    }
}
