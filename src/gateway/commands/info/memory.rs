//! `INFO memory`. `docs/memory.md` explains the fields.

use super::{Line, Source, line};
use crate::observe::process::{self, Explained, human};
use quorate_cluster::{Node, status};

/// The memory of keys is this node's. The other values are for the process, which has several nodes in `quorate dev`.
pub(crate) fn memory(source: &Source<'_>) -> Vec<Line> {
    let memory = process::memory();
    let (used, settings) = (source.node.memory_used(), source.node.settings());
    let (resident, peak) = (memory.resident, source.node.memory_peak());
    let explained = Explained::new(memory, used, Node::count_in_process());
    let of = |part: u64, whole: u64| part as f64 * 100.0 / (whole.max(1) as f64);
    let evictable = source.node.memory_evictable().min(used);
    let limit = settings.maxmemory();
    // The container's limit, if that is lower than the machine's memory.
    let total = source.node.memory_limit().unwrap_or(memory.machine);
    let mut lines = vec![
        line("used_memory", used),
        line("used_memory_human", human(used)),
        line("used_memory_rss", resident),
        line("used_memory_rss_human", human(resident)),
        line("used_memory_peak", peak),
        line("used_memory_peak_human", human(peak)),
        line("used_memory_peak_perc", format!("{:.2}%", of(used, peak))),
        line("used_memory_overhead", resident.saturating_sub(used)),
        line("used_memory_startup", explained.start),
        line("used_memory_dataset", used),
        line("used_memory_dataset_perc", format!("{:.2}%", of(used, resident))),
        line("used_memory_evictable", evictable),
        line("used_memory_protected", used - evictable),
        line("used_memory_sessions", source.node.sessions().figures().bytes),
        line("total_system_memory", total),
        line("total_system_memory_human", human(total)),
        line("maxmemory", limit),
        line("maxmemory_human", human(limit)),
        line("maxmemory_policy", settings.eviction().policy_of(source.database)),
    ];
    lines.extend(fragmentation(&explained));
    lines.extend(buffers(source));
    lines.extend([
        line("mem_allocator", "mimalloc"),
        line("active_defrag_running", 0),
        line("lazyfree_pending_objects", 0),
    ]);
    lines
}

/// Memory besides keys, and the libraries of functions. Redis's replicas get their data from a backlog, so it stands for the log.
fn buffers(source: &Source<'_>) -> [Line; 8] {
    let libraries = source.node.scripts().libraries();
    let functions: usize = libraries.iter().map(|library| library.functions.len()).sum();
    let replies = source.shared.outputs.bytes();
    [
        line("number_of_functions", functions),
        line("number_of_libraries", libraries.iter().count()),
        line("mem_not_counted_for_evict", 0),
        line(
            "mem_replication_backlog",
            status::log_figures(source.node).memory_bytes,
        ),
        line("mem_clients_slaves", 0),
        line("mem_clients_normal", replies + source.shared.request_bytes()),
        line("mem_cluster_links", 0),
        line("mem_aof_buffer", 0),
    ]
}

/// As Redis with an allocator that tells nothing: all resident memory counts as the allocator's.
fn fragmentation(explained: &Explained) -> [Line; 11] {
    let (ratio, rest) = (format!("{:.2}", explained.ratio()), explained.rest());
    [
        line("allocator_allocated", explained.bytes),
        line("allocator_active", explained.resident),
        line("allocator_resident", explained.resident),
        line("allocator_frag_ratio", &ratio),
        line("allocator_frag_bytes", rest),
        line("allocator_rss_ratio", "1.00"),
        line("allocator_rss_bytes", 0),
        line("rss_overhead_ratio", "1.00"),
        line("rss_overhead_bytes", 0),
        line("mem_fragmentation_ratio", &ratio),
        line("mem_fragmentation_bytes", rest),
    ]
}
