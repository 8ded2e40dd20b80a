//! `QUORATE BACKUP`: what `quorate backup`, `restore` and `import` need besides `SYNC`, which sends the copied shards.

use bytes::Bytes;
use serde_json::json;

use super::export::{copy_with_positions, name_of, named};
use super::nodes::parse_cluster_id;
use crate::access::accounts::Login;
use crate::observe::replies::{done, failed};
use quorate_base::{Reply, Result, database};
use quorate_cluster::{CopiedShard, Node};

pub(crate) async fn backup(node: &Node, login: &mut Login, args: &[Bytes]) -> Reply {
    match args {
        [word] if word.eq_ignore_ascii_case(b"importer") => {
            login.is_importer = true;
            Reply::ok()
        }
        [word, answer] if word.eq_ignore_ascii_case(b"standby") => standby(node, answer).await,
        [word] if word.eq_ignore_ascii_case(b"users") => users(node).await,
        [word] if word.eq_ignore_ascii_case(b"begin") => {
            let begun = begin(node).await;
            begun.map_or_else(failed, |facts| Reply::bulk(facts.to_string()))
        }
        [word, time] if word.eq_ignore_ascii_case(b"done") => {
            let Some(time) = number(time) else {
                return Reply::err("ERR BACKUP DONE needs the time of a backup, from BACKUP BEGIN");
            };
            done(node.cluster_settings().note_backup(time).await)
        }
        [word, names @ ..] if word.eq_ignore_ascii_case(b"end") || word.eq_ignore_ascii_case(b"keep") => {
            let copied: Option<Vec<CopiedShard>> = names.iter().map(|name| named(name)).collect();
            let Some(copied) = copied else {
                return Reply::err(
                    "ERR BACKUP END and BACKUP KEEP need the names of copies, from BACKUP BEGIN",
                );
            };
            if word.eq_ignore_ascii_case(b"keep") {
                node.copier().touch_copies(&copied).await;
            } else {
                node.copier().drop_copies(&copied).await;
            }
            Reply::ok()
        }
        [word, version] if word.eq_ignore_ascii_case(b"raise") => {
            let Some(version) = number(version) else {
                return Reply::err("ERR BACKUP RAISE needs a version, from the manifest of a backup");
            };
            done(node.copier().raise_versions(version).await)
        }
        [word, id, answer] if word.eq_ignore_ascii_case(b"replaces") => {
            let Some((id, is_replaced)) = parse_cluster_id(id).zip(is_yes(answer)) else {
                return Reply::err(
                    "ERR BACKUP REPLACES needs the 32 hex digits of a cluster's id, and YES or NO",
                );
            };
            done(node.cluster_settings().note_replaced(id, is_replaced).await)
        }
        _ => Reply::err(
            "ERR try QUORATE BACKUP BEGIN, KEEP name …, END name …, DONE time, RAISE version, REPLACES id YES|NO, STANDBY YES|NO, IMPORTER or USERS",
        ),
    }
}

async fn standby(node: &Node, answer: &[u8]) -> Reply {
    let Some(is_standby) = is_yes(answer) else {
        return Reply::err("ERR BACKUP STANDBY needs YES or NO");
    };
    done(node.cluster_users().set_standby(is_standby).await)
}

/// Replies whether the cluster has ever had users of its own. `ACL LIST` doesn't show those that were deleted.
async fn users(node: &Node) -> Reply {
    let users = node.cluster_users().newest_users().await;
    users.map_or_else(failed, |users| Reply::Int(users.are_set().into()))
}

fn is_yes(answer: &[u8]) -> Option<bool> {
    let is_yes = answer.eq_ignore_ascii_case(b"yes");
    (is_yes || answer.eq_ignore_ascii_case(b"no")).then_some(is_yes)
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Copies all shards. Returns what a backup's manifest says of the cluster, and the names of the copies.
async fn begin(node: &Node) -> Result<serde_json::Value> {
    // While the first coordinator has no leader, nobody can change the settings, and a backup is needed most.
    let settings = node
        .cluster_settings()
        .newest_settings()
        .await
        .unwrap_or_else(|_| node.settings().stored());
    let (copy, positions) = copy_with_positions(node).await?;
    let feeds = positions.iter().map(|(key, id)| {
        let name = database::name_of(key);
        json!({ "key": String::from_utf8_lossy(&name), "db": database::split(key).0, "id": id.to_string() })
    });
    let facts = || copy.shards.values();
    // Each shard has a time of its own: one that was idle while the clocks were wrong isn't ahead.
    let ahead = |time| node.ahead_of_clocks(time).unwrap_or(0);
    let shards = copy.copied().zip(facts()).map(|(copied, facts)| {
        json!({
            "shard": copied.shard,
            "node": copied.node,
            "program": facts.program,
            "keys": facts.keys.values().sum::<u64>(),
            "copy": name_of(copied),
            "ahead_ms": ahead(facts.time),
        })
    });
    Ok(json!({
        "cluster": format!("{:032x}", node.cluster_id()),
        "time": facts().map(|facts| facts.time - ahead(facts.time)).max(),
        "version": facts().map(|facts| facts.version).max(),
        "databases": node.databases(),
        "settings": settings.values(),
        "feeds": feeds.collect::<Vec<_>>(),
        "shards": shards.collect::<Vec<_>>(),
    }))
}
