//! Metrics of the process and its machine: memory, disk, clock, certificate.

use crate::observe::process;
use crate::shared::Shared;
use quorate_base::prometheus::{Page, Unit, labels};
use quorate_cluster::{LogFigures, Node, NodeStatus, status};

pub(crate) fn write(page: &mut Page, node: &Node, shared: &Shared, status: &NodeStatus) {
    let build = labels(&[("version", status.version)]);
    page.gauges(
        "quorate_build_info",
        "Version of the running binary",
        [(build, 1)],
    );
    let (system, user) = process::cpu();
    page.counter(
        "process_cpu_seconds_total",
        "CPU time of the process",
        system + user,
    );
    page.gauges(
        "quorate_threads_busy_ratio",
        "Share of the last two seconds in which the threads for clients and groups have worked",
        node.busy_percent()
            .map(|percent| (String::new(), f64::from(percent) / 100.0)),
    );
    page.gauge(
        "process_resident_memory_bytes",
        "Resident memory of the process",
        process::memory().resident,
    );
    page.gauge(
        "process_start_time_seconds",
        "When the node started, in Unix time",
        shared.started_at() as f64 / 1000.0,
    );
    page.gauge(
        "quorate_clock_off_seconds",
        "Clock skew against the other nodes (negative if behind), if it is too large for this node to lead",
        node.clock_off().unwrap_or(0) as f64 / 1000.0,
    );
    page.gauge(
        "quorate_clock_off_milliseconds",
        "Same as quorate_clock_off_seconds",
        node.clock_off().unwrap_or(0),
    );
    page.gauge(
        "quorate_log_time_ahead_seconds",
        "How far the time of this node's Raft logs is ahead of the clocks, if that is over 10 s",
        node.log_time_ahead().unwrap_or(0) / 1000,
    );
    let certificate = shared.certificate.get();
    page.gauges(
        "quorate_certificate_expiry_timestamp_seconds",
        "When the node's certificate expires, in Unix time",
        certificate.map(|certificate| (String::new(), certificate.valid_until() / 1000)),
    );
    page.gauge(
        "quorate_unarchived_groups",
        "Groups that no node archives, as far as this node knows; 0 in a cluster without an archive",
        status.unarchived.len(),
    );
    page.gauges(
        "quorate_backup_age_seconds",
        "Age of the cluster's newest complete backup",
        status.backup_age_s.map(|age| (String::new(), age)),
    );
    let log = status::log_figures(node);
    write_memory(page, node, shared, status, log.memory_bytes);
    write_disk(page, status);
    write_sessions(page, node);
    write_log(page, log);
}

fn write_disk(page: &mut Page, status: &NodeStatus) {
    let disk = &status.report.disk;
    page.gauge("quorate_disk_free_bytes", "Bytes free on the disk", disk.free);
    page.gauge(
        "quorate_disk_reserve_bytes",
        "Bytes that must be free on the disk, or writes are refused",
        disk.reserve,
    );
    page.gauge(
        "quorate_disk_refuses_writes",
        "1 if this node refuses writes because its disk is full",
        u8::from(disk.refuses),
    );
}

fn write_sessions(page: &mut Page, node: &Node) {
    let sessions = node.sessions().figures();
    page.gauge(
        "quorate_sessions",
        "Live sessions in the reply tables of this node's replicas",
        sessions.live,
    );
    page.gauge(
        "quorate_sessions_bytes",
        "Memory of clients' live sessions and their recorded replies, a part of that of the keys",
        sessions.bytes,
    );
    page.gauge(
        "quorate_sessions_limit_bytes",
        "Memory of sessions beyond which this node refuses new ones",
        node.sessions().budget(),
    );
}

fn write_memory(page: &mut Page, node: &Node, shared: &Shared, status: &NodeStatus, log: u64) {
    let by = [
        ("keys", status.report.memory.used),
        ("log", log),
        ("replies", shared.outputs.bytes() as u64),
        ("requests", shared.request_bytes() as u64),
    ];
    page.gauges(
        "quorate_memory_used_bytes",
        "Memory by use: keys and values, recent log entries, client output buffers, buffers for large requests",
        by.map(|(by, bytes)| (labels(&[("by", by)]), bytes)),
    );
    page.gauge(
        "quorate_memory_limit_bytes",
        "The setting maxmemory for keys and values; 0 is no limit",
        status.report.memory.limit,
    );
    page.gauge(
        "quorate_memory_evictable_bytes",
        "Memory of keys that may be evicted",
        status.report.memory.evictable,
    );
    page.gauge(
        "quorate_memory_protected_bytes",
        "Memory of keys that may not be evicted",
        status.report.memory.protected,
    );
    page.gauge(
        "quorate_machine_memory_bytes",
        "Memory of the machine, or the container's limit",
        node.memory_limit().unwrap_or(0),
    );
    page.gauge(
        "quorate_memory_full",
        "1 if memory is full, so that writes are refused or evict keys",
        u8::from(status.report.memory.full),
    );
    page.gauge(
        "quorate_memory_refuses_writes",
        "1 if memory is full and no key may be evicted, so that writes are refused",
        u8::from(status.report.memory.refuses),
    );
}

fn write_log(page: &mut Page, log: LogFigures) {
    if let Some(archive) = log.archive {
        page.counter(
            "quorate_archive_written_bytes_total",
            "Log entries written to the node's archive",
            archive.written,
        );
        page.counter(
            "quorate_archive_lost_entries_total",
            "Log entries that were not archived because the archive was too slow or full",
            archive.lost,
        );
        page.gauge(
            "quorate_archive_gaps",
            "Groups for which this archive has a gap that prevents point-in-time restore to the present",
            archive.gaps,
        );
    }
    page.gauge(
        "quorate_disk_stalled_seconds",
        "Age of the oldest unfinished write or fsync of the journal",
        log.stalled.as_secs_f64(),
    );
    page.gauge(
        "quorate_journal_size_bytes",
        "Size of the journal (write-ahead log) segments in use, for all groups",
        log.journal_bytes,
    );
    page.histogram(
        "quorate_journal_write_duration_seconds",
        "Duration of journal writes, excluding fsync",
        Unit::Nanoseconds,
        log.writes,
    );
    page.histogram(
        "quorate_journal_sync_duration_seconds",
        "Duration of fdatasync on the journal, which every write waits for",
        Unit::Nanoseconds,
        log.syncs,
    );
    page.histogram(
        "quorate_log_entry_requests",
        "Requests per log entry proposed by this node (group commit batch size)",
        Unit::Things,
        log.requests,
    );
    page.histogram(
        "quorate_commit_duration_seconds",
        "Commit latency: from proposing a log entry to applying it, once a quorum has it on disk",
        Unit::Nanoseconds,
        log.commits,
    );
    page.counter(
        "quorate_elections_total",
        "Leader or term changes seen by this node's replicas",
        log.elections,
    );
    page.counter(
        "quorate_lease_reads_total",
        "Reads of a shard that this node answered under a lease, without waiting",
        log.lease_reads,
    );
    page.counter(
        "quorate_lease_waits_total",
        "Times that a commit waited for the end of an unresponsive follower's read lease",
        log.lease_waits,
    );
}
