//! `CONFIG`, and `QUORATE SETTINGS`. The settings that can be changed are in `config/settings/`, and the cluster stores their values
//! (`cluster/settings.rs`). [`TABLE`] has the others that `CONFIG GET` shows, and [`REASONS`] says why they can't be changed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::access::accounts::{Accounts, DEFAULT};
use crate::access::changes::{Edit, change};
use crate::access::file;
use crate::catalogue::errors::text;
use crate::catalogue::help;
use crate::connections::limits::clients_max;
use crate::connections::output::STALL;
use crate::observe::replies::done;
use crate::shared::Shared;
use quorate_base::Reply;
use quorate_base::bounds::{ACL_LOG_ENTRIES_MAX, OUTPUT_BYTES_MAX, PUSHES_BYTES_MAX};
use quorate_base::limits::{BULK_BYTES_MAX, COMMAND_BYTES_MAX, TXN_BYTES_MAX};
use quorate_cluster::{Context, Node, Setting, SettingValue, status};
use quorate_host::backlog;
use quorate_machine::glob::matches;

#[derive(Clone, Copy)]
enum Value {
    /// Always the same.
    Fixed(&'static str),
    /// Depends on the node, but can't be changed by `CONFIG SET`.
    Computed(fn(&Node) -> String),
    /// Can be changed.
    Set(Setting),
    /// The password of the user `default`. The cluster knows only its hash.
    Password,
}

/// Sorted by name.
const TABLE: &[(&str, Value)] = &[
    ("acl-pubsub-default", Value::Fixed("resetchannels")),
    (
        "aclfile",
        Value::Computed(|node| node.config().access.acl_file.display().to_string()),
    ),
    (
        "acllog-max-len",
        Value::Computed(|_| ACL_LOG_ENTRIES_MAX.get().to_string()),
    ),
    ("appendonly", Value::Fixed("no")),
    (
        "availability-zone",
        Value::Computed(|node| node.zone().unwrap_or_default().into()),
    ),
    ("bind", Value::Computed(|node| address(node).0)),
    (
        "client-output-buffer-limit",
        Value::Computed(|_| {
            let stall = STALL.as_secs();
            format!("normal 0 {OUTPUT_BYTES_MAX} {stall} slave 0 0 0 pubsub {PUSHES_BYTES_MAX} 0 0")
        }),
    ),
    (
        "client-query-buffer-limit",
        Value::Computed(|_| COMMAND_BYTES_MAX.max(TXN_BYTES_MAX).to_string()),
    ),
    ("cluster-enabled", Value::Fixed("no")),
    ("daemonize", Value::Fixed("no")),
    ("databases", Value::Computed(|node| node.databases().to_string())),
    ("dir", Value::Computed(dir)),
    (
        "enable-debug-command",
        Value::Computed(|node| yes_no(node.config().cluster.debug_commands).into()),
    ),
    ("io-threads", Value::Computed(|node| node.threads().to_string())),
    ("latency-tracking-info-percentiles", Value::Fixed("50 99 99.9")),
    (
        "maxclients",
        Value::Computed(|node| clients_max(node).to_string()),
    ),
    ("maxmemory-clients", Value::Fixed("0")),
    ("port", Value::Computed(|node| address(node).1)),
    (
        "protected-mode",
        Value::Computed(|node| yes_no(node.config().access.protected_mode).into()),
    ),
    (
        "proto-max-bulk-len",
        Value::Computed(|_| BULK_BYTES_MAX.to_string()),
    ),
    ("rdbchecksum", Value::Fixed("yes")),
    ("requirepass", Value::Password),
    ("save", Value::Fixed("")),
    ("stop-writes-on-bgsave-error", Value::Fixed("no")),
    ("tcp-backlog", Value::Computed(|_| backlog().to_string())),
    ("tls-port", Value::Fixed("0")),
    ("unixsocket", Value::Fixed("")),
];

/// Why settings of Redis can't be changed. Others that are immutable here are immutable in Redis, too.
const REASONS: &[(&[&str], &str)] = &[
    (
        &["appendonly", "save", "dbfilename"],
        "there are no AOF and RDB files: every acknowledged write is on the disks of a majority",
    ),
    (
        &["stop-writes-on-bgsave-error"],
        "writes never depend on snapshots, because they are in the log",
    ),
    (
        &["bind", "port", "dir", "unixsocket", "tls-port"],
        "the cluster's config file sets addresses and directories",
    ),
    (
        &["maxclients"],
        "set limits.connections in the config file instead",
    ),
    (
        &["masterauth", "masteruser"],
        "nodes don't log in to each other as clients do",
    ),
    (
        &["protected-mode"],
        "set a password, or access.protected_mode in the config file of each node",
    ),
    (
        &["loglevel", "logfile"],
        "set the log level with --log or QUORATE_LOG instead",
    ),
    (
        &[
            "replicaof",
            "slaveof",
            "min-replicas-to-write",
            "min-slaves-to-write",
        ],
        "Raft replicates: every write waits for a majority",
    ),
    (
        &[
            "client-output-buffer-limit",
            "client-query-buffer-limit",
            "maxmemory-clients",
            "proto-max-bulk-len",
        ],
        "this limit is fixed",
    ),
];

fn reason(name: &[u8]) -> Option<&'static str> {
    let is = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
    let found = REASONS.iter().find(|(names, _)| names.iter().any(is));
    found.map(|(_, why)| *why)
}

fn yes_no(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

fn address(node: &Node) -> (String, String) {
    let section = node.config().node(node.id());
    section.map_or_else(
        |_| (String::new(), "0".into()),
        |section| (section.client.ip().to_string(), section.client.port().to_string()),
    )
}

fn dir(node: &Node) -> String {
    let dir = &node.config().cluster.data_dir;
    let whole = std::path::absolute(dir).unwrap_or_else(|_| dir.clone());
    whole.join(format!("node-{}", node.id())).display().to_string()
}

impl Value {
    fn show(&self, node: &Node) -> String {
        match self {
            Value::Fixed(value) => (*value).into(),
            Value::Computed(compute) => compute(node),
            Value::Set(setting) => setting.show_as_redis(&node.settings().value(*setting)),
            Value::Password => String::from(if needs_password(node) { HIDDEN } else { "" }),
        }
    }
}

/// Shown in place of a password.
const HIDDEN: &str = "********";

fn needs_password(node: &Node) -> bool {
    let accounts = Accounts::of(&node.users().get());
    let default = accounts.get(DEFAULT.as_bytes());
    default.is_some_and(|default| !default.user.hashes().is_empty())
}

/// `CONFIG SET requirepass`.
async fn require(node: &Node, context: &Context, password: &Bytes) -> Result<(), Reply> {
    let edit = |accounts: &Accounts| {
        let name = Bytes::from_static(DEFAULT.as_bytes());
        let mut user = accounts.get(&name).map(|account| account.user.clone());
        if let Some(user) = &mut user {
            file::require(user, password);
        }
        let put = user.map(|user| (name, user)).into_iter().collect();
        Ok((
            Edit {
                put,
                ..Edit::default()
            },
            (),
        ))
    };
    change(node, context, edit).await
}

fn all() -> impl Iterator<Item = (&'static str, Value)> {
    let names = |setting: &'static Setting| setting.names().iter().map(|name| (*name, Value::Set(*setting)));
    TABLE.iter().copied().chain(Setting::ALL.iter().flat_map(names))
}

fn find(name: &[u8]) -> Option<(&'static str, Value)> {
    all().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name))
}

fn failed(name: &Bytes, why: &str) -> Reply {
    Reply::err(format!(
        "ERR CONFIG SET failed (possibly related to argument '{}') - {why}",
        text(name)
    ))
}

/// `CONFIG GET`. A name without wildcards is returned as the client wrote it.
fn get(node: &Node, patterns: &[Bytes]) -> Reply {
    let mut shown: BTreeMap<Bytes, String> = BTreeMap::new();
    for pattern in patterns {
        if !pattern.iter().any(|byte| b"*?[".contains(byte)) {
            if let Some((_, value)) = find(pattern) {
                shown.insert(pattern.clone(), value.show(node));
            }
            continue;
        }
        let lower = pattern.to_ascii_lowercase();
        for (name, value) in all().filter(|(name, _)| matches(&lower, name.as_bytes())) {
            shown.insert(Bytes::from_static(name.as_bytes()), value.show(node));
        }
    }
    let pairs = shown
        .into_iter()
        .map(|(name, value)| (Reply::Bulk(name), Reply::bulk(value)));
    Reply::Map(pairs.collect())
}

/// `CONFIG SET`: changes all these settings, or none after an error.
async fn set(node: &Node, context: &Context, pairs: &[Bytes]) -> Reply {
    let changes = match changes(node, pairs) {
        Ok(changes) => changes,
        Err(reply) => return reply,
    };
    let mut named = pairs.chunks_exact(2);
    let password = named.find(|pair| pair[0].eq_ignore_ascii_case(b"requirepass"));
    if let Some(pair) = password
        && let Err(reply) = require(node, context, &pair[1]).await
    {
        return reply;
    }
    match node.cluster_settings().change_settings(context, changes).await {
        Err(error) if password.is_some() => Reply::err(format!(
            "ERR requirepass was changed, but the cluster failed before it had the other settings: {error}"
        )),
        changed => done(changed),
    }
}

fn changes(node: &Node, pairs: &[Bytes]) -> Result<Vec<(Setting, SettingValue)>, Reply> {
    let mut named: Vec<(&str, Value, &Bytes, &Bytes)> = Vec::new();
    for pair in pairs.chunks(2) {
        let [name, given] = pair else {
            return Err(Reply::syntax());
        };
        let Some((known, value)) = find(name) else {
            let unknown = || {
                let name = text(name);
                Reply::err(format!(
                    "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
                ))
            };
            return Err(reason(name).map_or_else(unknown, |why| failed(name, why)));
        };
        match value {
            Value::Set(..) | Value::Password => {}
            // Some tools set fixed settings to the values that they have already.
            fixed if fixed.show(node).as_bytes() == given.as_ref() => {}
            _ => {
                let why = reason(name).unwrap_or("can't set immutable config");
                return Err(failed(name, why));
            }
        }
        if named.iter().any(|(other, ..)| *other == known) {
            return Err(failed(name, "duplicate parameter"));
        }
        named.push((known, value, name, given));
    }
    let mut changes = Vec::new();
    for (_, value, name, given) in named {
        if let Value::Set(setting) = value {
            let kept = setting.read(&String::from_utf8_lossy(given));
            changes.push((setting, kept.map_err(|why| failed(name, &why))?));
        }
    }
    Ok(changes)
}

/// `CONFIG GET pattern … | SET name value … | RESETSTAT | REWRITE | HELP`.
pub(crate) async fn config(node: &Node, context: &Context, shared: &Shared, args: &[Bytes]) -> Reply {
    let (sub, rest) = (args[0].to_ascii_lowercase(), &args[1..]);
    match sub.as_slice() {
        b"help" => help::reply("config"),
        b"get" => get(node, rest),
        b"set" => set(node, context, rest).await,
        b"resetstat" => {
            shared.stats.reset();
            for tally in status::tallies(node) {
                tally.reset();
            }
            Reply::ok()
        }
        // `REWRITE`: `CONFIG SET` has stored its changes already.
        _ => Reply::ok(),
    }
}

/// `QUORATE SETTINGS [RESET name …]`: lists the settings that the cluster stores, or lets the config files count again for some.
pub(crate) async fn stored(node: &Node, context: &Context, args: &[Bytes]) -> Reply {
    match args {
        [] => match node.cluster_settings().newest_settings().await {
            Ok(stored) => {
                let pair = |(name, value)| (Reply::bulk(name), Reply::bulk(value));
                Reply::Map(stored.values().into_iter().map(pair).collect())
            }
            Err(error) => Reply::err(error.to_string()),
        },
        [word, names @ ..] if word.eq_ignore_ascii_case(b"reset") && !names.is_empty() => {
            let setting = |name| Setting::named(name).ok_or_else(|| String::from_utf8_lossy(name));
            match names
                .iter()
                .map(|name| setting(name))
                .collect::<Result<Vec<_>, _>>()
            {
                Ok(settings) => done(node.cluster_settings().reset_settings(context, &settings).await),
                Err(name) => Reply::err(format!(
                    "ERR '{:.64}' is not a setting that CONFIG SET can change",
                    name.escape_debug().to_string()
                )),
            }
        }
        _ => Reply::err("ERR try QUORATE SETTINGS, or QUORATE SETTINGS RESET name …"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_sorted_and_unique() {
        assert!(TABLE.is_sorted_by(|(a, _), (b, _)| a < b));
        assert!(
            TABLE
                .iter()
                .all(|(name, _)| Setting::named(name.as_bytes()).is_none())
        );
    }
}
