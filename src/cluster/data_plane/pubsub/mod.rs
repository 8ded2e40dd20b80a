//! Publish/subscribe: the subscriptions of this node's clients. As in Redis, messages are not stored, so they reach only the clients that are
//! subscribed at that moment.
//!
//! Each node knows what the others subscribe to (`directory.rs`). Whoever publishes sends to the nodes with subscribers, and waits until
//! they have queued the message (`delivery.rs`). That wait keeps messages in the order of their commits (promise P15):
//!
//! | the message is from | published by | what waits for it |
//! |---|---|---|
//! | a plain `PUBLISH` | the gateway | the reply |
//! | a write to one shard | the node that proposed it (`events.rs`) | the shard's later messages, replies and votes |
//! | a transaction over shards | its coordinator (`commit/unpublished.rs`) | the reply, and the unlocking of its keys |
//!
//! A subscriber that may have missed a message, or would get one out of order, is disconnected (`gaps.rs`).

mod delivery;
pub(crate) mod directory;
pub(crate) mod events;
pub(crate) mod gaps;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use self::delivery::Received;
use self::directory::Directory;
use self::gaps::Undelivered;
use crate::rpc::payloads::{Kind, PubSubReply, PubSubRequest};
use quorate_base::bounds::{LISTENED_BYTES_MAX, PUSHES_BYTES_MAX, PUSHES_MAX};
use quorate_base::limits::LISTENED_COST;
use quorate_base::{MISSED_CHANNEL, NodeId};
use quorate_machine::ChannelMessage;
use quorate_machine::glob::matches;

/// A channel or a pattern.
type Name = (Kind, Bytes);

/// Time for other nodes to answer.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A message for one subscriber.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The pattern that matched, if the subscription is to a pattern.
    pub pattern: Option<Bytes>,
    pub kind: Kind,
    pub channel: Bytes,
    pub message: Bytes,
}

impl Message {
    fn weight(&self) -> usize {
        self.channel.len() + self.message.len() + 64
    }
}

/// A client's subscriptions, and its queue of messages.
pub struct Listener {
    messages: mpsc::Receiver<Message>,
    bytes: Arc<AtomicUsize>,
    overflowed: Arc<Notify>,
    /// The channels and patterns of its subscriptions.
    pub to: BTreeSet<(Kind, Bytes)>,
    /// How many of them each [`Kind`] has.
    counts: [usize; 3],
    hub: PubSub,
    id: u64,
}

impl Listener {
    /// The next message. `None`: some were dropped, because the client reads too slowly or a link was down.
    pub async fn next(&mut self) -> Option<Message> {
        let message = self.messages.recv().await?;
        self.bytes.fetch_sub(message.weight(), Ordering::Relaxed);
        Some(message)
    }

    /// Takes the messages that are queued now. Their publishers have counted this client, so it gets them before the end of a
    /// subscription is confirmed.
    pub fn take_queued(&mut self) -> Vec<Message> {
        let queued = (0..self.messages.len()).map_while(|_| self.messages.try_recv().ok());
        let queued: Vec<Message> = queued.collect();
        self.bytes
            .fetch_sub(queued.iter().map(Message::weight).sum(), Ordering::Relaxed);
        queued
    }

    /// Waits until messages are dropped.
    pub async fn overflowed(&self) {
        self.overflowed.notified().await;
    }

    /// Number of subscriptions of these kinds.
    #[must_use]
    pub fn count(&self, kinds: &[Kind]) -> usize {
        kinds.iter().map(|&kind| self.counts[kind as usize]).sum()
    }

    /// Subscribes to a channel or pattern. Returns false if the node has no memory left for its name.
    pub fn subscribe(&mut self, kind: Kind, name: &Bytes) -> bool {
        let key = (kind, name.clone());
        if self.to.contains(&key) {
            return true;
        }
        let mut state = self.hub.inner.lock();
        if LISTENED_BYTES_MAX.is_exceeded(state.bytes + cost(name)) {
            return false;
        }
        state.bytes += cost(name);
        state.names.entry(key.clone()).or_default().insert(self.id);
        state.directory.note_change(&key, true);
        self.counts[kind as usize] += 1;
        self.to.insert(key)
    }

    pub fn unsubscribe(&mut self, kind: Kind, name: &Bytes) {
        let key = (kind, name.clone());
        if self.to.remove(&key) {
            self.counts[kind as usize] -= 1;
            self.hub.inner.lock().forget(&key, self.id);
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut state = self.hub.inner.lock();
        for key in &self.to {
            state.forget(key, self.id);
        }
        state.queues.remove(&self.id);
        if !self.to.is_empty() {
            self.hub.has_left.notify_one();
        }
    }
}

/// The subscriptions of a node's clients. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct PubSub {
    inner: Arc<Mutex<State>>,
    /// Notified when the connection of a subscriber has ended.
    has_left: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<Name, BTreeSet<u64>>,
    queues: BTreeMap<u64, Queue>,
    /// Memory of all subscriptions.
    bytes: usize,
    /// What other nodes have not confirmed.
    undelivered: BTreeMap<NodeId, Undelivered>,
    directory: Directory,
    received: Received,
    /// How many messages this node has sent to others.
    forwarded: u64,
}

#[derive(Debug)]
struct Queue {
    messages: mpsc::Sender<Message>,
    bytes: Arc<AtomicUsize>,
    overflowed: Arc<Notify>,
}

/// Memory of one subscription.
fn cost(name: &Bytes) -> usize {
    name.len() + LISTENED_COST
}

fn kind_of(message: &ChannelMessage) -> Kind {
    if message.is_sharded {
        Kind::ShardChannel
    } else {
        Kind::Channel
    }
}

/// The entries of the names that get a message on this channel, each with its name if that is a pattern.
fn matching<'a, V>(
    names: &'a BTreeMap<Name, V>,
    kind: Kind,
    channel: &'a Bytes,
) -> impl Iterator<Item = (Option<&'a Bytes>, &'a V)> {
    let exact = names.get(&(kind, channel.clone())).map(|value| (None, value));
    let has_patterns = kind == Kind::Channel && channel != MISSED_CHANNEL;
    let patterns = names.range((Kind::Pattern, Bytes::new())..);
    let patterns = patterns.take_while(move |((kind, _), _)| has_patterns && *kind == Kind::Pattern);
    let patterns = patterns.filter(|((_, pattern), _)| matches(pattern, channel));
    exact
        .into_iter()
        .chain(patterns.map(|((_, pattern), value)| (Some(pattern), value)))
}

impl State {
    /// Removes a subscription.
    fn forget(&mut self, key: &(Kind, Bytes), id: u64) {
        self.bytes -= cost(&key.1);
        if let Some(ids) = self.names.get_mut(key) {
            ids.remove(&id);
            if ids.is_empty() {
                self.names.remove(key);
            }
        }
        self.directory.note_change(key, self.names.contains_key(key));
    }

    /// Queues a message for a client. A client whose queue is full gets no message after that, because its connection
    /// is closed.
    fn send(&mut self, id: u64, message: Message) -> bool {
        let Some(queue) = self.queues.get(&id) else {
            return false;
        };
        let weight = message.weight();
        let held = queue.bytes.fetch_add(weight, Ordering::Relaxed) + weight;
        PUSHES_MAX.note_if(queue.messages.capacity() == 0);
        let sent = !PUSHES_BYTES_MAX.is_exceeded(held) && queue.messages.try_send(message).is_ok();
        if !sent {
            queue.overflowed.notify_one();
            self.queues.remove(&id);
        }
        sent
    }

    /// The clients that get a message on this channel, each with the pattern that matches.
    fn subscribers(&self, kind: Kind, channel: &Bytes) -> Vec<(u64, Option<Bytes>)> {
        let mut all = Vec::new();
        for (pattern, ids) in matching(&self.names, kind, channel) {
            all.extend(ids.iter().map(|&id| (id, pattern.cloned())));
        }
        all
    }

    /// The names of this kind that have subscribers, and how many.
    fn listening(&self, kind: Kind) -> Vec<(Bytes, u64)> {
        let names = self.names.range((kind, Bytes::new())..);
        let names = names.take_while(|((other, _), _)| *other == kind);
        let counted = names.map(|((_, name), ids)| (name.clone(), ids.len() as u64));
        counted.collect()
    }

    fn publish(&mut self, kind: Kind, channel: &Bytes, message: &Bytes) -> u64 {
        self.publish_each(kind, channel, |_| Some(message.clone()))
    }

    fn publish_each(
        &mut self,
        kind: Kind,
        channel: &Bytes,
        message_for: impl Fn(u64) -> Option<Bytes>,
    ) -> u64 {
        let mut sent = 0;
        for (id, pattern) in self.subscribers(kind, channel) {
            let Some(message) = message_for(id) else { continue };
            let message = Message {
                pattern,
                kind,
                channel: channel.clone(),
                message,
            };
            sent += u64::from(self.send(id, message));
        }
        sent
    }
}

impl PubSub {
    /// `coordinators`: how many the cluster was created with.
    #[must_use]
    pub(crate) fn new(coordinators: u16) -> PubSub {
        let hub = PubSub::default();
        hub.inner.lock().received = Received::new(coordinators);
        hub
    }

    /// A client's message queue, without subscriptions.
    #[must_use]
    pub fn listen(&self, id: u64) -> Listener {
        let (sender, messages) = mpsc::channel(PUSHES_MAX.get());
        let (bytes, overflowed) = (Arc::<AtomicUsize>::default(), Arc::<Notify>::default());
        let queue = Queue {
            messages: sender,
            bytes: Arc::clone(&bytes),
            overflowed: Arc::clone(&overflowed),
        };
        self.inner.lock().queues.insert(id, queue);
        Listener {
            messages,
            bytes,
            overflowed,
            to: BTreeSet::new(),
            counts: [0; 3],
            hub: self.clone(),
            id,
        }
    }

    /// Delivers a message to this node's subscribers. Returns their number.
    pub fn tell(&self, channel: &Bytes, message: &Bytes) -> u64 {
        self.inner.lock().publish(Kind::Channel, channel, message)
    }

    /// Delivers to each of this node's subscribers a message of its own, by the id of its connection. `None`: it gets none. Returns how
    /// many got one.
    pub fn tell_each(&self, channel: &Bytes, message_for: impl Fn(u64) -> Option<Bytes>) -> u64 {
        self.inner
            .lock()
            .publish_each(Kind::Channel, channel, message_for)
    }

    /// Sends nothing more to the clients with a subscription that `may` refuses. Returns their ids; their connections have to be closed.
    pub fn revoke(&self, may: impl Fn(u64, Kind, &Bytes) -> bool) -> BTreeSet<u64> {
        let mut state = self.inner.lock();
        let mut refused = BTreeSet::new();
        for ((kind, name), ids) in &state.names {
            refused.extend(ids.iter().filter(|id| !may(**id, *kind, name)));
        }
        for id in &refused {
            state.queues.remove(id);
        }
        refused
    }

    /// Number of names of this kind that have subscribers here.
    #[must_use]
    pub fn names(&self, kind: Kind) -> usize {
        let state = self.inner.lock();
        state.names.keys().filter(|(other, _)| *other == kind).count()
    }

    /// The names of this kind that clients of this node are subscribed to, and how many are.
    #[must_use]
    pub fn listening_here(&self, kind: Kind) -> BTreeMap<Bytes, u64> {
        self.inner.lock().listening(kind).into_iter().collect()
    }

    /// How many messages this node has sent to others.
    #[must_use]
    pub fn forwarded(&self) -> u64 {
        self.inner.lock().forwarded
    }

    /// Answers a request of another node or of this one.
    pub fn answer(&self, request: PubSubRequest) -> PubSubReply {
        let mut state = self.inner.lock();
        match request {
            PubSubRequest::Unused0 | PubSubRequest::Unused1 => PubSubReply::Received(0),
            PubSubRequest::Subscribers(channel) => {
                PubSubReply::Received(state.subscribers(Kind::Channel, &channel).len() as u64)
            }
            PubSubRequest::Listening(kind) => PubSubReply::Listening(state.listening(kind)),
            PubSubRequest::Undelivered(channels) => PubSubReply::Received(state.disconnect(channels)),
            PubSubRequest::UndeliveredAt(node, channels) => {
                state.note_for_other(node, channels);
                PubSubReply::Received(0)
            }
            PubSubRequest::Deliver(source, messages) => {
                PubSubReply::Received(state.receive(source, &messages))
            }
            PubSubRequest::Announce(node, names) => PubSubReply::Received(state.directory.learn(node, names)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_subscriber_can_get_a_message_of_its_own() {
        let hub = PubSub::default();
        let (mut one, mut two, mut three) = (hub.listen(1), hub.listen(2), hub.listen(3));
        let channel = Bytes::from_static(b"c");
        assert!(one.subscribe(Kind::Channel, &channel) && two.subscribe(Kind::Channel, &channel));
        assert!(three.subscribe(Kind::Pattern, &Bytes::from_static(b"*")));
        let listening = BTreeMap::from([(channel.clone(), 2)]);
        assert_eq!(hub.listening_here(Kind::Channel), listening);
        let told = hub.tell_each(&channel, |id| (id != 2).then(|| id.to_string().into()));
        assert_eq!((told, hub.tell(&channel, &Bytes::from_static(b"all"))), (2, 3));
        for (listener, first) in [(&mut one, "1"), (&mut two, "all"), (&mut three, "3")] {
            let heard = listener.next().await.map(|message| message.message);
            assert_eq!(heard.as_deref(), Some(first.as_bytes()));
        }
    }

    #[test]
    fn subscriptions_are_counted_once_and_by_kind() {
        let mut listener = PubSub::default().listen(1);
        let kinds = [Kind::Channel, Kind::Pattern, Kind::ShardChannel];
        for kind in kinds {
            for name in ["a", "b", "a"] {
                assert!(listener.subscribe(kind, &name.into()));
            }
        }
        for name in ["a", "a", "c"] {
            listener.unsubscribe(Kind::Pattern, &name.into());
        }
        assert_eq!(kinds.map(|kind| listener.count(&[kind])), [2, 1, 2]);
        assert_eq!(listener.count(&kinds), listener.to.len());
    }

    #[test]
    fn the_memory_limit_for_names_covers_all_clients_together() {
        let hub = PubSub::default();
        let (mut one, mut two) = (hub.listen(1), hub.listen(2));
        let long = Bytes::from(vec![b'x'; 1 << 20]);
        let names = (0..LISTENED_BYTES_MAX.get() >> 20).map(|n| long.slice(n..));
        let taken: Vec<Bytes> = names
            .take_while(|name| one.subscribe(Kind::Channel, name))
            .collect();
        assert!(taken.len() > 200);
        assert!(
            one.subscribe(Kind::Channel, &taken[0]),
            "it is already subscribed"
        );
        assert!(!two.subscribe(Kind::Channel, &taken[0]));
        one.unsubscribe(Kind::Channel, &taken[0]);
        assert!(two.subscribe(Kind::Channel, &taken[0]));
        drop((one, two));
        assert_eq!(hub.inner.lock().bytes, 0);
    }
}
