//! Splits a connection's input into requests, in the protocol that its first byte shows. Unwanted data is skipped as it arrives, without
//! keeping it in memory.

use bytes::{Buf, Bytes, BytesMut};

use super::head::{Head, Start};
use super::request::Request;
use super::{binary, text};
use quorate_base::limits::{MEMCACHED_GETS_BYTES_MAX, MEMCACHED_LINE_BYTES_MAX};

const TOO_LONG: &str = "CLIENT_ERROR line too long";
/// Spaces that may precede a command.
const BLANKS_MAX: usize = 100;

/// Takes requests from a buffer, and remembers how much of an unfinished one it has handled.
#[derive(Debug)]
pub(super) struct Reader {
    /// The largest size of an item, in bytes.
    item_max: usize,
    /// Whether the client speaks the binary protocol. Unknown until it has sent something.
    is_binary: Option<bool>,
    /// A command that waits for its data.
    head: Option<Box<Head>>,
    /// Bytes to skip.
    skip: usize,
    /// Bytes of an unfinished line that were searched for its end.
    searched: usize,
}

impl Reader {
    pub(super) fn new(item_max: usize) -> Reader {
        Reader {
            item_max,
            is_binary: None,
            head: None,
            skip: 0,
            searched: 0,
        }
    }

    /// The next complete request, or `None` if more bytes are needed.
    pub(super) fn next(&mut self, buffer: &mut BytesMut) -> Option<Request> {
        loop {
            let passed = self.skip.min(buffer.len());
            buffer.advance(passed);
            self.skip -= passed;
            if self.skip > 0 {
                return None;
            }
            let end = self.end();
            if let Some(head) = self.head.take() {
                if buffer.len() < head.length + end.len() {
                    self.head = Some(head);
                    return None;
                }
                let data = buffer.split_to(head.length).freeze();
                let ends = buffer.split_to(end.len()) == end;
                return Some(head.with(data, ends));
            }
            match self.start(buffer)? {
                Start::Request(request) => return Some(request),
                Start::Refused(request, length) => {
                    self.skip = length + self.end().len();
                    return Some(request);
                }
                Start::Head(head) if head.length > self.item_max => {
                    self.skip = head.length + self.end().len();
                    return Some(head.too_large());
                }
                Start::Head(head) => self.head = Some(head),
            }
        }
    }

    /// What follows the data of a request.
    fn end(&self) -> &'static [u8] {
        if self.is_binary == Some(true) {
            b""
        } else {
            b"\r\n"
        }
    }

    /// The beginning of the next request.
    fn start(&mut self, buffer: &mut BytesMut) -> Option<Start> {
        let first = *buffer.first()?;
        if *self.is_binary.get_or_insert(first == binary::MAGIC) {
            return binary::parse(buffer);
        }
        Some(match self.line(buffer)? {
            Ok(line) => text::parse(&line),
            Err(why) => Start::Request(Request::close(Some(why))),
        })
    }

    /// The next line without its end, or an error after which the connection must be closed.
    fn line(&mut self, buffer: &mut BytesMut) -> Option<Result<Bytes, &'static str>> {
        let most = longest(buffer);
        let end = buffer[self.searched..].iter().position(|&byte| byte == b'\n');
        let Some(end) = end.map(|end| self.searched + end) else {
            self.searched = buffer.len();
            return (self.searched > most).then_some(Err(TOO_LONG));
        };
        self.searched = 0;
        if end > most {
            return Some(Err(TOO_LONG));
        }
        let line = buffer.split_to(end + 1).freeze();
        let kept = if line[..end].ends_with(b"\r") {
            end - 1
        } else {
            end
        };
        Some(Ok(line.slice(..kept)))
    }

    /// The size of the data that an unfinished request needs, in bytes.
    pub(super) fn unfinished(&self) -> usize {
        self.head.as_ref().map_or(0, |head| head.length)
    }

    /// How many bytes of this data are still missing.
    pub(super) fn missing(&self, buffer: &BytesMut) -> usize {
        let head = self.head.as_ref();
        let whole = head.map_or(0, |head| head.length + self.end().len());
        whole.saturating_sub(buffer.len())
    }

    /// The last request of the connection, instead of the unfinished one.
    pub(super) fn give_up(&mut self, why: &'static str) -> Request {
        let frame = self.head.take().and_then(|head| head.frame);
        Request::close(Some(why)).framed(frame)
    }
}

/// The maximum length of the line at the start of the buffer.
fn longest(buffer: &[u8]) -> usize {
    let blanks = buffer
        .iter()
        .take(BLANKS_MAX)
        .take_while(|&&byte| byte == b' ')
        .count();
    let line = &buffer[blanks..];
    if line.starts_with(b"get ") || line.starts_with(b"gets ") {
        MEMCACHED_GETS_BYTES_MAX
    } else {
        MEMCACHED_LINE_BYTES_MAX
    }
}
