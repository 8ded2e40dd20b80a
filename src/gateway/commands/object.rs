//! `OBJECT IDLETIME` and `OBJECT FREQ`. Each replica records only its own accesses, so all replicas of the key's shard are asked.

use bytes::Bytes;

use crate::burst::{self, Item};
use quorate_base::Reply;
use quorate_cluster::Node;
use quorate_machine::commands;

const NOT_LFU: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
                       between policies at runtime LRU and LFU data will take some time to adjust.";
const NOT_LRU: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between \
                       policies at runtime LRU and LFU data will take some time to adjust.";

pub(crate) async fn access(node: &Node, args: &[Bytes]) -> Reply {
    let is_there = commands::find(b"object").map(|spec| {
        let args = [Bytes::from_static(b"encoding"), args[1].clone()];
        commands::parse(spec, &args)
    });
    let is_there = match is_there {
        Some(Ok(command)) => burst::run_all(node, vec![Item::Run(command)]).await,
        Some(Err(reply)) => return reply,
        None => return Reply::Nil,
    };
    match is_there.into_iter().next() {
        Some(Reply::Bulk(_)) => {}
        other => return other.unwrap_or(Reply::Nil),
    }
    of_existing(node, args).await
}

/// As [`access`], for a key that exists. A script's batch may have created it, so that no replica has it yet.
pub(crate) async fn of_existing(node: &Node, args: &[Bytes]) -> Reply {
    let lfu = node.settings().maxmemory_policy().is_lfu();
    let freq = args[0].eq_ignore_ascii_case(b"freq");
    match (freq, lfu) {
        (true, false) => Reply::err(NOT_LFU),
        (false, true) => Reply::err(NOT_LRU),
        (true, true) => Reply::Int(i64::from(node.access_of(&args[1]).await.1)),
        (false, false) => match node.access_of(&args[1]).await.0 {
            u32::MAX => Reply::Int(0),
            idle => Reply::Int(idle.into()),
        },
    }
}
