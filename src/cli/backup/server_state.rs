//! The parts of a restore that are no keys: settings and users.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate::client::Client;
use redis_protocol::resp2::types::BytesFrame;
use serde::Deserialize;
use serde_json::Value;

use super::manifest;
use crate::cli::nodes::Nodes;
use crate::cli::out;
use crate::cli::reply::value;

const DEFAULT_USER: &str = "default";
const MAXMEMORY: &str = "maxmemory";

async fn ask(client: &Client, request: &[&str]) -> Result<Value, String> {
    client
        .command(request, false)
        .await
        .map(value)
        .map_err(|e| e.to_string())
}

/// The memory of a node.
#[derive(Debug, Clone, Copy, Deserialize)]
pub struct Memory {
    /// Bytes of keys and values.
    pub used: u64,
    /// Keys that it has evicted since it started.
    pub evicted: u64,
}

/// The memory of each node that answers, by its address.
pub async fn memories(nodes: &Nodes, addresses: &[String]) -> BTreeMap<String, Memory> {
    let asked = addresses.iter().map(|address| async move {
        let BytesFrame::BulkString(status) = nodes.ask(address, "QUORATE STATUS").await.ok()? else {
            return None;
        };
        let mut status: Value = serde_json::from_slice(&status).ok()?;
        Some((
            address.clone(),
            serde_json::from_value(status["memory"].take()).ok()?,
        ))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// The settings of a backup.
pub struct Settings<'a> {
    pub client: &'a Client,
    pub values: &'a BTreeMap<String, String>,
}

impl Settings<'_> {
    /// If the backup has a memory limit, lifts the cluster's until the keys are written: a cluster that was full is a little above it.
    pub async fn prepare(&self) -> Result<(), String> {
        if self.values.contains_key(MAXMEMORY) {
            ask(self.client, &["CONFIG", "SET", MAXMEMORY, "0"])
                .await
                .map_err(unrestored)?;
        }
        Ok(())
    }

    /// Sets them, once the keys take `used` bytes on the fullest node. Returns false if that is far above their memory limit, which is
    /// left out then.
    pub async fn restore(&self, used: u64) -> Result<bool, String> {
        let limit = self
            .values
            .get(MAXMEMORY)
            .and_then(|limit| limit.parse::<u64>().ok());
        let exceeded = limit.filter(|limit| *limit > 0 && used > limit.saturating_add(limit / 10));
        let values = self
            .values
            .iter()
            .filter(|(name, _)| exceeded.is_none() || *name != MAXMEMORY);
        let pairs: Vec<&str> = values.flat_map(|(name, value)| [name.as_str(), value]).collect();
        if !pairs.is_empty() {
            ask(self.client, &[&["CONFIG", "SET"], &pairs[..]].concat())
                .await
                .map_err(unrestored)?;
        }
        if let Some(limit) = exceeded {
            out::error(format_args!(
                "not restored: maxmemory {limit}, because the keys take {used} bytes on a node. The cluster has no limit now: add nodes, \
                 or choose one with CONFIG SET maxmemory"
            ));
        }
        Ok(exceeded.is_none())
    }

    /// Removes the stored settings that the backup lacks, except for the memory limit, which the keys may need.
    pub async fn remove_others(&self) -> Result<(), String> {
        let stored = match ask(self.client, &["QUORATE", "SETTINGS"]).await {
            // An older release stores none.
            Err(why) if why.contains("unknown subcommand") => return Ok(()),
            stored => stored.map_err(unrestored)?,
        };
        let names = stored.as_object().into_iter().flat_map(|stored| stored.keys());
        let others = names.filter(|name| !self.values.contains_key(*name) && *name != MAXMEMORY);
        let others: Vec<&str> = others.map(String::as_str).collect();
        if !others.is_empty() {
            let reset = [&["QUORATE", "SETTINGS", "RESET"], &others[..]].concat();
            ask(self.client, &reset).await.map_err(unrestored)?;
        }
        Ok(())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is for `map_err`")]
fn unrestored(why: String) -> String {
    format!("the settings can't be restored: {why}. --no-settings leaves them out")
}

/// The requests that restore users from lines of `ACL LIST`, and delete those of `present` that have no line. The user `me` comes last: it
/// may lose the right to go on.
fn requests<'a>(lines: &'a [String], present: &[&'a str], me: &str) -> Vec<Vec<&'a str>> {
    let mut requests: Vec<Vec<&str>> = lines.iter().filter_map(|line| request(line)).collect();
    let kept: BTreeSet<&str> = requests
        .iter()
        .map(|words| words[2])
        .chain([DEFAULT_USER])
        .collect();
    let later = present.iter().filter(|name| !kept.contains(*name));
    requests.extend(later.map(|name| vec!["ACL", "DELUSER", name]));
    requests.sort_by_key(|words| words[2] == me);
    requests
}

/// `user NAME RULE …` becomes `ACL SETUSER NAME reset RULE …`.
fn request(line: &str) -> Option<Vec<&str>> {
    let mut words = line.split(' ').skip(1);
    let begin = ["ACL", "SETUSER", words.next()?, "reset"];
    Some(begin.into_iter().chain(words).collect())
}

/// Whether a line of `ACL LIST` lets clients in without a login.
fn opens(line: &str) -> bool {
    line.starts_with("user default on nopass")
}

/// Sets the users of a backup, but opens no cluster that asks for a login. With `replaces`, all others are deleted.
pub async fn restore_users(client: &Client, lines: &[String], mut replaces: bool) -> Result<(), String> {
    let failed = |why: String| {
        format!(
            "all keys are restored, but not the users: {why}. {} has their rules, for ACL SETUSER",
            manifest::NAME
        )
    };
    let mut lines = lines.to_vec();
    if lines.iter().any(|line| opens(line)) {
        let now = ask(client, &["ACL", "LIST"]).await.map_err(failed)?;
        if !now
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .any(opens)
        {
            out::error(
                "warning: `default` needs no password in the backup, so it stays as it is, and no user is deleted",
            );
            lines.retain(|line| !opens(line));
            // If `default` is off, the cluster's other users are the only way in.
            replaces = false;
        }
    }
    let me = ask(client, &["ACL", "WHOAMI"]).await.map_err(failed)?;
    let present = if replaces {
        ask(client, &["ACL", "USERS"]).await.map_err(failed)?
    } else {
        Value::Null
    };
    let present: Vec<&str> = present
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect();
    let requests = requests(&lines, &present, me.as_str().unwrap_or(DEFAULT_USER));
    let mut missing = Vec::new();
    for request in &requests {
        if let Err(e) = ask(client, request).await {
            missing.push(format!("{} {} ({e})", request[1], request[2]));
        }
    }
    if !missing.is_empty() {
        return Err(failed(missing.join(", ")));
    }
    let deleted = match requests.len().saturating_sub(lines.len()) {
        0 => String::new(),
        count => format!("; {count} that it lacks are deleted"),
    };
    // The users are restored, even if this line can't be printed.
    let _ = out::print(&format!(
        "{} users, with the passwords of the backup{deleted}\n",
        lines.len()
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_who_restores_comes_last() {
        let lines = ["user default off", "user zoe on #12 (~a +get) +@all"].map(String::from);
        let made = |present: &[&'static str], me| {
            let requests = requests(&lines, present, me);
            requests
                .iter()
                .map(|words| words[1..].join(" "))
                .collect::<Vec<_>>()
        };
        let (default, zoe) = (
            "SETUSER default reset off",
            "SETUSER zoe reset on #12 (~a +get) +@all",
        );
        assert_eq!(made(&[], "default"), [zoe, default]);
        assert_eq!(
            made(&["ann", "bob", "default", "zoe"], "ann"),
            [default, zoe, "DELUSER bob", "DELUSER ann"]
        );
    }
}
