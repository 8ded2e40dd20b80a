//! The `stats` command and its counters, which cover this node since its start or the last `stats reset`.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::request::{BAD_FORMAT, Form, Listed, Request, UNKNOWN_COMMAND, VERSION, number};
use crate::connections::limits::clients_max;
use crate::shared::Shared;
use quorate_base::Policy;
use quorate_cluster::Node;
use quorate_machine::Command;

/// Defines the counters with their names in `stats`, in the order of `stats`.
macro_rules! counters {
    ($($name:ident $text:literal)*) => {
        /// A counter.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Counter { $($name),* }

        const NAMES: &[(Counter, &str)] = &[$((Counter::$name, $text)),*];
    };
}

counters! {
    CmdGet "cmd_get"
    CmdSet "cmd_set"
    CmdFlush "cmd_flush"
    CmdTouch "cmd_touch"
    CmdMeta "cmd_meta"
    GetHits "get_hits"
    GetMisses "get_misses"
    DeleteMisses "delete_misses"
    DeleteHits "delete_hits"
    IncrMisses "incr_misses"
    IncrHits "incr_hits"
    DecrMisses "decr_misses"
    DecrHits "decr_hits"
    CasMisses "cas_misses"
    CasHits "cas_hits"
    CasBadval "cas_badval"
    TouchHits "touch_hits"
    TouchMisses "touch_misses"
    StoreTooLarge "store_too_large"
    BytesRead "bytes_read"
    BytesWritten "bytes_written"
}

/// A node's counters.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    counts: [AtomicU64; NAMES.len()],
    connections: AtomicU64,
    total: AtomicU64,
}

impl Stats {
    pub(super) fn count(&self, counter: Counter) {
        self.add(counter, 1);
    }

    pub(super) fn add(&self, counter: Counter, count: usize) {
        self.counts[counter as usize].fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Counts a hit or a miss.
    pub(super) fn found(&self, found: bool, hits: Counter, misses: Counter) {
        self.count(if found { hits } else { misses });
    }

    pub(super) fn entered(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.total.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn left(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn reset(&self) {
        for count in self.counts.iter().chain([&self.total]) {
            count.store(0, Ordering::Relaxed);
        }
    }
}

/// The request for the statistics that these words name.
///
/// # Errors
/// There are none of that name.
pub(super) fn asked(words: &[Bytes]) -> Result<Request, Request> {
    let Some((name, args)) = words.split_first() else {
        return Ok(Request::new(vec![Command::DbSize], Form::Stats));
    };
    let zero = |name| (name, "0".to_string());
    let form = match name.as_ref() {
        b"reset" => Form::ResetStats,
        b"settings" => Form::Settings,
        b"items" | b"conns" => Form::Listed(Vec::new()),
        b"slabs" => Form::Listed(vec![zero("active_slabs"), zero("total_malloced")]),
        b"sizes" => Form::Listed(vec![("sizes_status", "disabled".to_string())]),
        b"cachedump" => match args {
            [class, limit, ..] if number::<u32>(class).is_some() && number::<u32>(limit).is_some() => {
                Form::Listed(Vec::new())
            }
            [_, _, ..] => Form::Text(BAD_FORMAT.into()),
            _ => Form::Text("CLIENT_ERROR bad command line".into()),
        },
        b"detail" => Form::Text("SERVER_ERROR statistics by prefix are not kept".into()),
        _ => return Err(Request::text(UNKNOWN_COMMAND)),
    };
    Ok(Request::new(Vec::new(), form))
}

/// `stats`. `keys` is the number of keys in the database of memcached's clients, on all shards.
pub(super) fn general(node: &Node, shared: &Shared, stats: &Stats, keys: i64) -> Listed {
    let uptime = shared.counts().uptime_s;
    let load = |count: &AtomicU64| count.load(Ordering::Relaxed).to_string();
    let mut all = vec![
        ("pid", std::process::id().to_string()),
        ("uptime", uptime.to_string()),
        ("time", (node.now() / 1000).to_string()),
        ("version", VERSION.to_string()),
        ("quorate_version", env!("CARGO_PKG_VERSION").to_string()),
        ("pointer_size", usize::BITS.to_string()),
        ("max_connections", clients_max(node).to_string()),
        ("curr_connections", load(&stats.connections)),
        ("total_connections", load(&stats.total)),
    ];
    all.extend(
        NAMES
            .iter()
            .map(|(counter, name)| (*name, load(&stats.counts[*counter as usize]))),
    );
    all.extend([
        ("limit_maxbytes", node.settings().maxmemory().to_string()),
        ("bytes", node.memory_used().to_string()),
        ("accepting_conns", "1".to_string()),
        ("threads", node.threads().to_string()),
        ("curr_items", keys.to_string()),
        ("evictions", node.gone().0.to_string()),
    ]);
    all
}

/// `stats settings`.
pub(super) fn settings(node: &Node) -> Listed {
    let section = node.config().node(node.id()).ok();
    let address = section.and_then(|section| section.memcached);
    let evicts = if node.settings().maxmemory_policy() == Policy::NoEviction {
        "off"
    } else {
        "on"
    };
    let logs_in = if node.users().are_set() { "yes" } else { "no" };
    let (ip, port) = address.map_or((String::new(), 0), |at| (at.ip().to_string(), at.port()));
    vec![
        ("maxbytes", node.settings().maxmemory().to_string()),
        ("maxconns", clients_max(node).to_string()),
        ("tcpport", port.to_string()),
        ("udpport", "0".to_string()),
        ("inter", ip),
        ("evictions", evicts.to_string()),
        ("cas_enabled", "yes".to_string()),
        ("binding_protocol", "ascii".to_string()),
        ("auth_enabled_sasl", logs_in.to_string()),
        ("auth_enabled_ascii", logs_in.to_string()),
        (
            "item_size_max",
            node.config().limits.memcached_item_bytes.to_string(),
        ),
        ("flush_enabled", "yes".to_string()),
    ]
}
