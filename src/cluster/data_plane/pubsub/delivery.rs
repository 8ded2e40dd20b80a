//! Sends messages to the nodes that have subscribers for them, and receives those of other nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::{PubSub, State, TIMEOUT, kind_of};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{Kind, PubSubReply, PubSubRequest, Source};
use crate::rpc::router::Router;
use quorate_base::bounds::DELIVERED_COMMITS_MAX;
use quorate_base::{AttemptId, GroupId, Mutant, NodeId, gateway_of, mutant};
use quorate_machine::ChannelMessage;
use quorate_txn::coordinator_among;

/// How long the log index of a shard's last messages counts. After that, the shard may be a new one with the same number.
const INDEX_LASTS: Duration = Duration::from_secs(10);
/// How long a forgotten attempt is compared with others. That is longer than any delivery, and too short for attempt numbers to wrap.
const FORGOTTEN_LASTS: Duration = Duration::from_secs(3600);

/// What this node has received lately.
#[derive(Debug, Default)]
pub(super) struct Received {
    indexes: BTreeMap<GroupId, (u64, Instant)>,
    commits: BTreeSet<AttemptId>,
    commits_in_order: VecDeque<(AttemptId, Instant)>,
    /// For each coordinator, the latest attempt that was dropped from `commits`, and when it was received.
    forgotten: BTreeMap<GroupId, (AttemptId, Instant)>,
    /// How many coordinators the cluster was created with.
    coordinators: u16,
}

impl Received {
    pub(super) fn new(coordinators: u16) -> Received {
        Received {
            coordinators,
            ..Received::default()
        }
    }

    fn coordinator_of(&self, attempt: AttemptId) -> GroupId {
        let named = gateway_of(attempt.txn.session).map(|(_, group)| group);
        named.unwrap_or_else(|| coordinator_among(attempt.txn, self.coordinators))
    }

    /// Whether this attempt's messages may have come before, although that isn't remembered. A coordinator numbers its attempts in rising
    /// order, so this only holds for one that more than [`DELIVERED_COMMITS_MAX`] others have overtaken, as when a deposed leader was paused.
    fn may_have_forgotten(&self, attempt: AttemptId) -> bool {
        if mutant::is(Mutant::ForgottenCommitsDelivered) {
            return false;
        }
        let Some((latest, at)) = self.forgotten.get(&self.coordinator_of(attempt)) else {
            return false;
        };
        let is_later = attempt.term > latest.term
            || attempt.term == latest.term && AttemptId::precedes(latest.number, attempt.number);
        !is_later && at.elapsed() < FORGOTTEN_LASTS && !self.commits.contains(&attempt)
    }

    /// Whether messages of later log entries have come before, from the shard's next leader.
    fn is_late(&mut self, group: GroupId, index: u64) -> bool {
        let newest = self.indexes.get(&group);
        let is_late = newest.is_some_and(|(newest, at)| index < *newest && at.elapsed() < INDEX_LASTS);
        if !is_late {
            self.indexes.insert(group, (index, Instant::now()));
        }
        is_late
    }

    fn is_repeated(&mut self, attempt: AttemptId) -> bool {
        if !self.commits.insert(attempt) {
            return true;
        }
        self.commits_in_order.push_back((attempt, Instant::now()));
        if DELIVERED_COMMITS_MAX.is_exceeded(self.commits.len())
            && let Some((oldest, at)) = self.commits_in_order.pop_front()
        {
            self.commits.remove(&oldest);
            if !self.may_have_forgotten(oldest) {
                self.forgotten.insert(self.coordinator_of(oldest), (oldest, at));
            }
        }
        false
    }
}

impl State {
    /// Queues messages for this node's subscribers. Returns how often it has queued one.
    pub(super) fn receive(&mut self, source: Source, messages: &[ChannelMessage]) -> u64 {
        match source {
            _ if self.names.is_empty() => 0,
            // Delivering them could repeat them, and dropping them could lose them.
            Source::Commit(attempt) if self.received.may_have_forgotten(attempt) => self.give_up(messages),
            Source::Commit(attempt) if self.received.is_repeated(attempt) => 0,
            Source::Log(group, index) if self.received.is_late(group, index) => self.give_up(messages),
            _ => messages
                .iter()
                .map(|it| self.publish(kind_of(it), &it.channel, &it.text))
                .sum(),
        }
    }

    /// Disconnects the subscribers of messages that can't be delivered in their order. Returns that none was queued.
    fn give_up(&mut self, messages: &[ChannelMessage]) -> u64 {
        let channels = messages.iter().map(|it| (kind_of(it), it.channel.clone()));
        self.disconnect(Some(channels.collect()));
        0
    }
}

/// All other nodes, and whether each is linked.
pub(super) fn others(router: &Router) -> BTreeMap<NodeId, bool> {
    let mut all: BTreeMap<NodeId, bool> = router
        .map()
        .get()
        .nodes
        .keys()
        .map(|&node| (node, false))
        .collect();
    for node in router.linked() {
        all.insert(node, true);
    }
    all.remove(&router.me());
    all
}

/// Sends a request to a node. `None`: it has not answered in time.
pub(super) async fn ask(node: NodeId, request: PubSubRequest, router: &Router) -> Option<PubSubReply> {
    let (request, limit) = (PeerRequest::PubSub(request), Instant::now() + TIMEOUT);
    match router.ask_node(node, &request, limit).await? {
        PeerReply::PubSub(reply) => Some(reply),
        _ => None,
    }
}

/// As [`ask`], for requests that are answered with a number.
pub(super) async fn count(node: NodeId, request: PubSubRequest, router: &Router) -> Option<u64> {
    match ask(node, request, router).await? {
        PubSubReply::Received(count) => Some(count),
        PubSubReply::Listening(_) => None,
    }
}

impl PubSub {
    /// Delivers messages in order to the subscribers on all nodes. Returns how often one was delivered, without nodes that didn't answer.
    pub(crate) async fn deliver(
        &self,
        messages: Vec<ChannelMessage>,
        source: Source,
        router: &Router,
    ) -> u64 {
        if messages.is_empty() {
            return 0;
        }
        let (others, mut parts) = (others(router), Vec::new());
        let here = {
            let mut state = self.inner.lock();
            for (node, is_linked) in others {
                if !is_linked {
                    state.note_undelivered(node, &messages);
                    continue;
                }
                let part = state.directory.part_for(node, &messages);
                state.forwarded += part.len() as u64;
                parts.extend((!part.is_empty()).then_some((node, part)));
            }
            state.receive(source, &messages)
        };
        let sent = parts
            .into_iter()
            .map(|(node, part)| self.send(node, part, source, router));
        let there: u64 = join_all(sent).await.into_iter().sum();
        self.share_notes(router).await;
        here + there
    }

    async fn send(
        &self,
        node: NodeId,
        messages: Vec<ChannelMessage>,
        source: Source,
        router: &Router,
    ) -> u64 {
        let reached = count(node, PubSubRequest::Deliver(source, messages.clone()), router).await;
        if reached.is_none() {
            self.inner.lock().note_undelivered(node, &messages);
        }
        reached.unwrap_or(0)
    }

    /// How many subscribers a message would reach on this node and those whose subscriptions it knows, and the linked nodes that remain.
    pub(crate) fn known_subscribers(&self, message: &ChannelMessage, router: &Router) -> (u64, Vec<NodeId>) {
        let (linked, state) = (router.linked(), self.inner.lock());
        let mut reached = state.subscribers(kind_of(message), &message.channel).len() as u64;
        let mut unknown = Vec::new();
        for node in linked {
            match state.directory.subscribers(node, message) {
                Some(more) => reached += more,
                None => unknown.push(node),
            }
        }
        (reached, unknown)
    }

    /// Whether delivering a message would do nothing. A node without a link would be told later that it has missed one.
    pub(crate) fn is_unheard(&self, message: &ChannelMessage, router: &Router) -> bool {
        self.known_subscribers(message, router) == (0, Vec::new())
            && others(router).values().all(|is_linked| *is_linked)
    }

    /// How many subscribers a message would reach.
    pub(crate) async fn subscribers(&self, message: &ChannelMessage, router: &Router) -> u64 {
        let (known, unknown) = self.known_subscribers(message, router);
        let request = match kind_of(message) {
            Kind::Channel => PubSubRequest::Subscribers(message.channel.clone()),
            kind => PubSubRequest::Listening(kind),
        };
        let replies = join_all(unknown.into_iter().map(|node| ask(node, request.clone(), router))).await;
        let counted = |reply| match reply {
            PubSubReply::Received(count) => count,
            PubSubReply::Listening(names) => {
                let found = names.iter().find(|(name, _)| *name == message.channel);
                found.map_or(0, |(_, count)| *count)
            }
        };
        known + replies.into_iter().flatten().map(counted).sum::<u64>()
    }

    /// The names of this kind that have subscribers anywhere in the cluster, and how many.
    pub(crate) async fn listening(&self, kind: Kind, router: &Router) -> BTreeMap<Bytes, u64> {
        let mut all = self.listening_here(kind);
        let asked = router
            .linked()
            .into_iter()
            .map(|node| ask(node, PubSubRequest::Listening(kind), router));
        for reply in join_all(asked).await {
            if let Some(PubSubReply::Listening(names)) = reply {
                for (name, count) in names {
                    *all.entry(name).or_default() += count;
                }
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use quorate_base::TxnId;

    #[tokio::test]
    async fn repeated_messages_are_dropped_and_late_ones_end_the_subscription() {
        let hub = PubSub::default();
        let mut listener = hub.listen(1);
        listener.subscribe(Kind::Channel, &"c".into());
        let receive = |source, text| {
            hub.inner
                .lock()
                .receive(source, &[ChannelMessage::new("c", text)])
        };
        let txn = TxnId { session: 7, seq: 1 };
        let commit = Source::Commit(AttemptId {
            txn,
            term: 1,
            number: 1,
        });
        let log = |shard, index| Source::Log(GroupId::Shard(shard), index);
        let all = [
            (commit, "a"),
            (commit, "again"),
            (log(0, 9), "b"),
            (log(1, 8), "c"),
            (log(0, 8), "late"),
        ];
        assert_eq!(all.map(|(source, text)| receive(source, text)), [1, 0, 1, 1, 0]);
        assert!(listener.overflowed().now_or_never().is_some());
    }

    /// The bug: a commit's messages were delivered twice if enough other commits had come between the two copies.
    #[tokio::test]
    async fn a_commit_that_may_have_been_forgotten_ends_the_subscription() {
        let hub = PubSub::new(2);
        let mut listener = hub.listen(1);
        listener.subscribe(Kind::Channel, &"c".into());
        // The session chooses the coordinator.
        let receive = |session, term, number, channel| {
            let txn = TxnId { session, seq: 0 };
            let source = Source::Commit(AttemptId { txn, term, number });
            hub.inner
                .lock()
                .receive(source, &[ChannelMessage::new(channel, "text")])
        };
        assert_eq!(receive(0, 5, 1, "c"), 1);
        for number in 0..DELIVERED_COMMITS_MAX.get() as u32 {
            receive(0, 5, 2 + number, "other");
        }
        assert_eq!(receive(1, 1, 1, "c"), 1, "another coordinator has its own terms");
        assert_eq!(receive(0, 6, 1, "c"), 1, "a new term begins with low numbers");
        assert!(listener.overflowed().now_or_never().is_none());
        assert_eq!(receive(0, 5, 1, "c"), 0);
        assert!(listener.overflowed().now_or_never().is_some());
    }
}
