//! The one loop of a request. [`Job::after`] is its table: it says what follows each outcome of an attempt. The loop acts on that, and a
//! [`Driver`] does the sending and waiting, in a node (`cluster/data_plane/executor/`) as in the simulation (`tests/txn_sim`).
//!
//! ```text
//!        ┌──────────────┬──────────────────────────────┬──────────────────────────────┐
//!        ▼            Again                            │ they hold                    │ nothing is recorded
//!     attempt ─▶ Job::after ─┬─ Retry ─▶ pause ────────┤                              │
//!                            ├─ CheckConditions ─▶ read them ─ one fails ─▶ conflict  │
//!                            ├─ LookUp ─▶ settle the number ──────────────────────────┴─▶ the recorded outcome
//!                            ├─ Settle ─▶ settle the number ─▶ the recorded outcome, or this result
//!                            └─ Answer
//! ```
//!
//! An attempt repeats nothing itself. Only the router below it sends the same bytes again while it looks for a group's leader.

use std::future::ready;

use crate::{Job, Next, Outcome};
use quorate_base::{Error, Result, RetryReason};

/// Does what the loop asks for, on behalf of one job.
pub trait Driver {
    fn job(&mut self) -> &mut Job;

    /// Classifies the job, tries it once, and returns what [`Job::after`] or [`Job::after_forwarding`] says.
    fn attempt(&mut self) -> impl Future<Output = Next>;

    /// Waits until the job can be planned again. Returns false if there is no time left.
    fn pause(&mut self, reason: RetryReason) -> impl Future<Output = bool>;

    /// Whether a linearizable read finds that one of the job's conditions fails. Without that read, the next attempt finds out.
    fn has_lost(&mut self) -> impl Future<Output = bool> {
        ready(false)
    }

    /// Logs an abort under the job's number, unless a copy is committed. Then it returns the recorded outcome. `error` is that of this
    /// copy. Drivers of reads have no numbers.
    fn settle(&mut self, _error: Option<&Error>) -> impl Future<Output = Result<Option<Outcome>>> {
        ready(Ok(None))
    }
}

/// Takes a job to its end.
///
/// # Errors
/// After a definite error, nothing was executed.
pub async fn serve(driver: &mut impl Driver) -> Result<Outcome> {
    let mut next = Next::Again;
    loop {
        next = match next {
            Next::Answer(result) => return result,
            Next::Again if driver.job().has_to_return() => {
                return Err(Error::Retry("the job has to run at its gateway".into()));
            }
            Next::Again => driver.attempt().await,
            Next::Retry(reason) if driver.pause(reason).await => Next::Again,
            Next::Retry(reason) => return Err(Error::Again(reason)),
            Next::CheckConditions if driver.has_lost().await => driver.job().ended(Ok(Outcome::Conflict)),
            Next::CheckConditions => Next::Again,
            Next::Settle(result) => return driver.settle(result.as_ref().err()).await?.map_or(result, Ok),
            Next::LookUp => match driver.settle(None).await? {
                Some(recorded) => return Ok(recorded),
                None => Next::Again,
            },
        };
    }
}
