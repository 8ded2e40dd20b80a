//! Gives the node's archive what it needs besides the log entries, which get there by themselves: the states of the groups here, and where
//! the logs of idle groups end. Also has it measure its space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::LogEnd;
use crate::rpc::router::Router;
use quorate_base::GroupId;
use quorate_host::{Urgency, background, until_beat};
use quorate_raft::Group;
use quorate_storage::archive::{Archive, LogEnds};

const EVERY: Duration = Duration::from_secs(1);
const MEASURE_EVERY: Duration = Duration::from_secs(10);

/// Runs until the node stops.
pub(crate) async fn run(archive: Archive, router: Router, stopping: Arc<AtomicBool>) {
    let runs = || !stopping.load(Ordering::Relaxed);
    let states = async {
        while runs() {
            sleep(until_beat(EVERY)).await;
            write_states(&router).await;
        }
    };
    let ends = async {
        while runs() {
            let next = Instant::now() + EVERY;
            archive.note_ends(ask_for_ends(&archive, &router, next).await);
            sleep_until(next).await;
        }
    };
    let space = async {
        while runs() {
            // Its folder is made with its first file.
            let pause = archive.outlook().map_or(EVERY, |_| MEASURE_EVERY);
            sleep(until_beat(pause)).await;
            let archive = archive.clone();
            // If the archive is unusable, its writer says so.
            if let Err(e) = background("quorate-measure", Urgency::Lower, move || archive.measure()).await {
                tracing::debug!("cannot measure the archive: {e}");
            }
        }
    };
    tokio::join!(states, ends, space);
}

async fn write_states(router: &Router) {
    for group in router.groups() {
        // Each state that is written may keep old values in memory, so only one is at a time.
        if !router.groups().iter().any(Group::writes_snapshot) {
            group.archive_state().await;
        }
    }
}

/// Tells all nodes which groups this one archives (`coverage.rs`). The leaders among them answer where the logs end.
async fn ask_for_ends(archive: &Archive, router: &Router, limit: Instant) -> LogEnds {
    let replicas = router.groups().into_iter();
    let archived = archive.follow(
        &replicas
            .map(|group| (group.id().number(), group.applied()))
            .collect(),
    );
    let request = PeerRequest::Archiving {
        node: router.me(),
        groups: archived.into_iter().filter_map(GroupId::of_number).collect(),
    };
    let nodes = router.linked().into_iter().chain([router.me()]);
    let mut ends: Vec<LogEnd> = Vec::new();
    for (_, reply) in router.ask_nodes(nodes, &request, limit).await {
        if let PeerReply::LogEnds(told) = reply {
            ends.extend(told);
        }
    }
    ends.sort_unstable_by_key(|end| end.group);
    LogEnds {
        time: ends.iter().map(|end| end.time).min().unwrap_or(0),
        indexes: ends.iter().map(|end| (end.group.number(), end.index)).collect(),
    }
}
