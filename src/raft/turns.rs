//! Keeps a shard's [`Turns`] for its sequencer, and wakes those who wait for them. Turns are granted in the task that has ended the last
//! one, so they don't wait for the proposer.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout_at;

use super::group::{Group, GroupError};
use quorate_base::limits::RESERVED_MS_MAX;
use quorate_machine::{Body, Request};
use quorate_txn::sequencer::{Holder, Turns};

const LONGEST: Duration = Duration::from_millis(RESERVED_MS_MAX);

/// Where to tell whether a turn has had to wait.
type Waiters = BTreeMap<Holder, oneshot::Sender<bool>>;

#[derive(Default)]
pub(crate) struct SharedTurns {
    state: Mutex<(Turns, Waiters)>,
    /// Notified when writes that are held may be free.
    pub changed: Notify,
}

impl SharedTurns {
    /// For the proposer.
    pub(crate) fn with<T>(&self, look: impl FnOnce(&mut Turns) -> T) -> T {
        self.lock(|turns, _| look(turns))
    }

    /// For all others.
    fn change<T>(&self, change: impl FnOnce(&mut Turns, &mut Waiters) -> T) -> T {
        self.lock(|turns, waiters| {
            let result = change(turns, waiters);
            if turns.hold_writes() {
                self.changed.notify_one();
            }
            result
        })
    }

    fn lock<T>(&self, change: impl FnOnce(&mut Turns, &mut Waiters) -> T) -> T {
        let (turns, waiters) = &mut *self.state.lock();
        let result = change(turns, waiters);
        for (holder, has_waited) in turns.take_granted() {
            if let Some(waiter) = waiters.remove(&holder) {
                // Fails if it has just given up. Then it leaves.
                let _ = waiter.send(has_waited);
            }
        }
        result
    }
}

/// Calls a function when it is dropped.
struct AtEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for AtEnd<F> {
    fn drop(&mut self) {
        self.0();
    }
}

impl Group {
    /// Waits for a turn on the keys with these hashes, at the place of one that has `waited` so long. Returns whether others were ahead.
    /// The turn ends by [`Group::end_turns`], or `lasts` after this call.
    ///
    /// # Errors
    /// This replica doesn't lead. [`GroupError::Busy`]: the queue is full, or the turn has ended before it was granted.
    pub async fn take_turn(
        &self,
        holder: Holder,
        keys: &[u64],
        waited: Duration,
        lasts: Duration,
    ) -> Result<bool, GroupError> {
        if !self.is_leader() {
            return Err(GroupError::NotLeader(self.leader().0));
        }
        let (shared, (waiter, mut granted)) = (&self.inner.shared, oneshot::channel());
        let now = shared.steady();
        let until = now + lasts.min(LONGEST);
        let _forget = AtEnd(|| shared.turns.lock(|_, waiters| drop(waiters.remove(&holder))));
        let is_queued = shared.turns.lock(|turns, waiters| {
            waiters.insert(holder, waiter);
            turns.expire(now);
            turns.join(holder, keys, now.saturating_sub(waited), until, now)
        });
        while is_queued && shared.steady() < until {
            // The turn ahead may be of a gateway that hangs, and then only time ends it.
            let next = shared.turns.with(|turns| turns.next_end()).unwrap_or(until);
            match timeout_at(shared.started + next.min(until), &mut granted).await {
                Ok(granted) => return granted.map_err(|_| GroupError::Busy),
                Err(_) => shared.turns.change(|turns, _| turns.expire(shared.steady())),
            }
        }
        Err(GroupError::Busy)
    }

    /// Ends the turns of those that have left, granted or not, and those whose time is over.
    pub fn end_turns(&self, has_left: impl Fn(Holder) -> bool) {
        self.inner.shared.turns.change(|turns, waiters| {
            waiters.retain(|holder, _| !has_left(*holder));
            turns.leave(has_left);
            turns.expire(self.inner.shared.steady());
        });
    }

    /// Holds back all writes, and returns when those that were proposed before are applied. The reservation ends with the next transaction
    /// that has read all keys, or `lasts` and a few log entries' time later.
    ///
    /// # Errors
    /// [`GroupError`]. The reservation has ended then.
    pub async fn reserve(&self, lasts: Duration) -> Result<(), GroupError> {
        let shared = &self.inner.shared;
        let began = shared.steady();
        shared.turns.with(|turns| turns.reserve(began + LONGEST));
        let until = Mutex::new(began);
        // Also if the caller gives up meanwhile.
        let _end = AtEnd(|| shared.turns.change(|turns, _| turns.reserve(*until.lock())));
        // An entry behind all that were proposed before.
        self.propose(Request::anonymous(Body::Sweep)).await?;
        // The transaction's read and its commit may each have to wait for another entry, which takes long on slow disks.
        let now = shared.steady();
        *until.lock() = now + (lasts + 2 * now.saturating_sub(began)).min(LONGEST);
        Ok(())
    }
}
