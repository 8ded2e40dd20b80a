//! The lane of one session to one node.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::Instant;

use crate::buffer::Buffer;
use crate::place::Seat;
use crate::session::{Knows, Outlook};
use quorate_host::lanes::Lane;

/// A node sends something every second while a step is open.
pub(crate) const SILENCE: Duration = Duration::from_secs(3);
/// Before each attempt but the first after a failure.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// Where a session is in the admission queue of a lane's node.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Queued {
    No,
    /// After `WAIT`: no step is opened.
    Waits,
    /// After `GO`: the next step belongs on this lane.
    IsAdmitted,
}

pub(crate) struct NodeLane {
    lane: Lane,
    pub seat: Seat,
    /// The id of the node's cluster.
    pub cluster: String,
    pub input: Buffer,
    pub output: Buffer,
    pub outlook: Outlook,
    pub knows: Knows,
    pub queued: Queued,
    /// The node's id, once it has told that, and whether the step after its last `DONE` may go to a guest.
    pub node: Option<u64>,
    pub may_roam: bool,
    /// When it has last got a step.
    pub used_at: Instant,
}

impl NodeLane {
    pub(crate) fn new(lane: Lane, seat: Seat, cluster: String) -> Box<NodeLane> {
        Box::new(NodeLane {
            lane,
            seat,
            cluster,
            input: Buffer::default(),
            output: Buffer::default(),
            outlook: Outlook::default(),
            knows: Knows::Nothing,
            queued: Queued::No,
            node: None,
            may_roam: false,
            used_at: Instant::now(),
        })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.lane.has_ended()
    }

    /// As [`Lane::loaded_at`].
    pub(crate) fn loaded_at(&self) -> Option<Instant> {
        self.lane.loaded_at()
    }

    /// Returns whether bytes have moved. A failure is left to [`NodeLane::receive`], which first finds the node's last frames.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>) -> bool {
        let sent = self.output.drain_to(&mut self.lane, cx);
        sent.inspect_err(|_| self.output.clear()).unwrap_or(false)
    }

    /// Returns whether bytes have come.
    pub(crate) fn receive(&mut self, cx: &Context<'_>) -> io::Result<bool> {
        match self.input.poll_take(&mut self.lane, cx) {
            Poll::Ready(0) => Err(io::Error::other("the node has closed the connection")),
            read => Ok(read.is_ready()),
        }
    }

    /// Waits until bytes have moved in either direction.
    pub(crate) async fn exchange(&mut self) -> Result<(), String> {
        let moved = std::future::poll_fn(|cx| {
            if self.send(cx) | self.receive(cx)? {
                return Poll::Ready(io::Result::Ok(()));
            }
            Poll::Pending
        });
        let moved = tokio::time::timeout(SILENCE, moved).await;
        moved
            .map_err(|_| "the node is silent")?
            .map_err(|e| e.to_string())
    }
}
