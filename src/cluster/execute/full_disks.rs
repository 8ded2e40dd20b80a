//! Requests that are refused because a disk is full.

use quorate_base::{Error, Result};
use quorate_txn::Answer;

/// Returns the error for a transaction that the disks have no space for. If the client numbered it, an earlier copy
/// may have committed. Then `decided` has to settle the outcome first, and if that is a commit, it is returned
/// instead.
pub(crate) async fn refuse_for_room(
    why: String,
    own_number: bool,
    decided: impl Future<Output = Result<Answer>>,
) -> Result<Answer> {
    if own_number && let Answer::Committed(parts) = decided.await? {
        return Ok(Answer::Committed(parts));
    }
    Err(Error::disk_full(&why))
}
