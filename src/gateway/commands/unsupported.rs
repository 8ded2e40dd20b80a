//! Answers commands about Redis's features that Quorate lacks, because tools send them to any Redis: cluster mode, modules, the append-only
//! file. The replies are those of a Redis that doesn't use the feature, where there is such a reply.

use bytes::Bytes;

use crate::catalogue::help;
use crate::observe::replies::record;
use quorate_base::{REDIS_VERSION, Reply};
use quorate_machine::commands::parse_i64;

/// `CLUSTER`, `READONLY`, `READWRITE`, `ASKING`.
pub(crate) fn cluster() -> Reply {
    Reply::err("ERR This instance has cluster support disabled")
}

/// The name and version of the module whose commands are built in. Libraries look for it before they use JSON.
pub(crate) const JSON_MODULE: (&str, i64) = ("ReJSON", 80800);

/// The modules, as `MODULE LIST` and `HELLO` show them.
pub(crate) fn modules() -> Reply {
    let (name, version) = JSON_MODULE;
    let fields = [
        ("name", Reply::bulk(name)),
        ("ver", Reply::Int(version)),
        ("path", Reply::bulk("")),
        ("args", Reply::Array(Vec::new())),
    ];
    Reply::Array(vec![record(fields)])
}

/// `MODULE LIST | LOAD | LOADEX | UNLOAD | HELP`: no module can be loaded.
pub(crate) fn module(args: &[Bytes]) -> Reply {
    match args[0].to_ascii_lowercase().as_slice() {
        b"list" => modules(),
        b"help" => help::reply("module"),
        _ => Reply::err("ERR modules are not supported. Scripts and functions are"),
    }
}

/// `BGREWRITEAOF`.
pub(crate) fn bgrewriteaof() -> Reply {
    Reply::err(
        "ERR BGREWRITEAOF is not supported: there is no append-only file. Acknowledged writes are in the journals of a majority, and \
         snapshots are written automatically (or by BGSAVE)",
    )
}

const ART: &str = "
        o───────o
       ╱ ╲     ╱ ╲
      ╱   ╲   ╱   ╲
     o─────╲─╱─────o
      ╲     ╳     ╱
       ╲   ╱ ╲   ╱
        ╲ ╱   ╲ ╱
         o─────o
";

/// `LOLWUT [VERSION version] …`.
pub(crate) fn lolwut(args: &[Bytes]) -> Reply {
    let version = match args {
        [word, version, ..] if word.eq_ignore_ascii_case(b"version") => match parse_i64(version) {
            Some(version) => Some(version),
            None => return Reply::not_an_integer(),
        },
        _ => None,
    };
    let art = if matches!(version, None | Some(5 | 6)) {
        ART
    } else {
        ""
    };
    Reply::Verbatim(format!("{art}Redis ver. {REDIS_VERSION}\n").into())
}
