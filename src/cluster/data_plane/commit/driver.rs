//! Runs the transactions of a coordinator group while its replica here leads: sends the messages and proposes the log
//! entries that [`Coordinator`] asks for.
//!
//! ```text
//!  follower ─elected, earlier terms applied─▶ leading: recover, then accept transactions ─term or leader changes─▶ follower
//! ```
//!
//! The [`Coordinator`] exists only in memory and is dropped when leadership is lost. Callers then get an unknown
//! outcome and ask the next leader, which finds a record in the log or logs an abort.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::drivers::Drivers;
use super::unpublished::Unpublished;
use crate::data_plane::pubsub::PubSub;
use crate::rpc::caller::Caller;
use crate::rpc::messages::PeerReply;
use crate::rpc::router::Router;
use quorate_base::bounds::TXNS_ACTIVE_MAX;
use quorate_base::spent::micros;
use quorate_base::{AttemptId, GroupId, Millis, Mutant, Spent, TxnId, fail_point, gateway_of, mutant};
use quorate_host::{Clock, elsewhere, until_beat};
use quorate_machine::{Decision, Finish, RankedMessages, Staged, Vote};
use quorate_raft::Group;
use quorate_txn::{Coordinator, Effect, Now};

/// How often to check leadership and to start attempts that are due: while there are transactions, and while there
/// are none. An election is noticed at once.
pub(super) const TICK: Duration = Duration::from_millis(2);
const IDLE_TICK: Duration = Duration::from_millis(100);
/// How often to search the log for commits that no leader delivers to the participants.
const RECOVER_EVERY: Duration = Duration::from_secs(1);
/// How often to retire commits that all participants have acknowledged.
const RETIRE_EVERY: Duration = Duration::from_millis(50);
/// Time for a new leader to confirm its leadership before it tries again.
const CONFIRM: Duration = Duration::from_millis(500);

/// The result of a delivery (`deliveries.rs`).
pub(super) enum Report {
    Staged(AttemptId, Staged),
    Vote(AttemptId, GroupId, Vote, RankedMessages),
    Unreachable(AttemptId),
    Inquired(AttemptId, GroupId, Vote, RankedMessages),
    Undecided(Staged),
    Decided(TxnId, Decision),
    Acknowledged(Finish, GroupId),
    /// The messages of these attempts are delivered, for which these effects have waited.
    Published(Vec<AttemptId>, Vec<Effect>),
}

pub(crate) struct Driver {
    pub(super) group: Group,
    pub(super) router: Router,
    pub(super) pubsub: PubSub,
    pub(super) clock: Clock,
    /// Start of the monotonic clock in [`Now`].
    started: Instant,
    pub(super) reports: mpsc::Sender<(u64, Report)>,
    pub(super) leading: Option<Leading>,
    /// Transactions under way with so many keys that any step may take long.
    long: BTreeSet<TxnId>,
}

pub(super) struct Leading {
    pub(super) coordinator: Coordinator,
    /// When the log was last searched for commits of earlier leaders.
    recovered: Instant,
    pub(super) waiters: BTreeMap<TxnId, Waiters>,
    /// Transactions that wait for others on the same keys, and since when.
    pub(super) queued: BTreeMap<TxnId, Instant>,
    /// Commits that all participants have acknowledged. They are retired together, every [`RETIRE_EVERY`].
    retiring: Vec<TxnId>,
    retired: Instant,
    pub(super) unpublished: Unpublished,
    /// The caller of `DriverCall::Reserve`, who is answered once the earlier transactions have ended.
    pub(super) reserving: Option<oneshot::Sender<PeerReply>>,
}

/// Those who wait for a transaction. Its prepares are sent on behalf of `caller`.
#[derive(Default)]
pub(super) struct Waiters {
    pub(super) answers: Vec<oneshot::Sender<PeerReply>>,
    pub(super) caller: Caller,
}

impl Leading {
    /// Sends no further prepare of the transaction, which could overtake its client's next write. As after its deadline, it is committed
    /// only if all participants have prepared it already.
    pub(super) fn abandon(&mut self, txn: TxnId) {
        if let Some(waiters) = self
            .waiters
            .get(&txn)
            .filter(|_| !mutant::is(Mutant::AbandonedTransactionsGoOn))
        {
            waiters.caller.abandon();
            self.coordinator.expire(txn);
        }
    }

    fn abandon_if(&mut self, is_meant: impl Fn(&TxnId) -> bool) {
        let meant: Vec<TxnId> = self.waiters.keys().copied().filter(is_meant).collect();
        for txn in meant {
            self.abandon(txn);
        }
    }

    /// Abandons the transactions of unreachable gateways, which could no longer report that a client has given up.
    fn abandon_orphans(&mut self, router: &Router) {
        if !self.waiters.is_empty() {
            let missing = router.missing();
            let is_missing = |(gateway, _)| missing.iter().any(|peer| peer.node == gateway);
            self.abandon_if(|txn| gateway_of(txn.session).is_some_and(is_missing));
        }
    }
}

impl Driver {
    /// Starts the driver for this node's replica of `group`, and adds it to `drivers`.
    pub(crate) fn spawn(group: Group, router: Router, drivers: &Drivers, pubsub: PubSub, clock: Clock) {
        let (calls, mut inbox) = mpsc::channel(TXNS_ACTIVE_MAX.get());
        drivers.add(group.id(), calls);
        // Deliveries may wait for space in this channel, because the driver always drains it.
        let (reports, mut results) = mpsc::channel(TXNS_ACTIVE_MAX.get());
        let replica = group.clone();
        let mut driver = Box::new(Driver {
            group,
            router,
            pubsub,
            clock,
            started: Instant::now(),
            reports,
            leading: None,
            long: BTreeSet::new(),
        });
        replica.spawn(async move {
            // One timer for all iterations. A new one for each would wake the thread's event loop each time.
            let mut tick = pin!(tokio::time::sleep(IDLE_TICK));
            let group = driver.group.clone();
            let mut elected = pin!(group.next_leader());
            loop {
                tokio::select! {
                    biased;
                    // First, or it would starve: under load there is always a report or a call.
                    () = &mut tick => {
                        driver.follow_leadership().await;
                        driver = driver.step(Driver::tick).await;
                        tick.as_mut().reset(Instant::now() + until_beat(IDLE_TICK));
                    }
                    _ = &mut elected => {
                        elected.set(group.next_leader());
                        tick.as_mut().reset(Instant::now());
                    }
                    Some((term, report)) = results.recv() => {
                        driver = driver.step(move |driver| driver.report(term, report)).await;
                    }
                    Some(call) = inbox.recv() => {
                        driver.follow_leadership().await;
                        driver.long.extend(call.takes_long());
                        driver = driver.step(move |driver| driver.call(call)).await;
                    }
                }
                let soon = Instant::now() + TICK;
                if driver.is_busy() && tick.deadline() > soon {
                    tick.as_mut().reset(soon);
                }
            }
        });
    }

    /// Whether transactions are running.
    fn is_busy(&self) -> bool {
        let leading = self.leading.as_ref();
        leading.is_some_and(|leading| leading.coordinator.active() > 0)
    }

    /// Updates `leading`, which is set only while the replica leads, and for its current term.
    async fn follow_leadership(&mut self) {
        let leads = self.group.leads_in();
        if let Some(mut ended) = self
            .leading
            .take_if(|leading| leads != Some(leading.coordinator.term()))
        {
            tracing::info!(group = %self.group.id(), "no longer coordinating");
            // Stop resending prepares. Gateways now withdraw transactions at the next leader, which couldn't stop those from here.
            ended.abandon_if(|_| true);
        }
        if let Some(term) = leads
            && self.leading.is_none()
        {
            // Recovery must see every attempt and commit of earlier terms. After this, all such entries that can ever commit are applied.
            let confirmed = tokio::time::timeout(CONFIRM, self.group.confirmed_index()).await;
            if !matches!(confirmed, Ok(Ok(_))) || self.group.leader().1 != term {
                return;
            }
            let mut coordinator = Coordinator::new(self.group.id(), term);
            let now = self.now();
            let effects = self.group.peek(|machine| {
                let machine = machine.as_coordinator()?;
                Some(coordinator.recover(machine.unretired(), machine.staged(), now))
            });
            tracing::info!(group = %self.group.id(), term, "coordinating");
            self.leading = Some(Leading {
                coordinator,
                recovered: Instant::now(),
                waiters: BTreeMap::new(),
                queued: BTreeMap::new(),
                retiring: Vec::new(),
                retired: Instant::now(),
                unpublished: Unpublished::default(),
                reserving: None,
            });
            self.perform(effects.unwrap_or_default());
        }
    }

    pub(super) fn now(&self) -> Now {
        Now {
            replicated: (self.clock)(),
            steady: u64::try_from(self.started.elapsed().as_millis()).unwrap_or(Millis::MAX),
        }
    }

    /// Executes `step`, in another thread while transactions with very many keys are under way.
    async fn step(mut self: Box<Self>, step: impl FnOnce(&mut Driver) + Send + 'static) -> Box<Driver> {
        if self.long.is_empty() {
            step(&mut self);
            return self;
        }
        let stepping = async move {
            step(&mut self);
            let leading = self.leading.as_ref();
            self.long
                .retain(|&txn| leading.is_some_and(|leading| leading.coordinator.is_active(txn)));
            self
        };
        elsewhere(stepping).await
    }

    fn tick(&mut self) {
        let now = self.now();
        let Some(leading) = &mut self.leading else { return };
        leading
            .unpublished
            .keep_only(|txn| leading.coordinator.is_active(txn));
        let mut effects = leading.coordinator.tick(now);
        if effects.iter().any(is_record) {
            fail_point!("txn-unrecorded", |_| std::process::abort());
        }
        let mut retiring = Vec::new();
        if leading.retired.elapsed() >= RETIRE_EVERY {
            leading.retired = Instant::now();
            retiring = std::mem::take(&mut leading.retiring);
            leading.abandon_orphans(&self.router);
        }
        // An earlier leader's commit may be recorded after this leader has started. It has to be delivered, too.
        if leading.recovered.elapsed() >= RECOVER_EVERY {
            leading.recovered = Instant::now();
            let coordinator = &mut leading.coordinator;
            let recovered = self.group.peek(|machine| {
                let machine = machine.as_coordinator()?;
                Some(coordinator.recover(machine.unretired(), machine.staged(), now))
            });
            effects.extend(recovered.unwrap_or_default());
        }
        if !retiring.is_empty() {
            self.retire(retiring);
        }
        self.perform(effects);
    }

    fn report(&mut self, term: u64, report: Report) {
        let now = self.now();
        let Some(leading) = &mut self.leading else { return };
        let coordinator = &mut leading.coordinator;
        // A late result from an earlier term of this node. That state is gone, and recovery takes over from the log.
        if coordinator.term() != term {
            return;
        }
        let effects = match report {
            Report::Vote(attempt, shard, vote, messages) => {
                leading.unpublished.add(attempt, shard, messages);
                // In tests of a leader that dies after it has sent the prepares, no vote counts.
                fail_point!("txn-prepares-sent", |_| ());
                coordinator.vote(attempt, shard, vote, now)
            }
            Report::Staged(attempt, staged) => {
                fail_point!("txn-prepares-sent", |_| ());
                coordinator.staged(attempt, &staged, now)
            }
            Report::Inquired(attempt, shard, vote, messages) => {
                leading.unpublished.add(attempt, shard, messages);
                coordinator.inquired(attempt, shard, vote)
            }
            Report::Published(attempts, mut effects) => {
                effects.extend(leading.unpublished.delivered(&attempts));
                return self.perform_at_once(effects);
            }
            Report::Undecided(staged) => coordinator.undecided(&staged),
            Report::Unreachable(attempt) => coordinator.unreachable(attempt),
            Report::Decided(txn, decision) => {
                if matches!(decision, Decision::Commit { .. }) {
                    fail_point!("txn-decision-logged", |_| std::process::abort());
                }
                coordinator.decided(txn, &decision, now)
            }
            Report::Acknowledged(finish, shard) => {
                if finish.commit {
                    fail_point!("txn-half-told", |_| std::process::abort());
                    coordinator.acknowledged(finish.attempt, shard)
                } else {
                    Vec::new()
                }
            }
        };
        if effects.iter().any(is_commit) {
            fail_point!("txn-all-voted", |_| std::process::abort());
        }
        self.perform(effects);
    }

    /// Performs the effects. If they commit a transaction with pub/sub messages, they wait until these are delivered (`unpublished.rs`).
    /// All of them wait, or the prepare of the next transaction on the same keys would overtake the commit that unlocks them.
    pub(super) fn perform(&mut self, mut effects: Vec<Effect>) {
        if let Some(leading) = &mut self.leading
            && let Some(answer) = leading.reserving.take_if(|_| !leading.coordinator.is_reserving())
        {
            send(answer, PeerReply::Reserved);
        }
        let leading = self.leading.as_mut();
        let due = leading.map(|leading| leading.unpublished.take_due(&mut effects));
        let Some(due) = due.filter(|due| !due.is_empty()) else {
            return self.perform_at_once(effects);
        };
        if mutant::is(Mutant::UnlockedBeforeMessages) {
            self.perform_at_once(std::mem::take(&mut effects));
        }
        self.deliver_messages(due, effects);
    }

    fn perform_at_once(&mut self, effects: Vec<Effect>) {
        let mut told_one = false;
        for effect in effects {
            match effect {
                Effect::Stage {
                    stage,
                    members,
                    below,
                } => self.deliver_stage(stage, members, below),
                Effect::Prepare { shard, prepare } => {
                    self.leave_queue(prepare.attempt.txn);
                    self.deliver_prepare(shard, prepare);
                }
                Effect::Inquire {
                    shard,
                    attempt,
                    deadline,
                } => self.deliver_inquiry(shard, attempt, deadline),
                Effect::Decide { decide, below } => self.deliver_decide(decide, below),
                Effect::Finish { shard, finish } => {
                    if finish.commit && told_one && tells_only_one() {
                        continue;
                    }
                    told_one |= finish.commit;
                    self.deliver_finish(shard, finish);
                }
                Effect::Answer { txn, answer } => {
                    self.leave_queue(txn);
                    let Some(leading) = &mut self.leading else {
                        continue;
                    };
                    for waiter in leading.waiters.remove(&txn).into_iter().flat_map(|it| it.answers) {
                        send(waiter, PeerReply::Answer(answer.clone()));
                    }
                }
                Effect::Retire { txn } => {
                    if let Some(leading) = &mut self.leading {
                        leading.retiring.push(txn);
                    }
                }
            }
        }
    }

    /// Notes for the slow log how long a transaction has waited for others.
    fn leave_queue(&mut self, txn: TxnId) {
        let queued = self.leading.as_mut().map(|leading| &mut leading.queued);
        if let Some(since) = queued.and_then(|queued| queued.remove(&txn)) {
            let spent = Spent {
                locks: micros(since.elapsed()),
                ..Spent::default()
            };
            let slow = self.router.slow_steps();
            slow.note(Some(txn), self.group.id(), "queued", spent);
        }
    }

    pub(super) fn term(&self) -> u64 {
        self.leading
            .as_ref()
            .map_or(0, |leading| leading.coordinator.term())
    }

    pub(super) fn deadline(&self, at: Millis) -> Instant {
        Instant::now() + Duration::from_millis(at.saturating_sub(self.now().replicated))
    }
}

fn is_commit(effect: &Effect) -> bool {
    matches!(effect, Effect::Finish { finish, .. } if finish.commit)
}

fn is_record(effect: &Effect) -> bool {
    matches!(effect, Effect::Decide { decide, .. } if matches!(decide.decision, Decision::Commit { .. }))
}

/// Test builds only: sends a commit to just one participant.
fn tells_only_one() -> bool {
    fail_point!("txn-half-told", |_| true);
    false
}

pub(super) fn send(answer: oneshot::Sender<PeerReply>, told: PeerReply) {
    // Fails if the caller has timed out. It will ask for the outcome by id.
    let _ = answer.send(told);
}
