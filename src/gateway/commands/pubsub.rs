//! `PUBLISH`, and `PUBSUB`, which shows what clients are subscribed to. `cluster/data_plane/pubsub/mod.rs` delivers the messages.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::burst::{Item, reached, run_all_for};
use crate::catalogue::errors::{arity, text, unknown_subcommand};
use crate::observe::replies::int;
use quorate_base::Reply;
use quorate_cluster::{Context, Kind, Node};
use quorate_machine::ChannelMessage;
use quorate_machine::glob::matches;

/// `PUBLISH channel message`, `SPUBLISH channel message`.
pub(crate) async fn publish(node: &Node, context: &Context, name: &str, args: &[Bytes]) -> Reply {
    let message = ChannelMessage::of_command(name.as_bytes(), &args[0], &args[1]);
    if !node.replicates_messages() {
        return reached(node.publish(message).await);
    }
    let mut replies = Box::pin(run_all_for(node, context, vec![Item::Publish(Box::new(message))])).await;
    replies.pop().unwrap_or(Reply::Nil)
}

/// `PUBSUB CHANNELS [pattern] | NUMSUB [channel …] | NUMPAT | SHARDCHANNELS [pattern] | SHARDNUMSUB [channel …]`, for the whole cluster or
/// `only_here`, for the clients of this node.
pub(crate) async fn pubsub(node: &Node, args: &[Bytes], only_here: bool) -> Reply {
    let (sub, rest) = (args[0].to_ascii_lowercase(), &args[1..]);
    let kind = if sub.starts_with(b"shard") {
        Kind::ShardChannel
    } else {
        Kind::Channel
    };
    match (sub.as_slice(), rest) {
        (b"channels" | b"shardchannels", [] | [_]) => {
            let all = listening(node, kind, only_here).await.into_keys();
            let wanted = all.filter(|name| rest.first().is_none_or(|pattern| matches(pattern, name)));
            Reply::Array(wanted.map(Reply::Bulk).collect())
        }
        (b"numsub" | b"shardnumsub", names) => {
            let all = listening(node, kind, only_here).await;
            let count = |name: &Bytes| {
                let count = all.get(name).copied().unwrap_or(0);
                [Reply::Bulk(name.clone()), int(count)]
            };
            Reply::Array(names.iter().flat_map(count).collect())
        }
        (b"numpat", []) => Reply::count(listening(node, Kind::Pattern, only_here).await.len()),
        (b"channels" | b"shardchannels" | b"numpat", _) => arity(&format!("pubsub|{}", text(&sub))),
        _ => unknown_subcommand("PUBSUB", &text(&args[0])),
    }
}

/// The names of this kind that have subscribers, and how many.
async fn listening(node: &Node, kind: Kind, only_here: bool) -> BTreeMap<Bytes, u64> {
    if only_here {
        node.pubsub().listening_here(kind)
    } else {
        node.listening(kind).await
    }
}
