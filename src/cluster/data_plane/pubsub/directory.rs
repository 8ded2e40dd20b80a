//! What the clients of other nodes subscribe to, so that a message goes only where it is wanted.
//!
//! Each node announces its subscriptions to all others: all of them over a new link, and then the changes. `SUBSCRIBE` is confirmed when the
//! linked nodes know of it. A node that has announced nothing, or has too many names for that, gets all messages.
//!
//! A node that can't be reached may go on by what it knew, and leave out messages for a new subscription. So each node counts the deliveries
//! that it has left out. If that count has risen when it confirms a subscription late, the subscribers are disconnected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::delivery::{count, others};
use super::{Name, PubSub, State, TIMEOUT, kind_of, matching};
use crate::rpc::payloads::{Announcement, PubSubRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::ANNOUNCED_BYTES_MAX;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::until_beat;
use quorate_machine::ChannelMessage;

/// How often to repeat announcements that have failed.
const LOOK: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Directory {
    peers: BTreeMap<NodeId, Peer>,
    /// Rises with each change of this node's subscriptions, and with each new link.
    version: u64,
}

#[derive(Debug, Default)]
struct Peer {
    /// The peer's subscriptions. `None`: they are unknown.
    names: Option<BTreeMap<Name, u64>>,
    /// How many deliveries this node has not sent to the peer in full.
    left_out: u64,
    told: AnnouncedSubscriptions,
    /// Held during an announcement to the peer.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// What a peer knows of this node's subscriptions.
#[derive(Debug, Default)]
struct AnnouncedSubscriptions {
    knows: Knows,
    /// The version at which it was last set to [`Knows::Nothing`].
    reset_at: u64,
    /// The names whose changes it has not confirmed, each with the version of the last one.
    changed: BTreeMap<Name, u64>,
    /// Whether clients use some of these subscriptions already.
    is_late: bool,
    /// The peer's last count of deliveries that it has not sent here.
    left_out: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Knows {
    #[default]
    Nothing,
    AllButChanges,
    TooMany,
}

impl Directory {
    /// To be called when a client of this node has subscribed or unsubscribed. `is_wanted`: the name has subscribers now.
    pub(super) fn note_change(&mut self, name: &Name, is_wanted: bool) {
        self.version += 1;
        for Peer { told, .. } in self.peers.values_mut() {
            match told.knows {
                Knows::TooMany => {}
                Knows::Nothing if !is_wanted => drop(told.changed.remove(name)),
                _ => drop(told.changed.insert(name.clone(), self.version)),
            }
        }
    }

    /// Takes a node's announcement. Returns how many deliveries to it were left out so far.
    pub(super) fn learn(&mut self, node: NodeId, announcement: Announcement) -> u64 {
        let peer = self.peers.entry(node).or_default();
        match (announcement, &mut peer.names) {
            (Announcement::All(all), names) => *names = Some(all.into_iter().collect()),
            (Announcement::TooMany, names) => *names = None,
            (Announcement::Changes(changes), Some(names)) => {
                for (name, count) in changes {
                    match count {
                        0 => names.remove(&name),
                        _ => names.insert(name, count),
                    };
                }
            }
            // This node has restarted. All names follow, since the link is new.
            (Announcement::Changes(_), None) => {}
        }
        peer.left_out
    }

    /// How many subscribers a message would reach on another node. `None`: that is unknown.
    pub(super) fn subscribers(&self, node: NodeId, message: &ChannelMessage) -> Option<u64> {
        let names = self.peers.get(&node)?.names.as_ref()?;
        Some(
            matching(names, kind_of(message), &message.channel)
                .map(|(_, count)| count)
                .sum(),
        )
    }

    /// The messages that have to be sent to a node.
    pub(super) fn part_for(&mut self, node: NodeId, messages: &[ChannelMessage]) -> Vec<ChannelMessage> {
        let wanted = messages
            .iter()
            .filter(|message| self.subscribers(node, message) != Some(0));
        let part: Vec<ChannelMessage> = wanted.cloned().collect();
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.left_out += u64::from(part.len() < messages.len());
        }
        part
    }
}

impl State {
    /// What a node has to be told, and the version of that.
    fn announcement(&self, node: NodeId) -> Option<(Announcement, u64)> {
        let told = &self.directory.peers.get(&node)?.told;
        let counted = |name: &Name| (name.clone(), self.names.get(name).map_or(0, BTreeSet::len) as u64);
        let announcement = match (told.knows, ANNOUNCED_BYTES_MAX.is_exceeded(self.bytes)) {
            (Knows::TooMany, true) => return None,
            (_, true) => Announcement::TooMany,
            (Knows::AllButChanges, false) if told.changed.is_empty() => return None,
            (Knows::AllButChanges, false) => {
                Announcement::Changes(told.changed.keys().map(counted).collect())
            }
            (Knows::Nothing | Knows::TooMany, false) => {
                Announcement::All(self.names.keys().map(counted).collect())
            }
        };
        Some((announcement, self.directory.version))
    }

    /// To be called before an announcement is sent: changes have to be recorded for the time after it.
    fn begin_announcement(&mut self, node: NodeId) -> Option<(Announcement, u64)> {
        let (announcement, version) = self.announcement(node)?;
        let told = &mut self.directory.peers.get_mut(&node)?.told;
        told.knows = Knows::AllButChanges;
        Some((announcement, version))
    }

    /// A node has confirmed the announcement of this version, and has told its count of deliveries that it has `left_out`.
    fn confirmed(&mut self, node: NodeId, version: u64, is_too_many: bool, left_out: u64) {
        let Some(Peer { told, .. }) = self.directory.peers.get_mut(&node) else {
            return;
        };
        let has_missed = told.is_late && left_out > told.left_out;
        let missed: Vec<Name> = told.changed.keys().filter(|_| has_missed).cloned().collect();
        (told.is_late, told.left_out) = (false, left_out);
        told.changed.retain(|_, changed| *changed > version);
        if is_too_many && told.reset_at <= version {
            told.knows = Knows::TooMany;
        }
        let ids = missed.iter().filter_map(|name| self.names.get(name)).flatten();
        self.disconnect_clients(ids.copied().collect());
    }

    /// Lets the next announcement to a node have all names.
    fn reset(&mut self, node: NodeId) -> &mut AnnouncedSubscriptions {
        self.directory.version += 1;
        let told = &mut self.directory.peers.entry(node).or_default().told;
        if told.knows != Knows::Nothing {
            told.changed.retain(|name, _| self.names.contains_key(name));
        }
        (told.knows, told.reset_at) = (Knows::Nothing, self.directory.version);
        told
    }
}

/// Resets what a node knows unless its announcement is confirmed, also if the announcement is cancelled.
struct Unconfirmed<'a>(&'a PubSub, Option<NodeId>);

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        if let Some(node) = self.1 {
            let mut state = self.0.inner.lock();
            let told = state.reset(node);
            told.is_late = !told.changed.is_empty();
        }
    }
}

impl PubSub {
    /// Returns when the linked nodes know this node's subscriptions, or have not answered in time.
    pub(crate) async fn announce(&self, router: &Router) {
        if !mutant::is(Mutant::SubscriptionUnannounced) {
            self.announce_to_all(router).await;
        }
    }

    async fn announce_to_all(&self, router: &Router) {
        let told = others(router).into_iter().map(|(node, is_linked)| async move {
            let mut unconfirmed = Unconfirmed(self, Some(node));
            if is_linked && timeout(TIMEOUT, self.announce_to(node, router)).await == Ok(Some(())) {
                unconfirmed.1 = None;
            }
        });
        join_all(told).await;
    }

    async fn announce_to(&self, node: NodeId, router: &Router) -> Option<()> {
        let turn = Arc::clone(&self.inner.lock().directory.peers.entry(node).or_default().turn);
        let _turn = turn.lock().await;
        let Some((announcement, version)) = self.inner.lock().begin_announcement(node) else {
            return Some(());
        };
        // Dropped before the turn, so that the next announcement doesn't build on one that has failed.
        let mut unconfirmed = Unconfirmed(self, Some(node));
        let is_too_many = matches!(announcement, Announcement::TooMany);
        let left_out = count(node, PubSubRequest::Announce(router.me(), announcement), router).await?;
        unconfirmed.1 = None;
        self.inner.lock().confirmed(node, version, is_too_many, left_out);
        Some(())
    }
}

/// Announces this node's subscriptions over new links, and when a subscriber's connection ends, as long as the node runs.
pub(crate) async fn run(pubsub: PubSub, router: Router) {
    let mut new_links = router.watch_links();
    loop {
        let is_new = tokio::select! {
            biased;
            linked = new_links.changed() => match linked {
                Ok(()) => true,
                Err(_) => return,
            },
            _ = timeout(until_beat(LOOK), pubsub.has_left.notified()) => false,
        };
        let others = others(&router);
        {
            let mut state = pubsub.inner.lock();
            state.directory.peers.retain(|node, _| others.contains_key(node));
            for &node in others.keys().filter(|_| is_new) {
                state.reset(node);
            }
        }
        pubsub.announce_to_all(&router).await;
    }
}
