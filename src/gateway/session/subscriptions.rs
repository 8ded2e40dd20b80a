//! A connection's subscriptions: `SUBSCRIBE`, `UNSUBSCRIBE` and their variants, and the messages that a subscriber gets.
//! `cluster/pubsub/mod.rs` delivers them.

use bytes::Bytes;

use super::requests::Session;
use quorate_base::Reply;
use quorate_base::limits::LISTENED_BYTES_MAX;
use quorate_base::resp::Protocol;
use quorate_cluster::{Kind, Listener, Message};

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
pub(crate) fn shown(message: Message) -> Reply {
    let (channel, text) = (Reply::Bulk(message.channel), Reply::Bulk(message.message));
    match (message.pattern, message.kind) {
        (Some(pattern), _) => push("pmessage", [Reply::Bulk(pattern), channel, text]),
        (None, Kind::ShardChannel) => push("smessage", [channel, text]),
        (None, _) => push("message", [channel, text]),
    }
}

impl Session {
    /// Whether only `table::LISTENERS_MAY` are allowed. RESP2 can't distinguish the replies of other commands from messages.
    pub(super) fn only_listens(&self) -> bool {
        self.state.protocol == Protocol::Resp2 && self.listener.as_ref().is_some_and(|l| !l.to.is_empty())
    }

    /// Subscribes or unsubscribes. Each name gets its own confirmation. The last one is returned, the others are sent.
    pub(super) fn listen(&mut self, name: &str, args: &[Bytes]) -> Reply {
        if let Some(multi) = &mut self.multi {
            // It could only begin after the commit, and miss the messages in between.
            multi.spoil();
            return Reply::err(format!(
                "ERR {} inside MULTI is not allowed",
                name.to_ascii_uppercase()
            ));
        }
        let (kind, subscribes) = match name {
            "subscribe" => (Kind::Channel, true),
            "psubscribe" => (Kind::Pattern, true),
            "ssubscribe" => (Kind::ShardChannel, true),
            "unsubscribe" => (Kind::Channel, false),
            "punsubscribe" => (Kind::Pattern, false),
            _ => (Kind::ShardChannel, false),
        };
        let word = match (kind, subscribes) {
            (Kind::Channel, true) => "subscribe",
            (Kind::Pattern, true) => "psubscribe",
            (Kind::ShardChannel, true) => "ssubscribe",
            (Kind::Channel, false) => "unsubscribe",
            (Kind::Pattern, false) => "punsubscribe",
            (Kind::ShardChannel, false) => "sunsubscribe",
        };
        let (node, id) = (&self.node, self.state.id);
        let listener = self.listener.get_or_insert_with(|| node.pubsub().listen(id));
        let (mut replies, mut full) = (Vec::new(), None);
        let mut confirm = |listener: &Listener, name: Reply| {
            replies.push(push(word, [name, Reply::count(listener.count(counted(kind)))]));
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
            let all: Vec<Bytes> = of_kind.map(|(_, name)| name.clone()).collect();
            let names = if args.is_empty() { &all[..] } else { args };
            for name in names {
                listener.unsubscribe(kind, name);
                confirm(listener, Reply::Bulk(name.clone()));
            }
            if names.is_empty() {
                confirm(listener, Reply::Nil);
            }
        }
        if !subscribes {
            self.send_queued_messages();
        }
        self.show_listening();
        self.check_subscriptions();
        replies.extend(full);
        let last = replies.pop().unwrap_or(Reply::Nil);
        for reply in &replies {
            self.send(reply);
        }
        last
    }

    /// Ends all subscriptions.
    pub(super) fn stop_listening(&mut self) {
        if let Some(listener) = &mut self.listener {
            for (kind, name) in listener.to.clone() {
                listener.unsubscribe(kind, &name);
            }
        }
        self.send_queued_messages();
        self.listener = None;
        self.show_listening();
    }

    fn send_queued_messages(&mut self) {
        for message in self
            .listener
            .as_mut()
            .map(Listener::take_queued)
            .unwrap_or_default()
        {
            self.send(&shown(message));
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
