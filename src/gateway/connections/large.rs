//! Bounds the memory for large commands and transactions, however many clients there are. A node receives only a few commands of more
//! than 1 MiB at the same time, and limits the total size of large `MULTI` queues.
//!
//! ```text
//!  a command turns out to be large ─▶ wait for a ticket, read nothing meanwhile ─▶ read the rest ─▶ return the ticket ─▶ run
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use quorate_base::Reply;
use quorate_base::bounds::{LARGE_COMMANDS_BYTES_MAX, LARGE_QUEUES_BYTES_MAX};
use quorate_base::limits::{COMMAND_BYTES_MAX, LARGE_BYTES};

/// A client that has a ticket and sends nothing for this long is disconnected.
const STALL: Duration = Duration::from_secs(10);
/// A client that needs longer than this for the whole command is disconnected, too.
const TICKET: Duration = Duration::from_secs(120);
/// The error before these disconnections.
pub(crate) const STALLED: &str =
    "ERR Protocol error: a command of more than 1 MiB must not pause for 10 s, nor take 120 s";
/// Bytes for each permit of the semaphores.
const PIECE_BYTES: usize = 1 << 10;

/// A node's memory for large commands and queues. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Large {
    commands: Arc<Semaphore>,
    queues: Arc<Semaphore>,
}

/// A reserved part of this memory. Dropping it releases the part.
pub(crate) type Room = OwnedSemaphorePermit;

/// Allows a client to send one large command.
#[derive(Debug)]
pub(crate) struct Ticket {
    _room: Room,
    until: Instant,
}

impl Ticket {
    /// Awaits `reading` within the time limits of the ticket, if there is one. `None` if it took too long.
    pub(crate) async fn hold<T>(ticket: Option<&Ticket>, reading: impl Future<Output = T>) -> Option<T> {
        match ticket {
            None => Some(reading.await),
            Some(ticket) => {
                let limit = ticket.until.min(Instant::now() + STALL);
                Box::pin(timeout_at(limit, reading)).await.ok()
            }
        }
    }
}

impl Default for Large {
    fn default() -> Self {
        Large {
            commands: Arc::new(Semaphore::new(LARGE_COMMANDS_BYTES_MAX.get() / PIECE_BYTES)),
            queues: Arc::new(Semaphore::new(LARGE_QUEUES_BYTES_MAX.get() / PIECE_BYTES)),
        }
    }
}

impl Large {
    /// Memory that is reserved for large commands and queues.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        let free = self.commands.available_permits() + self.queues.available_permits();
        LARGE_COMMANDS_BYTES_MAX.get() + LARGE_QUEUES_BYTES_MAX.get() - free * PIECE_BYTES
    }

    /// Waits for a ticket for a command of at most this size; first come, first served. To avoid deadlocks, a client must not hold another
    /// ticket meanwhile. Never `None` while the node runs.
    pub(crate) async fn ticket(&self, bytes: usize) -> Option<Ticket> {
        let pieces = u32::try_from(bytes.min(COMMAND_BYTES_MAX) / PIECE_BYTES).ok()?;
        LARGE_COMMANDS_BYTES_MAX.note_if(self.commands.available_permits() < pieces as usize);
        let room = Arc::clone(&self.commands).acquire_many_owned(pieces).await.ok()?;
        let until = Instant::now() + TICKET;
        Some(Ticket { _room: room, until })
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

    #[tokio::test]
    async fn commands_wait_for_room() {
        let large = Large::default();
        let first = large.ticket(usize::MAX).await;
        let second = large.ticket(COMMAND_BYTES_MAX - LARGE_BYTES).await;
        let third = large.ticket(LARGE_BYTES).await;
        assert!(first.is_some() && third.is_some());
        let mut fourth = Box::pin(large.ticket(LARGE_BYTES));
        assert!(futures::poll!(&mut fourth).is_pending());
        drop(second);
        assert!(fourth.await.is_some() && large.bytes() > COMMAND_BYTES_MAX);
        LARGE_COMMANDS_BYTES_MAX.assert_reached();
    }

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
