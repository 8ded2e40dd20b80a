//! Makes this node's [`Report`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::health::{ArchiveStatus, DiskStatus, MemoryStatus, Overload, Report};
use crate::node::Node;
use quorate_base::{Mutant, mutant};
use quorate_host::until_beat;
use quorate_storage::archive::Outlook;

/// As often as peers ask for it.
const EVERY: Duration = Duration::from_millis(500);

/// Keeps the report fresh until the runtime ends.
pub(crate) async fn keep_fresh(node: Node) {
    loop {
        node.node_state().lagging.look(&node.local_groups());
        renew(&node);
        tokio::time::sleep(until_beat(EVERY)).await;
    }
}

/// Makes a report, which peers get from now on.
pub(super) fn renew(node: &Node) -> Arc<Report> {
    let (state, linked, disk) = (node.node_state(), node.connected(), node.disk_level());
    let is_new = state.is_new.load(Ordering::Relaxed) && !mutant::is(Mutant::NewNodeReadyAtOnce);
    let stands_in =
        || missing_replica(node).unwrap_or_else(|| "the node has only just got its replicas".into());
    let report = Arc::new(Report {
        uptime_s: state.started.elapsed().as_secs(),
        met: state.health.met(),
        round_trip_us: state.health.round_trips_us(),
        refilling: node.is_refilling(),
        catching_up: !state.has_caught_up.load(Ordering::Relaxed),
        stopping: state.is_stopping.load(Ordering::Relaxed),
        lagging: state.lagging.voters(&node.local_groups(), &node.known_map()),
        stands_in: is_new.then(stands_in),
        memory: memory_status(node),
        disk: DiskStatus {
            free: disk.free,
            reserve: disk.reserve,
            refuses: disk.refuses,
        },
        clock_off_s: node.clock_off().map(|ms| ms / 1000),
        log_time_ahead_s: node.log_time_ahead().map(|ms| ms / 1000),
        certificate_expires_s: state.certificate_expires_s(),
        expiring_certificate: state.certificate.get().and_then(|all| all.expiring_issuer()),
        ignored_passwords: node.users().ignored_passwords(),
        halted: own_absences(node, true),
        replaying: own_absences(node, false),
        slow: state.health.delays.slowness(&linked),
        unread_replies: state.unread_replies.load(Ordering::Relaxed),
        overload: state.overload.lock().clone(),
        start_obstacles: state.obstacles.all(),
        archive: archive_status(node),
        connected: Some(linked),
    });
    state.health.set_report(Arc::clone(&report));
    report
}

/// Called when the node has had, since its start, all that its groups had committed.
pub fn note_caught_up(node: &Node) {
    node.node_state().has_caught_up.store(true, Ordering::Relaxed);
    renew(node);
}

/// Called when the node begins a graceful stop, during which it still answers its peers for seconds.
pub fn note_stopping(node: &Node) {
    node.node_state().is_stopping.store(true, Ordering::Relaxed);
    renew(node);
}

/// Tells how many bytes of replies wait for the node's clients, and whether these ask for too much.
pub fn note_clients(node: &Node, unread_replies: usize, overload: Option<Overload>) {
    let state = node.node_state();
    state
        .unread_replies
        .store(unread_replies as u64, Ordering::Relaxed);
    *state.overload.lock() = overload;
}

fn archive_status(node: &Node) -> Option<ArchiveStatus> {
    let groups = node.local_groups();
    let archive = groups.first()?.archive()?;
    let failure = archive.failure();
    let outlook = archive
        .outlook()
        .or(failure.as_ref().map(|_| Outlook::default()))?;
    Some(ArchiveStatus {
        free: outlook.free,
        growth_per_day: outlook.growth_per_day,
        growth_left: outlook.growth_left,
        failure,
    })
}

fn own_absences(node: &Node, halted: bool) -> Vec<String> {
    let all = node.router().absences().into_iter();
    let own = all.filter(|one| one.node == node.id() && one.halt.is_some() == halted);
    own.map(|one| one.to_string()).collect()
}

fn memory_status(node: &Node) -> MemoryStatus {
    let (evicted, expired) = node.gone();
    let (used, limit, memory) = (
        node.memory_used(),
        node.settings().maxmemory(),
        &node.node_state().memory,
    );
    let evictable = node.memory_evictable().min(used);
    // Without any command to judge, the machine's memory alone decides.
    let full = limit > 0 && used >= limit || memory.refuses(&[]);
    MemoryStatus {
        used,
        evictable,
        protected: used - evictable,
        limit,
        machine_limit: memory.machine_bound(),
        policy: node.settings().maxmemory_policy().name().into(),
        full,
        refuses: full && evictable == 0,
        evicted,
        expired,
    }
}

/// A replica that some group lacks, or has on a node that isn't there.
pub(crate) fn missing_replica(node: &Node) -> Option<String> {
    let (map, linked) = (node.known_map(), node.connected());
    if node.node_state().grows_replicas && map.has_unused_second() {
        return Some("the node has yet to get its replicas".into());
    }
    let wanted = usize::from(map.wanted_replicas());
    map.groups.iter().find_map(|(&group, voters)| {
        let mut replicas = map.replicas(group).into_iter();
        if let Some(away) = replicas.find(|id| *id != node.id() && !linked.contains(id)) {
            return Some(format!(
                "this node is new, and node {away} is away with a replica of {group}. Start it, or run `quorate nodes remove {away}`"
            ));
        }
        let has = voters.len();
        (has < wanted).then(|| format!("this node is new, and {group} has {has} of {wanted} replicas: see `quorate plan`"))
    })
}
