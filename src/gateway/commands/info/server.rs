//! The sections of `INFO` about the node, its clients and the cluster.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Line, Source, line};
use crate::commands::sentinel::masters::Endpoint;
use crate::connections::limits::clients_max;
use crate::observe::process;
use quorate_base::REDIS_VERSION;
use quorate_cluster::{Kind, Setting, Size, status};

pub(crate) fn server(source: &Source<'_>) -> Vec<Line> {
    let (node, counts) = (source.node, source.shared.counts());
    let section = node.config().node(node.id());
    let (mode, port) = match (source.topology, source.proxy) {
        (Some(topology), _) => ("cluster", topology.node(node.id()).map(|me| me.port)),
        (None, Some(proxy)) => ("standalone", Endpoint::at(proxy).port.parse().ok()),
        (None, None) => ("standalone", section.ok().map(|section| section.client.port())),
    };
    let run = xxh3_64_with_seed(&source.shared.started_at().to_le_bytes(), node.id()) >> 32;
    let program = std::env::current_exe().unwrap_or_default();
    vec![
        line("redis_version", REDIS_VERSION),
        line("redis_git_sha1", "00000000"),
        line("redis_git_dirty", 0),
        line("redis_mode", mode),
        line("os", std::env::consts::OS),
        line("arch_bits", usize::BITS),
        line("quorate_version", env!("CARGO_PKG_VERSION")),
        line("process_id", std::process::id()),
        // When it changes, StackExchange.Redis loads its scripts again. Tools expect 40 hexadecimal digits.
        line("run_id", format!("{:032x}{run:08x}", node.cluster_id())),
        line("tcp_port", port.unwrap_or(0)),
        line("server_time_usec", node.now() * 1000),
        line("uptime_in_seconds", counts.uptime_s),
        line("uptime_in_days", counts.uptime_s / 86_400),
        line("hz", 10),
        line("configured_hz", node.settings().get(Setting::Hz)),
        line("executable", program.display()),
        line("config_file", ""),
        line("io_threads_active", 0),
        line(
            "availability_zone",
            node.zone().unwrap_or_default().replace(['\r', '\n'], " "),
        ),
    ]
}

pub(crate) fn clients(source: &Source<'_>) -> Vec<Line> {
    let counts = source.shared.counts();
    vec![
        line("connected_clients", counts.connections),
        line("maxclients", clients_max(source.node)),
        line("blocked_clients", counts.waiting + source.shared.pause.held()),
        line("tracking_clients", source.node.tracking().counts().0),
        line("clients_in_timeout_table", 0),
    ]
}

pub(crate) fn persistence(source: &Source<'_>) -> Vec<Line> {
    let (node, saved) = (source.node, status::saved(source.node));
    let save = source.shared.save_asked_for();
    let disk = node.disk_level();
    let refuses = disk.refuses || status::has_stalled_disk(node) || !status::readiness(node).can_serve;
    let last = saved.last.unwrap_or_else(|| source.shared.started_at());
    vec![
        line("loading", u8::from(node.is_refilling())),
        line("async_loading", 0),
        // In bytes of log, because changes are not counted.
        line("rdb_changes_since_last_save", saved.unsaved_bytes),
        line("rdb_bgsave_in_progress", u8::from(saved.under_way)),
        line("rdb_last_save_time", last / 1000),
        line("rdb_last_bgsave_status", if save.failed { "err" } else { "ok" }),
        line("rdb_last_bgsave_time_sec", saved.took.as_secs()),
        line(
            "rdb_current_bgsave_time_sec",
            save.running.map_or(-1, |time| time.as_secs().cast_signed()),
        ),
        // Tools take this for whether writes are durable. The journal does the job of Redis's append-only file.
        line("aof_enabled", 1),
        line("aof_rewrite_in_progress", 0),
        line("aof_rewrite_scheduled", 0),
        line("aof_last_rewrite_time_sec", -1),
        line("aof_current_rewrite_time_sec", -1),
        line("aof_last_bgrewrite_status", "ok"),
        // In Redis, this is "err" when it refuses writes because it can't persist them.
        line("aof_last_write_status", if refuses { "err" } else { "ok" }),
        line("aof_current_size", saved.unsaved_bytes),
        line("aof_pending_rewrite", 0),
        line("aof_delayed_fsync", 0),
        line("disk_free_bytes", disk.free),
        line("disk_reserve_bytes", disk.reserve),
        line("disk_refuses_writes", u8::from(disk.refuses)),
    ]
}

pub(crate) fn stats(source: &Source<'_>) -> Vec<Line> {
    let (node, stats) = (source.node, &source.shared.stats);
    let tallies = status::tallies(node);
    let sum = |count: fn(&quorate_machine::Tally) -> u64| tallies.iter().map(|t| count(t)).sum::<u64>();
    let [commands, bytes_in, bytes_out] = stats.rates();
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    let (_, tracked) = node.tracking().counts();
    let names = |kind| node.pubsub().names(kind);
    let refusals = &source.shared.doors.refusals;
    vec![
        line("total_connections_received", stats.accepted.get()),
        line("total_commands_processed", stats.commands.get()),
        line("instantaneous_ops_per_sec", commands),
        line("total_net_input_bytes", stats.bytes_in.get()),
        line("total_net_output_bytes", stats.bytes_out.get()),
        line("instantaneous_input_kbps", kilobytes(bytes_in)),
        line("instantaneous_output_kbps", kilobytes(bytes_out)),
        line("rejected_connections", stats.refused.get()),
        line("sync_full", 0),
        line("sync_partial_ok", 0),
        line("sync_partial_err", 0),
        line("expired_keys", sum(|tally| tally.expired.get())),
        line("expired_stale_perc", "0.00"),
        line("expired_time_cap_reached_count", 0),
        line("evicted_keys", sum(|tally| tally.evicted.get())),
        line("evicted_clients", 0),
        line("keyspace_hits", sum(|tally| tally.hits.get())),
        line("keyspace_misses", sum(|tally| tally.misses.get())),
        line("pubsub_channels", names(Kind::Channel)),
        line("pubsub_patterns", names(Kind::Pattern)),
        line("pubsubshard_channels", names(Kind::ShardChannel)),
        line("latest_fork_usec", 0),
        line("total_forks", 0),
        line("tracking_total_keys", tracked),
        line("unexpected_error_replies", 0),
        line("total_error_replies", stats.error_replies.get()),
        line("total_reads_processed", stats.reads.get()),
        line("total_writes_processed", stats.writes.get()),
        line("acl_access_denied_auth", refusals.count("auth")),
        line("acl_access_denied_cmd", refusals.count("command")),
        line("acl_access_denied_key", refusals.count("key")),
        line("acl_access_denied_channel", refusals.count("channel")),
    ]
}

pub(crate) fn cpu(_: &Source<'_>) -> Vec<Line> {
    let (system, user) = process::cpu();
    vec![
        line("used_cpu_sys", format!("{system:.6}")),
        line("used_cpu_user", format!("{user:.6}")),
        line("used_cpu_sys_children", "0.000000"),
        line("used_cpu_user_children", "0.000000"),
    ]
}

/// The keys of the whole cluster.
pub(crate) fn keyspace(source: &Source<'_>) -> Vec<Line> {
    let sizes = source.sizes.iter().flatten().filter(|(_, size)| size.keys > 0);
    let row = |(number, size): (&u16, &Size)| {
        let ttl = size.average_ttl(source.node.now());
        let shown = format!("keys={},expires={},avg_ttl={ttl}", size.keys, size.expiring);
        line(&format!("db{number}"), shown)
    };
    sizes.map(row).collect()
}

pub(crate) fn quorate(source: &Source<'_>) -> Vec<Line> {
    let (node, status) = (source.node, status::of_node(source.node));
    let readiness = status::readiness(node);
    let leads = status
        .groups
        .iter()
        .filter(|group| group.leader == Some(status.node))
        .count();
    let conflicts = status::conflicts(node)
        .counts()
        .map(|(kind, count)| format!("{kind}={count}"));
    let sent_home = status::sent_home(node).map(|(outcome, count)| format!("{outcome}={count}"));
    let mut lines = vec![
        line("node", status.node),
        line("cluster_id", &status.cluster_id),
        line("connected_nodes", node.connected().len()),
        line("replicas", status.groups.len()),
        line("leads", leads),
        line("in_line", node.in_line()),
        line("refilling", u8::from(status.report.refilling)),
        line("ready", u8::from(readiness.is_ready(node))),
        line("groups_without_leader", readiness.lost.len()),
        line("clock_off_seconds", status.report.clock_off_s.unwrap_or(0)),
        line("health", status.verdict.in_words()),
        line("conflicts", conflicts.join(",")),
        line("sent_home", sent_home.join(",")),
        line("abandoned_writes", node.abandoned_writes()),
        line("pubsub_forwarded", node.pubsub().forwarded()),
        line("standby", u8::from(status.standby.is_some())),
    ];
    if let Some(standby) = status.standby {
        lines.push(line("standby_source", standby.source));
        lines.push(line("standby_lag_seconds", standby.lag_s.map_or(-1, i128::from)));
    }
    lines
}
