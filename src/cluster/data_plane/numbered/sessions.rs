//! The gateway's part in the life of clients' sessions (`machine/sessions/`): it gives them their owners, refuses new ones while the live
//! ones take too much memory, and ends those that their clients have closed.
//!
//! **Why the gateway refuses, and not the log.** A refusal in the log would have to be recorded, or a late copy of the request could run
//! after all; and that record is what there is no room for. The gateway refuses before it has sent anything.
//!
//! **Upgrades.** Before rules 6, sessions have no owners, and the first step of a resumable connection may write. A cluster that 0.4.0 has
//! never finalized records requests that way until its first node of this release starts, and such a request must be found if it is
//! repeated just afterwards. So for [`INHERITED_MS`] a gateway asks all groups whether they know a number, and treats it as before if one does.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::data_plane::commit::open_sessions::UsedGroups;
use crate::data_plane::executor::planner::Planner;
use crate::data_plane::executor::shards::writer::Writer;
use crate::data_plane::memory::Memory;
use crate::rpc::errors::unexpected;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::Fullness;
use crate::rpc::router::Router;
use quorate_base::bounds::SESSIONS_BYTES_MAX;
use quorate_base::{Error, GroupId, Millis, Mutant, RequestId, Result, SessionId, mutant};
use quorate_machine::{
    Body, Machine, Read, Request, Seen, SessionEnd, SessionFigures, SessionOwner, SessionReport,
};
use quorate_raft::{Group, Groups};

/// Twice as long as the packages repeat a step.
const INHERITED_MS: Millis = 60_000;
/// Sessions may take so much if the keys alone exceed the memory limit. Then that limit refuses writes itself, and new clients have to be
/// able to delete.
const BUDGET_WHEN_FULL: u64 = 64 << 20;
/// How long a measurement of the sessions' memory is used.
const MEASURED_FOR: Duration = Duration::from_millis(100);
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Time for a group to log the end of a session. Otherwise the session gets idle there like any other.
const ENDING: Duration = Duration::from_secs(3);

pub struct ClientSessions {
    router: Router,
    groups: Arc<Groups>,
    planner: Arc<Planner>,
    writer: Arc<Writer>,
    memory: Memory,
    /// When the sessions' memory was last measured, and the budget if they have exceeded it.
    measured: Mutex<Option<(Instant, Option<u64>)>>,
    warned: Mutex<Option<Instant>>,
    upgrade: Upgrade,
}

/// Tells when no number from before the upgrade can be repeated any more. It is asked only once the upgrade is final.
#[derive(Default)]
struct Upgrade {
    is_past: AtomicBool,
    first_asked: OnceLock<Instant>,
}

impl Upgrade {
    /// `replicas` tells for each replica here whether it was upgraded within [`INHERITED_MS`]. A node without any goes by its own clock.
    fn is_past(&self, replicas: impl FnOnce() -> Vec<bool>) -> bool {
        if self.is_past.load(Ordering::Relaxed) {
            return true;
        }
        let (are_fresh, first_asked) = (replicas(), self.first_asked.get_or_init(Instant::now));
        let is_past = if are_fresh.is_empty() {
            first_asked.elapsed() >= Duration::from_millis(INHERITED_MS)
        } else {
            !are_fresh.contains(&true)
        };
        self.is_past.fetch_or(is_past, Ordering::Relaxed);
        is_past
    }
}

/// A session that this node may end.
pub struct OpenSession {
    used: UsedGroups,
    /// [`Router::unanswered`] before its first request.
    unanswered: u64,
}

impl OpenSession {
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.used.session
    }
}

impl ClientSessions {
    pub(crate) fn new(
        router: Router,
        groups: Arc<Groups>,
        planner: Arc<Planner>,
        writer: Arc<Writer>,
        memory: Memory,
    ) -> ClientSessions {
        ClientSessions {
            router,
            groups,
            planner,
            writer,
            memory,
            measured: Mutex::default(),
            warned: Mutex::default(),
            upgrade: Upgrade::default(),
        }
    }

    /// The live sessions of the replicas here, and their memory.
    #[must_use]
    pub fn figures(&self) -> SessionFigures {
        let mut all = SessionFigures::default();
        for group in self.groups.all() {
            let figures = group.peek(Machine::session_figures);
            all.live += figures.live;
            all.bytes += figures.bytes;
        }
        all
    }

    /// The memory that sessions may take on this node before new ones are refused.
    #[must_use]
    pub fn budget(&self) -> u64 {
        let share = self
            .memory
            .tightest_limit()
            .map_or(u64::MAX, |Fullness { used, limit, .. }| {
                let is_full = used.saturating_sub(self.figures().bytes) > limit;
                (limit / 4).max(if is_full { BUDGET_WHEN_FULL } else { 0 })
            });
        share.min(SESSIONS_BYTES_MAX.get_u64())
    }

    /// The id under which the cluster records a request that `owner` has numbered as `named`.
    ///
    /// # Errors
    /// The session is new and there is no room for it, or a group doesn't answer around the end of an upgrade. This copy has no effect then.
    pub async fn admit(&self, named: RequestId, owner: SessionOwner) -> Result<RequestId> {
        let session = owner.session(named.session);
        if session != named.session && self.is_inherited(named).await? {
            return Ok(named);
        }
        let is_known = |group: &Group| group.peek(|machine| machine.has_session(session));
        match self.exceeded_budget() {
            Some(budget) if !self.groups.all().iter().any(is_known) => Err(Error::Retry(format!(
                "this node keeps more than {budget} bytes of replies for clients that may retry, and takes no new session. Close connections \
                 with QUIT, or wait: a session's replies are dropped after ten idle minutes"
            ))),
            _ => Ok(RequestId { session, ..named }),
        }
    }

    fn exceeded_budget(&self) -> Option<u64> {
        let now = Instant::now();
        if let Some((_, exceeded)) = self.measured.lock().filter(|(at, _)| now - *at < MEASURED_FOR) {
            return exceeded;
        }
        let budget = self.budget();
        let exceeded = SESSIONS_BYTES_MAX
            .note_if(self.figures().bytes > budget)
            .then_some(budget);
        *self.measured.lock() = Some((now, exceeded));
        let mut warned = self.warned.lock();
        if exceeded.is_some() && warned.is_none_or(|at| now - at >= WARN_EVERY) {
            *warned = Some(now);
            tracing::warn!(
                "sessions take more than {budget} bytes, so new ones are refused. Have clients close their connections, or raise the \
                 memory limit"
            );
        }
        exceeded
    }

    /// Whether a request with this id may have been recorded before the upgrade was final.
    ///
    /// # Errors
    /// A group doesn't answer.
    pub async fn is_inherited(&self, id: RequestId) -> Result<bool> {
        let is_fresh = |group: &Group| {
            let (now, since) = (group.now(), group.peek(Machine::sessions_upgraded_at));
            since.is_some_and(|at| now < at.saturating_add(INHERITED_MS))
        };
        if self
            .upgrade
            .is_past(|| self.groups.all().iter().map(is_fresh).collect())
        {
            return Ok(false);
        }
        let deadline = Instant::now() + self.planner.request_timeout();
        let reports = Box::pin(self.reports(id, self.router.all_groups(), deadline)).await;
        if reports.iter().flatten().any(|report| report.is_used) {
            return Ok(true);
        }
        reports
            .into_iter()
            .try_fold(false, |_, report| report.map(|_| false))
    }

    /// What each of the groups knows about the session of an id.
    pub(super) async fn reports(
        &self,
        id: RequestId,
        groups: Vec<GroupId>,
        deadline: Instant,
    ) -> Vec<Result<SessionReport>> {
        let request = &PeerRequest::Read(Read::Session(id));
        let ask = |group| async move {
            match self.router.ask(group, request, deadline).await {
                Ok(PeerReply::Seen(Seen::Session(report))) => Ok(report),
                Ok(other) => Err(unexpected(&other)),
                Err(error) => Err(Error::Unavailable(format!("{group} does not answer: {error}"))),
            }
        };
        join_all(groups.into_iter().map(ask)).await
    }

    /// To be called before the first request of a session that may be [ended](ClientSessions::end).
    #[must_use]
    pub fn open(&self, session: SessionId) -> OpenSession {
        OpenSession {
            used: self.writer.open_sessions.open(session),
            unanswered: self.router.unanswered().get(),
        }
    }

    /// Ends a session whose client has all replies below a number, and sends no more. `has_all_writes`: no other connection has had a
    /// request of it.
    pub fn end(&self, session: OpenSession, below: u64, has_all_writes: bool) {
        let OpenSession { used, unanswered } = session;
        // Then all copies were sent by this node. If each write that it has sent meanwhile was answered, none of them is still on its way.
        // That counts other sessions' writes too, because a batch has those of many.
        let is_answered =
            self.router.unanswered().get() == unanswered || mutant::is(Mutant::UnansweredWritesIgnored);
        let end = SessionEnd {
            session: used.session,
            below,
            is_drained: has_all_writes && is_answered,
        };
        let mut groups = used.take();
        // Earlier connections of the client, and slots that have moved, may have left the session in further groups.
        let has_it = |group: &Group| group.peek(|machine| machine.has_session(end.session));
        groups.extend(
            self.groups
                .all()
                .into_iter()
                .filter(has_it)
                .map(|group| group.id()),
        );
        groups.sort_unstable();
        groups.dedup();
        for group in groups {
            let (router, request) = (self.router.clone(), Request::anonymous(Body::EndSession(end)));
            quorate_host::spawn(async move {
                let (request, deadline) = (PeerRequest::Propose(request), Instant::now() + ENDING);
                if let Err(error) = router.ask(group, &request, deadline).await {
                    tracing::debug!(%group, "the end of a session is not logged: {error}");
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_without_replicas_stops_asking_for_inherited_numbers_too() {
        let (with, without) = (Upgrade::default(), Upgrade::default());
        assert!(!with.is_past(|| vec![false, true]) && !without.is_past(Vec::new));
        assert!(with.is_past(|| vec![false, false]));
        assert!(with.is_past(|| vec![true]), "a new replica begins with old rules");
        tokio::time::advance(Duration::from_millis(INHERITED_MS)).await;
        assert!(without.is_past(Vec::new));
    }
}
