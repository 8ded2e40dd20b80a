//! Bounds the memory for large requests, however many clients there are. A connection needs a *ticket* to read one.
//!
//! ```text
//!  a request turns out to be large ─▶ wait for a ticket, read nothing meanwhile ─▶ read the rest ─▶ run ─▶ return the ticket
//! ```

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::{Admission, Pass};
use quorate_base::limits::{COMMAND_BYTES_MAX, LARGE_BYTES, TICKETED_BYTES};

/// A client is disconnected if it pauses for this long within a request above [`LARGE_BYTES`], or needs longer than that for all of it.
const STALL: Duration = Duration::from_secs(10);
const TICKET: Duration = Duration::from_secs(120);
/// The error before these disconnections.
pub(crate) const STALLED: &str =
    "ERR Protocol error: a command of more than 1 MiB must not pause for 10 s, nor take 120 s";
/// A smaller request that takes longer than this goes on without its ticket.
const SMALL_TICKET: Duration = Duration::from_secs(5);
/// The kernels of both sides hold at most about this much of a request that isn't read.
const BUFFERED_BYTES: usize = 8 << 20;

struct Ticket {
    /// `None`: its time is over.
    pass: Option<Pass>,
    /// The size of the request, as far as it is known.
    bytes: usize,
    until: Instant,
}

/// A connection's tickets.
#[derive(Default)]
pub(crate) struct Intake {
    /// For the request that is arriving.
    arriving: Option<Box<Ticket>>,
    /// For the last one that has arrived.
    arrived: Option<Box<Ticket>>,
    /// Whether the connection's buffer has grown for a large request.
    pub has_grown: bool,
}

impl Intake {
    /// To be called before more of a request is read. It has `unfinished` bytes so far, and at most `expected` in the end.
    pub(crate) async fn reserve(&mut self, admission: &Admission, unfinished: usize, expected: usize) {
        let is_large = unfinished > LARGE_BYTES;
        self.has_grown = true;
        if let Some(ticket) = self
            .arriving
            .as_mut()
            .filter(|it| !is_large || it.bytes > LARGE_BYTES)
        {
            if let Some(pass) = ticket
                .pass
                .as_mut()
                .filter(|_| !is_large && unfinished > ticket.bytes)
            {
                pass.resize(unfinished);
            }
            ticket.bytes = unfinished;
        } else {
            // Two connections that wait while they have tickets could wait for each other.
            (self.arriving, self.arrived) = (None, None);
            let (cost, time) = if is_large {
                (expected.min(COMMAND_BYTES_MAX), TICKET)
            } else {
                (unfinished, SMALL_TICKET)
            };
            let pass = match admission.enter_upload(cost) {
                Ok(pass) => pass,
                Err(mut place) => place.wait().await,
            };
            self.arriving = Some(Box::new(Ticket {
                pass: Some(pass),
                bytes: unfinished,
                until: Instant::now() + time,
            }));
        }
        if is_large {
            // A large value keeps the socket readable, and would starve the heartbeats on this thread.
            tokio::task::yield_now().await;
        }
    }

    /// Awaits `reading` within the time limits of the ticket, if there is one. `None` if the connection has to end.
    pub(crate) async fn attend<T>(&mut self, reading: impl Future<Output = T>) -> Option<T> {
        let mut reading = pin!(reading);
        if let Some(ticket) = self.arriving.as_mut().filter(|it| it.pass.is_some()) {
            let limit = ticket.until.min(Instant::now() + STALL);
            match Box::pin(timeout_at(limit, &mut reading)).await {
                Ok(read) => return Some(read),
                Err(_) if ticket.bytes > LARGE_BYTES => return None,
                Err(_) => ticket.pass = None,
            }
        }
        Some(reading.await)
    }

    /// To be called when requests are complete. The ticket was for the first of them.
    pub(crate) fn note_arrival(&mut self) {
        if let Some(mut ticket) = self.arriving.take() {
            if let Some(pass) = &mut ticket.pass {
                pass.resize(ticket.bytes);
                pass.note_arrival();
            }
            self.arrived = Some(ticket);
        }
    }

    /// Whether the last requests have one above [`LARGE_BYTES`].
    pub(crate) fn has_large(&self) -> bool {
        self.arrived.as_ref().is_some_and(|it| it.bytes > LARGE_BYTES)
    }

    /// For how long the end of the stream may have been hidden behind the last requests.
    pub(crate) fn unread_for(&self) -> Duration {
        let ticket = self.arrived.as_ref().filter(|it| it.bytes <= BUFFERED_BYTES);
        ticket
            .and_then(|it| it.pass.as_ref())
            .map_or(Duration::ZERO, Pass::waited)
    }

    /// To be called when the last requests have run.
    pub(crate) fn release(&mut self) {
        self.arrived = None;
    }

    /// To be called instead if their client has gone.
    pub(crate) fn drop_unused(&mut self) {
        if let Some(pass) = self.arrived.take().and_then(|ticket| ticket.pass) {
            pass.drop_unused();
        }
    }
}

impl Drop for Intake {
    /// A request is cut short if its client gives up. It counts as dropped only if it has had to wait.
    fn drop(&mut self) {
        match self.arriving.take().and_then(|ticket| ticket.pass) {
            Some(pass) if pass.waited().is_zero() => pass.note_abandoned(),
            Some(pass) => pass.drop_unused(),
            None => {}
        }
    }
}

/// Whether a request of this size needs a ticket.
pub(crate) fn needs_ticket(bytes: usize) -> bool {
    bytes > TICKETED_BYTES
}
