//! Polling with a time limit, in real time.

use std::thread;
use std::time::{Duration, Instant};

#[expect(
    clippy::disallowed_methods,
    reason = "tests of real processes measure real time; this is the one place"
)]
pub fn now() -> Instant {
    Instant::now()
}

/// Calls `look` until it finds something, or until `limit` has passed. The pauses grow from 10 to 200 ms, since a look may start a process.
pub fn within<T>(limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = now();
    loop {
        let found = look();
        if found.is_some() || start.elapsed() >= limit {
            return found;
        }
        thread::sleep((start.elapsed() / 10).clamp(Duration::from_millis(10), Duration::from_millis(200)));
    }
}

/// Like [`within`], but fails the test with the message `what` if nothing is found.
pub fn eventually<T>(what: &str, limit: Duration, look: impl FnMut() -> Option<T>) -> T {
    within(limit, look).unwrap_or_else(|| panic!("not within {limit:?}: {what}"))
}
