//! What an import does only if its source is a Quorate cluster.
//!
//! - **Native form.** If both clusters know it, values and changes come with what Redis has no place for (`machine/changes/native.rs`).
//!   Queues arrive *held*, so that only the source adds due entries and moves dead letters. The end of the import releases them.
//! - **Fencing tokens** are made of versions. The mark has the source's version at a recent time, so that the end of the import can raise
//!   the cluster's own above all that the source can have reached since, even if it is lost.
//! - **Clients.** The end of the import records that the cluster has replaced its source, so that the proxy and the packages accept it.

use std::time::Duration;

use bytes::Bytes;
use redis_protocol::resp2::types::BytesFrame as Reply;
use serde::{Deserialize, Serialize};

use super::follow::scanned;
use super::job::{Failed, Job};
use super::keys::error_in;
use super::mark::{self, Mark};
use super::source::{Old, Source};
use super::target::{bytes, command, no_such_database};
use crate::base::Millis;
use crate::client::{Error, Frame};
use crate::machine::version_bound;

/// How often a standby asks for its source's version. That stops the source's writes for some milliseconds.
pub(crate) const VERSION_ASKED: Duration = Duration::from_secs(600);
/// Added to the age of a version, since another machine with another clock may end the import.
const MARGIN_MS: Millis = 3_600_000;

const REDUCED: &str = "warning: the tokens of held locks and the flags of memcached clients are not copied, nor later changes of \
                       idempotent producers. A standby gets delayed entries and settings for dead letters only at a planned switch";
const LOWER: &str = "warning: fencing tokens may be lower here than those that the old cluster has given";

/// What is known of a source that is a Quorate cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub is_native: bool,
    /// Its highest version, and when that was asked for.
    pub version: Option<(u64, Millis)>,
    /// The halves of its id, since the numbers of JSON have 64 bits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<(u64, u64)>,
}

/// Chooses the form of a source's data, and warns of what will be missing. An import that is `resumed` keeps its form, since each has its
/// own stream of changes.
pub(crate) async fn meet(source: &mut Source, resumed: Option<&Mark>, job: &Job<'_>) -> Result<(), Failed> {
    if !source.is_quorate() {
        return Ok(());
    }
    let old = &mut source.masters[0].old;
    let cluster = cluster_id(old).await?;
    if in_hex(cluster) == job.target.cluster_id().await? {
        return Err(Failed::told(
            "the old server is a node of the cluster that would be written to. Name the new cluster with --addr or --config",
        ));
    }
    let obstacle = match resumed {
        Some(mark) if mark.is_native() => None,
        Some(_) => {
            Some("The import began that way. To start over, delete its --dir and add --replace".to_owned())
        }
        None => obstacle(old, job).await?,
    };
    if let Some(why) = &obstacle {
        job.show.say(&format!("{REDUCED}. {why}"));
    }
    warn_of_own_state(old, job).await;
    let version = version(old, job).await;
    // Already now, so that the user hears of a missing permission long before a switch.
    if let Some(version) = version {
        raise(version, job).await?;
    }
    // After a switch there and back, this cluster is the standby again.
    note_replaced(Some(cluster), "NO", job).await?;
    source.set_lineage(Lineage {
        is_native: obstacle.is_none(),
        version,
        cluster: Some(cluster),
    });
    Ok(())
}

async fn cluster_id(old: &mut Old) -> Result<(u64, u64), Failed> {
    let text = old.text(&["HELLO", "CLUSTER-ID"]).await?;
    let half = |at: usize| u64::from_str_radix(text.get(at..at + 16)?, 16).ok();
    let id = half(0).zip(half(16));
    id.ok_or_else(|| Failed::told(format!("the old server replies {text:?} to HELLO CLUSTER-ID")))
}

fn in_hex((high, low): (u64, u64)) -> String {
    format!("{high:016x}{low:016x}")
}

async fn note_replaced(cluster: Option<(u64, u64)>, answer: &str, job: &Job<'_>) -> Result<(), Failed> {
    let Some(id) = cluster.map(in_hex) else {
        return Ok(());
    };
    let words = ["QUORATE", "BACKUP", "REPLACES", &id, answer];
    match job.target.client(0).await?.command(&words, false).await {
        Ok(_) => {}
        Err(Error::Invalid(why)) => job.show.say(&format!(
            "warning: applications on the proxy or a package need a restart to use this cluster, which refuses {}: {why}",
            words.join(" ")
        )),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Names the users and stored settings that only the source has. Copying them would also copy the change that stops the source's writes.
pub(crate) async fn warn_of_own_state(old: &mut Old, job: &Job<'_>) {
    for (what, request) in [
        ("users", ["ACL", "USERS"]),
        ("stored settings", ["QUORATE", "SETTINGS"]),
    ] {
        match only_at_source(&request, old, job).await {
            Ok(names) if names.is_empty() => {}
            Ok(names) => job.show.say(&format!(
                "warning: these {what} are not copied, so set them here, too: {}",
                names.join(", ")
            )),
            Err(why) => job.show.say(&format!(
                "warning: {what} are not copied, and can't be compared: {why}"
            )),
        }
    }
}

/// Compares the replies to a request for names, or for names with values.
async fn only_at_source(request: &[&str], old: &mut Old, job: &Job<'_>) -> Result<Vec<String>, Failed> {
    let here = job.target.client(0).await?.command(request, false).await?;
    let (here, there, step): (Vec<&Bytes>, _, _) = match (&here, old.reply(request).await?) {
        (Frame::Array { data, .. }, Reply::Array(there)) => {
            (data.iter().filter_map(bytes).collect(), there, 1)
        }
        (Frame::Map { data, .. }, Reply::Array(there)) => (data.keys().filter_map(bytes).collect(), there, 2),
        _ => return Err(Failed::told("a reply is no list")),
    };
    let missing = there.iter().step_by(step).filter_map(|name| match name {
        Reply::BulkString(name) if !here.contains(&name) => Some(name.escape_ascii().to_string()),
        _ => None,
    });
    Ok(missing.collect())
}

/// Why the native form can't be used.
async fn obstacle(old: &mut Old, job: &Job<'_>) -> Result<Option<String>, Failed> {
    let probe = ["STANDBYDUMP", mark::NAME];
    let refused = |side: &str, why: &str| {
        format!(
            "Both clusters need a finalized upgrade to 0.3.0 or later, and must allow STANDBYDUMP. The {side} one says: {why}"
        )
    };
    match old.ask(&[command(&probe)]).await?.first() {
        Some(Reply::Error(why)) if why.starts_with("ERR") || why.starts_with("NOPERM") => {
            return Ok(Some(refused("old", why)));
        }
        Some(Reply::Error(why)) => return Err(Failed::told(format!("the old server: {why}"))),
        _ => {}
    }
    match job.target.client(0).await?.command(&probe, false).await {
        Ok(_) => Ok(None),
        Err(Error::Invalid(why)) => Ok(Some(refused("new", &why))),
        Err(error) => Err(error.into()),
    }
}

/// Asks for [`Lineage::version`]. Warns if there is no answer.
pub(crate) async fn version(old: &mut Old, job: &Job<'_>) -> Option<(u64, Millis)> {
    let asked = job.now();
    match version_of_backup(old).await {
        Ok(version) => Some((version, asked)),
        Err(why) => {
            job.show.say(&format!(
                "warning: cannot ask how high the old cluster's fencing tokens are: {why}"
            ));
            None
        }
    }
}

/// Begins a backup and ends it unread, since its reply has the cluster's version.
async fn version_of_backup(old: &mut Old) -> Result<u64, Failed> {
    let text = old.text(&["QUORATE", "BACKUP", "BEGIN"]).await?;
    let unexpected = || Failed::told("its reply to QUORATE BACKUP BEGIN has no version");
    let facts: serde_json::Value = serde_json::from_str(&text).map_err(|_| unexpected())?;
    let shards = facts["shards"].as_array().into_iter().flatten();
    let mut end = vec!["QUORATE", "BACKUP", "END"];
    end.extend(shards.filter_map(|shard| shard["copy"].as_str()));
    old.reply(&end).await?;
    facts["version"].as_u64().ok_or_else(unexpected)
}

/// Lets later writes have higher versions than a cluster can have reached that had `version` at the time `asked`.
pub(crate) async fn raise((version, asked): (u64, Millis), job: &Job<'_>) -> Result<(), Failed> {
    let above = version_bound(version, asked, job.now() + MARGIN_MS).to_string();
    let words = ["QUORATE", "BACKUP", "RAISE", &above];
    match job.target.client(0).await?.command(&words, false).await {
        Ok(_) => {}
        Err(Error::Invalid(why)) => job.show.say(&format!(
            "{LOWER}: the cluster refuses {}: {why}",
            words.join(" ")
        )),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Lets the cluster go on where its source has stopped. This may be repeated.
pub(crate) async fn take_over(mark: &Mark, job: &Job<'_>) -> Result<(), Failed> {
    match mark.lineage.and_then(|lineage| lineage.version) {
        Some(version) => raise(version, job).await?,
        None if mark.lineage.is_some() || mark.lacks_queues => job.show.say(LOWER),
        None => {}
    }
    if mark.is_native() {
        release_queues(job).await?;
    }
    note_replaced(mark.lineage.and_then(|lineage| lineage.cluster), "YES", job).await
}

async fn release_queues(job: &Job<'_>) -> Result<(), Failed> {
    let (mut database, mut cursor) = (0, Bytes::from_static(b"0"));
    loop {
        let client = match job.target.client(database).await {
            Err(error) if no_such_database(&error) => return Ok(()),
            client => client?,
        };
        let scan = [&b"SCAN"[..], &cursor[..], b"TYPE", b"stream", b"COUNT", b"10000"];
        let page = client.command(&scan, false).await?;
        let (next, keys) = scanned(&page)?;
        for keys in keys.chunks(500) {
            let release = |key: &&Bytes| command(&[&b"STANDBYEDIT"[..], &key[..], b"RELEASE"]);
            let commands: Vec<_> = keys.iter().map(release).collect();
            let replies = job.target.execute(database, &commands).await?;
            if let Some(error) = replies.into_iter().find_map(error_in) {
                return Err(error.into());
            }
        }
        cursor.clone_from(next);
        database += u16::from(cursor == "0");
    }
}
