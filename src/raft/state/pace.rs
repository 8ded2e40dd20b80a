//! Slows down the copying of a group's data while clients use the group. Without clients, it runs at full speed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// What a copy is for.
#[derive(Debug, Clone, Copy)]
pub enum Copying {
    /// Slots or replicas move. Several copies run at once, and each keeps two or more nodes busy.
    Move,
    /// A backup or an export. The node keeps old values until it ends, and only reads.
    Backup,
}

impl Copying {
    /// The pause after a step, as a multiple of the time that the step took.
    fn rest(self) -> u32 {
        match self {
            Copying::Move => 16,
            Copying::Backup => 4,
        }
    }
}

/// A step that took longer has mostly waited, for example for a leader.
const STEP_MAX: Duration = Duration::from_millis(25);

/// Counts the batches of requests that a group's leader has taken.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    uses: AtomicU64,
}

impl Pace {
    pub(crate) fn note_use(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs one step of a copy, and then pauses if the group was used meanwhile.
    pub(crate) async fn step<T>(&self, copying: Copying, step: impl Future<Output = T>) -> T {
        let (uses, begun) = (self.uses.load(Ordering::Relaxed), Instant::now());
        let result = step.await;
        if self.uses.load(Ordering::Relaxed) != uses {
            sleep(begun.elapsed().min(STEP_MAX) * copying.rest()).await;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_copy_pauses_only_while_the_group_is_used_and_not_for_long() {
        let pace = Pace::default();
        for (copying, step_ms, is_used, all_ms) in [
            (Copying::Move, 10, true, 170),
            (Copying::Move, 10, false, 10),
            (Copying::Move, 2000, true, 2400),
            (Copying::Backup, 10, true, 50),
        ] {
            let begun = Instant::now();
            pace.step(copying, async {
                if is_used {
                    pace.note_use();
                }
                sleep(Duration::from_millis(step_ms)).await;
            })
            .await;
            assert_eq!(begun.elapsed(), Duration::from_millis(all_ms));
        }
    }
}
