//! Calls to peers. A call that the peer's wire version doesn't have is an error for the caller, and isn't sent.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::Links;
use super::connection::{Caller, Pending};
use crate::links::network::append_bytes;
use crate::links::wire::{Call, Frame, LinkError, Return, WIRE_VERSION_OLDEST};
use quorate_base::bounds::LINK_QUEUE_MAX;
use quorate_base::limits::FRAME_BYTES_MAX;
use quorate_base::{GroupId, NodeId, codec};

impl Links {
    /// The wire version that this node and a peer speak with each other. `None`: they aren't linked.
    #[must_use]
    pub fn version(&self, peer: NodeId) -> Option<u32> {
        self.inner.conns.read().get(&peer).map(|link| link.version)
    }

    /// Sends a call at once, on the connection of its group, and returns a future for the answer.
    ///
    /// # Errors At once if the peer isn't linked, the queue is full or the call is too large. Later if the link
    /// breaks or the peer refuses.
    pub(crate) fn call(
        &self,
        peer: NodeId,
        body: Call,
    ) -> Result<impl Future<Output = Result<Return, LinkError>> + Send + use<>, LinkError> {
        self.call_since(peer, WIRE_VERSION_OLDEST, body.group(), body)
    }

    /// As [`Links::call`], for a call that came with the wire version `since`.
    fn call_since(
        &self,
        peer: NodeId,
        since: u32,
        group: Option<GroupId>,
        body: Call,
    ) -> Result<impl Future<Output = Result<Return, LinkError>> + Send + use<>, LinkError> {
        let (answer, answered) = oneshot::channel();
        let guard = self.send_call(peer, since, group, body, Caller::Once(answer))?;
        Ok(async move {
            let answer = answered.await.ok();
            drop(guard);
            unless_refused(peer, answer)
        })
    }

    fn send_call(
        &self,
        peer: NodeId,
        since: u32,
        group: Option<GroupId>,
        body: Call,
        caller: Caller,
    ) -> Result<PendingCall, LinkError> {
        let (version, conn) = match self.inner.conns.read().get(&peer) {
            Some(link) => (link.version, link.connection(group).clone()),
            None => return Err(LinkError::NotConnected(peer)),
        };
        if since > version {
            return Err(LinkError::TooNew {
                node: peer,
                since,
                version,
            });
        }
        let id = self.inner.next_call.fetch_add(1, Ordering::Relaxed);
        let refused = |why: String| LinkError::Refused { node: peer, why };
        let expected = match &body {
            Call::Append(_, request) => append_bytes(request) as usize,
            _ => 0,
        };
        let bytes = codec::encode_sized(&Frame::Request { id, body }, expected)
            .map_err(|e| refused(e.to_string()))?;
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(LinkError::TooLarge {
                bytes: bytes.len(),
                max: FRAME_BYTES_MAX,
            });
        }
        conn.pending.lock().insert(id, caller);
        if let Err(e) = conn.queue.try_send(bytes.into()) {
            conn.pending.lock().remove(&id);
            return Err(match e {
                mpsc::error::TrySendError::Full(_) => {
                    LINK_QUEUE_MAX.note_reached();
                    LinkError::Full(peer)
                }
                mpsc::error::TrySendError::Closed(_) => LinkError::NotConnected(peer),
            });
        }
        Ok(PendingCall {
            id,
            pending: conn.pending,
        })
    }

    /// Sends a service message that came with the wire version `since`, and waits for the answer. It takes the connection of
    /// `group`. Only messages without one are sure to stay in order.
    ///
    /// # Errors
    /// [`LinkError`]. [`LinkError::not_sent`] tells whether the peer may have received the message.
    pub fn service(
        &self,
        peer: NodeId,
        since: u32,
        group: Option<GroupId>,
        message: Bytes,
    ) -> impl Future<Output = Result<Bytes, LinkError>> + Send + use<> {
        let answer = self.call_since(peer, since, group, Call::Service(message));
        async move { of_service(peer, answer?.await?) }
    }

    /// As [`Links::service`], for a message that gets up to `parts` answers.
    ///
    /// # Errors
    /// The message was not sent.
    pub fn service_in_parts(
        &self,
        peer: NodeId,
        since: u32,
        group: GroupId,
        message: Bytes,
        parts: usize,
    ) -> Result<AnswerParts, LinkError> {
        let (sender, parts) = mpsc::channel(parts.max(1));
        let call = self.send_call(
            peer,
            since,
            Some(group),
            Call::Service(message),
            Caller::InParts(sender),
        )?;
        Ok(AnswerParts {
            peer,
            parts,
            _call: call,
        })
    }
}

/// `answer` is `None` if the link has broken.
fn unless_refused(peer: NodeId, answer: Option<Return>) -> Result<Return, LinkError> {
    match answer.ok_or(LinkError::Broken(peer))? {
        Return::Refused(why) => Err(LinkError::Refused { node: peer, why }),
        answer => Ok(answer),
    }
}

fn of_service(peer: NodeId, answer: Return) -> Result<Bytes, LinkError> {
    match answer {
        Return::Service(answer) => Ok(answer),
        other => Err(LinkError::unexpected(peer, &other)),
    }
}

/// The answers to one service message. Their contents tell which is the last one.
pub struct AnswerParts {
    peer: NodeId,
    parts: mpsc::Receiver<Return>,
    _call: PendingCall,
}

impl AnswerParts {
    /// # Errors
    /// The link has broken, or the peer has refused the message.
    pub async fn next(&mut self) -> Result<Bytes, LinkError> {
        of_service(self.peer, unless_refused(self.peer, self.parts.recv().await)?)
    }
}

/// Removes a call when its caller stops waiting, so that timed-out calls don't pile up.
struct PendingCall {
    id: u64,
    pending: Pending,
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.id);
    }
}
