//! The connection of one session to one node.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::AsyncWrite;

use crate::buffer::Buffer;
use crate::nodes::Seat;
use crate::session::Outlook;
use quorate_host::Stream;

/// A node sends something every second while a step is open.
pub(crate) const SILENCE: Duration = Duration::from_secs(3);
/// Before each attempt but the first after a failure.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Link {
    stream: Stream,
    pub seat: Seat,
    /// The id of the node's cluster.
    pub cluster: String,
    pub input: Buffer,
    pub output: Buffer,
    pub outlook: Outlook,
}

impl Link {
    pub(crate) fn new(stream: Stream, seat: Seat, cluster: String) -> Link {
        Link {
            stream,
            seat,
            cluster,
            input: Buffer::default(),
            output: Buffer::default(),
            outlook: Outlook::default(),
        }
    }

    /// Returns whether bytes have moved. A failure is left to [`Link::receive`], which first finds the node's last frames.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>) -> bool {
        let sent = self.output.drain_to(&mut self.stream, cx);
        // TLS may have kept a part.
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        if sent.is_err() || matches!(flushed, Poll::Ready(Err(_))) {
            self.output.clear();
        }
        sent.unwrap_or(false)
    }

    /// Returns whether bytes have come.
    pub(crate) fn receive(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        match self.input.poll_fill(&mut self.stream, cx)? {
            Poll::Ready(0) => Err(io::Error::other("the node has closed the connection")),
            read => Ok(read.is_ready()),
        }
    }

    /// Waits until bytes have moved in either direction.
    pub(crate) fn poll_moved(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.send(cx) | self.receive(cx)? {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }
}
