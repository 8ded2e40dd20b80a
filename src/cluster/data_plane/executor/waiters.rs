//! Puts this node's blocked clients into the wait queues of their keys, and names those who wait for turns.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

use super::planner::Planner;
use crate::data_plane::blocking::queued_client::QueuedClient;
use crate::rpc::payloads::WaiterId;
use crate::rpc::router::Router;
use quorate_machine::commands::Waits;

pub(crate) struct Waiters {
    router: Router,
    boot: u32,
    planner: Arc<Planner>,
    /// Number of [`WaiterId`]s given so far.
    waits: AtomicU64,
}

impl Waiters {
    pub(crate) fn new(router: Router, boot: u32, planner: Arc<Planner>) -> Waiters {
        Waiters {
            waits: AtomicU64::default(),
            router,
            boot,
            planner,
        }
    }

    /// Joins the wait queues of these keys, at the place of a client that has waited since `since`.
    #[must_use]
    pub(crate) fn join_wait_queues(&self, waits: &Waits, since: Instant) -> QueuedClient {
        QueuedClient::join(
            waits,
            since,
            self.new_waiter(),
            &self.planner.ring(),
            &self.router,
        )
    }

    /// An id for a client that is about to join wait queues, or to wait for a turn.
    pub(super) fn new_waiter(&self) -> WaiterId {
        WaiterId {
            node: self.router.me(),
            boot: self.boot,
            number: self.waits.fetch_add(1, Ordering::Relaxed),
        }
    }
}
