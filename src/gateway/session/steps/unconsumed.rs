//! The requests in the bytes that the client keeps for the next node.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::connections::admission::intake::needs_ticket;
use crate::connections::large::{Large, Room};
use quorate_base::limits::LARGE_BYTES;
use quorate_base::resp::RequestReader;

/// Memory for a request, and for each of its arguments, besides their bytes.
const WORD_BYTES: usize = 32;

#[derive(Default)]
pub(super) struct Unconsumed {
    reader: RequestReader,
    buffer: BytesMut,
    requests: VecDeque<Vec<Bytes>>,
    /// Where each request ends, and below where the bytes begin and end. All count from the start of the TCP connection.
    ends: VecDeque<usize>,
    start: usize,
    end: usize,
    words: usize,
    room: Option<Room>,
    /// The error of a malformed request behind the others.
    pub malformed: Option<String>,
    /// Whether the node's clients keep too much together. The requests are dropped then, so the step can only be abandoned.
    pub has_overflowed: bool,
}

impl Unconsumed {
    pub(super) fn add(&mut self, bytes: &[u8], large: &Large) {
        self.end += bytes.len();
        if self.has_overflowed {
            return;
        }
        self.buffer.extend_from_slice(bytes);
        while self.malformed.is_none() {
            let memory = self.bytes() + self.words * WORD_BYTES;
            if large.fit(&mut self.room, memory).is_err() {
                *self = Unconsumed {
                    start: self.start,
                    end: self.end,
                    has_overflowed: true,
                    ..Unconsumed::default()
                };
                return;
            }
            match self.reader.next(&mut self.buffer) {
                Ok(Some(request)) => {
                    self.words += request.len() + 1;
                    self.requests.push_back(request);
                    self.ends.push_back(self.end - self.buffer.len());
                }
                Ok(None) => return,
                Err(error) => self.malformed = Some(error.to_string()),
            }
        }
        self.buffer.clear();
    }

    pub(super) fn bytes(&self) -> usize {
        self.end - self.start
    }

    /// The size of the request that is still arriving, as far as it is known.
    pub(super) fn unfinished(&self) -> usize {
        self.reader.unfinished()
    }

    /// The bytes of so many first requests.
    pub(super) fn bytes_of(&self, count: usize) -> usize {
        self.ends
            .range(..count)
            .next_back()
            .map_or(0, |end| end - self.start)
    }

    pub(super) fn requests(&mut self) -> &[Vec<Bytes>] {
        self.requests.make_contiguous()
    }

    /// Whether a step would find something behind so many requests.
    pub(super) fn has_more_than(&self, count: usize) -> bool {
        self.requests.len() > count || self.malformed.is_some()
    }

    /// Removes the first requests, and returns the number of their bytes.
    pub(super) fn consume(&mut self, count: usize) -> usize {
        self.words -= self
            .requests
            .drain(..count)
            .map(|request| request.len() + 1)
            .sum::<usize>();
        let start = self.ends.drain(..count).next_back().unwrap_or(self.start);
        let bytes = start - std::mem::replace(&mut self.start, start);
        if self.bytes() <= LARGE_BYTES && (self.room.take().is_some() || needs_ticket(bytes)) {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.requests.shrink_to_fit();
            self.ends.shrink_to_fit();
        }
        bytes
    }
}
