//! Bounds the memory for large transactions, however many clients there are. A queue is refused instead of waiting: its client decides when
//! it ends, and two that wait for room could wait for each other.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use quorate_base::Reply;
use quorate_base::bounds::LARGE_QUEUES_BYTES_MAX;
use quorate_base::limits::LARGE_BYTES;

/// Bytes for each permit of the semaphore.
const PIECE_BYTES: usize = 1 << 10;

/// A node's memory for large queues. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Large {
    queues: Arc<Semaphore>,
}

/// A reserved part of this memory. Dropping it releases the part.
pub(crate) type Room = OwnedSemaphorePermit;

impl Default for Large {
    fn default() -> Self {
        Large {
            queues: Arc::new(Semaphore::new(LARGE_QUEUES_BYTES_MAX.get() / PIECE_BYTES)),
        }
    }
}

impl Large {
    /// Memory that is reserved for large queues.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        (LARGE_QUEUES_BYTES_MAX.get() / PIECE_BYTES - self.queues.available_permits()) * PIECE_BYTES
    }

    /// Extends `room` for a queue that has grown to this size. Queues of up to 1 MiB need no room.
    ///
    /// # Errors
    /// The queues of the node's clients take too much memory together.
    pub(crate) fn fit(&self, room: &mut Option<Room>, bytes: usize) -> Result<(), Reply> {
        let pieces = if bytes > LARGE_BYTES {
            bytes / PIECE_BYTES
        } else {
            0
        };
        let held = room.as_ref().map_or(0, Room::num_permits);
        let more = u32::try_from(pieces.saturating_sub(held)).unwrap_or(u32::MAX);
        if more == 0 {
            return Ok(());
        }
        let Ok(more) = Arc::clone(&self.queues).try_acquire_many_owned(more) else {
            LARGE_QUEUES_BYTES_MAX.note_reached();
            return Err(Reply::err(format!(
                "TRYAGAIN the transactions that clients of this node have queued may have {LARGE_QUEUES_BYTES_MAX} bytes in all"
            )));
        };
        match room {
            Some(room) => room.merge(more),
            None => *room = Some(more),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_share_their_room_and_give_it_back() {
        let large = Large::default();
        let (mut small, mut one, mut two) = (None, None, None);
        assert!(large.fit(&mut small, LARGE_BYTES).is_ok() && small.is_none());
        assert!(large.fit(&mut one, LARGE_QUEUES_BYTES_MAX.get() / 2).is_ok());
        assert!(large.fit(&mut one, LARGE_QUEUES_BYTES_MAX.get()).is_ok());
        assert!(
            large.fit(&mut one, LARGE_QUEUES_BYTES_MAX.get()).is_ok(),
            "it has the room"
        );
        assert!(large.fit(&mut two, 2 * LARGE_BYTES).is_err());
        drop(one);
        assert!(large.fit(&mut two, LARGE_QUEUES_BYTES_MAX.get()).is_ok());
        LARGE_QUEUES_BYTES_MAX.assert_reached();
    }
}
