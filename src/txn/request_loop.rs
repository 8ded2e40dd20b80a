//! The retry loop that every request goes through. [`Job::after`] says what follows each outcome of an attempt. The loop acts on that, and
//! a [`Driver`] does the sending and waiting, in a node (`cluster/data_plane/executor/`) as in the simulation (`tests/txn_sim`).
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
//! A new attempt follows only one that is known to have had no effect, so no request runs twice. Within an attempt, only the router
//! resends, with the same *number* (idempotency key). To *settle* a number is to get its recorded outcome, or else to log an abort under
//! it, so that no copy of the request can commit later. If another copy may have taken the shortcut (`route.rs`), the loop closes that before
//! it attempts or settles anything.

use std::future::ready;

use crate::{Job, Next, Outcome};
use quorate_base::{Error, Result, RetryReason};

/// Does what the loop asks for, on behalf of one job.
pub trait Driver {
    fn job(&mut self) -> &mut Job;

    /// Classifies the job, tries it once, and returns what [`Job::after`] or [`Job::after_forwarding`] says. If the job
    /// [has to close the shortcut](Job::has_to_close_shortcut) for its route, returns [`Next::Again`] instead of trying it.
    fn attempt(&mut self) -> impl Future<Output = Next>;

    /// Waits until the job can be planned again. Returns false if there is no time left.
    fn pause(&mut self, reason: RetryReason) -> impl Future<Output = bool>;

    /// Whether a linearizable read finds that one of the job's conditions fails. `false` is always safe: the commit checks them again.
    fn has_lost(&mut self) -> impl Future<Output = bool> {
        ready(false)
    }

    /// Returns the recorded outcome if a copy of the job has committed by the shortcut. Otherwise makes sure that none ever will.
    fn close_shortcut(&mut self) -> impl Future<Output = Result<Option<Outcome>>> {
        ready(Ok(None))
    }

    /// Returns the recorded outcome if a copy of the job has committed. Otherwise logs an abort under its number, so that none ever will.
    /// `error` is why this copy failed. Reads have no number, so their drivers keep the default.
    fn settle(&mut self, _error: Option<&Error>) -> impl Future<Output = Result<Option<Outcome>>> {
        ready(Ok(None))
    }
}

/// Attempts a job until it has an outcome or a final error.
///
/// # Errors
/// After a definite error, nothing was executed.
pub async fn serve(driver: &mut impl Driver) -> Result<Outcome> {
    let mut next = Next::Again;
    loop {
        next = match next {
            Next::Answer(result) => return result,
            Next::Again | Next::Settle(_) | Next::LookUp if driver.job().has_to_close_shortcut() => {
                if let Some(recorded) = driver.close_shortcut().await? {
                    return Ok(recorded);
                }
                driver.job().note_shortcut_closed();
                next
            }
            // The error is definite, so its gateway can safely run it again.
            Next::Again if driver.job().has_to_return() => {
                return Err(Error::Retry("the job has to run at its gateway".into()));
            }
            Next::Again => driver.attempt().await,
            Next::Retry(reason) if driver.pause(reason).await => Next::Again,
            Next::Retry(reason) => return Err(driver.job().error_for(reason)),
            Next::CheckConditions if driver.has_lost().await => driver.job().ended(Ok(Outcome::Conflict)),
            Next::CheckConditions => Next::Again,
            // This copy had no effect, but the client may have sent another one, whose commit must not be reported as a failure.
            Next::Settle(result) => return driver.settle(result.as_ref().err()).await?.map_or(result, Ok),
            // The node that the job was forwarded to hasn't answered, and may still commit it. Only a logged abort makes a rerun safe.
            Next::LookUp => match driver.settle(None).await? {
                Some(recorded) => return Ok(recorded),
                None => driver.job().after_look_up(),
            },
        };
    }
}
