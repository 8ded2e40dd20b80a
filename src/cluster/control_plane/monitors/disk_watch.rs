//! Measures the free space of this node's disk, sends it to the other nodes, and logs when writes are refused and
//! accepted again. `raft/disk_space.rs` decides which writes are refused.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::rpc::messages::PeerRequest;
use crate::rpc::router::Router;
use quorate_host::{blocking, until_beat};
use quorate_raft::{DiskLevel, Group, Groups};
use quorate_storage::Journal;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often the other nodes get a report while space is short. They get one at once when refusals start or end.
const TELL_EVERY: Duration = Duration::from_millis(500);
const MIB: u64 = 1 << 20;

pub(crate) struct DiskWatch {
    pub groups: Arc<Groups>,
    pub router: Router,
    pub journal: Journal,
}

impl DiskWatch {
    /// Runs until the runtime ends.
    pub(crate) async fn run(self) {
        let mut tick = tokio::time::interval(LOOK_EVERY);
        let (mut before, mut reply) = (DiskLevel::default(), Instant::now());
        let (mut unreadable, mut kept) = (false, false);
        loop {
            tick.tick().await;
            tick.reset_after(until_beat(LOOK_EVERY));
            let journal = self.journal.clone();
            let space = match blocking(move || journal.space()).await {
                Ok(space) => space,
                Err(e) => {
                    if !unreadable {
                        tracing::warn!("cannot read the disk's free space: {e}");
                    }
                    unreadable = true;
                    continue;
                }
            };
            let away = self.router.missing().iter().map(|missing| missing.node).collect();
            self.groups.room().set_away(away);
            let snapshot = snapshots_need(&self.groups.all());
            let ready = self.journal.ready_bytes();
            let level = self.groups.room().look(self.router.me(), space, snapshot, ready);
            let changed = level.refuses != before.refuses;
            if changed {
                say(level);
            }
            before = level;
            if !kept && !level.refuses {
                kept = true;
                let journal = self.journal.clone();
                if let Err(e) = blocking(move || journal.keep_start_reserve()).await {
                    tracing::warn!("cannot reserve disk space for the next start: {e}");
                }
            }
            if changed || !level.is_ample() && reply.elapsed() >= TELL_EVERY {
                reply = Instant::now();
                self.tell(level);
            }
        }
    }

    fn tell(&self, level: DiskLevel) {
        for node in self.router.linked() {
            let (router, me) = (self.router.clone(), self.router.me());
            quorate_host::spawn(async move {
                let request = PeerRequest::Disk { node: me, level };
                let until = Instant::now() + TELL_EVERY;
                router.ask_node(node, &request, until).await
            });
        }
    }
}

/// The space for a snapshot of each group, one after another. Groups share the journal's segments, so none may be free before the last one.
fn snapshots_need(groups: &[Group]) -> u64 {
    let replaced = |group: &Group| group.snapshot_needs().saturating_sub(group.snapshot_growth());
    groups.iter().map(Group::snapshot_growth).sum::<u64>() + groups.iter().map(replaced).max().unwrap_or(0)
}

fn say(level: DiskLevel) {
    let (free, reserve) = (level.free / MIB, level.reserve.div_ceil(MIB));
    if level.refuses {
        tracing::warn!(
            "writes are refused: the disk has {free} MiB free, of which {reserve} MiB are reserved for snapshots and the log. Reads still \
             work; writes resume when space is freed"
        );
    } else {
        tracing::info!("writes are accepted again: the disk has {free} MiB free");
    }
}
