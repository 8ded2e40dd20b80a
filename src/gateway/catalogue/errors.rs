//! Errors for unknown commands and subcommands, and for wrong numbers of arguments. If Redis or Valkey has an unknown command, the error
//! says why Quorate doesn't support it.

use bytes::Bytes;

use quorate_base::Reply;

/// Unsupported commands of Redis 8 and Valkey 9, as (feature, reason, names). A newer subcommand has the name of its command in front,
/// and `name.*` stands for all commands of a module. `docs/commands.md` lists them.
pub const MISSING: &[(&str, &str, &[&str])] = &[
    (
        "looking into HyperLogLog",
        "no need of it",
        &["pfdebug", "pfselftest"],
    ),
    (
        "Redis's replication",
        "Quorate has its own, or none",
        &["failover", "migrate", "replicaof", "slaveof"],
    ),
    (
        "changing what Sentinel watches",
        "the cluster knows its nodes, and moves on by itself",
        &[
            "sentinel config",
            "sentinel debug",
            "sentinel failover",
            "sentinel flushconfig",
            "sentinel info-cache",
            "sentinel is-master-down-by-addr",
            "sentinel is-primary-down-by-addr",
            "sentinel monitor",
            "sentinel pending-scripts",
            "sentinel remove",
            "sentinel reset",
            "sentinel set",
            "sentinel simulate-failure",
        ],
    ),
    (
        "moving slots between servers",
        "Quorate places keys itself",
        &[
            "cluster cancelslotmigrations",
            "cluster flushslot",
            "cluster getslotmigrations",
            "cluster migrateslots",
            "cluster migration",
            "cluster syncslots",
            "trimslots",
        ],
    ),
    (
        "looking into slots",
        "clients need not know where keys lie",
        &["cluster myshardid", "cluster slot-stats", "clusterscan"],
    ),
    (
        "roles and digests of access lists",
        "users are as in Redis 7",
        &[
            "acl delrole",
            "acl digest",
            "acl getrole",
            "acl roles",
            "acl setrole",
        ],
    ),
    (
        "arrays",
        "a data type that only Redis has, from 8.8 on",
        &[
            "arcount",
            "ardel",
            "ardelrange",
            "arget",
            "argetrange",
            "argrep",
            "arinfo",
            "arinsert",
            "arlastitems",
            "arlen",
            "armget",
            "armset",
            "arnext",
            "arop",
            "arring",
            "arscan",
            "arseek",
            "arset",
        ],
    ),
    (
        "vector sets",
        "a data type that only Redis has, from 8.0 on",
        &[
            "vadd",
            "vcard",
            "vdim",
            "vemb",
            "vgetattr",
            "vinfo",
            "vismember",
            "vlinks",
            "vrandmember",
            "vrange",
            "vrem",
            "vsetattr",
            "vsim",
        ],
    ),
    (
        "search, time series and probabilistic types",
        "they are modules, and Quorate loads none",
        &["ft.*", "ts.*", "bf.*", "cf.*", "cms.*", "topk.*", "tdigest.*"],
    ),
    (
        "path hashes",
        "a data type that only Valkey has, from 9.2 on",
        &[
            "phdel",
            "phdelprefix",
            "phget",
            "phgetall",
            "phmget",
            "phmset",
            "phpathcount",
            "phpathexists",
            "phpathscan",
            "phprefixes",
            "phscan",
            "phset",
        ],
    ),
    (
        "logs of large requests and replies",
        "SLOWLOG has the slow ones",
        &["commandlog"],
    ),
    (
        "hashes with the same fields",
        "HSET makes them, too",
        &["himport"],
    ),
    (
        "moving several list elements at once",
        "not built yet",
        &["blmovem", "lmovem"],
    ),
    ("finding busy keys", "not built yet", &["hotkeys"]),
    (
        "copies of the data on disk",
        "the program makes them: quorate backup",
        &["backup"],
    ),
    (
        "newer subcommands",
        "not built yet",
        &[
            "client capa",
            "client import-source",
            "client no-touch",
            "config info",
            "script show",
        ],
    ),
];

fn missing(name: &[u8]) -> Option<Reply> {
    // Longer names are no commands of any module.
    let name = text(&name[..name.len().min(128)]).to_ascii_lowercase();
    let is_named = |other: &&str| {
        other
            .strip_suffix('*')
            .map_or(*other == name, |module| name.starts_with(module))
    };
    let (what, why, _) = MISSING.iter().find(|(_, _, names)| names.iter().any(is_named))?;
    Some(Reply::err(format!(
        "ERR command '{name}' is not supported ({what}: {why})"
    )))
}

/// The error for an unknown command. If Redis doesn't know it either, the text is Redis's, with the name and the list of arguments cut to
/// 128 bytes each.
pub fn unknown_command(name: &Bytes, args: &[Bytes]) -> Reply {
    const SHOWN: usize = 128;
    if let Some(missing) = missing(name) {
        return missing;
    }
    let text = |bytes: &[u8], most: usize| {
        let cut = &bytes[..bytes.len().min(most)];
        let cut = cut.split(|&b| b == 0).next().unwrap_or_default();
        String::from_utf8_lossy(cut).into_owned()
    };
    let mut shown = String::new();
    for arg in args {
        if shown.len() >= SHOWN {
            break;
        }
        let arg = text(arg, SHOWN - shown.len());
        shown.extend(["'", &arg, "' "]);
    }
    Reply::err(format!(
        "ERR unknown command '{}', with args beginning with: {shown}",
        text(name, SHOWN)
    ))
}

#[must_use]
pub(crate) fn unknown_subcommand(name: &str, sub: &str) -> Reply {
    missing(format!("{name} {sub}").as_bytes())
        .unwrap_or_else(|| Reply::err(format!("ERR unknown subcommand '{sub}'. Try {name} HELP.")))
}

#[must_use]
pub(crate) fn unknown_or_arity(name: &str, sub: &str) -> Reply {
    Reply::err(format!(
        "ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP."
    ))
}

pub fn arity(name: &str) -> Reply {
    Reply::err(format!("ERR wrong number of arguments for '{name}' command"))
}

/// A part of a request as text, for replies.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
