//! The read buffer of a client connection.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::base::limits::{BURST_BYTES_MAX, BURST_COMMANDS_MAX};
use crate::gateway::connections::large::Ticket;
use crate::resp::RequestReader;

/// Usual size of a connection's read buffer.
pub(super) const BUFFER_BYTES: usize = 16 << 10;

/// Number of requests for which a connection keeps memory while it is idle.
const REQUESTS_KEPT: usize = 32;

/// What has come from the socket.
pub(super) struct Input {
    pub reader: RequestReader,
    pub buffer: BytesMut,
    pub ticket: Option<Ticket>,
    pub had_ticket: bool,
    /// Space for the next read, by the size of the last ones.
    room: usize,
}

impl Input {
    pub fn new() -> Input {
        Input {
            reader: RequestReader::default(),
            buffer: BytesMut::with_capacity(BUFFER_BYTES),
            ticket: None,
            had_ticket: false,
            room: 0,
        }
    }

    /// Makes room for the next read. Commands that were sent together and are cut at the end of the buffer would take two rounds to the
    /// disks instead of one.
    pub fn make_room(&mut self) {
        let room = self.room.saturating_sub(self.buffer.len());
        self.buffer.reserve(room.max(self.reader.missing(&self.buffer)));
    }

    pub fn note_read(&mut self, bytes: usize) {
        self.room = (2 * bytes).max(self.room - self.room / 4).min(BUFFER_BYTES);
    }

    /// Moves complete requests to `requests`, up to the size of a burst. Returns the error if the next one is malformed.
    pub fn take(&mut self, requests: &mut VecDeque<Vec<Bytes>>) -> Option<String> {
        requests.shrink_to(REQUESTS_KEPT);
        let mut taken = 0;
        while requests.len() < BURST_COMMANDS_MAX && taken < BURST_BYTES_MAX {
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
            // The ticket was for the first of these requests. If another large one has begun behind it, that needs its own.
            self.had_ticket |= self.ticket.take().is_some();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
