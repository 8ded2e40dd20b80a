//! Confirms for all groups that this node leads that it still does: a quorum must still hold the leader's vote. Linearizable reads need
//! that (Raft's read index).
//!
//! ```text
//!  reader: group and leader's vote ─▶ one call to each peer for all waiting groups ─▶ does its journal still have that vote?
//!                                          a quorum says yes, including the leader if it is a voter ─▶ confirmed
//! ```
//!
//! A replica stores its vote in the journal before it answers a candidate ([`RaftLogStorage::save_vote`]). So a peer that still has the
//! leader's vote has not voted for a later leader, and if a quorum still has it, no later leader was elected. openraft would send a
//! heartbeat instead, which costs several turns of its core for each group and round.
//!
//! [`RaftLogStorage::save_vote`]: openraft::storage::RaftLogStorage::save_vote

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::links::link::Links;
use super::links::wire::{Call, Return};
use super::members::Members;
use super::state::shared::Shared;
use super::{Vote, format};
use quorate_base::bounds::GROUP_QUEUE_MAX;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_storage::Journal;

/// Tells whether this replica leads, without a call to openraft, which would cost a turn of its core.
#[derive(Clone)]
pub(crate) struct Leadership {
    journal: Journal,
    shared: Arc<Shared>,
    confirmer: Confirmer,
    /// The vote that was on disk when this process started.
    found: Option<Bytes>,
}

impl Leadership {
    /// Must be called before openraft starts, because that may change the vote.
    pub(crate) fn new(journal: Journal, shared: Arc<Shared>, confirmer: Confirmer) -> Leadership {
        let found = journal.with(shared.group.number(), |log| log.vote.clone());
        Leadership {
            journal,
            shared,
            confirmer,
            found,
        }
    }

    /// Whether this replica leads by its own vote, and a quorum still holds that vote.
    pub(crate) async fn is_confirmed(&self) -> bool {
        let group = self.shared.group;
        let Some(vote) = self.journal.with(group.number(), |log| log.vote.clone()) else {
            return false;
        };
        let says_so = |vote: Vote| vote.committed && vote.leader_id.node_id == self.shared.node;
        let members = self.shared.members.now();
        format::decode(&vote).is_ok_and(says_so) && self.confirmer.confirm(group, vote, members).await
    }

    /// The vote by which this replica leads and the index of its last log entry, if it has applied its whole log. No later entry can be
    /// committed then, because the journal has each entry that this process proposes before other nodes get it. A vote from an earlier
    /// process doesn't count.
    pub(crate) fn settled(&self) -> Option<(Bytes, u64)> {
        let group = self.shared.group.number();
        let (vote, end) = self.journal.with(group, |log| (log.vote.clone(), log.end()));
        let vote = vote.filter(|vote| !self.was_found(vote))?;
        let decoded: Vote = format::decode(&vote).ok()?;
        let leads = decoded.committed && decoded.leader_id.node_id == self.shared.node;
        let applied = self.shared.applied();
        (leads && end <= applied + 1).then_some((vote, applied))
    }

    /// Whether this vote is from an earlier process. Two followers may have acknowledged entries of that process which this node lost in a
    /// crash, because it had not synced them. So this node's log may end before the last committed entry.
    pub(crate) fn was_found(&self, vote: &Bytes) -> bool {
        !mutant::is(Mutant::FoundVoteLeads) && self.found.as_ref() == Some(vote)
    }
}

/// After this time the next round begins, even if this one still waits for peers.
const ROUND: Duration = Duration::from_millis(5);
/// How long a round waits for the quickest peer before it asks the others, too.
const ALONE: Duration = Duration::from_millis(1);
/// For how long a peer counts as the quickest. Then all are asked again.
const QUICKEST_LASTS: Duration = Duration::from_millis(50);

/// The peer whose answer has completed the last round in which all were asked, and when. A group of three needs only its answer, and each
/// further question costs processor time. Clones share it.
#[derive(Clone, Default)]
struct Quickest(Arc<Mutex<Option<(NodeId, Instant)>>>);

impl Quickest {
    fn get(&self) -> Option<NodeId> {
        let (peer, since) = (*self.0.lock())?;
        (since.elapsed() < QUICKEST_LASTS).then_some(peer)
    }

    fn set(&self, peer: NodeId) {
        *self.0.lock() = Some((peer, Instant::now()));
    }
}

/// A group's question whether this node still leads it.
struct LeadershipCheck {
    group: GroupId,
    vote: Bytes,
    /// The group's members. A quorum of them has to agree.
    members: Arc<Members>,
    /// The nodes that hold the vote.
    held: BTreeSet<NodeId>,
    answer: Option<oneshot::Sender<bool>>,
}

/// Asks peers whether they still hold the votes of this node's leaders. A node has one, and clones share it.
#[derive(Clone)]
pub struct Confirmer {
    checks: mpsc::Sender<LeadershipCheck>,
}

impl Confirmer {
    /// `time_limit`: how long peers may take to answer.
    #[must_use]
    pub fn start(links: Links, time_limit: Duration) -> Confirmer {
        let (checks, queue) = mpsc::channel(GROUP_QUEUE_MAX.get());
        quorate_host::spawn(run(links, time_limit, queue));
        Confirmer { checks }
    }

    /// Whether a quorum of the group's members still holds this vote. This node does.
    pub async fn confirm(&self, group: GroupId, vote: Bytes, members: Arc<Members>) -> bool {
        let (answer, rx) = oneshot::channel();
        let check = LeadershipCheck {
            group,
            vote,
            members,
            held: BTreeSet::new(),
            answer: Some(answer),
        };
        self.checks.send(check).await.is_ok() && rx.await.unwrap_or(false)
    }
}

/// Runs one round after another. Questions that arrive during a round are part of the next one. If peers are silent, their round
/// continues beside later ones, so it delays no other groups. Ends when all [`Confirmer`]s are dropped.
async fn run(links: Links, time_limit: Duration, mut queue: mpsc::Receiver<LeadershipCheck>) {
    // A group's reader asks one question at a time, so there are at most as many rounds as groups.
    let mut slow = FuturesUnordered::new();
    let quickest = Quickest::default();
    loop {
        let mut checks = Vec::new();
        tokio::select! {
            biased;
            taken = queue.recv_many(&mut checks, GROUP_QUEUE_MAX.get()) => {
                if taken == 0 {
                    return;
                }
            }
            Some(()) = slow.next(), if !slow.is_empty() => continue,
        }
        // Lets other groups' readers that are ready add their questions.
        tokio::task::yield_now().await;
        while let Ok(more) = queue.try_recv() {
            checks.push(more);
        }
        let mut round = Box::pin(round(links.clone(), time_limit, checks, quickest.clone()));
        if timeout(ROUND, &mut round).await.is_err() {
            slow.push(round);
        }
    }
}

/// Asks the peer that has answered first lately, if that may be enough. Asks all if it isn't, or if that peer takes long.
async fn round(links: Links, time_limit: Duration, mut checks: Vec<LeadershipCheck>, quickest: Quickest) {
    let me = links.inner.options.node;
    let mut unasked: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (at, check) in checks.iter_mut().enumerate() {
        note(check, me);
        for peer in check.members.voters().into_iter().filter(|&node| node != me) {
            unasked.entry(peer).or_default().push(at);
        }
    }
    let mut answers = FuturesUnordered::new();
    let is_enough = |peer: &NodeId| {
        let mut all = checks.iter();
        all.all(|check| check.members.is_quorum(|node| node == me || node == *peer))
    };
    if let Some((peer, which)) = quickest
        .get()
        .filter(is_enough)
        .and_then(|peer| unasked.remove_entry(&peer))
    {
        answers.extend(ask(&links, time_limit, &checks, peer, which));
        if let Ok(Some(Some(confirmation))) = timeout(ALONE, answers.next()).await
            && hear(&mut checks, confirmation)
        {
            return;
        }
    }
    answers.extend(
        unasked
            .into_iter()
            .filter_map(|(peer, which)| ask(&links, time_limit, &checks, peer, which)),
    );
    while let Some(confirmation) = answers.next().await {
        // A peer that gave no answer counts as a no. If no quorum forms, the checks are dropped, which their callers take as `false`.
        let Some(confirmation) = confirmation else {
            continue;
        };
        let peer = confirmation.peer;
        if hear(&mut checks, confirmation) {
            return quickest.set(peer);
        }
    }
}

/// A peer's answer.
struct PeerConfirmation {
    peer: NodeId,
    /// The indexes of the checks that it was asked about.
    which: Vec<usize>,
    /// Whether it holds their votes.
    held: Vec<bool>,
}

/// Sends a peer the votes of the checks at these indexes. `None` if it isn't linked.
fn ask(
    links: &Links,
    time_limit: Duration,
    checks: &[LeadershipCheck],
    peer: NodeId,
    which: Vec<usize>,
) -> Option<impl Future<Output = Option<PeerConfirmation>> + use<>> {
    let votes = which
        .iter()
        .map(|&at| (checks[at].group, checks[at].vote.clone()));
    let answer = links.call(peer, Call::Confirm(votes.collect())).ok()?;
    Some(async move {
        match timeout(time_limit, answer).await {
            Ok(Ok(Return::Confirm(held))) if held.len() == which.len() => {
                Some(PeerConfirmation { peer, which, held })
            }
            _ => None,
        }
    })
}

/// Records a peer's answer. Returns whether all checks are confirmed now.
fn hear(checks: &mut [LeadershipCheck], PeerConfirmation { peer, which, held }: PeerConfirmation) -> bool {
    for (at, _) in which.into_iter().zip(held).filter(|(_, held)| *held) {
        note(&mut checks[at], peer);
    }
    checks.iter().all(|check| check.answer.is_none())
}

/// Records that a node holds the vote, and answers if that makes a quorum.
fn note(check: &mut LeadershipCheck, node: NodeId) {
    check.held.insert(node);
    if check.members.is_quorum(|node| check.held.contains(&node))
        && let Some(answer) = check.answer.take()
    {
        // The caller may have given up.
        let _ = answer.send(true);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::BoxFuture;
    use tokio::net::TcpListener;

    use super::*;
    use crate::links::link::{Dispatch, Responder};
    use quorate_host::Listener;

    /// A peer that holds every vote, or never answers.
    struct Peer {
        silent: bool,
    }

    impl Dispatch for Peer {
        fn call(&self, _: NodeId, call: Call) -> BoxFuture<'static, Return> {
            let Call::Confirm(votes) = call else {
                return std::future::ready(Return::Refused("not asked for".into())).boxed();
            };
            if self.silent {
                return std::future::pending().boxed();
            }
            std::future::ready(Return::Confirm(vec![true; votes.len()])).boxed()
        }

        fn service(&self, _: NodeId, _: Bytes, _: Responder) {}
    }

    /// The links of node 1 to node 2, which answers, and to node 3, which doesn't.
    async fn links() -> Links {
        let mut listeners = Vec::new();
        for _ in 1..=3 {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.expect("a free port"));
        }
        let address = |listener: &TcpListener| listener.local_addr().expect("an address").to_string();
        let peers: BTreeMap<NodeId, String> = (1..).zip(listeners.iter().map(address)).collect();
        let mut all = Vec::new();
        for (node, listener) in (1..).zip(listeners) {
            let links = Links::for_test(node, &peers, 1);
            links.set_dispatch(Arc::new(Peer { silent: node == 3 }));
            links.start(Listener::Tcp(listener));
            all.push(links);
        }
        let mut hellos = all[0].hellos();
        let linked = hellos.wait_for(|peers| peers.len() == 2);
        let linked = tokio::time::timeout(Duration::from_secs(20), linked).await;
        linked
            .expect("peers on this machine link")
            .expect("the links live");
        all.swap_remove(0)
    }

    #[tokio::test]
    async fn the_others_are_asked_when_the_quickest_peer_falls_silent() {
        let (links, quickest) = (links().await, Quickest::default());
        let (answer, confirmed) = oneshot::channel();
        let check = LeadershipCheck {
            group: GroupId::Shard(0),
            vote: Bytes::new(),
            members: Arc::new([1, 2, 3].into_iter().collect()),
            held: BTreeSet::new(),
            answer: Some(answer),
        };
        quickest.set(3);
        let round = round(links, Duration::from_secs(3600), vec![check], quickest.clone());
        timeout(Duration::from_secs(20), round)
            .await
            .expect("node 2 answers");
        assert_eq!(confirmed.await, Ok(true));
        assert_eq!(quickest.0.lock().map(|(peer, _)| peer), Some(2));
    }

    #[tokio::test]
    async fn a_silent_peer_delays_only_its_own_groups() {
        let confirmer = Confirmer::start(links().await, Duration::from_secs(3600));
        let ask = |group, peer| {
            let members = Arc::new([1, peer].into_iter().collect());
            confirmer.confirm(GroupId::Shard(group), Bytes::new(), members)
        };
        let mut of_silent = Box::pin(ask(0, 3));
        assert_eq!((&mut of_silent).now_or_never(), None);
        for group in 1..4 {
            let answered = tokio::time::timeout(Duration::from_secs(20), ask(group, 2));
            assert_eq!(answered.await, Ok(true), "shard {group}");
        }
        assert_eq!(of_silent.now_or_never(), None, "no peer has confirmed it");
    }
}
