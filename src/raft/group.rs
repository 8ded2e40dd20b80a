//! The handle to one group's replica on this node, for the layer above: proposes requests, answers reads, and reports the leader.
//! `upkeep.rs` and `state/saving.rs` add methods.

mod leading;
mod reads;
mod writes;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::check_quorum::CheckQuorum;
use super::clocks::Clocks;
use super::config::config;
use super::confirm::{Confirmer, Leadership};
use super::follower::FollowerReader;
use super::hibernation::Hibernation;
use super::lease::{self, LeaseOptions};
use super::linger::Linger;
use super::links::link::Links;
use super::links::network::Factory;
use super::links::wire::Call;
use super::log_store::LogStore;
use super::members::Past;
use super::options::GroupOptions;
use super::proposer::{Proposal, Proposer};
use super::reader::{Query, Question, Reader};
use super::state::figures::Figures;
use super::state::shared::Shared;
use super::state::state_machine::StateMachine;
use super::{Raft, failover};
use quorate_base::bounds::GROUP_QUEUE_MAX;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_host::BoxFuture;
use quorate_machine::{Machine, Shard, WriteWatch};
use quorate_storage::{GroupLog, Journal, Snapshots};
use quorate_txn::sequencer::LockedReads;

/// Why a group didn't answer a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The request had no effect. Contains the leader, if it is known.
    #[error("not the leader (it may be {0:?})")]
    NotLeader(Option<NodeId>),
    /// The request had no effect: too many others are waiting.
    #[error("too many requests are queued (backpressure)")]
    Busy,
    /// The request had no effect: a disk is too full for it.
    #[error("{0}")]
    NoRoom(String),
    /// The request had no effect: it needs newer rules than the group follows.
    #[error("{}", quorate_machine::NOT_FINAL)]
    NotFinal,
    /// The request may have been executed, or may still be.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The replica has stopped for good. The request may have been executed.
    #[error("stopped: {0}")]
    Stopped(String),
}

/// Handle to one replica. Clones share it.
#[derive(Clone)]
pub struct Group {
    pub(super) inner: Arc<Inner>,
}

/// A handle that doesn't keep its replica alive.
pub struct WeakGroup(Weak<Inner>);

impl WeakGroup {
    /// `None`: the replica has ended.
    #[must_use]
    pub fn upgrade(&self) -> Option<Group> {
        self.0.upgrade().map(|inner| Group { inner })
    }
}

pub(super) struct Inner {
    pub(super) id: GroupId,
    pub(super) raft: Raft,
    pub(super) machine: StateMachine,
    pub(super) shared: Arc<Shared>,
    /// The members for [`Group::initialize`].
    founders: BTreeSet<NodeId>,
    pub(super) past: Arc<Past>,
    pub(super) proposals: mpsc::Sender<Proposal>,
    linger: Arc<Linger>,
    check_quorum: Mutex<CheckQuorum>,
    pub(super) questions: mpsc::Sender<Question>,
    pub(super) followed: mpsc::Sender<Query>,
    pub(super) hibernation: Arc<Hibernation>,
    pub(super) journal: Journal,
    pub(super) leadership: Leadership,
    pub(super) clocks: Clocks,
    pub(super) leases: LeaseOptions,
    /// Set by [`Group::may_elect`]. After that, only [`Group::abstain`] keeps the replica from standing for election.
    pub(super) stands: AtomicBool,
    pub(super) abstains: AtomicBool,
    /// The newest term in which [`Group::take_unsure`] has nothing more to return.
    pub(super) messages_settled_in: AtomicU64,
    /// The last known leader and its term. Every request asks for them, and copying all of openraft's metrics would cost too much.
    pub(super) leader: Arc<Mutex<(Option<NodeId>, u64)>>,
    /// The last known leader, for tasks that wait for another one.
    elected: watch::Receiver<Option<NodeId>>,
}

impl Group {
    /// Starts the replica from the journal and the snapshots.
    ///
    /// # Errors
    /// The stored data can't be read.
    pub fn start(
        id: GroupId,
        options: GroupOptions,
        journal: Journal,
        snapshots: Snapshots,
        links: Links,
        confirmer: Confirmer,
    ) -> BoxFuture<'static, Result<Group, String>> {
        Box::pin(Self::start_tasks(
            id, options, journal, snapshots, links, confirmer,
        ))
    }

    async fn start_tasks(
        id: GroupId,
        options: GroupOptions,
        journal: Journal,
        snapshots: Snapshots,
        links: Links,
        confirmer: Confirmer,
    ) -> Result<Group, String> {
        let (shared, timeout) = (options.shared(id), Duration::from_millis(options.election_max_ms));
        let leadership = Leadership::new(journal.clone(), Arc::clone(&shared), confirmer.clone());
        let machine = StateMachine::new(Arc::clone(&shared), journal.clone(), snapshots);
        let (raft, past) = start_raft(&options, &shared, &journal, &machine, links.clone()).await?;
        let hibernation = Arc::new(Hibernation::new(raft.clone(), options.hibernation));
        let (proposals, queue) = mpsc::channel(GROUP_QUEUE_MAX.get());
        let (locked, locked_reads) = watch::channel(LockedReads::default());
        let proposer = Proposer::new(
            raft.clone(),
            Arc::clone(&shared),
            locked_reads,
            Arc::clone(&hibernation),
            &options,
        );
        quorate_host::spawn(proposer.run(queue));
        let (questions, queue) = mpsc::channel(GROUP_QUEUE_MAX.get());
        let reader = Reader {
            raft: raft.clone(),
            hibernation: Arc::clone(&hibernation),
            shared: Arc::clone(&shared),
            clocks: options.clocks.clone(),
            proposer: proposals.clone(),
            locked,
            timeout,
            leases: options.leases.clone(),
            confirmer,
            leadership: leadership.clone(),
        };
        quorate_host::spawn(reader.run(queue));
        let leader = Arc::new(Mutex::new((None, 0)));
        let follower = FollowerReader {
            links: links.clone(),
            journal: journal.clone(),
            shared: Arc::clone(&shared),
            leader: Arc::clone(&leader),
            timeout,
        };
        let inner = Arc::new(Inner {
            id,
            elected: follow_leader(raft.clone(), Arc::clone(&leader), options.figures.clone()),
            raft,
            machine,
            shared,
            founders: options.members,
            past,
            proposals,
            linger: options.linger,
            check_quorum: Mutex::new(CheckQuorum::new(timeout)),
            questions,
            followed: follower.start(),
            hibernation,
            journal,
            leadership,
            clocks: options.clocks,
            leases: options.leases,
            abstains: AtomicBool::new(false),
            stands: AtomicBool::new(false),
            messages_settled_in: AtomicU64::new(0),
            leader,
        });
        Ok(Group { inner }.with_own_tasks(links))
    }

    /// Starts the tasks that need the whole replica.
    fn with_own_tasks(self, links: Links) -> Group {
        self.spawn(lease::renew(self.clone(), links.clone()));
        self.spawn(failover::run(self.clone(), links));
        self
    }

    #[must_use]
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    #[must_use]
    pub fn downgrade(&self) -> WeakGroup {
        WeakGroup(Arc::downgrade(&self.inner))
    }

    pub(super) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Must be called for each Raft call from a peer. Leases and heartbeats without news don't wake a sleeping replica, all other calls do.
    pub(super) fn called(&self, call: &Call) {
        if let Call::Append(GroupId::Shard(_), rpc) = call {
            self.inner.shared.leases.holding.receive(rpc, self.applied());
        }
        if let Call::TransferLeader(_, rpc) = call
            && *rpc.to_node_id() == self.inner.shared.node
        {
            let term = rpc.from_leader().leader_id.term + 1;
            self.inner.messages_settled_in.fetch_max(term, Ordering::Relaxed);
        }
        match call {
            Call::Lease(..) | Call::Receipt(..) => {}
            Call::Append(_, rpc)
                if rpc.entries.is_empty() && rpc.leader_commit.map_or(0, |id| id.index) <= self.applied() =>
            {
                self.inner.hibernation.heard();
            }
            _ => self.inner.hibernation.wake(),
        }
    }

    /// Whether this is the replica's current snapshot, from which it would start.
    pub(super) fn is_current_snapshot(&self, name: &str) -> bool {
        let journal = &self.inner.journal;
        let is_it = |log: &GroupLog| log.snapshot.as_ref().is_some_and(|(current, _)| current == name);
        journal.with(self.inner.id.number(), is_it)
    }

    /// Whether this is the replica's current vote.
    pub(super) fn holds(&self, vote: &Bytes) -> bool {
        let journal = &self.inner.journal;
        journal.with(self.inner.id.number(), |log| log.vote.as_ref() == Some(vote))
    }

    /// Calls `look` with the replica's state, which may be out of date.
    pub fn peek<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        self.inner.shared.with(|state| look(&state.machine))
    }

    /// Changes what a shard keeps for eviction, which isn't part of the replicated state. `None` for a coordinator.
    pub fn tend<T>(&self, tend: impl FnOnce(&mut Shard) -> T) -> Option<T> {
        self.inner.shared.with(|it| it.machine.as_shard_mut().map(tend))
    }

    /// Changes which writes this node wants to hear of, and looks at the state under the same lock. `None` for a coordinator.
    pub fn interest<T>(&self, look: impl FnOnce(&mut WriteWatch, &Machine) -> T) -> Option<T> {
        self.inner.shared.with(|state| {
            let mut interest = std::mem::take(state.machine.interest()?);
            let looked = look(&mut interest, &state.machine);
            *state.machine.interest()? = interest;
            Some(looked)
        })
    }

    /// Waits until a key is written that a blocking command waits for.
    pub async fn written(&self) {
        self.inner.shared.written.notified().await;
    }

    /// Waits until a key is written that a client caches.
    pub async fn tracked(&self) {
        self.inner.shared.tracked.notified().await;
    }

    /// The time that a new log entry would get.
    #[must_use]
    pub fn now(&self) -> Millis {
        self.now_by(self.inner.clocks.now())
    }

    /// As [`Group::now`], at a leader whose clock shows this time.
    #[must_use]
    pub fn now_by(&self, clock: Millis) -> Millis {
        self.inner.shared.now(clock)
    }

    /// Index of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.inner.shared.applied()
    }

    /// Changes with each applied entry.
    #[must_use]
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.inner.shared.watch_applied()
    }

    /// The last known leader and its term.
    #[must_use]
    pub fn leader(&self) -> (Option<NodeId>, u64) {
        *self.inner.leader.lock()
    }

    /// Waits until another leader is known than at the time of the call.
    pub async fn next_leader(&self) -> NodeId {
        let mut elected = self.inner.elected.clone();
        elected.mark_unchanged();
        let now = *elected.borrow();
        let other = elected
            .wait_for(|leader| leader.is_some() && *leader != now)
            .await;
        match other.map(|leader| *leader) {
            Ok(Some(leader)) => leader,
            // The replica has stopped, so it learns of no other leader.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Whether this replica believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leads_in().is_some()
    }

    /// The term in which this replica believes that it leads.
    #[must_use]
    pub fn leads_in(&self) -> Option<u64> {
        let (leader, term) = self.leader();
        (leader == Some(self.inner.shared.node)).then_some(term)
    }

    /// Whether the group was ever initialized on this node, or can't be, because the replica waits until the leader adds it.
    ///
    /// # Errors
    /// The replica has stopped.
    pub async fn is_initialized(&self) -> Result<bool, GroupError> {
        if self.inner.founders.is_empty() {
            return Ok(true);
        }
        self.inner
            .raft
            .is_initialized()
            .await
            .map_err(|e| GroupError::Stopped(e.to_string()))
    }

    /// Initializes the group with the members in its options, if there are any. This may be repeated, and done on several nodes.
    pub async fn initialize(&self) {
        let members = self.inner.founders.clone();
        if members.is_empty() {
            return;
        }
        if let Err(e) = self.inner.raft.initialize(members).await {
            tracing::debug!(group = %self.inner.id, "not initialized: {e}");
        }
    }

    /// Stops the replica. Its data stays on disk.
    pub async fn shutdown(&self) {
        if let Err(e) = self.inner.raft.shutdown().await {
            tracing::warn!(group = %self.inner.id, "did not stop cleanly: {e}");
        }
        self.inner.shared.gate.save().await;
    }
}

async fn start_raft(
    options: &GroupOptions,
    shared: &Arc<Shared>,
    journal: &Journal,
    machine: &StateMachine,
    links: Links,
) -> Result<(Raft, Arc<Past>), String> {
    let group = shared.group;
    let fails = |e: &dyn std::fmt::Display| format!("{group} cannot start: {e}");
    let config = config(group, options).validate().map_err(|e| e.to_string())?;
    let mut log = LogStore::new(group.number(), journal.clone(), Arc::clone(&shared.members));
    log.syncs = Arc::clone(&shared.syncs);
    log.promises = Arc::clone(&shared.leases.promises);
    log.gate = Arc::clone(&shared.gate);
    log.linger = Arc::clone(&options.linger);
    let past = log.look_back(options.may_have_forgotten).await;
    let past = past.map_err(|e| fails(&e))?;
    let purged_reads = log.purged_reads();
    let factory = Factory {
        group,
        links,
        purged_reads,
        shared: Arc::clone(shared),
    };
    let raft = Raft::new(options.node, Arc::new(config), factory, log, machine.clone());
    let raft = raft.await;
    shared.gate.end_replay();
    let raft = raft.map_err(|e| machine.unreadable().map_or_else(|| fails(&e), |why| fails(&why)))?;
    // Nothing is appended before this, because peers and elections can't reach the replica yet.
    let members = raft.with_raft_state(|state| state.membership_state.clone()).await;
    let members = members.map_err(|e| fails(&e))?;
    shared.members.begin(members.committed(), members.effective());
    Ok((raft, past))
}

/// Keeps the last known leader up to date, and tells of each new one, until the replica stops.
fn follow_leader(
    raft: Raft,
    leader: Arc<Mutex<(Option<NodeId>, u64)>>,
    figures: Figures,
) -> watch::Receiver<Option<NodeId>> {
    let (elect, elected) = watch::channel(None);
    quorate_host::spawn(async move {
        let mut metrics = raft.server_metrics();
        loop {
            let now = {
                let metrics = metrics.borrow_watched();
                (metrics.current_leader, metrics.vote.leader_id.term)
            };
            let before = std::mem::replace(&mut *leader.lock(), now);
            // A follower's metrics change with each append.
            if now != before {
                figures.elections.add(u64::from(now.0.is_some()));
                elect.send_replace(now.0);
            }
            if metrics.changed().await.is_err() {
                *leader.lock() = (None, now.1);
                return;
            }
        }
    });
    elected
}
