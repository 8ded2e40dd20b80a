//! The read buffer of a client connection.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::read_ahead::ReadAhead;
use crate::connections::admission::intake::Intake;
use crate::connections::clients::Client;
use quorate_base::bounds::BURST_COMMANDS_MAX;
use quorate_base::limits::BURST_BYTES_MAX;
use quorate_base::resp::RequestReader;

/// Usual size of a connection's read buffer.
const BUFFER_BYTES: usize = 16 << 10;

/// The read buffer grows until it has this size, while a client sends much at once. What is read together takes one round to the disks.
const FLOOD_BYTES: usize = 256 << 10;

/// Number of requests for which a connection keeps memory while it is idle.
const REQUESTS_KEPT: usize = 32;

/// What has come from the socket.
pub(super) struct Input {
    pub reader: RequestReader,
    pub buffer: BytesMut,
    pub intake: Intake,
    pub read_ahead: ReadAhead,
    /// Space for the next read, by the size of the last ones.
    room: usize,
    /// Whether the buffer is larger than usual.
    is_flooded: bool,
    /// The bytes in the buffer that the totals of the client include.
    counted: usize,
}

impl Input {
    pub(crate) fn new() -> Input {
        Input {
            reader: RequestReader::default(),
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            intake: Intake::default(),
            read_ahead: ReadAhead::default(),
            room: 0,
            is_flooded: false,
            counted: 0,
        }
    }

    /// Makes room for the next read. Commands that were sent together and are cut at the end of the buffer would take two rounds to the
    /// disks instead of one.
    pub(crate) fn make_room(&mut self) {
        // A large request that has begun needs the room.
        if self.is_flooded && self.reader.missing(&self.buffer) + self.buffer.len() <= FLOOD_BYTES {
            self.is_flooded = false;
            self.shrink();
        }
        if self.buffer.is_empty() {
            // If no request uses the buffer any more, the next one goes to its start, which the processor's caches still have.
            let _ = self.buffer.try_reclaim(BUFFER_BYTES);
        }
        let room = self.room.saturating_sub(self.buffer.len());
        self.buffer.reserve(room.max(self.reader.missing(&self.buffer)));
    }

    /// Whether no large request has begun or has just ended. Those are read only with a ticket.
    pub(crate) fn is_small(&self) -> bool {
        !self.intake.has_grown && self.reader.unfinished() + self.buffer.len() < BUFFER_BYTES
    }

    pub(crate) fn note_read(&mut self, bytes: usize) {
        self.room = (2 * bytes).max(self.room - self.room / 4).min(BUFFER_BYTES);
    }

    /// Replaces the buffer by one of the usual size, so that a connection that waits takes little memory.
    pub(crate) fn shrink(&mut self) {
        let mut usual = BytesMut::with_capacity(BUFFER_BYTES.max(self.buffer.len()));
        usual.extend_from_slice(&self.buffer);
        self.buffer = usual;
    }

    /// After a read of `last` bytes, reads what else has arrived, unless the node `is_backed_up`. Doesn't wait. Returns the number of bytes.
    pub(crate) fn read_rest(
        &mut self,
        stream: &mut (impl AsyncRead + Unpin),
        last: usize,
        is_backed_up: impl FnOnce() -> bool,
    ) -> usize {
        let before = self.buffer.len();
        if last < BUFFER_BYTES / 2 || before >= FLOOD_BYTES || is_backed_up() {
            return 0;
        }
        while self.buffer.len() < FLOOD_BYTES {
            if self.buffer.len() == self.buffer.capacity() {
                self.buffer.reserve(self.buffer.len());
                self.is_flooded = true;
            }
            // If the stream has ended or failed, the requests that have come still run, and the next read finds the end.
            if !matches!(stream.read_buf(&mut self.buffer).now_or_never(), Some(Ok(1..))) {
                break;
            }
        }
        self.buffer.len() - before
    }

    /// As [`Input::take`], and counts the bytes that the client has sent since the last call. Many places read into the buffer, but only
    /// this one takes from it.
    pub(crate) fn take_for(
        &mut self,
        client: &Client,
        requests: &mut VecDeque<Vec<Bytes>>,
    ) -> Option<String> {
        client.totals.note_received(self.buffer.len() - self.counted);
        let failed = self.take(requests);
        self.counted = self.buffer.len();
        failed
    }

    /// Moves complete requests to `requests`, up to the size of a burst. Returns the error if the next one is malformed.
    fn take(&mut self, requests: &mut VecDeque<Vec<Bytes>>) -> Option<String> {
        if requests.capacity() > REQUESTS_KEPT {
            requests.shrink_to(REQUESTS_KEPT);
        }
        let mut taken = 0;
        while !BURST_COMMANDS_MAX.is_reached(requests.len()) && taken < BURST_BYTES_MAX {
            match self.reader.next(&mut self.buffer) {
                Ok(Some(request)) => {
                    taken += request.iter().map(Bytes::len).sum::<usize>();
                    requests.push_back(request);
                }
                Ok(None) => break,
                Err(error) => return Some(error.to_string()),
            }
        }
        if !requests.is_empty() {
            self.intake.note_arrival();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_pipeline_is_read_in_large_parts_and_leaves_a_small_buffer() {
        let pipeline = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000\r\n{}\r\n", "x".repeat(1000)).repeat(600);
        let (mut input, mut stream) = (Input::new(), pipeline.as_bytes());
        let mut rounds = Vec::new();
        while !stream.is_empty() {
            input.make_room();
            let read = stream.read_buf(&mut input.buffer).now_or_never();
            let read = read.expect("it is there").expect("it can be read");
            input.note_read(read);
            input.read_rest(&mut stream, read, || false);
            let mut requests = VecDeque::new();
            assert_eq!(input.take(&mut requests), None);
            rounds.push(requests.len());
        }
        assert_eq!((rounds.len(), rounds.iter().sum()), (3, 600), "{rounds:?}");
        input.make_room();
        assert!(input.buffer.capacity() <= 2 * BUFFER_BYTES);
    }

    /// Fails if every other pipeline of a client is cut in two, whether or not earlier requests are still in use.
    #[test]
    fn a_pipeline_like_the_last_one_fits_into_one_read() {
        let pipeline = "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n".repeat(400);
        for is_kept in [false, true] {
            let (mut input, mut requests) = (Input::new(), VecDeque::new());
            for _ in 0..10 {
                input.make_room();
                assert!(input.buffer.capacity() - input.buffer.len() >= pipeline.len());
                assert!(input.buffer.capacity() <= 2 * BUFFER_BYTES);
                input.buffer.extend_from_slice(pipeline.as_bytes());
                input.note_read(pipeline.len());
                while !input.buffer.is_empty() {
                    assert_eq!(input.take(&mut requests), None);
                    requests.truncate(usize::from(is_kept));
                }
            }
        }
    }
}
