//! Pauses after conflicts, and turns for the transactions and scripts of a client that keep having them.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout_at};

use quorate_host::random_u64;

/// Conflicts after which a transaction waits for its turn: those of one client that have failed so often run one after another.
const TURN_AFTER: u32 = 3;
/// The longest wait for a turn while nobody who has it gets anywhere. A transaction inside another one would otherwise wait for ever.
const STALLED: Duration = Duration::from_secs(1);

/// The turn, which those who wait get in their order.
#[derive(Default)]
pub(crate) struct Turn {
    lock: Mutex<()>,
    /// Counts the tries of those who had it.
    tries: AtomicU64,
}

impl Turn {
    /// Waits for as long as the line moves, but not beyond `deadline`. If all gave up after a fixed time, a long line would run at once.
    async fn take(&self, deadline: Instant) -> Option<MutexGuard<'_, ()>> {
        let mut taking = pin!(self.lock.lock());
        loop {
            let before = self.tries.load(Ordering::Relaxed);
            if let Ok(turn) = timeout_at(deadline.min(Instant::now() + STALLED), &mut taking).await {
                return Some(turn);
            }
            if self.tries.load(Ordering::Relaxed) == before || Instant::now() >= deadline {
                return None;
            }
        }
    }
}

/// The pauses of one transaction or script. It keeps its turn until this is dropped.
pub(crate) struct Backoff<'a> {
    turn: &'a Turn,
    held: Option<MutexGuard<'a, ()>>,
}

impl<'a> Backoff<'a> {
    pub(crate) fn new(turn: &'a Turn) -> Backoff<'a> {
        Backoff { turn, held: None }
    }

    /// Waits before the next try, after so many have failed.
    pub(crate) async fn wait(&mut self, failed: u32, deadline: Instant) {
        // Random, so that conflicting clients don't retry in lockstep. Whoever has the turn doesn't wait for long.
        let most = if self.held.is_some() {
            2
        } else {
            1 << failed.min(6)
        };
        sleep(Duration::from_millis(random_u64() % most)).await;
        if self.held.is_none() && failed.is_multiple_of(TURN_AFTER) {
            self.held = self.turn.take(deadline).await;
        }
        if self.held.is_some() {
            self.turn.tries.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn far() -> Instant {
        Instant::now() + 60 * STALLED
    }

    #[tokio::test(start_paused = true)]
    async fn all_get_their_turn_in_a_line_that_moves() {
        let turn = Arc::new(Turn::default());
        let start = |_| {
            let turn = Arc::clone(&turn);
            tokio::spawn(async move {
                let mut backoff = Backoff::new(&turn);
                backoff.wait(TURN_AFTER, far()).await;
                sleep(STALLED / 2).await;
                backoff.held.is_some()
            })
        };
        for task in (0..20).map(start).collect::<Vec<_>>() {
            assert!(task.await.expect("it ends"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_transaction_inside_one_that_has_the_turn_goes_on_without() {
        let (turn, begun) = (Turn::default(), Instant::now());
        let (mut outer, mut inner) = (Backoff::new(&turn), Backoff::new(&turn));
        outer.wait(TURN_AFTER, far()).await;
        inner.wait(TURN_AFTER, far()).await;
        assert!(inner.held.is_none() && begun.elapsed() < 2 * STALLED);
    }
}
