//! What the proxy has learned of an overload: from the nodes' `WAIT`, and from applications that give up.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_host::GATHERING;

/// An overload is expected to go on for this long after its last sign.
const EXPECTED: Duration = Duration::from_secs(2);
/// An application with a longer timeout retries so rarely that reading its requests is cheap.
const UNREAD: Duration = Duration::from_secs(2);
/// The median of this number of timeouts counts. A single one is off if the proxy was late to accept its connection, or to see its end.
const TIMEOUTS: usize = 15;

#[derive(Default)]
pub(crate) struct Backlog(Mutex<State>);

#[derive(Default)]
struct State {
    upload_waited_at: Option<Instant>,
    /// When the lanes of the last quitters are closed.
    closing_at: Option<Instant>,
    upload_timeouts: VecDeque<Duration>,
    usual_timeout: Option<Duration>,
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

    /// Notes an application that has given up after a `WAIT`. Returns when to close its lane, together with others: that wakes the nodes less often.
    pub(crate) fn note_quitter(&self, now: Instant) -> Instant {
        let closing_at = &mut self.0.lock().closing_at;
        closing_at.take_if(|at| *at <= now);
        *closing_at.get_or_insert(now + GATHERING)
    }

    pub(crate) fn has_quitters(&self) -> bool {
        self.0.lock().closing_at.is_some_and(|at| at.elapsed() < EXPECTED)
    }

    /// Whether there is any sign of an overload.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.has_quitters() || self.has_uploads(Instant::now())
    }

    /// Notes after how long an application has given up a large request that was read.
    pub(crate) fn note_upload_timeout(&self, timeout: Duration) {
        let mut state = self.0.lock();
        state.upload_timeouts.truncate(TIMEOUTS - 1);
        state.upload_timeouts.push_front(timeout);
        let mut sorted = Vec::from(state.upload_timeouts.clone());
        sorted.sort_unstable();
        state.usual_timeout = Some(sorted[sorted.len() / 2]);
    }

    /// For how long to leave a large request unread: until its application has probably gone. If it hasn't, its timeout is seen next.
    pub(crate) fn unread_time(&self) -> Duration {
        self.0
            .lock()
            .usual_timeout
            .map_or(UNREAD, |timeout| UNREAD.min(timeout * 9 / 8))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uploads_stay_unread_a_little_longer_than_the_usual_timeout() {
        let backlog = Backlog::default();
        for (seen, unread) in [
            (&[][..], 2000),
            (&[800, 800, 100, 1900, 100], 900),
            (&[5000; 8], 2000),
            (&[80; 8], 90),
        ] {
            for &ms in seen {
                backlog.note_upload_timeout(Duration::from_millis(ms));
            }
            assert_eq!(backlog.unread_time().as_millis(), unread);
        }
    }
}
