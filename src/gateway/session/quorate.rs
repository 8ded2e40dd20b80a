//! `QUORATE`: commands that Redis doesn't have. `STATUS` and `DIGEST` show this node's groups. `ONCE` numbers the next write, so that a
//! retry doesn't execute it twice; `CALL` does so in one request (`numbered.rs`). `PIPELINE` tells whether commands on different
//! slots have an order. `UPGRADE` shows the nodes' releases, `SLOWLOG` slow commands with where their time went. `BACKUP` is for
//! `quorate backup`, `SETTINGS` for what `CONFIG SET` has stored. The others are about the cluster's shards (`commands/shards.rs`) and nodes
//! (`commands/nodes.rs`), about halted replicas (`commands/halted.rs`), and about keys, clients and events (`commands/activity.rs`).

use bytes::Bytes;

use super::numbered::users_number;
use super::requests::Session;
use crate::burst::Order;
use crate::commands::activity::Viewer;
use crate::commands::{backup, config, halted, hot_keys, nodes, shards, slow, status, upgrade};
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_cluster::Node;
use quorate_raft::halting::Ruling;

pub(super) async fn quorate(session: &mut Session, args: &[Bytes]) -> Reply {
    let (node, context, shared) = (&session.node, &session.context, &*session.shared);
    let login = &mut session.state.login;
    let viewer = |login| Viewer { node, shared, login };
    match args {
        [sub] if sub.eq_ignore_ascii_case(b"status") => status_as_json(node, shared),
        [sub] if sub.eq_ignore_ascii_case(b"digest") => Box::pin(digests(node)).await,
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"slowlog") && rest.len() <= 1 => {
            slow::slowlog(node, &shared.slowlog, rest).await
        }
        [sub] if sub.eq_ignore_ascii_case(b"hotkeys") => hot_keys::hot_keys(&shared.hot_keys, node),
        [sub] if sub.eq_ignore_ascii_case(b"bigkeys") => Box::pin(viewer(login).keys()).await,
        [sub] if sub.eq_ignore_ascii_case(b"clients") => Box::pin(viewer(login).clients()).await,
        [sub] | [sub, _] if sub.eq_ignore_ascii_case(b"events") => {
            Box::pin(viewer(login).events(args.get(1))).await
        }
        [sub] if sub.eq_ignore_ascii_case(b"nodes") => nodes::nodes(node).await,
        [sub] if sub.eq_ignore_ascii_case(b"leaders") => Box::pin(nodes::leaders(node)).await,
        [sub] if sub.eq_ignore_ascii_case(b"routes") => nodes::routes(node),
        [sub] if sub.eq_ignore_ascii_case(b"plan") => nodes::plan(node).await,
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"remove") => {
            Box::pin(nodes::remove(node, context, rest)).await
        }
        [sub, ids @ ..] if sub.eq_ignore_ascii_case(b"keep") => {
            Box::pin(nodes::keep(node, context, ids)).await
        }
        [sub, group] if sub.eq_ignore_ascii_case(b"cancel") => nodes::cancel(node, context, group).await,
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"replicas") => {
            Box::pin(nodes::replicas(node, context, rest)).await
        }
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"shards") => {
            Box::pin(shards::shards(node, context, rest)).await
        }
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"backup") => {
            Box::pin(backup::backup(node, login, rest)).await
        }
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"settings") => {
            Box::pin(config::stored(node, context, rest)).await
        }
        [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"upgrade") => {
            Box::pin(upgrade::upgrade(node, rest)).await
        }
        [sub] if sub.eq_ignore_ascii_case(b"halted") => halted::halted(node),
        [sub, group, index] if sub.eq_ignore_ascii_case(b"skip") => {
            Box::pin(halted::decide(node, Ruling::Skip, group, index)).await
        }
        [sub, group, index] if sub.eq_ignore_ascii_case(b"retry") => {
            Box::pin(halted::decide(node, Ruling::Run, group, index)).await
        }
        [sub, word] if sub.eq_ignore_ascii_case(b"pipeline") => set_order(&mut session.order, word),
        [sub, number @ ..] if number.len() == 3 && sub.eq_ignore_ascii_case(b"once") => {
            match users_number(node, login, "ONCE", number).await {
                Ok(number) => {
                    session.transaction.set_number(Some(number));
                    Reply::ok()
                }
                Err(reply) => reply,
            }
        }
        // Otherwise `take_call` has run it.
        [sub, _, _, _, _, ..] if sub.eq_ignore_ascii_case(b"call") => Reply::err(
            "ERR QUORATE CALL is not allowed inside MULTI, after QUORATE ONCE, or on a subscribed connection",
        ),
        _ => Reply::err("ERR unknown subcommand or wrong number of arguments for 'quorate'"),
    }
}

fn status_as_json(node: &Node, shared: &Shared) -> Reply {
    match serde_json::to_vec(&status::status(node, shared)) {
        Ok(json) => Reply::bulk(json),
        Err(e) => Reply::err(format!("ERR {e}")),
    }
}

/// `QUORATE PIPELINE ORDERED|UNORDERED`.
fn set_order(order: &mut Order, word: &[u8]) -> Reply {
    order.is_by_shard = match word.to_ascii_lowercase().as_slice() {
        b"ordered" => false,
        b"unordered" => true,
        _ => return Reply::err("ERR PIPELINE takes ORDERED or UNORDERED"),
    };
    Reply::ok()
}

/// `QUORATE DIGEST`: for each replica on this node, its group, the last applied index, and the checksum of the state at that index.
async fn digests(node: &Node) -> Reply {
    let mut rows = Vec::new();
    for group in node.local_groups() {
        rows.push(match group.digest().await {
            Ok((index, digest)) => Reply::Array(vec![
                Reply::bulk(group.id().to_string()),
                Reply::Int(i64::try_from(index).unwrap_or(i64::MAX)),
                Reply::Int(i64::from(digest)),
            ]),
            Err(e) => Reply::err(format!("ERR {e}")),
        });
    }
    Reply::Array(rows)
}
