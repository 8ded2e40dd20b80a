//! `MEMORY`, except `MEMORY USAGE`, which is a data command.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::catalogue::errors::{self, text};
use crate::catalogue::help;
use crate::observe::process::{self, Explained};
use crate::observe::replies::{int, record};
use quorate_base::Reply;
use quorate_cluster::{Node, Size, status};

const CALM: &str = "Hi Sam, I can't find any memory issue in your instance. I can only account for what occurs on this base.\n";
const NEAR: &str = "Sam, I detected a few issues in this Quorate node's memory:\n\n * It uses more than nine tenths of the machine's \
                    memory: set maxmemory, spread the keys over more nodes, or delete some.\n";

/// The same values as in `INFO`: the memory of keys is this node's, all else the process's.
fn stats(node: &Node, sizes: &BTreeMap<u16, Size>) -> Reply {
    let memory = process::memory();
    let resident = memory.resident;
    let (used, peak) = (node.memory_used(), node.memory_peak());
    let explained = Explained::new(memory, used, Node::count_in_process());
    let keys = sizes.values().map(|size| size.keys).sum::<u64>();
    let of = |part: u64, whole: u64| Reply::Double(part as f64 * 100.0 / (whole.max(1) as f64));
    let database = |(number, _): (&u16, _)| {
        let tables = ["overhead.hashtable.main", "overhead.hashtable.expires"];
        let tables = record(tables.map(|name| (name, Reply::Int(0))));
        (Reply::bulk(format!("db.{number}")), tables)
    };
    let databases = sizes.iter().filter(|(_, size)| size.keys > 0).map(database);
    let first = [
        ("peak.allocated", int(peak)),
        ("total.allocated", int(used)),
        ("startup.allocated", int(explained.start)),
        ("replication.backlog", Reply::Int(0)),
        ("clients.slaves", Reply::Int(0)),
        ("clients.normal", Reply::Int(0)),
        ("aof.buffer", Reply::Int(0)),
    ];
    let last = [
        ("overhead.total", int(resident.saturating_sub(used))),
        ("keys.count", int(keys)),
        ("keys.bytes-per-key", int(used / keys.max(1))),
        ("dataset.bytes", int(used)),
        ("dataset.percentage", of(used, resident)),
        ("peak.percentage", of(used, peak)),
        ("allocator.allocated", int(explained.bytes)),
        ("allocator.active", int(resident)),
        ("allocator.resident", int(resident)),
        ("allocator-fragmentation.ratio", Reply::Double(explained.ratio())),
        ("allocator-fragmentation.bytes", Reply::Int(explained.rest())),
        ("allocator-rss.ratio", Reply::Double(1.0)),
        ("allocator-rss.bytes", Reply::Int(0)),
        ("rss-overhead.ratio", Reply::Double(1.0)),
        ("rss-overhead.bytes", Reply::Int(0)),
        ("fragmentation", Reply::Double(explained.ratio())),
        ("fragmentation.bytes", Reply::Int(explained.rest())),
    ];
    let named = |(name, value): (&str, Reply)| (Reply::bulk(name.to_owned()), value);
    let (first, last) = (first.into_iter().map(named), last.map(named));
    Reply::Map(first.chain(databases).chain(last).collect())
}

/// `MEMORY DOCTOR | MALLOC-STATS | PURGE | STATS | HELP`.
pub(crate) async fn memory(node: &Node, args: &[Bytes]) -> Reply {
    let sub = args[0].to_ascii_lowercase();
    match sub.as_slice() {
        b"help" => help::reply("memory"),
        b"doctor" => {
            let memory = process::memory();
            let near = memory.resident > memory.machine / 10 * 9;
            Reply::Verbatim(if near { NEAR } else { CALM }.into())
        }
        // The allocator returns unused memory to the system by itself.
        b"purge" => Reply::ok(),
        b"malloc-stats" => {
            let memory = process::memory();
            let told = format!(
                "mimalloc: {} bytes resident, {} at most\n",
                memory.resident, memory.peak
            );
            Reply::Verbatim(told.into())
        }
        b"stats" => stats(node, &status::sizes(node).await),
        _ => errors::unknown_subcommand("MEMORY", &text(&args[0])),
    }
}
