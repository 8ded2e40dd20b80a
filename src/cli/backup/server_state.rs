//! The parts of a restore that are no keys: settings and users.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use quorate::client::Client;
use redis_protocol::resp2::types::BytesFrame;
use serde_json::Value;

use super::manifest;
use crate::cli::nodes::Nodes;
use crate::cli::out;
use crate::cli::reply::value;

const DEFAULT_USER: &str = "default";

async fn ask(client: &Client, request: &[&str]) -> Result<Value, String> {
    client
        .command(request, false)
        .await
        .map(value)
        .map_err(|e| e.to_string())
}

/// How many keys each node that answers has evicted, by its address.
pub async fn evictions(nodes: &Nodes, addresses: &[String]) -> BTreeMap<String, u64> {
    let asked = addresses.iter().map(|address| async move {
        let BytesFrame::BulkString(status) = nodes.ask(address, "QUORATE STATUS").await.ok()? else {
            return None;
        };
        let status: Value = serde_json::from_slice(&status).ok()?;
        Some((address.clone(), status["memory"]["evicted"].as_u64()?))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Sets the settings of a backup. With `replaces`, other stored ones are removed.
pub async fn restore_settings(
    client: &Client,
    settings: &BTreeMap<String, String>,
    replaces: bool,
) -> Result<(), String> {
    let restore = async {
        if !settings.is_empty() {
            let pairs = settings.iter().flat_map(|(name, value)| [name.as_str(), value]);
            ask(
                client,
                &["CONFIG", "SET"].into_iter().chain(pairs).collect::<Vec<_>>(),
            )
            .await?;
        }
        if !replaces {
            return Ok(());
        }
        let stored = match ask(client, &["QUORATE", "SETTINGS"]).await {
            // An older release stores none.
            Err(why) if why.contains("unknown subcommand") => return Ok(()),
            stored => stored?,
        };
        let names = stored.as_object().into_iter().flat_map(|stored| stored.keys());
        let others: Vec<&str> = names
            .filter(|name| !settings.contains_key(*name))
            .map(String::as_str)
            .collect();
        if !others.is_empty() {
            ask(client, &[&["QUORATE", "SETTINGS", "RESET"], &others[..]].concat()).await?;
        }
        Ok(())
    };
    let restored: Result<(), String> = restore.await;
    restored.map_err(|why| format!("the settings can't be restored: {why}. --no-settings leaves them out"))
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

/// Sets the users of a backup. With `replaces`, all others are deleted.
pub async fn restore_users(client: &Client, lines: &[String], replaces: bool) -> Result<(), String> {
    let failed = |why: String| {
        format!(
            "all keys are restored, but not the users: {why}. {} has their rules, for ACL SETUSER",
            manifest::NAME
        )
    };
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
    let requests = requests(lines, &present, me.as_str().unwrap_or(DEFAULT_USER));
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
