//! The holder's part: acquires a lease while clients read the replica, and answers their reads under it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use super::received::Received;
use super::{LeaseOptions, LeaseScope, PROMISE};
use crate::links::link::Links;
use crate::links::wire::{Call, Return};
use crate::members::Members;
use crate::state::shared::{Shared, State};
use crate::{Group, TypeConfig, Vote, format};
use quorate_base::measures::Count;
use quorate_base::{Millis, Mutant, NodeId, mutant};
use quorate_machine::{Read, ReadOutcome, Seen};

/// A lease survives one lost renewal, and a round trip of 80 ms.
const RENEW_EVERY: Duration = Duration::from_millis(70);
/// How long a lease is renewed after the last read.
const KEPT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Holding {
    known: Mutex<LeaseState>,
    /// Whether there was a read since the last renewal.
    is_used: AtomicBool,
    wanted: Notify,
    reads: Arc<Count>,
}

#[derive(Default)]
struct LeaseState {
    lease: Option<Lease>,
    received: Received,
    /// When a lease was last asked for.
    renewed: Option<Instant>,
    /// No lease is asked for any more.
    has_given_up: bool,
}

struct Lease {
    vote: Vote,
    members: Arc<Members>,
    /// The uptime before the promises were asked for.
    asked: Duration,
    /// This node's wall clock at that moment.
    clock: Millis,
    /// The leader's time when it granted the lease. `None` at the leader.
    leader_time: Option<Millis>,
}

impl LeaseState {
    /// The lease and its age, unless it has ended.
    fn valid_lease(&self, shared: &Shared, options: &LeaseOptions) -> Option<(&Lease, Duration)> {
        let lease = self.lease.as_ref()?;
        let age = (options.uptime)().saturating_sub(lease.asked);
        // The promises were a quorum of the members at that time, so any membership change ends the lease.
        (age < lease_time() && Arc::ptr_eq(&lease.members, &shared.members.now())).then_some((lease, age))
    }
}

impl Lease {
    /// Up to which entry a leader's reads must see. It knows what earlier leaders have committed only when it has applied an entry of its
    /// own. `None` until then, and at a follower.
    fn read_index(&self, shared: &Shared, state: &State) -> Option<u64> {
        let applied = state.applied?;
        let leads = self.leader_time.is_none() && applied.leader_id == self.vote.leader_id;
        leads.then(|| applied.index.max(shared.leases.holders.told()))
    }
}

/// How long a holder relies on promises.
fn lease_time() -> Duration {
    if mutant::is(Mutant::LeaseWithoutMargin) {
        return PROMISE;
    }
    PROMISE * 4 / 5
}

impl Holding {
    pub(super) fn new(reads: Arc<Count>) -> Holding {
        Holding {
            reads,
            ..Holding::default()
        }
    }

    /// Must be called for each append, before it is answered.
    pub(crate) fn receive(&self, append: &AppendEntriesRequest<TypeConfig>, applied: u64) {
        self.known.lock().received.take(append, applied);
    }

    /// Must be called before a receipt is sent.
    pub(crate) fn announce(&self, vote: Vote, index: u64) {
        self.known.lock().received.announce(vote, index);
    }

    /// The read index of a leader with a lease, for reads that have to wait or take long.
    pub(crate) fn read_index(&self, shared: &Shared, options: &LeaseOptions) -> Option<u64> {
        if (options.scope)() == LeaseScope::Nobody {
            return None;
        }
        shared.with(|state| {
            self.known
                .lock()
                .valid_lease(shared, options)?
                .0
                .read_index(shared, state)
        })
    }

    fn begin_renewal(&self, now: Instant) -> bool {
        let mut known = self.known.lock();
        if !known.has_given_up {
            known.renewed = Some(now);
        }
        !known.has_given_up
    }

    fn note_use(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
            self.wanted.notify_one();
        }
    }
}

/// Keeps a lease for as long as the replica is read.
pub(crate) async fn renew(group: Group, links: Links) {
    let holding = &group.inner.shared.leases.holding;
    let mut used = Instant::now();
    holding.wanted.notified().await;
    loop {
        let begun = Instant::now();
        if holding.is_used.swap(false, Ordering::Relaxed) {
            used = begun;
        } else if begun > used + KEPT {
            holding.wanted.notified().await;
            continue;
        }
        if !holding.begin_renewal(begun) {
            return;
        }
        // Without a lease, reads ask other nodes.
        if let Ok(Some(lease)) = timeout(lease_time(), group.acquire(&links)).await {
            holding.known.lock().lease = Some(lease);
        }
        sleep_until(begun + RENEW_EVERY).await;
    }
}

impl Group {
    /// Stops renewing this replica's lease for good, and waits until it has ended. Writes then don't wait for the replica when it stops.
    pub async fn give_up_lease(&self) {
        let renewed = {
            let mut known = self.inner.shared.leases.holding.known.lock();
            known.has_given_up = true;
            known.renewed
        };
        if let Some(renewed) = renewed {
            // The leader counts from when the request has arrived, which is normally before the next one is due.
            sleep_until(renewed + RENEW_EVERY + PROMISE).await;
        }
    }

    fn may_hold_lease(&self, leads: impl FnOnce() -> bool) -> bool {
        match (self.inner.leases.scope)() {
            LeaseScope::Nobody => false,
            LeaseScope::Leader => leads(),
            LeaseScope::Voters => true,
        }
    }

    /// Asks the leader first. So no promises are given after its failure, and they don't delay the election.
    async fn acquire(&self, links: &Links) -> Option<Lease> {
        let (inner, shared) = (&self.inner, &self.inner.shared);
        // Taken before any request, so that the lease ends before the promises however long their answers take.
        let (mut asked, mut clock) = ((inner.leases.uptime)(), inner.clocks.own());
        let encoded = inner.journal.with(inner.id.number(), |log| log.vote.clone())?;
        let vote: Vote = format::decode(&encoded).ok()?;
        let (members, leader) = (shared.members.now(), vote.leader_id.node_id);
        let leads = leader == shared.node;
        // A leader whose vote is from before its restart may have lost committed entries (`Leadership::was_found`).
        let is_entitled = if leads {
            !inner.leadership.was_found(&encoded)
        } else {
            members.is_voter(shared.node) && !members.is_joint() && (inner.leases.is_fit)(leader)
        };
        if !vote.committed
            || !is_entitled
            || !self.may_hold_lease(|| leads)
            || !shared.leases.promises.is_willing()
        {
            return None;
        }
        let mut leader_time = None;
        if !leads {
            let answer = links.call(leader, Call::Lease(inner.id, encoded.clone())).ok()?;
            let Ok(Return::ReadIndex(told)) = answer.await else {
                return None;
            };
            let index = if mutant::is(Mutant::LeaseKeptOverRestart) {
                0
            } else {
                told.index
            };
            // The leader asks for no receipts up to this index, so reads must wait for these entries.
            shared.leases.holding.announce(vote, index);
            leader_time = Some(told.now);
        }
        self.gather_promises(links, &encoded, &members, leader).await?;
        if mutant::is(Mutant::LeaseCountedFromAnswer) {
            (asked, clock) = ((inner.leases.uptime)(), inner.clocks.own());
        }
        shared
            .leases
            .promises
            .give(|| self.holds(&encoded))
            .then_some(Lease {
                vote,
                members,
                asked,
                clock,
                leader_time,
            })
    }

    /// Asks for promises until they are a quorum with those of the leader and this replica.
    async fn gather_promises(
        &self,
        links: &Links,
        vote: &Bytes,
        members: &Members,
        leader: NodeId,
    ) -> Option<()> {
        let mut given = BTreeSet::from([leader, self.inner.shared.node]);
        let is_enough = |given: &BTreeSet<NodeId>| members.is_quorum(|node| given.contains(&node));
        if is_enough(&given) {
            return Some(());
        }
        let ask = |&node: &NodeId| {
            let answer = links.call(node, Call::Lease(self.id(), vote.clone())).ok()?;
            Some(async move { matches!(answer.await, Ok(Return::Done)).then_some(node) })
        };
        let mut answers: FuturesUnordered<_> = members.voters().difference(&given).filter_map(ask).collect();
        while !is_enough(&given) {
            given.extend(answers.next().await?);
        }
        Some(())
    }

    /// Answers a linearizable read at once, if this replica has a lease and nothing is in the way.
    #[must_use]
    pub fn read_under_lease(&self, read: &Read) -> Option<Seen> {
        let shared = &self.inner.shared;
        if !read.is_of_data() || !self.may_hold_lease(|| self.is_leader()) {
            return None;
        }
        shared.with(|state| {
            if state.machine.takes_long([read]) || state.machine.needs_watches(read) {
                return None;
            }
            shared.leases.holding.note_use();
            let applied = state.applied?.index;
            let now = self.time_under_lease(state, read, applied)?;
            let seen = match state.machine.read(read, now, applied) {
                ReadOutcome::Ready(seen) => seen,
                ReadOutcome::Locked => state.machine.read_committed(read, now)?,
                // Only the leader's reader can log the expiry, which has to come before the answer.
                ReadOutcome::Expired => return None,
            };
            shared.pace.note_use();
            shared.leases.holding.reads.add(1);
            Some(seen)
        })
    }

    /// The time for a read, if the state has all that may be committed of its keys.
    fn time_under_lease(&self, state: &State, read: &Read, applied: u64) -> Option<Millis> {
        let (inner, shared) = (&self.inner, &self.inner.shared);
        let known = shared.leases.holding.known.lock();
        let (lease, age) = known.valid_lease(shared, &inner.leases)?;
        let Some(leader_time) = lease.leader_time else {
            let is_current = lease.read_index(shared, state)? <= applied && !inner.clocks.has_jumped();
            return is_current.then(|| shared.now_in(state, inner.clocks.now()));
        };
        // If this node's clock has jumped, the leader's may have, too.
        let passed = inner.clocks.own().checked_sub(lease.clock);
        let passed = passed.filter(|passed| u128::from(*passed) < 2 * PROMISE.as_millis())?;
        // Rounded up, so that no key seems to live longer here than at the leader.
        let now = leader_time + passed.max(age.as_millis() as Millis) + 1;
        let unapplied = known.received.after(&lease.vote, applied)?;
        let may_change = state.machine.as_shard()?.may_change(read, unapplied.clone());
        (!may_change || mutant::is(Mutant::ReceivedEntryIgnored))
            .then(|| unapplied.map(|entry| entry.time).fold(now, Millis::max))
    }
}
