//! A node's periodic work: logs expiries, writes snapshots, purges logs, moves leaders and notices failed replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::snapshot_delay::{Filling, Sizes};
use crate::control_plane::cluster_version::rules::Raising;
use crate::control_plane::monitors::leader_watch::LeaderWatch;
use crate::control_plane::placement::leaders::steering::{Course, Steering};
use crate::data_plane::blocking::blocked_clients::BlockedClients;
use crate::data_plane::memory::Memory;
use crate::data_plane::remote::pins::Pins;
use crate::data_plane::tracking::Sources;
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::{Body, Machine, Request};
use quorate_raft::{Group, Groups};

const TICK: Duration = Duration::from_millis(100);
/// The log that is kept behind a snapshot is the size of log that makes a snapshot due, divided by this.
const KEPT_SHARE: u64 = 4;
/// Pause after an entry that removes expired keys, as a multiple of the time that the entry took.
const SWEEP_REST: u32 = 2;
/// How often to delete snapshots that are not needed any more, including those whose deletion has failed before.
const TIDY_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct Housekeeping {
    pub groups: Arc<Groups>,
    pub blocked_clients: BlockedClients,
    pub sources: Sources,
    pub pins: Pins,
    pub memory: Memory,
    pub settings: Settings,
    pub leader_watch: LeaderWatch,
    pub router: Router,
    pub snapshot_log_bytes: u64,
    pub steering: Steering,
    /// Groups whose expired keys are being removed.
    pub sweeping: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Set when the node shuts down. Then stopped replicas are no failure.
    pub stopping: Arc<AtomicBool>,
    /// Set when a replica has failed. Then the node has to end.
    pub fatal: watch::Sender<Option<String>>,
}

impl Housekeeping {
    /// Runs until the runtime ends.
    pub(crate) async fn run(self) {
        let mut tick = tokio::time::interval(TICK);
        let (mut tidied, mut course) = (Instant::now(), Course::new());
        let mut raising = Raising::new(self.leader_watch.agreed().clone());
        let mut cut: BTreeMap<GroupId, Instant> = BTreeMap::new();
        let mut filling = Filling::default();
        loop {
            tick.tick().await;
            tick.reset_after(until_beat(TICK));
            let groups = self.groups.all();
            self.cut_snapshot(&groups, &mut cut, &mut filling);
            self.tidy_snapshots(&mut tidied);
            let linked = self.router.linked();
            let here = |node| node == self.router.me() || linked.contains(&node);
            self.blocked_clients.tidy(&self.groups, here);
            self.sources.tidy(&self.router);
            self.pins.tidy(here);
            self.memory.tend(&groups, &linked, self.router.me(), &self.router);
            for group in &groups {
                group.end_turns(|holder| !here(holder.node));
                // This sends the heartbeats of sleeping leaders.
                group.tick().await;
                self.let_time_pass(group);
                let kept = self.kept(group, &linked);
                // If the disk is nearly full, no log is kept for followers.
                let full = self.groups.room().own().refuses;
                let followers = if full { &[] } else { linked.as_slice() };
                group.purge_behind_snapshot(kept, followers).await;
                raising.look(group);
            }
            // A replica that moved away meanwhile was stopped, and has not failed.
            let failed = |group: &Group| group.failure().filter(|_| self.groups.has(group));
            let failure = groups.iter().find_map(failed);
            // Checked after the failures, because a replica that was shut down meanwhile has not failed.
            if self.stopping.load(Ordering::SeqCst) {
                return;
            }
            if let Some(why) = failure {
                tracing::error!("a replica has stopped: {why}");
                self.fatal.send_replace(Some(why));
                return;
            }
            self.steering.look(&self.groups, &mut course).await;
        }
    }

    /// Bytes of log to keep behind a group's snapshot, so that a follower that is slightly behind doesn't need the
    /// snapshot. No follower is behind while the group sleeps and all its nodes are linked.
    fn kept(&self, group: &Group, linked: &[NodeId]) -> usize {
        let here = |node: &NodeId| *node == self.router.me() || linked.contains(node);
        let replicas = self.router.map().replicas(group.id());
        if self.groups.room().own().refuses {
            return 0;
        }
        if group.is_asleep() && replicas.iter().all(here) {
            return 0;
        }
        let log_bytes = self.groups.room().log_bytes(self.snapshot_log_bytes);
        usize::try_from(log_bytes / KEPT_SHARE).unwrap_or(usize::MAX)
    }

    /// At the leader: logs entries that remove expired keys and refuse requests whose deadline has passed. Many keys
    /// take several entries, with pauses in which other requests run.
    fn let_time_pass(&self, group: &Group) {
        let active = self.settings.active_expire();
        if !is_due(group, active) || !self.sweeping.lock().insert(group.id()) {
            return;
        }
        let (group, sweeping) = (group.clone(), Arc::clone(&self.sweeping));
        let settings = self.settings.clone();
        quorate_host::spawn(async move {
            while is_due(&group, settings.active_expire()) {
                let begun = Instant::now();
                if let Err(e) = group.propose(Request::anonymous(Body::Sweep)).await {
                    tracing::debug!(group = %group.id(), "expiry not logged yet: {e}");
                    break;
                }
                tokio::time::sleep(begun.elapsed() * SWEEP_REST).await;
            }
            sweeping.lock().remove(&group.id());
        });
    }

    /// Starts the snapshot that is most overdue, unless one is being written. Groups with equal load would otherwise
    /// all write theirs at the same time.
    fn cut_snapshot(&self, groups: &[Group], cut: &mut BTreeMap<GroupId, Instant>, filling: &mut Filling) {
        let room = self.groups.room();
        let log_bytes = room.log_bytes(self.snapshot_log_bytes);
        if filling.delays_snapshots(Instant::now(), Sizes::of(groups), room.own(), log_bytes) {
            return;
        }
        let recent = |id| cut.get(&id).is_some_and(|at| at.elapsed() < TICK * 5);
        let due = |group: &Group| {
            let since = group.snapshot_is_due(self.snapshot_log_bytes);
            since.filter(|_| !recent(group.id()))
        };
        let looked = groups.iter().map(|group| (group.writes_snapshot(), due(group)));
        if let Some(group) = most_due(looked).and_then(|at| groups.get(at)) {
            cut.insert(group.id(), Instant::now());
            // The snapshot is written by a task, which also logs errors.
            drop(group.cut_snapshot());
        }
    }

    fn tidy_snapshots(&self, tidied: &mut Instant) {
        if tidied.elapsed() >= TIDY_EVERY {
            *tidied = Instant::now();
            let groups = Arc::clone(&self.groups);
            quorate_host::spawn(async move { groups.tidy_snapshots().await });
        }
    }
}

/// Whether this node leads the group and should log expired keys, idle sessions or overdue requests. `active`: expired keys are
/// removed even if nobody reads them.
fn is_due(group: &Group, active: bool) -> bool {
    let now = group.now();
    let due = |machine: &Machine| {
        if machine.has_idle_sessions(now) {
            return Some(true);
        }
        let shard = machine.as_shard()?;
        let locks = shard.locks();
        let keys = || {
            shard
                .keyspace()
                .expiring(now)
                .chain(shard.keyspace().expiring_fields(now))
        };
        let free = active
            && shard.keyspace().has_expired(now)
            && keys().take(64).any(|(_, key)| locks.owner(&key).is_none());
        Some(free || shard.has_overdue(now))
    };
    group.is_leader() && group.peek(due) == Some(true)
}

/// The index of the replica that writes the next snapshot. `replicas` tells for each one whether it is writing a
/// snapshot, and how many bytes of log make one due, if it is. `None` while any snapshot is being written.
fn most_due(replicas: impl Iterator<Item = (bool, Option<u64>)>) -> Option<usize> {
    let mut most: Option<(u64, usize)> = None;
    for (at, (writes, due)) in replicas.enumerate() {
        if writes {
            return None;
        }
        most = most.max(due.map(|since| (since, at)));
    }
    most.map(|(_, at)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_snapshot_is_written_at_a_time_and_the_most_overdue_first() {
        let pick = |replicas: &[(bool, Option<u64>)]| most_due(replicas.iter().copied());
        assert_eq!(pick(&[]), None);
        assert_eq!(pick(&[(false, None), (false, None)]), None);
        assert_eq!(
            pick(&[(false, Some(1)), (false, Some(9)), (false, None)]),
            Some(1)
        );
        assert_eq!(pick(&[(false, Some(1)), (false, Some(9)), (true, None)]), None);
    }
}
