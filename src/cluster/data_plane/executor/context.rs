//! On whose behalf a request runs. A connection has one [`Context`], a shared batch gets its own, and work in the background takes the
//! default.

use tokio::time::Instant;

use crate::data_plane::tracking::TrackingClient;
use crate::rpc::caller::{Caller, Callers, WaitGuard};
use crate::rpc::sent::SentLog;

#[derive(Default)]
pub struct Context {
    pub(crate) callers: Callers,
    pub sent: SentLog,
    /// Set while commands of a client run that tracks keys.
    pub tracking: Option<TrackingClient>,
}

impl Context {
    #[must_use]
    pub fn of(caller: Caller) -> Context {
        Context {
            callers: caller.into(),
            ..Context::default()
        }
    }

    /// Counts the caller as waiting, until the result is dropped.
    #[must_use]
    pub fn begin_wait(&self) -> WaitGuard<'_> {
        self.callers.wait_from(Instant::now())
    }

    /// Whether its client has given up.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.callers.are_abandoned()
    }

    /// Awaits `work` as a wait of its client. `None` if that gives up first.
    pub async fn wait_for<T>(&self, work: impl Future<Output = T> + Unpin) -> Option<T> {
        let _waiting = self.begin_wait();
        self.callers.until_abandoned(work).await
    }

    /// To be called when the commands have run for which [`Context::tracking`] was set.
    pub async fn end_tracking(&mut self) {
        if let Some(ending) = self.tracking.take().map(|client| Box::pin(client.end())) {
            ending.await;
        }
    }
}
