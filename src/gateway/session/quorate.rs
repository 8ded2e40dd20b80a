//! `QUORATE`: commands that Redis doesn't have. `STATUS` and `DIGEST` show this node's groups. `ONCE` numbers the next write, so that a
//! retry doesn't execute it twice; `CALL` does so in one request (`numbered.rs`). `PIPELINE` tells whether commands on different
//! slots have an order. `UPGRADE` shows the nodes' releases, `SLOWLOG` slow commands with where their time went. `BACKUP` is for
//! `quorate backup`, `SETTINGS` for what `CONFIG SET` has stored. The others are about the cluster's shards (`commands/shards.rs`) and nodes
//! (`commands/nodes.rs`).

use bytes::Bytes;

use super::requests::Session;
use crate::commands::{backup, config, hot_keys, nodes, shards, slow, status, upgrade};
use quorate_base::Reply;
use quorate_cluster::Node;

impl Session {
    pub(super) async fn quorate(&mut self, args: &[Bytes]) -> Reply {
        match args {
            [sub] if sub.eq_ignore_ascii_case(b"status") => {
                self.node.wait_until_free().await;
                match serde_json::to_vec(&status::status(&self.node, &self.shared)) {
                    Ok(json) => Reply::bulk(json),
                    Err(e) => Reply::err(format!("ERR {e}")),
                }
            }
            [sub] if sub.eq_ignore_ascii_case(b"digest") => {
                self.node.wait_until_free().await;
                digests(&self.node)
            }
            [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"slowlog") && rest.len() <= 1 => {
                slow::slowlog(&self.node, &self.shared.slowlog, rest).await
            }
            [sub] if sub.eq_ignore_ascii_case(b"hotkeys") => hot_keys::hot_keys(&self.shared.hot_keys),
            [sub] if sub.eq_ignore_ascii_case(b"nodes") => nodes::nodes(&self.node).await,
            [sub] if sub.eq_ignore_ascii_case(b"routes") => nodes::routes(&self.node),
            [sub] if sub.eq_ignore_ascii_case(b"plan") => nodes::plan(&self.node).await,
            [sub, id] if sub.eq_ignore_ascii_case(b"remove") => nodes::remove(&self.node, id, true).await,
            [sub, id] if sub.eq_ignore_ascii_case(b"keep") => nodes::remove(&self.node, id, false).await,
            [sub, group] if sub.eq_ignore_ascii_case(b"cancel") => nodes::cancel(&self.node, group).await,
            [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"shards") => {
                Box::pin(shards::shards(&self.node, rest)).await
            }
            [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"backup") => {
                Box::pin(backup::backup(&self.node, rest)).await
            }
            [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"settings") => {
                Box::pin(config::stored(&self.node, rest)).await
            }
            [sub, rest @ ..] if sub.eq_ignore_ascii_case(b"upgrade") => {
                self.node.wait_until_free().await;
                Box::pin(upgrade::upgrade(&self.node, rest)).await
            }
            [sub, order] if sub.eq_ignore_ascii_case(b"pipeline") => self.set_order(order),
            [sub, number @ ..] if number.len() == 3 && sub.eq_ignore_ascii_case(b"once") => {
                match self.clients_number("ONCE", number) {
                    Ok(number) => {
                        self.next_number = Some(number);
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

    /// `QUORATE PIPELINE ORDERED|UNORDERED`.
    fn set_order(&mut self, order: &[u8]) -> Reply {
        self.order.is_by_shard = match order.to_ascii_lowercase().as_slice() {
            b"ordered" => false,
            b"unordered" => true,
            _ => return Reply::err("ERR PIPELINE takes ORDERED or UNORDERED"),
        };
        Reply::ok()
    }
}

/// `QUORATE DIGEST`: for each replica on this node, its group, the last applied index, and the checksum of the state at that index.
fn digests(node: &Node) -> Reply {
    let row = |group: quorate_raft::Group| match group.digest() {
        Ok((index, digest)) => Reply::Array(vec![
            Reply::bulk(group.id().to_string()),
            Reply::Int(i64::try_from(index).unwrap_or(i64::MAX)),
            Reply::Int(i64::from(digest)),
        ]),
        Err(e) => Reply::err(format!("ERR {e}")),
    };
    Reply::Array(node.local_groups().into_iter().map(row).collect())
}
