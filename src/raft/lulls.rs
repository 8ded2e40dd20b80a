//! Lets the stages of a node's write path collect their input, one after another.
//!
//! ```text
//!  sockets ─▶ jobs become batches ─▶ requests become log entries ─▶ entries share a sync
//!     └─────────── plain writes ───────────▲
//! ```
//!
//! Most of the cost of a batch, an entry or a sync is fixed. So each stage waits for a *lull*: a pass of the event loop that brings it
//! nothing new, while no earlier stage is about to. Otherwise the plain writes of one pass would take an entry, and the prepares of the same
//! pass would wait for the next one.
//!
//! No timer is involved, so the thread is never idle meanwhile. But a pass costs a system call, and a lone client never has company. So a
//! stage whose recent inputs all came alone skips most of its waits, until it gets several at once.

use parking_lot::Mutex;

use quorate_host::requeue;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Batches,
    Entries,
    Sync,
}

const STAGES: usize = 3;
const HOPS: usize = 3;
/// After so many lone inputs in a row, a stage waits only once in so many times.
const QUIET: u64 = 16;

impl Stage {
    /// A steady load leaves no lull. Each stage outlasts the one before it.
    fn passes_max(self) -> usize {
        3 + 2 * self as usize
    }
}

/// All tasks of a node share one.
#[derive(Default)]
pub struct Lulls(Mutex<[State; STAGES]>);

#[derive(Default)]
struct State {
    /// Rises when the stage gets input, or is about to.
    inputs: u64,
    /// The tasks of the stage that wait for a lull.
    waiting: usize,
    /// The inputs since the stage last decided whether to wait.
    arrived: usize,
    /// For how many of these decisions in a row that was one at the most.
    lone: u64,
}

/// Counts a task as waiting until it is dropped.
struct Waiting<'a>(&'a Lulls, usize);

impl Lulls {
    /// Notes an input that stands for `count` of them.
    pub fn note_input(&self, stage: Stage, count: usize) {
        let state = &mut self.0.lock()[stage as usize];
        state.inputs += 1;
        state.arrived += count;
    }

    /// Lets other tasks run until there is a lull for this stage, unless it [skips](Lulls::skips) that.
    pub async fn wait(&self, stage: Stage) {
        if !self.skips(stage) {
            self.wait_anyway(stage).await;
        }
    }

    /// Whether the stage should go on at once this time, because more input is unlikely.
    pub(crate) fn skips(&self, stage: Stage) -> bool {
        let (at, mut stages) = (stage as usize, self.0.lock());
        let is_quiet = stages[..=at].iter().all(|state| state.waiting == 0);
        let own = &mut stages[at];
        let is_lone = std::mem::take(&mut own.arrived) <= 1;
        own.lone = if is_lone { own.lone + 1 } else { 0 };
        is_quiet && own.lone > QUIET && !own.lone.is_multiple_of(QUIET)
    }

    pub(crate) async fn wait_anyway(&self, stage: Stage) {
        let at = stage as usize;
        let (mut seen, _waiting) = {
            let own = &mut self.0.lock()[at];
            own.waiting += 1;
            (own.inputs, Waiting(self, at))
        };
        for _ in 0..stage.passes_max() {
            // tokio runs all tasks that are ready, and polls the sockets, before it resumes this one.
            tokio::task::yield_now().await;
            // What those sockets have brought is read, parsed, joined and bundled, each behind the tasks that are ready by then.
            for _ in 0..HOPS {
                requeue().await;
            }
            let stages = self.0.lock();
            if stages[at].inputs == seen && stages[..at].iter().all(|earlier| earlier.waiting == 0) {
                return;
            }
            seen = stages[at].inputs;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut stages = self.0.0.lock();
        stages[self.1].waiting -= 1;
        // Its output passes through other tasks, so it needs the rest of this pass to arrive.
        for later in &mut stages[self.1 + 1..] {
            later.inputs += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    /// The passes that a stage waits, if `during` happens in each.
    async fn passes(lulls: &Lulls, stage: Stage, mut during: impl FnMut(usize)) -> usize {
        let (mut wait, mut passes) = (pin!(lulls.wait(stage)), 0);
        while poll!(&mut wait).is_pending() {
            passes += 1;
            during(passes);
            for _ in 0..HOPS {
                assert!(poll!(&mut wait).is_pending());
            }
        }
        passes
    }

    #[tokio::test]
    async fn a_stage_waits_while_it_gets_input_but_not_for_ever() {
        let lulls = Lulls::default();
        for (with_input, expected) in [(0, 1), (2, 3), (usize::MAX, Stage::Entries.passes_max())] {
            let arrive = |pass| {
                let stage = if pass <= with_input {
                    Stage::Entries
                } else {
                    Stage::Sync
                };
                lulls.note_input(stage, 1);
            };
            assert_eq!(passes(&lulls, Stage::Entries, arrive).await, expected);
        }
    }

    #[tokio::test]
    async fn a_stage_without_company_rarely_waits_until_it_has_some_again() {
        let lulls = Lulls::default();
        let alone = async |times| {
            let mut sum = 0;
            for _ in 0..times {
                sum += passes(&lulls, Stage::Entries, |_| ()).await;
            }
            sum as u64
        };
        assert_eq!(alone(QUIET).await, QUIET);
        assert_eq!(alone(3 * QUIET).await, 3);
        lulls.note_input(Stage::Entries, 2);
        assert_eq!(alone(QUIET).await, QUIET);
    }

    #[tokio::test]
    async fn a_stage_ends_one_pass_after_the_earlier_ones_and_ignores_later_ones() {
        let lulls = Lulls::default();
        let mut entries = Box::pin(lulls.wait(Stage::Entries));
        assert!(poll!(&mut entries).is_pending());
        assert_eq!(passes(&lulls, Stage::Batches, |_| ()).await, 1);
        let mut entries = Some(entries);
        let end_in_second = |pass| drop(entries.take_if(|_| pass == 2));
        assert_eq!(passes(&lulls, Stage::Sync, end_in_second).await, 3);
        assert_eq!(passes(&lulls, Stage::Sync, |_| ()).await, 1);
    }
}
