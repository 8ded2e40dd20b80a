//! Answers commands about Redis's features that Quorate lacks, because tools send them to any Redis: cluster mode, modules, the append-only
//! file. The replies are those of a Redis that doesn't use the feature, where there is such a reply.

use bytes::Bytes;

use crate::catalogue::help;
use quorate_base::{REDIS_VERSION, Reply};
use quorate_machine::commands::parse_i64;

/// `CLUSTER`, `READONLY`, `READWRITE`, `ASKING`.
pub(crate) fn cluster() -> Reply {
    Reply::err("ERR This instance has cluster support disabled")
}

/// `MODULE LIST | LOAD | LOADEX | UNLOAD | HELP`: there are no modules.
pub(crate) fn module(args: &[Bytes]) -> Reply {
    match args[0].to_ascii_lowercase().as_slice() {
        b"list" => Reply::Array(Vec::new()),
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
