//! Calls to peers. A call that the peer's wire version doesn't have is an error for the caller, and isn't sent.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::Links;
use super::connection::Pending;
use crate::links::wire::{Call, Frame, LinkError, Return};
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
    /// # Errors At once if the peer isn't linked or doesn't know the call, the queue is full or the call is too large. Later if the link
    /// breaks or the peer refuses.
    pub(crate) fn call(
        &self,
        peer: NodeId,
        body: Call,
    ) -> Result<impl Future<Output = Result<Return, LinkError>> + Send + use<>, LinkError> {
        self.call_since(peer, body.since(), body.group(), body)
    }

    /// As [`Links::call`], for a call that came with the wire version `since`.
    fn call_since(
        &self,
        peer: NodeId,
        since: u32,
        group: Option<GroupId>,
        body: Call,
    ) -> Result<impl Future<Output = Result<Return, LinkError>> + Send + use<>, LinkError> {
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
        let bytes = codec::encode(&Frame::Request { id, body }).map_err(|e| refused(e.to_string()))?;
        if bytes.len() > FRAME_BYTES_MAX {
            return Err(LinkError::TooLarge {
                bytes: bytes.len(),
                max: FRAME_BYTES_MAX,
            });
        }
        let (tx, rx) = oneshot::channel();
        conn.pending.lock().insert(id, tx);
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
        let guard = PendingCall {
            id,
            pending: conn.pending,
        };
        Ok(async move {
            let answer = rx.await.map_err(|_| LinkError::Broken(peer));
            drop(guard);
            match answer? {
                Return::Refused(why) => Err(LinkError::Refused { node: peer, why }),
                answer => Ok(answer),
            }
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
        async move {
            match answer?.await? {
                Return::Service(answer) => Ok(answer),
                other => Err(LinkError::Refused {
                    node: peer,
                    why: format!("unexpected answer {other:?}"),
                }),
            }
        }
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
