//! The parts of a restore that are no keys: settings and users. The cluster's own are newer than those of any backup, so a restore only adds
//! what the cluster lacks.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures::future::join_all;
use quorate::client::{Client, Request};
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

/// Whether the cluster is known to have this id.
pub async fn is_cluster(client: &Client, id: &str) -> bool {
    let told = client
        .call::<String>(Request::read("HELLO").arg("CLUSTER-ID"))
        .await;
    told.is_ok_and(|told| told.split(' ').next() == Some(id))
}

/// Prints a line. The restore goes on, even if that fails.
fn say(text: &str) {
    let _ = out::print(&format!("{text}\n"));
}

/// What a restore does with the settings of its backup.
pub struct Settings<'a> {
    client: &'a Client,
    /// Those for which the cluster has stored no value.
    missing: BTreeMap<String, String>,
    /// The memory limit that the cluster has stored.
    own_limit: Option<String>,
    /// Whether the keys are written without a limit, since the backup's cluster may have been a little above the same one.
    lifts: bool,
    is_lifted: Cell<bool>,
}

fn bytes_of(limit: Option<&String>) -> Option<u64> {
    limit?.parse().ok()
}

impl<'a> Settings<'a> {
    /// Compares them with the cluster's. Changes nothing.
    pub async fn plan(
        client: &'a Client,
        values: Option<&BTreeMap<String, String>>,
    ) -> Result<Settings<'a>, String> {
        let mut missing = values.cloned().unwrap_or_default();
        let own: BTreeMap<String, String> = if missing.is_empty() {
            BTreeMap::new()
        } else {
            let stored = ask(client, &["QUORATE", "SETTINGS"]).await.map_err(unrestored)?;
            serde_json::from_value(stored).map_err(|e| unrestored(e.to_string()))?
        };
        for (name, value) in &own {
            if let Some(other) = missing.get(name).filter(|other| *other != value) {
                say(&format!(
                    "the cluster keeps its {name} {value:?}; the backup has {other:?}"
                ));
            }
        }
        let own_limit = own.get(MAXMEMORY).cloned();
        let fits = |limit: u64| bytes_of(own_limit.as_ref()).is_none_or(|own| limit > 0 && own >= limit);
        let lifts = bytes_of(missing.get(MAXMEMORY)).is_some_and(fits);
        missing.retain(|name, _| !own.contains_key(name));
        Ok(Settings {
            client,
            missing,
            own_limit,
            lifts,
            is_lifted: Cell::new(false),
        })
    }

    /// To be called before keys are written. [`Settings::restore`] or [`Settings::give_up`] must follow.
    pub async fn lift_memory_limit(&self) -> Result<(), String> {
        if self.lifts {
            let back = self.limit_back().join(" ");
            say(&format!(
                "maxmemory is 0 while the keys are written. If this process is killed, send {back}"
            ));
            self.is_lifted.set(true);
            ask(self.client, &["CONFIG", "SET", MAXMEMORY, "0"])
                .await
                .map_err(unrestored)?;
        }
        Ok(())
    }

    /// The request that gives the cluster the memory limit that it had.
    fn limit_back(&self) -> Vec<&str> {
        match &self.own_limit {
            Some(limit) => vec!["CONFIG", "SET", MAXMEMORY, limit],
            None => vec!["QUORATE", "SETTINGS", "RESET", MAXMEMORY],
        }
    }

    /// Leaves the settings as they were, after a restore that has failed.
    pub async fn give_up(&self) {
        let back = self.limit_back();
        if self.is_lifted.get()
            && let Err(why) = ask(self.client, &back).await
        {
            out::error(format_args!(
                "the cluster has no memory limit now: {why}. Send {}",
                back.join(" ")
            ));
        }
    }

    /// Sets them, once the keys take `used` bytes on the fullest node. Returns false if that is far above the memory limit.
    pub async fn restore(mut self, used: u64) -> Result<bool, String> {
        if let Some(limit) = self.own_limit.clone().filter(|_| self.lifts) {
            self.missing.insert(MAXMEMORY.into(), limit);
        }
        let limit = bytes_of(self.missing.get(MAXMEMORY));
        let exceeded = limit.filter(|limit| *limit > 0 && used > limit.saturating_add(limit / 10));
        if let Some(limit) = exceeded {
            let now = if self.own_limit.is_some() {
                "The cluster keeps this limit, so it may evict keys or refuse writes"
            } else {
                self.missing.remove(MAXMEMORY);
                "It is not restored, and the cluster has no limit now"
            };
            out::error(format_args!(
                "maxmemory {limit} is too low, because the keys take {used} bytes on a node. {now}: add nodes, or choose one with CONFIG \
                 SET maxmemory"
            ));
        }
        let pairs: Vec<&str> = self
            .missing
            .iter()
            .flat_map(|(name, value)| [name.as_str(), value])
            .collect();
        if !pairs.is_empty()
            && let Err(why) = ask(self.client, &[&["CONFIG", "SET"], &pairs[..]].concat()).await
        {
            self.give_up().await;
            return Err(unrestored(why));
        }
        Ok(exceeded.is_none())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is for `map_err`")]
fn unrestored(why: String) -> String {
    format!("the settings can't be restored: {why}. --no-settings leaves them out")
}

/// The users that a restore adds, as lines of `ACL LIST`.
pub struct Users<'a>(Vec<&'a str>);

fn name_in(line: &str) -> &str {
    line.split(' ').nth(1).unwrap_or_default()
}

/// Whether a line is that of `default` as a new cluster has it, so that no other line gives more rights.
fn is_unchanged_default(line: &str) -> bool {
    let words = line.split(' ').filter(|word| *word != "sanitize-payload");
    words.eq(["user", DEFAULT_USER, "on", "nopass", "~*", "&*", "+@all"])
}

/// Those of the `lines` that change none of the `present` users. `default` comes last, since the restore may then lose the right to go on.
fn missing<'a>(lines: &'a [String], present: &[&str]) -> Vec<&'a str> {
    let is_taken = |line: &str| {
        present
            .iter()
            .any(|own| name_in(own) == name_in(line) && !is_unchanged_default(own))
    };
    let lines = lines.iter().map(String::as_str);
    let mut missing: Vec<&str> = lines
        .filter(|line| !is_unchanged_default(line) && !is_taken(line))
        .collect();
    missing.sort_by_key(|line| name_in(line) == DEFAULT_USER);
    missing
}

fn names(lines: &[&str]) -> String {
    lines.iter().copied().map(name_in).collect::<Vec<_>>().join(", ")
}

impl<'a> Users<'a> {
    /// Chooses among the users of a backup, and changes nothing. A cluster that has or had users may have revoked them, so it gets none unless
    /// that `is_asked` for.
    pub async fn plan(client: &Client, lines: &'a [String], is_asked: bool) -> Result<Users<'a>, String> {
        if missing(lines, &[]).is_empty() {
            return Ok(Users(Vec::new()));
        }
        let failed = |why: String| format!("the users can't be restored: {why}. --no-users leaves them out");
        let listed = ask(client, &["ACL", "LIST"]).await.map_err(failed)?;
        let present: Vec<&str> = listed
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect();
        let missing = missing(lines, &present);
        // Nodes of release 0.4.0 can't tell, so their cluster counts as one that had users.
        let is_new = async || ask(client, &["QUORATE", "BACKUP", "USERS"]).await == Ok(Value::from(0));
        if missing.is_empty() || is_asked || is_new().await {
            return Ok(Users(missing));
        }
        out::error(format_args!(
            "warning: the cluster keeps its own users, and doesn't get these of the backup: {}. To add them with their old passwords, \
             restore with --users, or take their rules from {} for ACL SETUSER",
            names(&missing),
            manifest::NAME
        ));
        Ok(Users(Vec::new()))
    }

    /// To be called when all keys are restored.
    pub async fn restore(&self, client: &Client) -> Result<(), String> {
        let mut refused = Vec::new();
        for line in &self.0 {
            let begin = ["ACL", "SETUSER", name_in(line), "reset"];
            let request: Vec<&str> = begin.into_iter().chain(line.split(' ').skip(2)).collect();
            if let Err(why) = ask(client, &request).await {
                refused.push(format!("{} ({why})", name_in(line)));
            }
        }
        if !refused.is_empty() {
            return Err(format!(
                "all keys are restored, but not these users: {}. {} has their rules, for ACL SETUSER",
                refused.join(", "),
                manifest::NAME
            ));
        }
        if !self.0.is_empty() {
            say(&format!(
                "these users have the passwords of the backup, so change those that were revoked since: {}",
                names(&self.0)
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_is_changed_but_a_default_that_may_do_everything() {
        const OPEN: &str = "user default on nopass ~* &* +@all";
        let lines = [
            "user default off",
            "user ann on nopass",
            "user zoe on #12 (~a +get) +@all",
        ]
        .map(String::from);
        let added = |present: &[&str]| names(&missing(&lines, present));
        assert_eq!(added(&[OPEN]), "ann, zoe, default");
        assert_eq!(
            added(&["user ann off", "user default on nopass ~* &* +@all -flushall"]),
            "zoe"
        );
        assert!(missing(&[OPEN.into()], &["user default off"]).is_empty());
    }
}
