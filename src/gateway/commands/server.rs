//! Commands about the server. Most are passed on to their own files.

use std::sync::Arc;

use bytes::Bytes;

use super::{config, info, memory, object, pubsub, unsupported};
use crate::catalogue::{command, table};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::{Node, status};

/// Runs a command about the server that needs no session.
pub(crate) async fn run(
    node: &Node,
    shared: &Arc<Shared>,
    database: u16,
    name: &str,
    args: &[Bytes],
) -> Reply {
    match name {
        "info" => info::info(node, shared, database, args, None).await,
        "config" => config::config(node, shared, args).await,
        "slowlog" => shared.slowlog.command(args),
        "latency" => {
            let threshold = node.settings().latency_monitor_threshold();
            shared.latency.command(args, &shared.stats, threshold)
        }
        "memory" => memory::memory(node, args).await,
        "module" => unsupported::module(args),
        "role" => Box::pin(info::replication::role(node, shared)).await,
        "lastsave" => {
            let last = status::saved(node).last.unwrap_or_else(|| shared.started_at());
            Reply::Int(i64::try_from(last / 1000).unwrap_or(i64::MAX))
        }
        "bgsave" => bgsave(node, shared, args),
        "bgrewriteaof" => unsupported::bgrewriteaof(),
        "lolwut" => unsupported::lolwut(args),
        "cluster" | "readonly" | "readwrite" | "asking" => unsupported::cluster(),
        _ => Reply::err(format!("ERR {name} cannot be used here")),
    }
}

/// Runs a command about the server that a script has called. `request` begins with its name.
pub(crate) async fn run_for_script(node: Node, shared: Arc<Shared>, request: Vec<Bytes>) -> Reply {
    let args = &request[1..];
    let Some(own) = table::find(&request[0]) else {
        return object::of_existing(&node, args).await;
    };
    if let Err(reply) = table::check(own, args) {
        return reply;
    }
    match own.name {
        "command" => command::command(args),
        "pubsub" if command::is_help(args) => command::help_on(own.name),
        "pubsub" => pubsub::pubsub(&node, args, false).await,
        name => run(&node, &shared, 0, name, args).await,
    }
}

/// `BGSAVE [SCHEDULE | CANCEL]`.
fn bgsave(node: &Node, shared: &Arc<Shared>, args: &[Bytes]) -> Reply {
    match args {
        [] => {}
        [word] if word.eq_ignore_ascii_case(b"schedule") => {}
        [word] if word.eq_ignore_ascii_case(b"cancel") => {
            return Reply::err(match shared.save_asked_for().running {
                Some(_) => "ERR BGSAVE CANCEL is not supported: a snapshot that has begun is completed",
                None => "ERR Background saving is currently not in progress or scheduled",
            });
        }
        _ => return Reply::syntax(),
    }
    let Some(turn) = shared.saving() else {
        return Reply::err("ERR Background save already in progress");
    };
    let node = node.clone();
    quorate_host::spawn(async move {
        let saved = status::save(&node).await;
        if let Err(why) = &saved {
            tracing::error!("BGSAVE: {why}");
        }
        turn.ended(&saved);
    });
    Reply::Simple("Background saving started".into())
}
