//! Carries out the moves of the groups that are led here, and reports them to the cluster map. Any later leader goes on where this one has
//! stopped, because each step looks at what the group's log has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::control_plane::monitors::leader_watch::LeaderWatch;
use crate::rpc::agreed::HOME;
use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::map::{ClusterMap, MapChange};
use quorate_machine::{Body, Machine, Request, Rules};
use quorate_raft::{Changing, Group};
use quorate_ring::planner::voters_after;

const EVERY: Duration = Duration::from_millis(100);
/// Time to report a move. It is reported again until the map has it.
const REPORT: Duration = Duration::from_secs(2);

/// How far the groups led here are, in words. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<BTreeMap<GroupId, String>>>);

impl Progress {
    /// Empty: there is nothing to tell.
    #[must_use]
    pub(crate) fn of(&self, group: GroupId) -> String {
        self.0.lock().get(&group).cloned().unwrap_or_default()
    }

    /// Tells how far a group is. `None`: there is nothing to tell.
    pub(crate) fn note(&self, group: GroupId, text: Option<String>) {
        let mut all = self.0.lock();
        match text {
            Some(text) => drop(all.insert(group, text)),
            None => drop(all.remove(&group)),
        }
    }
}

pub(crate) struct Moving {
    pub router: Router,
    pub leader_watch: LeaderWatch,
    pub heartbeat: Duration,
    pub progress: Progress,
    pub stopping: Arc<AtomicBool>,
}

/// Steps of groups that are under way. Each group has one at a time, and none waits for those of others: a group that has lost its quorum
/// may take seconds.
struct Steps<F> {
    groups: BTreeSet<GroupId>,
    running: FuturesUnordered<F>,
}

impl<F: Future<Output = GroupId>> Steps<F> {
    fn new() -> Steps<F> {
        Steps {
            groups: BTreeSet::new(),
            running: FuturesUnordered::new(),
        }
    }

    /// Begins a group's next step, unless one is under way. `step` returns the group when it is over.
    fn begin(&mut self, group: GroupId, step: impl FnOnce() -> F) {
        if self.groups.insert(group) {
            self.running.push(step());
        }
    }

    /// Goes on with all steps for so long.
    async fn run_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        loop {
            tokio::select! {
                biased;
                Some(group) = self.running.next() => {
                    self.groups.remove(&group);
                }
                () = tokio::time::sleep_until(end) => return,
            }
        }
    }
}

impl Moving {
    fn successors(&self, group: &Group) -> BTreeSet<NodeId> {
        self.leader_watch.successors(group, &self.router, self.heartbeat)
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let (me, mut steps) = (Arc::new(self), Steps::new());
        while !me.stopping.load(Ordering::Relaxed) {
            let map = me.router.map().get();
            if map.epoch > 0 {
                for group in me.router.groups() {
                    steps.begin(group.id(), || Arc::clone(&me).step(group, Arc::clone(&map)));
                }
            }
            steps.run_for(until_beat(EVERY)).await;
        }
    }

    async fn step(self: Arc<Self>, group: Group, map: Arc<ClusterMap>) -> GroupId {
        self.look(&group, &map).await;
        group.id()
    }

    /// Takes the next step for a group, if there is one.
    async fn look(&self, group: &Group, map: &ClusterMap) {
        let id = group.id();
        let Some(voters) = map.groups.get(&id).filter(|_| group.is_leader()) else {
            return self.progress.note(id, None);
        };
        if self.router.map().is_old() {
            // The move may be over. Only what the group's log has begun is finished.
            let finished = group.change_members(None, None, &self.successors(group)).await;
            return self
                .progress
                .note(id, finished.err().map(|e| format!("waits: {e}")));
        }
        if map.fresh.contains(&id) {
            // Slots can move to it when it follows the rules, and then its members can change.
            if group.peek(Machine::rules) >= Rules::from(map.version) {
                self.report(MapChange::Formed(id)).await;
            }
            return;
        }
        let step = map.moves.get(&id);
        let (to, from) = match step {
            Some(step) => (step.to, step.from),
            // A move that was called off may have left a learner.
            None => (None, group.learners().first().copied()),
        };
        let is_as_told = group.members() == voters.iter().copied().collect();
        if step.is_none() && from.is_none() && is_as_told {
            return self.progress.note(id, None);
        }
        // A node that is being refilled confirms no leader, and needs a confirmed one to finish. As one of two voters it never would.
        if let Some(to) =
            to.filter(|to| group.learners().contains(to) && !self.router.electable().contains(to))
        {
            return self
                .progress
                .note(id, Some(format!("waits: node {to} is away or being refilled")));
        }
        match group.change_members(to, from, &self.successors(group)).await {
            Ok(Changing::Done(now)) => {
                let mut order = step.map_or_else(|| voters.clone(), |step| voters_after(voters, step));
                keep_to(&mut order, &now);
                if step.is_some() || order != *voters {
                    self.report(MapChange::Moved(id, order, step.copied())).await;
                }
            }
            Ok(changing) => self.progress.note(id, Some(changing.to_string())),
            Err(e) => self.progress.note(id, Some(format!("waits: {e}"))),
        }
    }

    async fn report(&self, change: MapChange) {
        let request = PeerRequest::Propose(Request::anonymous(Body::Map(Box::new(change))));
        if let Err(e) = self.router.ask(HOME, &request, Instant::now() + REPORT).await {
            tracing::debug!("a move is not reported to the cluster map yet: {e}");
        }
    }
}

/// Removes all nodes from `order` that aren't in `voters`, and adds those that are missing.
fn keep_to(order: &mut Vec<NodeId>, voters: &BTreeSet<NodeId>) {
    order.retain(|node| voters.contains(node));
    let missing: Vec<NodeId> = voters
        .iter()
        .copied()
        .filter(|node| !order.contains(node))
        .collect();
    order.extend(missing);
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::future::BoxFuture;

    use super::*;

    #[tokio::test]
    async fn a_group_that_hangs_does_not_hold_up_the_others() {
        let (slow, quick) = (GroupId::Shard(0), GroupId::Shard(1));
        let mut steps: Steps<BoxFuture<'_, GroupId>> = Steps::new();
        let mut begun = Vec::new();
        for _ in 0..3 {
            steps.begin(slow, || {
                begun.push(slow);
                Box::pin(pending())
            });
            steps.begin(quick, || {
                begun.push(quick);
                Box::pin(ready(quick))
            });
            steps.run_for(Duration::ZERO).await;
        }
        assert_eq!(begun, [slow, quick, quick, quick]);
    }

    #[test]
    fn the_reported_voters_are_those_of_the_log_in_the_maps_order() {
        let mut order = vec![3, 1, 2];
        keep_to(&mut order, &[1, 3, 4].into());
        assert_eq!(order, [3, 1, 4]);
    }
}
