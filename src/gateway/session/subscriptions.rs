//! A connection's subscriptions: `SUBSCRIBE`, `UNSUBSCRIBE` and their variants, and the messages that a subscriber gets.
//! `cluster/data_plane/pubsub/mod.rs` delivers them. `MONITOR` is a subscription to the requests of all clients (`observe/monitors.rs`).

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;

use super::replies::Replies;
use crate::catalogue::errors::text;
use crate::commands::cluster::is_event_of_other;
use crate::connections::clients::Client;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::bounds::LISTENED_BYTES_MAX;
use quorate_base::resp::Protocol;
use quorate_cluster::{Kind, Listener, Message, Node};

/// Bytes in the output buffer from which on no pub/sub messages are added. They stay in the subscriber's queue, whose limits decide when
/// a client is too slow.
pub(super) const WRITE_BYTES: usize = 256 << 10;

/// A confirmation has the total number of subscriptions of these kinds.
const PLAIN: &[Kind] = &[Kind::Channel, Kind::Pattern];
const SHARD: &[Kind] = &[Kind::ShardChannel];

fn counted(kind: Kind) -> &'static [Kind] {
    if kind == Kind::ShardChannel { SHARD } else { PLAIN }
}

pub(crate) fn push(word: &'static str, parts: impl IntoIterator<Item = Reply>) -> Reply {
    Reply::Push(std::iter::once(Reply::bulk(word)).chain(parts).collect())
}

/// The push message that a subscriber gets.
fn shown(message: Message) -> Reply {
    let (channel, text) = (Reply::Bulk(message.channel), Reply::Bulk(message.message));
    match (message.pattern, message.kind) {
        (Some(pattern), _) => push("pmessage", [Reply::Bulk(pattern), channel, text]),
        (None, Kind::ShardChannel) => push("smessage", [channel, text]),
        (None, _) => push("message", [channel, text]),
    }
}

pub(super) struct Subscriptions {
    shared: Arc<Shared>,
    client: Arc<Client>,
    id: u64,
    listener: Option<Listener>,
    /// Set by `MONITOR`. Then `listener` gets the requests of all clients.
    monitors: bool,
    /// In cluster mode, the node to whose slots keyspace events are confined.
    master: Option<Node>,
}

impl Subscriptions {
    pub(super) fn new(shared: Arc<Shared>, client: Arc<Client>, id: u64) -> Subscriptions {
        Subscriptions {
            shared,
            client,
            id,
            listener: None,
            monitors: false,
            master: None,
        }
    }

    /// From now on, the client gets keyspace events only for the node's share of the slots.
    pub(super) fn confine_to(&mut self, node: Node) {
        self.master = Some(node);
    }

    fn send(&self, message: Message, replies: &mut Replies, protocol: Protocol) {
        let is_withheld = |node| is_event_of_other(node, &self.shared, &message);
        if self.monitors {
            replies.send(&Reply::Simple(text(&message.message).into()), protocol);
        } else if !self.master.as_ref().is_some_and(is_withheld) {
            replies.send(&shown(message), protocol);
        }
    }

    /// The channels and patterns.
    pub(super) fn names(&self) -> impl Iterator<Item = &(Kind, Bytes)> {
        self.listener.iter().flat_map(|listener| &listener.to)
    }

    pub(super) fn has_any(&self) -> bool {
        self.listener
            .as_ref()
            .is_some_and(|listener| !listener.to.is_empty())
    }

    pub(super) fn monitors(&self) -> bool {
        self.monitors
    }

    pub(super) fn start_monitoring(&mut self) {
        self.listener = Some(self.shared.monitors.begin(self.id));
        self.monitors = true;
        self.client.note(|seen| seen.monitors = true);
    }

    /// Ends `MONITOR`, if it is on.
    pub(super) fn stop_monitoring(&mut self) {
        if std::mem::take(&mut self.monitors) {
            self.shared.monitors.end();
            self.listener = None;
            self.client.note(|seen| seen.monitors = false);
        }
    }

    /// Whether only commands with `Tag::WhileListening` are allowed. RESP2 can't distinguish the replies of others from messages.
    pub(super) fn only_listens(&self, protocol: Protocol) -> bool {
        protocol == Protocol::Resp2 && self.has_any()
    }

    /// Subscribes or unsubscribes. Each name gets its own confirmation. The last one is returned, the others are sent.
    pub(super) fn listen(
        &mut self,
        node: &Node,
        command: &'static str,
        args: &[Bytes],
        replies: &mut Replies,
        protocol: Protocol,
    ) -> Reply {
        let (kind, subscribes) = match command {
            "subscribe" => (Kind::Channel, true),
            "psubscribe" => (Kind::Pattern, true),
            "ssubscribe" => (Kind::ShardChannel, true),
            "unsubscribe" => (Kind::Channel, false),
            "punsubscribe" => (Kind::Pattern, false),
            _ => (Kind::ShardChannel, false),
        };
        let id = self.id;
        let listener = self.listener.get_or_insert_with(|| node.pubsub().listen(id));
        let (mut confirmations, mut full) = (Vec::new(), None);
        let mut confirm = |listener: &Listener, name: Reply| {
            confirmations.push(push(command, [name, Reply::count(listener.count(counted(kind)))]));
        };
        if subscribes {
            for name in args {
                if !listener.subscribe(kind, &Bytes::copy_from_slice(name)) {
                    full = Some(Reply::err(format!(
                        "ERR the clients of this node may listen to {LISTENED_BYTES_MAX} bytes of channels and patterns in all"
                    )));
                    break;
                }
                confirm(listener, Reply::Bulk(name.clone()));
            }
        } else {
            let of_kind = listener.to.iter().filter(|(other, _)| *other == kind);
            let names: Vec<Bytes> = if args.is_empty() {
                of_kind.map(|(_, name)| name.clone()).collect()
            } else {
                args.to_vec()
            };
            for name in &names {
                listener.unsubscribe(kind, name);
                confirm(listener, Reply::Bulk(name.clone()));
            }
            if names.is_empty() {
                confirm(listener, Reply::Nil);
            }
        }
        if !subscribes {
            self.send_queued_messages(replies, protocol);
        }
        self.show_listening();
        confirmations.extend(full);
        let last = confirmations.pop().unwrap_or(Reply::Nil);
        for reply in &confirmations {
            replies.send(reply, protocol);
        }
        last
    }

    /// Ends all subscriptions.
    pub(super) fn stop_listening(&mut self, replies: &mut Replies, protocol: Protocol) {
        if let Some(listener) = &mut self.listener {
            for (kind, name) in listener.to.clone() {
                listener.unsubscribe(kind, &name);
            }
        }
        self.send_queued_messages(replies, protocol);
        self.listener = None;
        self.show_listening();
    }

    /// Waits for a pub/sub message. `None`: some were dropped, because the client reads too slowly. Without `hears`, this only waits for
    /// that. Never returns if the client has no subscriptions.
    pub(super) async fn next_message(&mut self, hears: bool) -> Option<Message> {
        match &mut self.listener {
            Some(listener) if hears => listener.next().await,
            Some(listener) => {
                listener.overflowed().await;
                None
            }
            None => std::future::pending().await,
        }
    }

    /// Waits until messages are dropped. Never returns if the client has no subscriptions.
    pub(super) async fn overflowed(&self) {
        match &self.listener {
            Some(listener) => listener.overflowed().await,
            None => std::future::pending().await,
        }
    }

    /// As [`Subscriptions::next_message`], if that wouldn't wait.
    #[expect(clippy::option_option, reason = "the inner one is that of `next_message`")]
    pub(super) fn ready_message(&mut self, hears: bool) -> Option<Option<Message>> {
        self.listener.as_ref()?;
        self.next_message(hears).now_or_never()
    }

    /// Adds this message and those that are queued behind it to the output buffer. Returns false if the client reads too slowly.
    pub(super) fn hear(
        &mut self,
        mut message: Option<Message>,
        replies: &mut Replies,
        protocol: Protocol,
    ) -> bool {
        loop {
            let Some(heard) = message else {
                tracing::warn!(
                    client = self.id,
                    "disconnected: it reads its messages too slowly, or another node could not deliver some"
                );
                replies.out.forget();
                return false;
            };
            self.send(heard, replies, protocol);
            if replies.out.unwritten() >= WRITE_BYTES {
                return true;
            }
            match self.next_message(true).now_or_never() {
                Some(next) => message = next,
                None => return true,
            }
        }
    }

    fn send_queued_messages(&mut self, replies: &mut Replies, protocol: Protocol) {
        for message in self
            .listener
            .as_mut()
            .map(Listener::take_queued)
            .unwrap_or_default()
        {
            self.send(message, replies, protocol);
        }
    }

    fn show_listening(&self) {
        let count = |kind| {
            self.listener
                .as_ref()
                .map_or(0, |listener| listener.count(&[kind]))
        };
        self.client.note(|seen| {
            seen.listens = [Kind::Channel, Kind::Pattern, Kind::ShardChannel].map(count);
        });
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        self.stop_monitoring();
    }
}
