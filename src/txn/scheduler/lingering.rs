//! Lets a small batch on busy keys keep them for a moment after its end, so that the clients which it has answered join the next one.
//!
//! ```text
//!  without: the clients split into two halves, which are in alternate batches
//!  with:    all are in each batch, which needs the same log entries as one of the halves
//! ```
//!
//! Jobs on other keys aren't delayed, nor is a single client. If the jobs don't come back in time, more and more batches don't linger.
//! In a congested cluster, a cross-shard batch on any keys keeps its room in the lane likewise.

use super::{BatchId, Lane, Needs, Scheduler, Shards};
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

    /// Notes that a batch has ended, and whether it has mostly waited for processors. Returns whether it keeps its room in its lane until
    /// its clients are back. In that case, put off [`Scheduler::release`] for a while, and call [`Scheduler::start`].
    ///
    /// Two-phase commit has fixed costs at each shard. With many gateways these are most of the shards' work, so a congested cluster does
    /// more with half as many batches.
    pub fn gathers(&mut self, batch: BatchId, is_congested: impl FnOnce() -> bool) -> bool {
        let is_planned =
            |lane: &Lane| lane.shards == Shards::Several && !lane.is_computed && !lane.is_blocking;
        let Some(taken) = self
            .running
            .get_mut(&batch)
            .filter(|taken| taken.lane.as_ref().is_some_and(is_planned))
        else {
            return false;
        };
        self.is_congested = is_congested() && taken.jobs + self.waiting.len() > 2;
        if self.is_congested {
            taken.gathered = taken.jobs - taken.jobs / 4;
            for key in std::mem::take(&mut taken.keys) {
                self.owners.remove(&key);
            }
            self.has_news = true;
        }
        self.is_congested
    }

    /// Counts a new job. Returns the batch for which it is the last one to be gathered.
    pub(super) fn completes_lane(&mut self, lane: &Lane) -> Option<BatchId> {
        let mut running = self.running.iter_mut().take_while(|_| self.is_congested);
        let (&batch, taken) =
            running.find(|(_, taken)| taken.gathered > 0 && taken.lane.as_ref() == Some(lane))?;
        taken.gathered -= 1;
        (taken.gathered == 0).then_some(batch)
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
    fn the_halves_of_a_congested_lane_become_one_batch() {
        let planned = |key| {
            let mut needs = needs(key);
            needs.lane.is_computed = false;
            needs
        };
        let mut scheduler = Scheduler::new(1);
        let halves = [0..4, 4..8].map(|jobs| {
            for job in jobs {
                scheduler.enter(job, planned(job), job);
            }
            scheduler.start()[0].0
        });
        assert!(!scheduler.gathers(halves[0], || false));
        for (half, mut jobs) in halves.into_iter().zip([8..11, 11..14]) {
            assert!(scheduler.gathers(half, || true));
            assert!(started(&mut scheduler).is_empty());
            assert!(jobs.any(|job| scheduler.enter(job, planned(job % 8), job)));
        }
        assert_eq!(started(&mut scheduler), [(8..14).collect::<Vec<_>>()]);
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
