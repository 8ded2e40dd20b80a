//! How long the threads that run a node's tasks have worked.

use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Reads how long the threads of the caller's runtime have worked so far, on average. Call it in a spawned task.
pub type BusyTime = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The processor time of a single thread, or the time for which the threads of a pool were not parked.
///
/// The second also includes waits for a processor, but a task can't read the clocks of other threads. It would mislead where nodes with one
/// thread each share a few processors: one of them would seem saturated, although its work would run no faster on another.
#[must_use]
pub fn system_busy_time() -> BusyTime {
    Arc::new(|| {
        let metrics = tokio::runtime::Handle::current().metrics();
        let workers = metrics.num_workers();
        if workers == 1 {
            return clock_gettime(ClockId::ThreadCPUTime)
                .try_into()
                .unwrap_or_default();
        }
        let all: Duration = (0..workers)
            .map(|worker| metrics.worker_total_busy_duration(worker))
            .sum();
        all / workers as u32
    })
}
