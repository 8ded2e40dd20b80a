//! Tells subscribers that they may have missed something. Messages and keyspace events of other nodes come over the links, so they are lost
//! while a link is down. In Redis a subscriber misses nothing while its connection lasts, so the connection has to end:
//!
//! ```text
//!  a node doesn't confirm a message ─▶ its channel is noted ─▶ the node is linked again ─▶ it disconnects the channel's subscribers
//! ```
//!
//! The other nodes get a copy of the note, so that it outlasts a restart. If a leader fails before it can note anything, the next one notes
//! the channels of its last entries for all nodes. Clients that listen to [`MISSED_CHANNEL`] stay, and get a message there instead.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

use super::delivery::ask;
use super::{Name, PubSub, State, kind_of};
use crate::rpc::payloads::{Kind, PubSubRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::NOTED_CHANNELS_MAX;
use quorate_base::limits::NOTED_CHANNEL_BYTES_MAX;
use quorate_base::{MISSED_CHANNEL, NodeId};
use quorate_host::until_beat;
use quorate_machine::{ChannelMessage, Unsure};
use quorate_raft::Group;

/// How often to look for lost links.
const LOOK: Duration = Duration::from_millis(100);
/// How the channels of keyspace events begin.
const EVENT_PREFIXES: [&[u8]; 2] = [b"__keyspace@", b"__keyevent@"];

/// The channels whose messages a node may have missed. A name with [`Kind::Pattern`] stands for all channels that begin with it.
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
        self.is_all =
            NOTED_CHANNELS_MAX.is_reached(self.channels.len()) || channel.len() > NOTED_CHANNEL_BYTES_MAX;
        self.is_news |= self.is_all || self.channels.insert((kind, Bytes::copy_from_slice(channel)));
    }

    fn add_unsure(&mut self, unsure: &Unsure) {
        self.is_news |= unsure.is_all && !self.is_all;
        self.is_all |= unsure.is_all;
        for channel in &unsure.channels {
            self.add(Kind::Channel, channel);
        }
        for channel in &unsure.shard_channels {
            self.add(Kind::ShardChannel, channel);
        }
        for prefix in EVENT_PREFIXES.iter().filter(|_| unsure.has_events) {
            self.add(Kind::Pattern, prefix);
        }
    }

    /// `None`: all.
    fn channels(&self) -> Option<Vec<(Kind, Bytes)>> {
        (!self.is_all).then(|| self.channels.iter().cloned().collect())
    }
}

/// Whether a subscription may get messages on a channel that begins with `prefix`.
fn may_hear((kind, name): &Name, prefix: &[u8]) -> bool {
    let wildcard = name.iter().position(|byte| b"*?[\\".contains(byte));
    match (kind, wildcard) {
        (Kind::ShardChannel, _) => false,
        (Kind::Pattern, Some(at)) if at < prefix.len() => prefix.starts_with(&name[..at]),
        _ => name.starts_with(prefix),
    }
}

impl State {
    /// Ends the connections of the clients that would have got a message on one of these channels, or on any. Returns their number.
    pub(super) fn disconnect(&mut self, channels: Option<Vec<(Kind, Bytes)>>) -> u64 {
        let ids = match channels {
            None => self.names.values().flatten().copied().collect(),
            Some(channels) => channels.iter().flat_map(|name| self.affected_by(name)).collect(),
        };
        self.disconnect_clients(ids)
    }

    /// The clients that a name in [`Undelivered`] concerns.
    fn affected_by(&self, (kind, channel): &Name) -> Vec<u64> {
        if *kind == Kind::Pattern {
            let names = self.names.iter().filter(|(name, _)| may_hear(name, channel));
            return names.flat_map(|(_, ids)| ids).copied().collect();
        }
        let subscribers = self.subscribers(*kind, channel);
        subscribers.into_iter().map(|(id, _)| id).collect()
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
    /// Notes for all nodes what the failed predecessors of this node's new leaders may not have delivered. False if there is nothing.
    fn note_failed_leaders(&self, router: &Router) -> bool {
        let mut all: Vec<Unsure> = router
            .groups()
            .iter()
            .filter_map(Group::take_unsure)
            .flatten()
            .collect();
        all.retain(|unsure| *unsure != Unsure::default());
        for unsure in &all {
            for &node in router.map().get().nodes.keys() {
                self.inner
                    .lock()
                    .undelivered
                    .entry(node)
                    .or_default()
                    .add_unsure(unsure);
            }
        }
        !all.is_empty()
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
        let is_new = match timeout(until_beat(LOOK), new_links.changed()).await {
            Ok(Ok(())) => true,
            Ok(Err(_)) => return,
            Err(_) => false,
        };
        let now = BTreeSet::from_iter(router.linked());
        if is_new || now != before {
            pubsub.tell(&Bytes::from_static(MISSED_CHANNEL), &Bytes::from_static(b"links"));
        }
        if pubsub.note_failed_leaders(&router) {
            let (pubsub, router) = (pubsub.clone(), router.clone());
            quorate_host::spawn(async move { pubsub.share_notes(&router).await });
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_concerns_the_channels_and_patterns_that_can_begin_with_it() {
        let hears = |kind, name: &'static str| may_hear(&(kind, name.into()), b"__keyevent@");
        for pattern in [
            "*",
            "*:expired",
            "__key*__:*",
            "__keyevent@0__:*",
            "__keyevent@0__:del",
            "_?keyevent*",
        ] {
            assert!(hears(Kind::Pattern, pattern), "{pattern}");
        }
        for pattern in ["news.*", "__key", "__keyspace@*", ""] {
            assert!(!hears(Kind::Pattern, pattern), "{pattern}");
        }
        assert!(hears(Kind::Channel, "__keyevent@0__:del"));
        assert!(!hears(Kind::Channel, "*") && !hears(Kind::ShardChannel, "__keyevent@0__:del"));
    }
}
