//! The handlers of the gateway's commands that need no session (`session/handlers.rs`). Most pass on to their own files.

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use super::info::info;
use super::{functions, scripts, unsupported};
use crate::catalogue::command::{help_on, is_help};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::{Context, Node, status};

/// A request for such a command, from a client or a script.
#[derive(Clone, Copy)]
pub(crate) struct ServerCall<'a> {
    pub node: &'a Node,
    pub shared: &'a Arc<Shared>,
    pub context: &'a Context,
    pub database: u16,
    /// Whether it has come through the port for cluster mode.
    pub in_cluster_mode: bool,
    /// The address of the proxy through which it has come. Its client must learn of no way around that.
    pub proxy: Option<&'a str>,
    /// In lower case.
    pub name: &'static str,
    pub args: &'a [Bytes],
}

pub(crate) fn command(call: ServerCall<'_>) -> Reply {
    crate::catalogue::command::command(call.args)
}

/// Never earlier than the time that a command has seen.
pub(crate) fn time(call: ServerCall<'_>) -> Reply {
    Reply::precise_time(call.node.precise_now())
}

pub(crate) async fn role(call: ServerCall<'_>) -> Reply {
    if call.in_cluster_mode {
        return super::cluster::role(call.node);
    }
    super::info::replication::role(call.node, call.shared, call.proxy.is_some()).await
}

pub(crate) async fn cluster(call: ServerCall<'_>) -> Reply {
    if !call.in_cluster_mode {
        return unsupported::cluster();
    }
    super::cluster::cluster(call.node, call.shared, call.args).await
}

/// `READONLY`, `READWRITE` and `ASKING`. Every node serves all keys, so there is nothing to allow.
pub(crate) fn allow_in_cluster(call: ServerCall<'_>) -> Reply {
    if !call.in_cluster_mode {
        return unsupported::cluster();
    }
    Reply::ok()
}

pub(crate) async fn script(call: ServerCall<'_>) -> Reply {
    if is_help(call.args) {
        return help_on(call.name);
    }
    scripts::script(call.node, call.args).await
}

pub(crate) async fn function(call: ServerCall<'_>) -> Reply {
    functions::function(call.node, call.context, call.args, call.in_cluster_mode).await
}

/// `PUBLISH` and `SPUBLISH`.
pub(crate) async fn publish(call: ServerCall<'_>) -> Reply {
    super::pubsub::publish(call.node, call.context, call.name, call.args).await
}

pub(crate) async fn pubsub(call: ServerCall<'_>) -> Reply {
    if is_help(call.args) {
        return help_on(call.name);
    }
    super::pubsub::pubsub(call.node, call.args, call.in_cluster_mode).await
}

pub(crate) async fn config(call: ServerCall<'_>) -> Reply {
    super::config::config(call.node, call.context, call.shared, call.args).await
}

pub(crate) async fn memory(call: ServerCall<'_>) -> Reply {
    super::memory::memory(call.node, call.args).await
}

pub(crate) fn slowlog(call: ServerCall<'_>) -> Reply {
    call.shared.slowlog.command(call.args)
}

pub(crate) fn latency(call: ServerCall<'_>) -> Reply {
    let threshold = call.node.settings().latency_monitor_threshold();
    call.shared
        .latency
        .command(call.args, &call.shared.stats, threshold)
}

pub(crate) fn module(call: ServerCall<'_>) -> Reply {
    unsupported::module(call.args)
}

pub(crate) fn lolwut(call: ServerCall<'_>) -> Reply {
    unsupported::lolwut(call.args)
}

pub(crate) fn bgrewriteaof(_: ServerCall<'_>) -> Reply {
    unsupported::bgrewriteaof()
}

pub(crate) fn lastsave(call: ServerCall<'_>) -> Reply {
    let last = status::saved(call.node)
        .last
        .unwrap_or_else(|| call.shared.started_at());
    Reply::Int(i64::try_from(last / 1000).unwrap_or(i64::MAX))
}

/// `BGSAVE [SCHEDULE | CANCEL]`.
pub(crate) fn bgsave(
    ServerCall {
        node, shared, args, ..
    }: ServerCall<'_>,
) -> Reply {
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
