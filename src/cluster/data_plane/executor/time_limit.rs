//! The time that a request has for all its attempts, and the pauses between them.
//!
//! A shard may refuse a request with a [`RetryReason`], and has then executed nothing of it. The gateway plans it again, with a newer
//! cluster map or after a pause. Keys that move may need the pause too: their slots can't be written for the moment in which they change
//! hands.
//!
//! A retry still runs only once. A recorded reply travels with its slot, and a request whose keys have several slots is recorded by the
//! coordinator that its number names (`txn/retried.rs`, `txn/layout.rs`).

use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use super::context::Context;
use super::planner::Planner;
use crate::rpc::caller::WaitGuard;
use crate::rpc::sent::Wait;
use quorate_base::RetryReason;

/// Pause before a request is planned again by the same map. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Time to ask for a newer map.
const LOOK: Duration = Duration::from_millis(500);

/// It begins when it is first needed, so a read under a lease doesn't look at the clock.
pub(crate) struct TimeLimit<'a> {
    planner: &'a Planner,
    pub context: &'a Context,
    running: Option<(Span, WaitGuard<'a>)>,
    pauses: u32,
}

#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub began: Instant,
    pub deadline: Instant,
}

impl<'a> TimeLimit<'a> {
    pub(crate) fn new(planner: &'a Planner, context: &'a Context) -> TimeLimit<'a> {
        TimeLimit {
            planner,
            context,
            running: None,
            pauses: 0,
        }
    }

    /// One that begins now and ends at this time.
    pub(crate) fn until(planner: &'a Planner, context: &'a Context, deadline: Instant) -> TimeLimit<'a> {
        let began = Instant::now();
        TimeLimit {
            running: Some((Span { began, deadline }, context.callers.wait_from(began))),
            ..TimeLimit::new(planner, context)
        }
    }

    /// `more` is the time that the request needs in addition to the usual timeout. Only that of the first call counts.
    pub(crate) fn span(&mut self, more: Duration) -> Span {
        let begin = || {
            let began = Instant::now();
            let deadline = began + more + self.planner.request_timeout();
            (
                Span { began, deadline },
                self.context.callers.wait_from(began + more),
            )
        };
        self.running.get_or_insert_with(begin).0
    }

    /// Waits until the request can be planned again. Returns false if there is no time left.
    pub(crate) async fn pause(&mut self, reason: RetryReason) -> bool {
        let (deadline, now) = (self.span(Duration::ZERO).deadline, Instant::now());
        let pause = PAUSE_MAX.min(PAUSE_MIN * 2u32.pow(self.pauses.min(8)));
        if now + pause >= deadline {
            return false;
        }
        self.planner.retried[reason as usize].add(1);
        let router = &self.planner.router;
        let mut maps = router.map().watch();
        if timeout(pause, maps.changed()).await.is_err() {
            let limit = deadline.min(Instant::now() + LOOK);
            // Without an answer, the next try tells whether the slots are open again.
            let _ = timeout_at(limit, router.look_for_map(limit)).await;
        }
        self.context.sent.note_wait(Wait::Retry, now.elapsed());
        self.pauses += 1;
        true
    }
}
