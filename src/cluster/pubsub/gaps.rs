//! Tells subscribers that they may have missed something. Messages and keyspace events of other nodes come over the links, so they are lost
//! while a link is down. In Redis a subscriber misses nothing while its connection lasts, so the connection has to end:
//!
//! ```text
//!  a node doesn't confirm a message ─▶ its channel is noted ─▶ the node is linked again ─▶ it disconnects the channel's subscribers
//! ```
//!
//! The other nodes get a copy of the note, so that it outlasts a restart. Those that listen to [`MISSED_CHANNEL`] stay, and get a message there instead.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

use super::delivery::ask;
use super::{PubSub, State, kind_of};
use crate::rpc::payloads::{Kind, PubSubRequest};
use crate::rpc::router::Router;
use quorate_base::{MISSED_CHANNEL, NodeId};
use quorate_machine::ChannelMessage;

/// How often to look for lost links.
const LOOK: Duration = Duration::from_millis(100);
/// Most channels that are noted for one node, and the longest name of one. Beyond these, all channels count.
const CHANNELS_MAX: usize = 1024;
const CHANNEL_BYTES_MAX: usize = 1024;

/// The channels whose messages a node may have missed.
#[derive(Debug, Default)]
pub(super) struct Undelivered {
    channels: BTreeSet<(Kind, Bytes)>,
    is_all: bool,
    /// Whether it has grown since the other nodes got a copy.
    is_news: bool,
}

impl Undelivered {
    fn add(&mut self, kind: Kind, channel: &[u8]) {
        if self.is_all {
            return;
        }
        self.is_all = self.channels.len() >= CHANNELS_MAX || channel.len() > CHANNEL_BYTES_MAX;
        self.is_news |= self.is_all || self.channels.insert((kind, Bytes::copy_from_slice(channel)));
    }

    /// `None`: all.
    fn channels(&self) -> Option<Vec<(Kind, Bytes)>> {
        (!self.is_all).then(|| self.channels.iter().cloned().collect())
    }
}

impl State {
    /// Ends the connections of the clients that would have got a message on one of these channels, or on any. Returns their number.
    pub(super) fn disconnect(&mut self, channels: Option<Vec<(Kind, Bytes)>>) -> u64 {
        let ids = match channels {
            None => self.names.values().flatten().copied().collect(),
            Some(channels) => {
                let subscribers = channels
                    .iter()
                    .flat_map(|(kind, channel)| self.subscribers(*kind, channel));
                subscribers.map(|(id, _)| id).collect()
            }
        };
        self.disconnect_clients(ids)
    }

    /// Notes that a node has not confirmed these messages.
    pub(super) fn note_undelivered(&mut self, node: NodeId, messages: &[ChannelMessage]) {
        let undelivered = self.undelivered.entry(node).or_default();
        for message in messages {
            undelivered.add(kind_of(message), &message.channel);
        }
    }

    /// Notes what another node could not deliver to `node`, or what this one could not tell it. No copy of that is sent.
    pub(super) fn note_for_other(&mut self, node: NodeId, channels: Option<Vec<(Kind, Bytes)>>) {
        let undelivered = self.undelivered.entry(node).or_default();
        let was_news = undelivered.is_news;
        undelivered.is_all |= channels.is_none();
        for (kind, channel) in channels.into_iter().flatten() {
            undelivered.add(kind, &channel);
        }
        undelivered.is_news = was_news;
    }

    /// The notes that have grown, each with its node.
    fn take_news(&mut self) -> Vec<(NodeId, PubSubRequest)> {
        let copy = |(&node, undelivered): (&NodeId, &mut Undelivered)| {
            std::mem::take(&mut undelivered.is_news)
                .then(|| (node, PubSubRequest::UndeliveredAt(node, undelivered.channels())))
        };
        self.undelivered.iter_mut().filter_map(copy).collect()
    }

    pub(super) fn disconnect_clients(&mut self, mut ids: BTreeSet<u64>) -> u64 {
        let missed = Bytes::from_static(MISSED_CHANNEL);
        self.publish_each(Kind::Channel, &missed, |id| {
            ids.contains(&id).then(|| "links".into())
        });
        for (id, _) in self.subscribers(Kind::Channel, &missed) {
            ids.remove(&id);
        }
        let queues = ids.iter().filter_map(|id| self.queues.remove(id));
        queues.map(|queue| queue.overflowed.notify_one()).count() as u64
    }
}

impl PubSub {
    /// Notes that any node may have missed these messages.
    pub(crate) fn note_unsure(&self, messages: &[ChannelMessage], router: &Router) {
        for &node in router.map().get().nodes.keys() {
            self.inner.lock().note_undelivered(node, messages);
        }
    }

    /// Notes that no node has got some messages, whose channels are not known.
    pub(super) fn note_dropped(&self, router: &Router) {
        for &node in router.map().get().nodes.keys() {
            self.inner.lock().undelivered.entry(node).or_default().is_all = true;
        }
    }

    /// Sends the linked nodes a copy of the notes that have grown. If one doesn't arrive, the note is lost only if this node restarts.
    pub(super) async fn share_notes(&self, router: &Router) {
        let news = self.inner.lock().take_news();
        for (about, copy) in news {
            let others = router.linked().into_iter().filter(|node| *node != about);
            join_all(others.map(|node| ask(node, copy.clone(), router))).await;
        }
    }

    /// Tells a node what it may have missed.
    async fn report(self, node: NodeId, undelivered: Undelivered, router: Router) {
        if ask(node, PubSubRequest::Undelivered(undelivered.channels()), &router)
            .await
            .is_none()
        {
            self.inner.lock().note_for_other(node, undelivered.channels());
        }
    }
}

/// Publishes a message on [`MISSED_CHANNEL`] at this node when a link ends or begins, and tells linked nodes what they may have missed, as
/// long as the node runs.
pub(crate) async fn run(pubsub: PubSub, router: Router) {
    let mut new_links = router.watch_links();
    let mut before = BTreeSet::new();
    loop {
        // A link may end and begin again between two looks.
        let is_new = match timeout(LOOK, new_links.changed()).await {
            Ok(Ok(())) => true,
            Ok(Err(_)) => return,
            Err(_) => false,
        };
        let now = BTreeSet::from_iter(router.linked());
        if is_new || now != before {
            pubsub.tell(&Bytes::from_static(MISSED_CHANNEL), &Bytes::from_static(b"links"));
        }
        for &node in now.iter().chain([&router.me()]) {
            let undelivered = pubsub.inner.lock().undelivered.remove(&node);
            if let Some(undelivered) = undelivered.filter(|all| all.is_all || !all.channels.is_empty()) {
                quorate_host::spawn(pubsub.clone().report(node, undelivered, router.clone()));
            }
        }
        before = now;
    }
}
