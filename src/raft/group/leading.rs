//! Methods of [`Group`] that decide who leads: standing for election, and handing over.

use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::Group;
use crate::LogId;
use crate::upkeep::keeps_up;
use quorate_base::NodeId;

/// Time for the next leader to ask for votes. Until then, the leader grants no lease and begins no other transfer.
const HANDOVER: Duration = Duration::from_millis(500);

impl Group {
    /// Allows this replica to stand for election.
    pub fn may_elect(&self) {
        self.inner.stands.store(true, Ordering::Relaxed);
        self.elect(true);
    }

    /// Keeps this replica from standing for election, or allows it again. Has no effect before [`Group::may_elect`].
    pub fn abstain(&self, abstains: bool) {
        if self.inner.stands.load(Ordering::Relaxed) {
            self.elect(!abstains);
        }
    }

    /// Whether this replica may stand for election.
    pub(crate) fn stands(&self) -> bool {
        let inner = &self.inner;
        inner.stands.load(Ordering::Relaxed)
            && !inner.abstains.load(Ordering::Relaxed)
            && !inner.past.is_lacking()
    }

    /// A replica that has come back to this node must not stand for election yet: see `members/past.rs`.
    fn elect(&self, may: bool) {
        self.inner.abstains.store(!may, Ordering::Relaxed);
        let config = self.inner.raft.runtime_config();
        let lacks = self.inner.past.is_lacking();
        if config.is_elect_enabled() != (may && !lacks) {
            config.elect(may && !lacks);
        }
        // It may have caught up just now, and another task may have allowed the election before the line above.
        if lacks && !self.inner.past.is_lacking() {
            config.elect(may);
        }
    }

    /// Why this replica must not vote for a candidate with this last entry, if both have less log than this replica once had.
    pub(crate) fn withholds_votes(&self, last: Option<LogId>) -> Option<&'static str> {
        let lacks = self.inner.past.is_lacking_like(last);
        lacks.then_some("this replica has come back to its node and has less log than before")
    }

    /// Stops or resumes a leader's heartbeats (`check_quorum.rs`). Returns whether they are allowed.
    pub(crate) fn check_quorum(&self) -> bool {
        let (raft, shared) = (&self.inner.raft, &self.inner.shared);
        let needs_others = |_: &u64| !shared.members.now().is_quorum(|node| node == shared.node);
        let answered = || raft.metrics().borrow_watched().last_quorum_acked;
        let contact = self
            .leads_in()
            .filter(needs_others)
            .map(|term| (term, answered()));
        let (allowed, is_lost) = {
            let mut check = self.inner.check_quorum.lock();
            (check.allows_heartbeats(contact, Instant::now()), check.is_lost())
        };
        shared
            .lacks_quorum
            .send_if_modified(|lacks| std::mem::replace(lacks, is_lost) != is_lost);
        // Setting it wakes openraft's core, which an idle group must not do at each check.
        if raft.runtime_config().is_heartbeat_enabled() != allowed {
            raft.runtime_config().heartbeat(allowed);
        }
        allowed
    }

    /// Asks a quorum whether this replica leads. Wakes no sleeping replica.
    pub async fn confirm_leadership(&self) -> bool {
        // The journal may have a vote by which an earlier process led. It doesn't count.
        let leads = self.inner.raft.metrics().borrow_watched().state == ServerState::Leader;
        leads && self.inner.leadership.is_confirmed().await
    }

    /// The index of the last entry, if this replica leads and has applied its whole log. Then its state is the newest one as soon as a quorum
    /// confirms that it leads.
    #[must_use]
    pub fn settled(&self) -> Option<u64> {
        self.inner.leadership.settled().map(|(_, index)| index)
    }

    /// Transfers leadership to another voter, if that lacks no more of the log than one append carries. A transfer can't be cancelled,
    /// and nobody can write until the other voter has the whole log. Returns whether a transfer has begun.
    ///
    /// Read leases end first. Writes go on meanwhile, whereas they would wait if the election did.
    pub async fn transfer_leader(&self, to: NodeId) -> bool {
        if !self.may_succeed(to) {
            return false;
        }
        let Some(ends) = self.inner.shared.leases.promises.suspend(HANDOVER) else {
            return true;
        };
        if ends <= Instant::now() {
            return self.hand_over_to(to).await;
        }
        let (group, term) = (self.clone(), self.leads_in());
        self.spawn(async move {
            tokio::time::sleep_until(ends).await;
            if group.leads_in() == term && group.may_succeed(to) {
                group.hand_over_to(to).await;
            }
        });
        true
    }

    fn may_succeed(&self, to: NodeId) -> bool {
        if !self.inner.shared.members.now().next_voters().contains(&to) {
            return false;
        }
        self.inner.hibernation.wake();
        let matched = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.as_ref().and_then(|members| members.get(&to));
            matched.copied().flatten().map(|id| id.index)
        };
        let keeps_up = self
            .inner
            .journal
            .with(self.inner.id.number(), |log| keeps_up(log, matched));
        if !keeps_up {
            tracing::debug!(group = %self.inner.id, to, matched, "leadership is not transferred: the node lacks too much of the log");
        }
        keeps_up
    }

    async fn hand_over_to(&self, to: NodeId) -> bool {
        let triggered = self.inner.raft.trigger().transfer_leader(to).await;
        if let Err(e) = &triggered {
            tracing::warn!(group = %self.inner.id, to, "cannot transfer leadership: {e}");
        }
        triggered.is_ok()
    }
}
