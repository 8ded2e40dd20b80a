//! Abandons the writes of a client that has given up. Such a client sends its write again, and then newer ones. If the first copy were still
//! being retried, it could take effect after them.
//!
//! ```text
//!  connected ─┬─ hangs up while a request waits ──────────────────────────────────────────┬─▶ abandoned: no write is sent any more,
//!             └─ hangs up at once ─▶ its requests go on ─▶ one meets an outage, or stalls ┘   and those under way are withdrawn
//! ```
//!
//! The session watches the socket (`gateway/connections/hang_up.rs`), and the router obeys. A write that is in a log already stays there,
//! ahead of all later ones.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::select_all;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

use super::lazy_timeout::if_quick;
use super::messages::{Failure, PeerRequest, TryResult};
use quorate_base::{Mutant, mutant};

/// The reason in the errors of abandoned writes. A client that has closed only its sending side can read it.
pub(crate) const ABANDONED: &str = "a client closed its connection while its request had to wait";

/// The first try of a request doesn't notice for this long that it is abandoned. No client gives up so soon.
pub(crate) const UNWATCHED: Duration = Duration::from_millis(25);

/// Somebody who waits for writes: a client's connection, or for a coordinator the gateway of a transaction. Clones share the state.
#[derive(Clone, Default)]
pub struct Caller(Arc<State>);

#[derive(Default)]
struct State {
    has_hung_up: AtomicBool,
    is_abandoned: AtomicBool,
    abandoned: Notify,
    /// From when on its request counts as waiting. `None` between requests, and while its own script runs.
    waits_from: Mutex<Option<Instant>>,
}

/// Those for whom a request is sent. A batch has several, and work in the background has none.
#[derive(Clone, Default)]
pub(crate) struct Callers(pub SmallVec<Caller, 1>);

impl Caller {
    /// Notes that the client sends no more. Its requests go on.
    pub fn hang_up(&self) {
        self.0.has_hung_up.store(true, Ordering::SeqCst);
    }

    #[must_use]
    pub fn has_hung_up(&self) -> bool {
        self.0.has_hung_up.load(Ordering::SeqCst)
    }

    /// Stops its writes, for good.
    pub fn abandon(&self) {
        self.0.is_abandoned.store(true, Ordering::SeqCst);
        self.0.abandoned.notify_waiters();
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.is_abandoned.load(Ordering::SeqCst) && !mutant::is(Mutant::AbandonedWritesResent)
    }

    /// For how long its current request has been waiting.
    #[must_use]
    pub fn waited(&self) -> Duration {
        self.0
            .waits_from
            .lock()
            .map_or(Duration::ZERO, |from| from.elapsed())
    }

    async fn abandoned(&self) {
        loop {
            let notified = self.0.abandoned.notified();
            if self.is_abandoned() {
                return;
            }
            notified.await;
        }
    }
}

impl From<Caller> for Callers {
    fn from(caller: Caller) -> Callers {
        Callers(SmallVec::from([caller]))
    }
}

impl Callers {
    /// The caller, if there is exactly one.
    pub(crate) fn only(&self) -> Option<&Caller> {
        self.0.first().filter(|_| self.0.len() == 1)
    }

    /// Whether any of them is abandoned. A batch is withdrawn as a whole, and its other jobs run again.
    pub(crate) fn are_abandoned(&self) -> bool {
        self.0.iter().any(Caller::is_abandoned)
    }

    /// Runs `work`, unless [`Callers::are_abandoned`] becomes true before its end.
    pub(crate) async fn until_abandoned<T>(&self, work: impl Future<Output = T> + Unpin) -> Option<T> {
        let abandoned = pin!(async {
            match &self.0[..] {
                [] => std::future::pending().await,
                [one] => one.abandoned().await,
                all => drop(select_all(all.iter().map(|one| Box::pin(one.abandoned()))).await),
            }
        });
        tokio::select! {
            biased;
            done = work => Some(done),
            () = abandoned => None,
        }
    }

    /// Waits for the answer to a try until `limit`. Stops earlier if it is a write that is abandoned, so that it can be withdrawn.
    pub(super) async fn await_try(
        &self,
        ask: &PeerRequest,
        mut asked: impl Future<Output = TryResult> + Unpin,
        watched_from: Instant,
        limit: Instant,
    ) -> Result<TryResult, Elapsed> {
        if let Some(answer) = if_quick(&mut asked, || watched_from).await {
            return Ok(answer);
        }
        let watched = async {
            if !ask.is_for_callers() {
                return asked.await;
            }
            let answer = self.until_abandoned(asked).await;
            answer.unwrap_or_else(|| Err((Failure::Unknown(ABANDONED.into()), true)))
        };
        Box::pin(timeout_at(limit, watched)).await
    }

    /// Abandons those that have hung up, because their request has met an outage.
    pub(crate) fn note_outage(&self) {
        let gone = self.0.iter().filter(|one| one.has_hung_up());
        gone.for_each(Caller::abandon);
    }

    /// Counts the only caller's request as waiting from this time on. Within another such wait, it changes nothing.
    pub(crate) fn wait_from(&self, at: Instant) -> WaitGuard<'_> {
        WaitGuard(self.only().filter(|caller| {
            let mut waits_from = caller.0.waits_from.lock();
            let is_outermost = waits_from.is_none();
            waits_from.get_or_insert(at);
            is_outermost
        }))
    }

    /// Interrupts a [`WaitGuard`]: a client's own slow script is no sign of trouble.
    pub(crate) fn begin_work(&self) -> Option<Working<'_>> {
        let caller = self.only()?;
        let waits_from = caller.0.waits_from.lock().take()?;
        Some(Working {
            caller,
            waits_from,
            began: Instant::now(),
        })
    }
}

/// A caller's request counts as waiting until this is dropped.
pub struct WaitGuard<'a>(Option<&'a Caller>);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        if let Some(caller) = self.0 {
            *caller.0.waits_from.lock() = None;
        }
    }
}

/// A [`WaitGuard`] is interrupted until this is dropped.
pub(crate) struct Working<'a> {
    caller: &'a Caller,
    waits_from: Instant,
    began: Instant,
}

impl Drop for Working<'_> {
    fn drop(&mut self) {
        *self.caller.0.waits_from.lock() = Some(self.waits_from + self.began.elapsed());
    }
}
