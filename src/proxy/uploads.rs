//! Leaves a large request in its application's socket until a node has room for it.
//!
//! ```text
//!  its first bytes ─▶ a step with a small piece ─┬─ DONE ───────────────┬─▶ the rest is read and sent
//!                                                └─ WAIT, DONE ─▶ GO ───┘
//! ```
//!
//! Reading requests whose applications will give up would take all of the proxy's time under overload. But the end of the stream is hidden
//! meanwhile. So a request is left unread only after a `WAIT`, for itself or lately for another one, and only for a while. Otherwise each
//! closed connection would keep its socket's buffers until its turn, and then the node's room for a round trip.

use std::time::Duration;

use tokio::time::Instant;

use crate::backlog::Backlog;
use crate::requests::begins_large;

/// The first piece of a large request. It is too large to be sent again, so the next step stays at the node that has made room.
const OPENING_BYTES: usize = 8 << 10;

/// The large request of a connection.
#[derive(Default)]
pub(crate) struct Upload {
    stage: Stage,
    /// When the last one has begun, until it is answered.
    began: Option<Instant>,
    /// Since when it is left unread.
    held_since: Option<Instant>,
    /// For how long the last one was, until it is answered.
    unread_for: Duration,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Stage {
    #[default]
    None,
    Begun,
    /// Its first piece is with a node.
    Announced,
}

impl Upload {
    /// Looks at the bytes that wait, behind those that a node has got already.
    pub(crate) fn look(&mut self, sent: usize, queued: &[u8], backlog: &Backlog, now: Instant) {
        if self.stage == Stage::None
            && sent < OPENING_BYTES
            && queued.len() > OPENING_BYTES
            && begins_large(queued)
        {
            (self.stage, self.began) = (Stage::Begun, Some(now));
            self.held_since = backlog.has_uploads(now).then_some(now);
        }
    }

    /// The most bytes for the next step, if that has to announce the request.
    pub(crate) fn opening(&self) -> Option<usize> {
        (self.stage == Stage::Begun).then_some(OPENING_BYTES)
    }

    /// To be called when a step has taken some bytes.
    pub(crate) fn note_piece(&mut self) {
        if self.stage == Stage::Begun {
            self.stage = Stage::Announced;
        }
    }

    /// To be called when no step is open, with whether the node has said `WAIT`.
    pub(crate) fn note_answer(&mut self, waits: bool, backlog: &Backlog, now: Instant) {
        match (self.stage, waits) {
            (Stage::Announced, true) => {
                self.held_since.get_or_insert(now);
                backlog.note_waiting_upload(now);
            }
            (Stage::Announced, false) => {
                self.stage = Stage::None;
                self.unread_for = self.held_since.take().map_or(Duration::ZERO, |since| now - since);
            }
            _ => {}
        }
    }

    /// To be called when requests have got their replies.
    pub(crate) fn note_progress(&mut self) {
        (self.began, self.unread_for) = (None, Duration::ZERO);
    }

    /// To be called when the application gives up. Unless it was silent for most of its wait, it may have done so long before.
    pub(crate) fn note_timeout(&self, backlog: &Backlog, heard_at: Instant, now: Instant) {
        if let Some(began) = self.began.filter(|&began| now - heard_at > heard_at - began) {
            backlog.note_upload_timeout(now - began);
        }
    }

    /// Until when the request is left unread at most.
    pub(crate) fn held_until(&self, backlog: &Backlog) -> Option<Instant> {
        self.held_since.map(|since| since + backlog.unread_time())
    }

    pub(crate) fn is_held(&self, backlog: &Backlog, now: Instant) -> bool {
        self.held_until(backlog).is_some_and(|until| now < until)
    }

    /// For how long the end of the stream may have been hidden. Under overload, that includes the time that the proxy has needed for reading.
    pub(crate) fn unread_for(&self, backlog: &Backlog, now: Instant) -> Duration {
        let since = self.began.filter(|_| backlog.has_quitters()).or(self.held_since);
        since.map_or(self.unread_for, |since| now - since)
    }
}
