//! Delays a burst of writes for a moment, so that the other writes that its client is sending share its round to the disks.
//!
//! ```text
//!  without: the first of ten writes takes a round, and the other nine wait for the next one
//!  with:    all ten take one round
//! ```
//!
//! Clients such as ioredis send each command by itself and don't wait for its reply. A connection shows that when requests arrive while a
//! burst runs, and both together are the number that it has in flight. From then on, a burst with less than half of that number waits for
//! the rest. That gains only if the rest comes in time and nothing more follows, which is rarely so for independent requests. After waits
//! that gained nothing, more and more bursts aren't delayed. `raft/linger.rs` does the same for the requests of many connections.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};

use super::input::Input;
use super::requests::Session;
use super::socket::Requests;
use quorate_base::Backoff;
use quorate_host::Stream;

/// A burst waits at most as long as the one before it took, which is what the late requests would otherwise wait, and at most this.
const TIMEOUT_MAX: Duration = Duration::from_millis(10);
/// A burst of this size is worth a round of its own.
const BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// How many requests the client seems to have in flight.
    expected: usize,
    /// The number of requests in the last burst.
    last: usize,
    /// How long it took.
    took: Duration,
    /// Whether that burst has waited, and has got all expected requests.
    was_complete: bool,
    /// Whether further requests arrived while it ran.
    was_followed: bool,
    backoff: Backoff,
}

impl ReadAhead {
    /// Records the end of a burst. `is_followed`: further requests have arrived meanwhile.
    pub(super) fn end(&mut self, took: impl FnOnce() -> Duration, is_followed: bool) {
        // Most clients wait for each reply, and then nothing needs the time.
        if is_followed || self.expected > 0 {
            self.took = took();
        }
        self.was_followed = is_followed;
    }

    fn timeout(&self) -> Duration {
        self.took.min(TIMEOUT_MAX)
    }

    /// Begins a burst with the requests that are `present`. Returns whether to wait for more. Then [`ReadAhead::end_wait`] has to follow.
    fn begin(&mut self, present: usize, writes: impl FnOnce() -> bool) -> bool {
        let was_followed = std::mem::take(&mut self.was_followed);
        if std::mem::take(&mut self.was_complete) {
            self.backoff.note(!was_followed);
        }
        if was_followed {
            self.expected = self.last + present;
        }
        self.last = present;
        2 * present < self.expected && writes() && !self.backoff.skips()
    }

    fn is_complete(&self, present: usize) -> bool {
        present >= self.expected
    }

    fn end_wait(&mut self, present: usize) {
        self.was_complete = self.is_complete(present);
        if !self.was_complete {
            self.backoff.note(false);
        }
        // That counts twice. Otherwise the long pipelines of a synchronous client would make up for the delays of its single commands.
        if present == self.last {
            self.backoff.note(false);
        }
        (self.expected, self.last) = (present, present);
    }
}

impl Session {
    /// Whether a burst of these requests should wait for further ones.
    pub(super) fn expects_more(&self, input: &mut Input, requests: &Requests) -> bool {
        let writes = |first: &Vec<Bytes>| self.transaction.may_write(first);
        let first = requests.front();
        first.is_some_and(|first| input.read_ahead.begin(requests.len(), || writes(first)))
    }

    /// Adds the requests that arrive until the burst is complete or has waited for long enough. Returns as [`Input::take`].
    pub(super) async fn read_ahead(
        &self,
        stream: &mut Stream,
        input: &mut Input,
        requests: &mut Requests,
    ) -> Option<String> {
        let (until, mut failed) = (Instant::now() + input.read_ahead.timeout(), None);
        let bytes = |requests: &Requests| requests.iter().flatten().map(Bytes::len).sum::<usize>();
        while failed.is_none()
            && !input.read_ahead.is_complete(requests.len())
            && input.is_small()
            && bytes(requests) < BYTES_MAX
        {
            input.make_room();
            // If the stream has ended or failed, the requests that have come still run, and the next read finds the end.
            let Ok(Ok(read @ 1..)) = timeout_at(until, stream.read_buf(&mut input.buffer)).await else {
                break;
            };
            self.note_read(stream, input, read);
            failed = input.take_for(&self.client, requests);
        }
        input.read_ahead.end_wait(requests.len());
        failed
    }

    /// Reads what has arrived before the replies are written. Returns false if there is nothing, which takes no system call.
    pub(super) fn read_early(&self, stream: &mut Stream, input: &mut Input) -> bool {
        if !stream.may_have_input() || !input.buffer.is_empty() || !input.is_small() {
            return false;
        }
        input.make_room();
        // If the stream has ended or failed, the next read finds the end.
        let Some(Ok(read @ 1..)) = stream.read_buf(&mut input.buffer).now_or_never() else {
            return false;
        };
        self.note_read(stream, input, read);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A connection on which nine writes have arrived while one ran.
    fn with_ten_in_flight() -> ReadAhead {
        let mut read_ahead = ReadAhead::default();
        assert!(!read_ahead.begin(1, || true), "nothing is known yet");
        read_ahead.end(|| Duration::ZERO, true);
        assert!(!read_ahead.begin(9, || true), "most of them are there");
        read_ahead
    }

    #[test]
    fn a_client_that_waits_for_its_replies_is_never_delayed() {
        let mut read_ahead = ReadAhead::default();
        for present in [1, 100, 1, 7, 1] {
            assert!(!read_ahead.begin(present, || true));
        }
    }

    #[test]
    fn the_first_writes_wait_for_the_others_but_reads_do_not() {
        let mut read_ahead = with_ten_in_flight();
        for _ in 0..100 {
            assert!(read_ahead.begin(2, || true));
            assert!(!read_ahead.is_complete(9) && read_ahead.is_complete(10));
            read_ahead.end_wait(10);
        }
        assert!(!read_ahead.begin(1, || false));
    }

    #[test]
    fn a_client_that_has_become_quiet_is_delayed_once() {
        let mut read_ahead = with_ten_in_flight();
        assert!(read_ahead.begin(1, || true));
        read_ahead.end_wait(1);
        assert!((0..100).all(|_| !read_ahead.begin(1, || true)));
    }

    #[test]
    fn single_commands_between_pipelines_that_arrive_in_parts_are_hardly_delayed() {
        let (mut read_ahead, mut delayed) = (ReadAhead::default(), 0);
        for _ in 0..10_000 {
            if read_ahead.begin(2, || true) {
                read_ahead.end_wait(10);
            } else {
                read_ahead.end(|| Duration::ZERO, true);
                assert!(!read_ahead.begin(8, || true));
            }
            if read_ahead.begin(1, || true) {
                read_ahead.end_wait(1);
                delayed += 1;
            }
        }
        assert!(delayed < 100, "{delayed}");
    }

    #[test]
    fn independent_requests_are_hardly_delayed_even_if_each_wait_gets_enough() {
        let (mut read_ahead, mut waits) = (ReadAhead::default(), 0);
        for present in [1, 5].into_iter().cycle().take(20_000) {
            if read_ahead.begin(present, || true) {
                read_ahead.end_wait(read_ahead.expected);
                waits += 1;
            }
            read_ahead.end(|| Duration::ZERO, true);
        }
        assert!((1..30).contains(&waits), "{waits}");
    }
}
