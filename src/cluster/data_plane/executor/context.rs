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

    /// To be called when the commands have run for which [`Context::tracking`] was set.
    pub async fn end_tracking(&mut self) {
        if let Some(ending) = self.tracking.take().map(|client| Box::pin(client.end())) {
            ending.await;
        }
    }
}
