//! A queue of bytes that takes little memory while it is empty, since most connections are idle.

use std::cell::RefCell;
use std::io;
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use quorate_host::lanes::Lane;

/// An empty buffer keeps its memory up to this size.
const KEPT_BYTES: usize = 2 << 10;
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// All sockets are read into this, so that none needs room of its own while it waits.
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

#[derive(Default)]
pub(crate) struct Buffer {
    bytes: Vec<u8>,
    /// So many of them are removed already.
    start: usize,
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl Buffer {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes the first bytes.
    pub(crate) fn remove(&mut self, count: usize) {
        self.start += count;
        // Moving the rest then costs no more than adding the removed ones did.
        if self.start >= self.len() {
            self.bytes.drain(..std::mem::take(&mut self.start));
            if self.bytes.capacity() > KEPT_BYTES.max(4 * self.bytes.len()) {
                self.bytes.shrink_to_fit();
            }
        }
    }

    /// Removes the first `count` bytes of another buffer, and adds the last `kept` of them. If those are many and the rest of it, and this
    /// one is empty, they aren't copied.
    pub(crate) fn add_from(&mut self, other: &mut Buffer, count: usize, kept: usize) {
        if self.is_empty() && count == other.len() && kept > KEPT_BYTES {
            std::mem::swap(self, other);
            return self.remove(count - kept);
        }
        self.add(&other[count - kept..count]);
        other.remove(count);
    }

    pub(crate) fn clear(&mut self) {
        self.remove(self.len());
    }

    /// Adds what a socket has. 0: its stream has ended.
    pub(crate) fn poll_fill(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut read = ReadBuf::new(scratch);
            ready!(Pin::new(socket).poll_read(cx, &mut read))?;
            self.add(read.filled());
            Poll::Ready(Ok(read.filled().len()))
        })
    }

    /// As [`Buffer::poll_fill`], from a lane.
    pub(crate) fn poll_take(&mut self, lane: &mut Lane, cx: &Context<'_>) -> Poll<usize> {
        lane.poll_take(cx, &mut self.bytes)
    }

    /// Removes what a socket takes. Returns whether that is anything.
    pub(crate) fn drain_to(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> io::Result<bool> {
        if self.is_empty() {
            return Ok(false);
        }
        match Pin::new(socket).poll_write(cx, self)? {
            Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
            Poll::Ready(count) => self.remove(count),
            Poll::Pending => return Ok(false),
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_follows_the_contents() {
        let (mut buffer, all) = (
            Buffer::default(),
            (0..=255).cycle().take(1 << 20).collect::<Vec<u8>>(),
        );
        buffer.add(&all);
        for at in (1000..all.len()).step_by(1000) {
            buffer.remove(1000);
            assert!(*buffer == all[at..]);
            assert!(buffer.bytes.capacity() <= KEPT_BYTES.max(8 * buffer.len()));
        }
        buffer.clear();
        assert!(buffer.is_empty() && buffer.bytes.capacity() <= KEPT_BYTES);
    }
}
