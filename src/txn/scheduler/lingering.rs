//! Lets a small batch on busy keys keep them for a moment after its end, so that the clients which it has answered join the next one.
//!
//! ```text
//!  without: the clients split into two halves, which are in alternate batches
//!  with:    all are in each batch, which needs the same log entries as one of the halves
//! ```
//!
//! Jobs on other keys aren't delayed, nor is a single client. If the jobs don't come back in time, more and more batches don't linger.

use super::{BatchId, Lane, Needs, Scheduler};
use quorate_base::{Mutant, mutant};

/// With more jobs, two halves are faster: the clients of one work while the other is committed.
const JOBS_MAX: usize = 24;

impl<T> Scheduler<T> {
    /// Notes that a batch has ended. Returns whether it lingers. In that case call [`Scheduler::start`], since its lane has room, and put off
    /// [`Scheduler::release`] until the next batch has waited for long enough.
    pub fn lingers(&mut self, batch: BatchId) -> bool {
        if !self.would_gain(batch) || self.backoff.skips() {
            return false;
        }
        let lane = self.running.get_mut(&batch).and_then(|taken| {
            taken.awaited = taken.jobs;
            taken.lane.take()
        });
        self.leave_lane(lane);
        true
    }

    /// Whether a few jobs compete for the keys of the batch, and could all be in the next one.
    fn would_gain(&self, batch: BatchId) -> bool {
        let is_small = |jobs| jobs + self.waiting.len() <= JOBS_MAX;
        let Some(taken) = self.running.get(&batch).filter(|taken| is_small(taken.jobs)) else {
            return false;
        };
        let could_join = |needs: &Needs| {
            let is_alike =
                |lane: &Lane| needs.lane.is_like(lane) && needs.lane.coordinator == lane.coordinator;
            !needs.is_alone && needs.own.is_empty() && taken.lane.as_ref().is_some_and(is_alike)
        };
        let waits_for_it = |needs: &&Needs| needs.keys.iter().any(|&key| self.owner(key) == Some(batch));
        let mut next = self.waiting.values().map(|(needs, _)| needs).filter(waits_for_it);
        // A blocked client comes back only with the next push.
        taken.lane.as_ref().is_some_and(|lane| !lane.is_blocking)
            && (taken.shares_keys || next.clone().next().is_some())
            && next.all(could_join)
    }

    /// Counts a new job that needs a key of this batch. Returns whether it is the last one for which the batch lingers.
    pub(super) fn completes(&mut self, batch: BatchId) -> bool {
        let Some(taken) = self.running.get_mut(&batch).filter(|taken| taken.awaited > 0) else {
            return false;
        };
        taken.awaited -= 1;
        if taken.awaited == 0 {
            self.backoff.note(true);
        }
        taken.awaited == 0
    }

    /// Ends the wait of a batch whose clients have not come back. Returns whether to free its keys.
    pub(super) fn stop_lingering(&mut self) -> bool {
        // That counts twice, because independent requests often come in time by chance.
        self.backoff.note(false);
        self.backoff.note(false);
        !mutant::is(Mutant::BatchLingersForEver)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::needs;
    use super::*;

    /// Job 0 runs on key 7, and job 1 waits for it.
    fn one_behind_the_other(second: Needs) -> (Scheduler<u64>, BatchId) {
        let mut scheduler = Scheduler::default();
        scheduler.enter(0, needs(7), 0);
        let batch = scheduler.start()[0].0;
        scheduler.enter(1, second, 1);
        (scheduler, batch)
    }

    fn started(scheduler: &mut Scheduler<u64>) -> Vec<Vec<u64>> {
        scheduler.start().into_iter().map(|(_, jobs)| jobs).collect()
    }

    #[test]
    fn an_answered_client_joins_the_next_batch_and_other_keys_do_not_wait() {
        let (mut scheduler, batch) = one_behind_the_other(needs(7));
        assert!(scheduler.lingers(batch));
        assert!(scheduler.enter(2, needs(8), 2));
        assert_eq!(started(&mut scheduler), [[2]]);
        assert!(scheduler.enter(3, needs(7), 3));
        assert_eq!(started(&mut scheduler), [[1, 3]]);
    }

    #[test]
    fn a_batch_does_not_linger_unless_the_next_one_could_grow() {
        let (mut watcher, mut alone) = (needs(7), needs(7));
        (watcher.own, alone.is_alone) = (vec![7], true);
        for second in [needs(8), watcher, alone] {
            let (mut scheduler, batch) = one_behind_the_other(second);
            assert!(!scheduler.lingers(batch));
        }
    }

    #[test]
    fn batches_rarely_linger_for_clients_that_do_not_come_back() {
        let (mut scheduler, mut batch) = one_behind_the_other(needs(7));
        let mut waits = 0;
        for order in 2..1000 {
            waits += u32::from(scheduler.lingers(batch));
            assert!(scheduler.release(batch));
            batch = scheduler.start()[0].0;
            scheduler.enter(order, needs(7), order);
        }
        assert!((1..10).contains(&waits), "{waits}");
    }
}
