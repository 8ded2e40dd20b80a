//! Marks a replica's state as occupied while another thread holds its lock for long (`host/elsewhere.rs`): to apply an entry with very many
//! keys, or to read as many. A task that took the lock meanwhile would block the node's thread, and with it the heartbeats of all groups.
//! So tasks call [`Occupation::over`] first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// The mark of one replica. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Occupation {
    /// Spares tasks the mutex while the state is not occupied.
    is_on: Arc<AtomicBool>,
    turn: Arc<Mutex<()>>,
}

/// Keeps the state occupied until it is dropped.
#[derive(Debug)]
pub struct Occupied {
    is_on: Arc<AtomicBool>,
    _turn: OwnedMutexGuard<()>,
}

impl Occupation {
    #[must_use]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Waits until the state is not occupied. In a runtime with one thread it stays so until the caller's next `await`.
    pub(crate) async fn over(&self) {
        while self.is_on() {
            drop(self.turn.lock().await);
        }
    }

    pub(crate) async fn begin(&self) -> Occupied {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        self.is_on.store(true, Ordering::Relaxed);
        Occupied {
            is_on: Arc::clone(&self.is_on),
            _turn: turn,
        }
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        self.is_on.store(false, Ordering::Relaxed);
    }
}
