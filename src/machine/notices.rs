//! Collects what commands publish: keyspace events, and the messages of transactions and scripts.
//!
//! The replica that proposed a log entry publishes its messages after it has applied the entry. Those of a prepared transaction wait at each
//! replica, and go to the coordinator with the vote. `cluster/data_plane/pubsub/mod.rs` explains why that keeps them in commit order.
//!
//! Like the rest of [`super::keyspace::interest`], this isn't part of the replicated state: each node's settings decide which events it collects.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::unsure::{Recent, Unsure};
use super::{Rank, Rules};
use quorate_base::bounds::{PUSHES_BYTES_MAX, PUSHES_MAX};
use quorate_base::database::{name_of, split};
use quorate_base::events::Events;
use quorate_base::{AttemptId, Millis, Mutant, mutant};

/// A message on a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelMessage {
    /// Whether it is from `SPUBLISH`, whose channels have a namespace of their own.
    pub is_sharded: bool,
    pub channel: Bytes,
    pub text: Bytes,
}

impl ChannelMessage {
    /// A message as from `PUBLISH`.
    pub fn new(channel: impl Into<Bytes>, text: impl Into<Bytes>) -> ChannelMessage {
        ChannelMessage {
            is_sharded: false,
            channel: channel.into(),
            text: text.into(),
        }
    }

    /// The message of `PUBLISH` or `SPUBLISH`, whose `name` is in lower case. The arguments are copied, because a slice would keep the
    /// whole request in memory until the last subscriber has read the message.
    #[must_use]
    pub fn of_command(name: &[u8], channel: &[u8], text: &[u8]) -> ChannelMessage {
        ChannelMessage {
            is_sharded: name == b"spublish",
            channel: Bytes::copy_from_slice(channel),
            text: Bytes::copy_from_slice(text),
        }
    }

    /// Approximate size in bytes, for limits.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.channel.len() + self.text.len() + 64
    }
}

/// One shard's messages of a commit, each with the rank of its transaction.
pub type RankedMessages = Vec<(Rank, ChannelMessage)>;

/// The messages of all shards of a commit, in the order of its transactions.
pub fn in_commit_order(by_shard: impl IntoIterator<Item = RankedMessages>) -> Vec<ChannelMessage> {
    let mut all: RankedMessages = by_shard.into_iter().flatten().collect();
    if !mutant::is(Mutant::MergedMessagesUnordered) {
        all.sort_by_key(|(rank, _)| *rank);
    }
    all.into_iter().map(|(_, message)| message).collect()
}

/// Something that a command has published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Publication {
    Event(Notice),
    Message(ChannelMessage),
}

impl Publication {
    /// The messages for these publications, with the events that `notify-keyspace-events` selects, in Redis's order.
    #[must_use]
    pub fn messages(all: impl IntoIterator<Item = Publication>, wanted: Events) -> Vec<ChannelMessage> {
        let mut messages = Vec::new();
        for publication in all {
            match publication {
                Publication::Message(message) => messages.push(message),
                Publication::Event(Notice { class, event, key }) if wanted.has(class) => {
                    let ((database, _), name) = (split(&key), name_of(&key));
                    if wanted.has(Events::KEYSPACE) {
                        let channel = [format!("__keyspace@{database}__:").as_bytes(), &name].concat();
                        messages.push(ChannelMessage::new(channel, event));
                    }
                    if wanted.has(Events::KEYEVENT) {
                        messages.push(ChannelMessage::new(
                            format!("__keyevent@{database}__:{event}"),
                            name,
                        ));
                    }
                }
                Publication::Event(_) => {}
            }
        }
        messages
    }
}

/// A keyspace event: what a command has done to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub class: Events,
    pub event: &'static str,
    pub key: Bytes,
}

/// The state of a key before a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    Absent,
    /// The key had expired, but there was no event for that yet.
    Expired,
    There,
}

/// A write of one key, by one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Touched {
    pub key: Bytes,
    pub before: Before,
    /// Whether the key exists after the write.
    pub after: bool,
}

impl Touched {
    /// The events if expired fields of a hash were removed.
    pub(super) fn expired_fields(self) -> Vec<Notice> {
        let notice = |class, event, key| Notice { class, event, key };
        let mut notices = vec![notice(Events::HASH, "hexpired", self.key.clone())];
        if !self.after {
            notices.push(notice(Events::GENERIC, "del", self.key));
        }
        notices
    }
}

/// The messages of a prepared transaction.
#[derive(Debug, Clone)]
struct Prepared {
    messages: RankedMessages,
    /// Before [`Rules::ORDERED_MESSAGES`], the coordinator may be of a release that publishes nothing. Then the participant does.
    goes_with_vote: bool,
}

/// The messages of one replica.
#[derive(Debug, Clone, Default)]
pub struct Notices {
    /// The keyspace events to collect. `None`: none.
    wanted: Option<Events>,
    /// Whether this node has proposed the entry that is being applied.
    own: bool,
    /// Messages to publish.
    out: Vec<ChannelMessage>,
    /// Approximate size of `out`.
    bytes: usize,
    /// Number of messages that didn't fit into `out`.
    lost: usize,
    prepared: BTreeMap<AttemptId, Prepared>,
    /// What other nodes were to publish.
    of_others: Recent,
}

impl Notices {
    /// Chooses the keyspace events to collect.
    pub fn select(&mut self, wanted: Option<Events>) {
        self.wanted = wanted;
    }

    /// To be called before each entry. `own`: this node has proposed it.
    pub fn begin_entry(&mut self, own: bool, time: Millis) {
        self.own = own;
        if !own {
            self.of_others.begin_entry(time, self.collects());
        }
    }

    /// The part for a fork of the state. Messages that wait to be published stay here.
    pub(crate) fn fork(&self) -> Notices {
        Notices {
            wanted: self.wanted,
            prepared: self.prepared.clone(),
            of_others: self.of_others.clone(),
            ..Notices::default()
        }
    }

    /// Takes over what the fork's entry has published.
    pub(crate) fn join(&mut self, fork: &mut Notices) {
        std::mem::swap(&mut self.prepared, &mut fork.prepared);
        // An own entry adds nothing to these, and this leader may have taken them meanwhile.
        if !fork.own {
            std::mem::swap(&mut self.of_others, &mut fork.of_others);
        }
        let (messages, lost) = fork.take();
        self.lost += lost;
        self.queue(messages);
    }

    /// Takes what the last entries of other nodes have published.
    #[must_use]
    pub fn take_unsure(&mut self) -> [Unsure; 2] {
        self.of_others.take()
    }

    /// Whether events of the current entry have to be published here.
    #[must_use]
    pub fn publishes(&self) -> bool {
        self.collects() && self.own
    }

    /// Whether events of a transaction that prepares now have to be collected: any replica may be asked for them.
    #[must_use]
    pub(crate) fn collects(&self) -> bool {
        self.wanted.is_some()
    }

    fn messages(&self, all: Vec<Publication>) -> Vec<ChannelMessage> {
        Publication::messages(all, self.wanted.unwrap_or(Events::from_code(0)))
    }

    /// Queues what a request of the current entry has published, if this node has proposed it.
    pub(super) fn tell(&mut self, all: Vec<Publication>) {
        if all.is_empty() {
            return;
        }
        let messages = self.messages(all);
        if self.own {
            return self.queue(messages);
        }
        for message in &messages {
            self.of_others.add(message);
        }
    }

    /// Counts the messages as lost if the queue is full. So the messages of one request always fit into an empty queue.
    fn queue(&mut self, messages: Vec<ChannelMessage>) {
        if PUSHES_MAX.is_reached(self.out.len()) || PUSHES_BYTES_MAX.is_exceeded(self.bytes) {
            self.lost += messages.len();
            return;
        }
        self.bytes += messages.iter().map(ChannelMessage::weight).sum::<usize>();
        self.out.extend(messages);
    }

    /// Keeps what a prepared transaction has published until [`Notices::decided`].
    pub(super) fn prepared(&mut self, attempt: AttemptId, all: Vec<(Rank, Vec<Publication>)>, rules: Rules) {
        let ranked = |(rank, some)| {
            self.messages(some)
                .into_iter()
                .map(move |message| (rank, message))
        };
        let prepared = Prepared {
            messages: all.into_iter().flat_map(ranked).collect(),
            goes_with_vote: rules >= Rules::ORDERED_MESSAGES,
        };
        if !prepared.messages.is_empty() {
            self.prepared.insert(attempt, prepared);
        }
    }

    /// Whether any prepared transaction has messages.
    #[must_use]
    pub fn has_prepared(&self) -> bool {
        !self.prepared.is_empty()
    }

    /// The messages that the coordinator publishes if it commits this attempt.
    #[must_use]
    pub fn of_vote(&self, attempt: AttemptId) -> RankedMessages {
        let prepared = self.prepared.get(&attempt).filter(|it| it.goes_with_vote);
        prepared.map(|it| it.messages.clone()).unwrap_or_default()
    }

    /// To be called when a transaction has ended.
    pub(super) fn decided(&mut self, attempt: AttemptId, commit: bool) {
        let prepared = self.prepared.remove(&attempt);
        if let Some(prepared) = prepared.filter(|it| commit && self.own && !it.goes_with_vote) {
            self.queue(in_commit_order([prepared.messages]));
        }
    }

    /// To be called when a snapshot has replaced the state, because prepared transactions may have ended meanwhile.
    pub(super) fn forget_prepared(&mut self) {
        self.prepared.clear();
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.out.is_empty() && self.lost == 0
    }

    /// Takes the messages to publish, and the number of lost ones.
    #[must_use]
    pub fn take(&mut self) -> (Vec<ChannelMessage>, usize) {
        self.bytes = 0;
        (std::mem::take(&mut self.out), std::mem::take(&mut self.lost))
    }
}
