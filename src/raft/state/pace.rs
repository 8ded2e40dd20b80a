//! Slows down the copying of a group's data while clients use the group. Without clients, it runs at full speed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The pause after a step, as a multiple of the time that the step took. Several copies run at once, and each keeps two or more nodes busy.
const REST: u32 = 16;
/// A step that took longer has mostly waited, for example for a leader.
const STEP_MAX: Duration = Duration::from_millis(25);

/// Counts the batches of requests that a group's leader has taken.
#[derive(Debug, Default)]
pub struct Pace {
    uses: AtomicU64,
}

impl Pace {
    pub fn note_use(&self) {
        self.uses.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs one step of a copy, and then pauses if the group was used meanwhile.
    pub async fn step<T>(&self, step: impl Future<Output = T>) -> T {
        let (uses, begun) = (self.uses.load(Ordering::Relaxed), Instant::now());
        let result = step.await;
        if self.uses.load(Ordering::Relaxed) != uses {
            sleep(begun.elapsed().min(STEP_MAX) * REST).await;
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
        for (step_ms, is_used, all_ms) in [(10, true, 170), (10, false, 10), (2000, true, 2400)] {
            let begun = Instant::now();
            pace.step(async {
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
