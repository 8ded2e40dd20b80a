//! What the proxy has learned of an overload: from the nodes' `WAIT`, and from applications that give up.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// An overload is expected to go on for this long after its last sign.
const EXPECTED: Duration = Duration::from_secs(2);
/// An application with a longer timeout retries so rarely that reading its requests is cheap.
const UNREAD: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Backlog(Mutex<State>);

#[derive(Default)]
struct State {
    upload_waited_at: Option<Instant>,
    given_up_at: Option<Instant>,
    upload_timeout: Option<Duration>,
}

impl Backlog {
    /// Notes a `WAIT` for a large request.
    pub(crate) fn note_waiting_upload(&self, now: Instant) {
        self.0.lock().upload_waited_at = Some(now);
    }

    /// Whether a new large request will probably have to wait.
    pub(crate) fn has_uploads(&self, now: Instant) -> bool {
        self.0
            .lock()
            .upload_waited_at
            .is_some_and(|at| now < at + EXPECTED)
    }

    /// Notes an application that has given up after a `WAIT`.
    pub(crate) fn note_quitter(&self, now: Instant) {
        self.0.lock().given_up_at = Some(now);
    }

    pub(crate) fn has_quitters(&self) -> bool {
        self.0
            .lock()
            .given_up_at
            .is_some_and(|at| at.elapsed() < EXPECTED)
    }

    /// Notes after how long an application has given up a large request that was read.
    pub(crate) fn note_upload_timeout(&self, timeout: Duration) {
        self.0.lock().upload_timeout = Some(timeout);
    }

    /// For how long to leave a large request unread: until its application has probably gone. If it hasn't, its timeout is seen next.
    pub(crate) fn unread_time(&self) -> Duration {
        self.0
            .lock()
            .upload_timeout
            .map_or(UNREAD, |it| UNREAD.min(it * 9 / 8))
    }
}
