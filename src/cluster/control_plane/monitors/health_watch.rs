//! Examines this node ten times a second (`health/`), and logs when a node or a link falls sick or recovers. Never waits for the disk.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::members;
use crate::health::{Cause, Delay, Health, Pauses, Sick, Surroundings};
use crate::rpc::router::Router;
use quorate_base::NodeId;
use quorate_raft::{Group, Links};
use quorate_storage::Journal;

const EVERY: Duration = Duration::from_millis(100);
/// A write or sync that takes this long is measured while it runs, since it may never end.
const STALLED: Duration = Duration::from_secs(1);
/// The lag is an average over about so many examinations.
const LAGS: u32 = 16;

pub(crate) struct HealthWatch {
    pub boot: u32,
    pub health: Health,
    pub links: Links,
    pub router: Router,
    pub journal: Journal,
}

impl HealthWatch {
    /// Examines once before it returns, so that no peer gets empty vitals.
    pub(crate) fn start(self) {
        let (pauses, mut lag, mut logged) = (Pauses::start(), Duration::ZERO, Vec::new());
        self.examine(&pauses, lag);
        quorate_host::spawn(async move {
            loop {
                let due = Instant::now() + EVERY;
                sleep(EVERY).await;
                lag = (lag * (LAGS - 1) + due.elapsed()) / LAGS;
                self.examine(&pauses, lag);
                self.log(&mut logged);
            }
        });
    }

    fn examine(&self, pauses: &Pauses, lag: Duration) {
        let figures = self.journal.figures();
        let (ended, stalled) = (figures.watched_sync.take(), figures.stalled_for());
        if !ended.is_zero() || stalled >= STALLED {
            self.health.delays.note(Delay::Sync, ended.max(stalled));
        }
        let (linked, map) = (self.links.connected(), self.router.map().get());
        let mut unreached = self.health.unreached(&linked);
        unreached.retain(|node, _| map.nodes.contains_key(node));
        self.health.examine(Surroundings {
            boot: self.boot,
            members: map.nodes.len(),
            linked,
            detours: self.links.detours(),
            stalled,
            writes_snapshot: self.router.groups().iter().any(Group::writes_snapshot),
            paused_percent: pauses.percent(),
            lag,
            is_dispensable: self.is_dispensable(unreached.keys()),
            unreached,
        });
        let sickness = self.health.sickness(self.router.me());
        self.router.bypass_replicas(
            sickness.is_some_and(|it| matches!(it.cause, Cause::DiskStalled { .. }) && !it.is_recovering),
        );
    }

    /// Whether each group of this node has a healthy quorum without it.
    fn is_dispensable<'a>(&self, unreached: impl Iterator<Item = &'a NodeId>) -> bool {
        let (usable, map, me) = (
            members::usable(&self.router, &self.health),
            self.router.map().get(),
            self.router.me(),
        );
        let mut healthy: Vec<NodeId> = unreached.copied().collect();
        healthy.extend(
            map.nodes
                .keys()
                .filter(|&&node| node != me && usable.counts(node)),
        );
        let goes_on = |voters: &Vec<NodeId>| {
            !voters.contains(&me)
                || 2 * voters.iter().filter(|node| healthy.contains(node)).count() > voters.len()
        };
        !healthy.is_empty() && map.groups.values().all(goes_on)
    }

    fn log(&self, logged: &mut Vec<Sick>) {
        let linked = self.links.connected();
        let all = self.health.sick(&linked);
        let is_in = |some: &[Sick], one: &Sick| some.iter().any(|other| other.subject() == one.subject());
        for new in all.iter().filter(|one| !is_in(logged, one)) {
            tracing::warn!("{new}. {}", new.advice());
        }
        let is_there = |node: NodeId| node == self.router.me() || linked.contains(&node);
        // A node that is gone hasn't recovered.
        for over in logged.iter().filter(|one| !is_in(&all, one)) {
            match over.subject() {
                (node, None) if is_there(node) => tracing::info!("node {node} is no longer sick"),
                (one, Some(other)) if is_there(one) && is_there(other) => {
                    tracing::info!("the link between node {one} and node {other} is no longer relayed");
                }
                _ => {}
            }
        }
        *logged = all;
    }
}
