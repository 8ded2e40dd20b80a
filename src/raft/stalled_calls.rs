//! Bounds the calls of peers that wait for a stalled disk. Peers repeat a call after its timeout, while the first one still waits here.

use tokio::sync::{Semaphore, SemaphorePermit, TryAcquireError};

use super::links::network::payload_bytes;
use super::links::wire::Call;
use quorate_base::bounds::STALLED_CALLS_BYTES_MAX;
use quorate_storage::Journal;

/// What a call counts without its entries, for its task.
const CALL_BYTES: u32 = 8 << 10;
/// Each part of a snapshot also occupies a blocking thread.
const SNAPSHOT_PARTS_MAX: u64 = 16;

pub(crate) struct StalledCalls(Semaphore);

impl StalledCalls {
    pub(crate) fn new() -> StalledCalls {
        StalledCalls(Semaphore::new(STALLED_CALLS_BYTES_MAX.get()))
    }

    /// Fails if the call has to be refused. Otherwise the result must be held until the call is answered.
    pub(crate) fn admit(
        &self,
        call: &Call,
        journal: &Journal,
    ) -> Result<Option<SemaphorePermit<'_>>, TryAcquireError> {
        let bytes = match call {
            // It never waits.
            Call::Receipt(..) => return Ok(None),
            Call::Append(_, rpc) if !rpc.entries.is_empty() && journal.is_backlogged() => {
                return Err(TryAcquireError::NoPermits);
            }
            _ if !journal.is_stalled() => return Ok(None),
            Call::Append(_, rpc) => rpc.entries.iter().map(payload_bytes).sum(),
            Call::Snapshot(..) => STALLED_CALLS_BYTES_MAX.get_u64() / SNAPSHOT_PARTS_MAX,
            _ => 0,
        };
        let bytes = bytes.min(STALLED_CALLS_BYTES_MAX.get_u64()) as u32;
        let admitted = self.0.try_acquire_many(CALL_BYTES + bytes);
        STALLED_CALLS_BYTES_MAX.note_if(admitted.is_err());
        admitted.map(Some)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_storage::{Flusher, Record, Synced, open_store};

    #[tokio::test(start_paused = true)]
    async fn waiting_calls_are_limited_only_during_a_stall() {
        let dir = tempfile::tempdir().unwrap();
        let (sender, flusher) = std::sync::mpsc::sync_channel::<Flusher>(1);
        let keep = move |flusher| {
            assert!(sender.send(flusher).is_ok());
            Ok(None)
        };
        let journal =
            Journal::open_with(open_store(dir.path()).unwrap(), &keep, Box::new(Synced::tell)).unwrap();
        let mut flusher = flusher.recv().unwrap();
        journal.append(vec![Record::Remove { group: 1 }], None).unwrap();
        assert!(flusher.write_waiting());
        tokio::time::advance(Duration::from_secs(60)).await;
        let (calls, call) = (StalledCalls::new(), Call::Confirm(Vec::new()));
        let admit = || calls.admit(&call, &journal);
        let _waiting: Vec<_> = (0..STALLED_CALLS_BYTES_MAX.get() / CALL_BYTES as usize)
            .map(|_| admit().unwrap())
            .collect();
        assert!(admit().is_err());
        flusher.sync_written();
        assert!(admit().is_ok());
        STALLED_CALLS_BYTES_MAX.assert_reached();
    }
}
