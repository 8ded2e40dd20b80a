//! Publishes keyspace events: those of the log entries that this node has proposed, and `keymiss` events of reads
//! through this gateway.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::PubSub;
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::MISSED_CHANNEL;
use quorate_base::database::{name_of, split};
use quorate_base::events::Events;
use quorate_base::limits::{PUSHES_BYTES_MAX, PUSHES_MAX};
use quorate_machine::Notice;
use quorate_raft::Group;

/// Channels, each with a message.
pub(crate) type Messages = Vec<(Bytes, Bytes)>;

/// The messages for the events that `notify-keyspace-events` selects, in Redis's order.
pub(crate) fn messages(settings: &Settings, notices: Vec<Notice>) -> Messages {
    let wanted = settings.notify_keyspace_events();
    let mut messages = Vec::new();
    for Notice { class, event, key } in notices {
        let ((database, _), name) = (split(&key), name_of(&key));
        if wanted.has(class) && wanted.has(Events::KEYSPACE) {
            let channel = [format!("__keyspace@{database}__:").as_bytes(), &name].concat();
            messages.push((channel.into(), Bytes::from_static(event.as_bytes())));
        }
        if wanted.has(class) && wanted.has(Events::KEYEVENT) {
            let channel = format!("__keyevent@{database}__:{event}");
            messages.push((channel.into(), name));
        }
    }
    messages
}

/// Publishes the events of a group's keys, as long as the group runs.
pub(crate) async fn run(pubsub: PubSub, router: Router, settings: Settings, group: Group) {
    loop {
        group.noticed().await;
        group.wait_until_free().await;
        let taken = group.interest(|interest, _| interest.notices.take());
        let (notices, lost) = taken.unwrap_or_default();
        let mut messages = messages(&settings, notices);
        if lost > 0 {
            tracing::warn!(group = %group.id(), lost, "dropping keyspace events: they arrive faster than they can be published");
            messages.push((MISSED_CHANNEL.into(), "overflow".into()));
            pubsub.note_dropped(&router);
        }
        pubsub.publish_all(messages, &router).await;
    }
}

/// Keys that reads didn't find, until their `keymiss` events are published. Reads don't wait for that. Cheap to
/// clone.
#[derive(Clone, Default)]
pub(crate) struct Missed {
    inner: Arc<Waiting>,
}

#[derive(Default)]
struct Waiting {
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
        if self.keys.len() >= PUSHES_MAX || self.bytes + key.len() > PUSHES_BYTES_MAX {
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
            let notices = keys.into_iter().map(notice).collect();
            pubsub.publish_all(messages(&settings, notices), &router).await;
        }
    }
}
