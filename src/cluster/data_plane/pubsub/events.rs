//! Publishes the messages and keyspace events of the log entries that this node has proposed, and `keymiss` events of reads through this
//! gateway.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::PubSub;
use crate::rpc::payloads::Source;
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::bounds::{PUSHES_BYTES_MAX, PUSHES_MAX};
use quorate_base::events::Events;
use quorate_base::{MISSED_CHANNEL, fail_point};
use quorate_machine::{ChannelMessage, Notice, Publication};
use quorate_raft::Group;

/// Publishes the messages of a group's log entries, and then lets it answer them, as long as the group runs.
pub(crate) async fn run(pubsub: PubSub, router: Router, group: Group) {
    loop {
        let mut outbox = group.next_outbox().await;
        let (mut messages, lost) = (std::mem::take(&mut outbox.messages), outbox.lost);
        if !messages.is_empty() {
            fail_point!("shard-publishes", |_| std::process::abort());
        }
        if lost > 0 {
            tracing::warn!(group = %group.id(), lost, "dropping messages and keyspace events: they arrive faster than they can be published");
            messages.push(ChannelMessage::new(MISSED_CHANNEL, "overflow"));
            pubsub.note_dropped(&router);
        }
        pubsub
            .deliver(messages, Source::Log(group.id(), outbox.index), &router)
            .await;
        outbox.answer();
    }
}

/// Keys that reads didn't find, until their `keymiss` events are published. Reads don't wait for that. Cheap to
/// clone.
#[derive(Clone, Default)]
pub(crate) struct Missed {
    inner: Arc<PendingMisses>,
}

#[derive(Default)]
struct PendingMisses {
    missed: Mutex<Misses>,
    some: Notify,
}

#[derive(Default)]
struct Misses {
    keys: Vec<Bytes>,
    bytes: usize,
    lost: u64,
}

impl Misses {
    fn add(&mut self, key: Bytes) {
        if PUSHES_MAX.is_reached(self.keys.len()) || PUSHES_BYTES_MAX.is_exceeded(self.bytes + key.len()) {
            self.lost += 1;
            return;
        }
        self.bytes += key.len();
        self.keys.push(key);
    }
}

impl Missed {
    /// Queues the `keymiss` events of these keys.
    pub(crate) fn add(&self, missed: Vec<Bytes>) {
        if !missed.is_empty() {
            let mut misses = self.inner.missed.lock();
            for key in missed {
                misses.add(key);
            }
            drop(misses);
            self.inner.some.notify_one();
        }
    }

    /// Publishes the `keymiss` events, as long as the node runs.
    pub(crate) async fn run(self, pubsub: PubSub, router: Router, settings: Settings) {
        loop {
            self.inner.some.notified().await;
            let Misses { keys, lost, .. } = std::mem::take(&mut *self.inner.missed.lock());
            if lost > 0 {
                tracing::warn!(
                    lost,
                    "dropping key-miss events: they arrive faster than they can be published"
                );
            }
            let notice = |key| Notice {
                class: Events::MISS,
                event: "keymiss",
                key,
            };
            let events = keys.into_iter().map(notice).map(Publication::Event);
            let messages = Publication::messages(events, settings.notify_keyspace_events());
            pubsub.deliver(messages, Source::Gateway, &router).await;
        }
    }
}
