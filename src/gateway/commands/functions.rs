//! `FUNCTION`: loads, lists, deletes, dumps and restores libraries of functions. `cluster/data_plane/executor/computed/functions.rs` changes the replicated libraries.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::catalogue::errors::{arity, text, unknown_or_arity, unknown_subcommand};
use crate::catalogue::{facts, table};
use crate::observe::replies::{failed, record};
use quorate_base::Reply;
use quorate_base::bounds::FUNCTIONS_BYTES_MAX;
use quorate_base::limits::FUNCTIONS_RESTORE_MS_MAX;
use quorate_cluster::{Context, Node};
use quorate_machine::{Function, FunctionChange, Library, RestorePolicy, dumped_codes, glob, too_much};

/// The reply of a subcommand. An `Err` is also sent to the client.
type Answer = Result<Reply, Reply>;

/// `FUNCTION LOAD [REPLACE] code | DELETE name | LIST … | DUMP | RESTORE bytes [policy] | FLUSH [ASYNC|SYNC] | KILL | STATS | HELP`.
///
/// Clients in cluster mode send a change to every master, and all of these share the libraries. So `is_repeated` makes a change succeed
/// whose effect is there already.
pub(crate) async fn function(node: &Node, context: &Context, args: &[Bytes], is_repeated: bool) -> Reply {
    let (sub, rest) = (text(&args[0].to_ascii_lowercase()), &args[1..]);
    let Some(known) = facts::find(format!("function|{sub}").as_bytes()) else {
        return unknown_subcommand("FUNCTION", &text(&args[0]));
    };
    if !table::fits(known.arity, args.len()) {
        return arity(known.name);
    }
    let done = match sub.as_str() {
        "load" => load(node, context, rest, is_repeated).await,
        "delete" => {
            let name = rest[0].clone();
            change(node, context, FunctionChange::Delete { name }, is_repeated).await
        }
        "list" => list(node, rest).await,
        "dump" => dump(node).await,
        "restore" => restore(node, context, args, is_repeated).await,
        "flush" => flush(node, context, args).await,
        "stats" => stats(node).await,
        "kill" => Ok(match node.kill_scripts(true).await {
            0 => Reply::err("NOTBUSY No scripts in execution right now."),
            _ => Reply::ok(),
        }),
        _ => Ok(help()),
    };
    done.unwrap_or_else(|refused| refused)
}

async fn change(node: &Node, context: &Context, change: FunctionChange, is_repeated: bool) -> Answer {
    let reply = node
        .functions()
        .change_libraries(context, change.clone())
        .await
        .map_err(failed)?;
    if !is_repeated || !reply.is_error() {
        return Ok(reply);
    }
    // Only now, because the other masters may get the change at the same time.
    let stored = node.functions().libraries().await.map_err(failed)?;
    let has = |library: &Library| {
        stored
            .get(&library.name)
            .is_some_and(|old| old.code == library.code)
    };
    Ok(match change {
        FunctionChange::Load { library, .. } if has(&library) => Reply::bulk(library.name),
        FunctionChange::Delete { name } if stored.get(&text(&name)).is_none() => Reply::ok(),
        FunctionChange::Restore {
            libraries,
            policy: RestorePolicy::Append,
        } if libraries.iter().all(has) => Reply::ok(),
        _ => reply,
    })
}

async fn load(node: &Node, context: &Context, args: &[Bytes], is_repeated: bool) -> Answer {
    let Some((code, options)) = args.split_last() else {
        return Err(Reply::err("ERR Function code is missing"));
    };
    let unknown = options
        .iter()
        .find(|option| !option.eq_ignore_ascii_case(b"replace"));
    if let Some(option) = unknown {
        return Err(Reply::err(format!("ERR Unknown option given: {}", text(option))));
    }
    let replace = !options.is_empty();
    if !replace {
        // As in Redis, this error precedes errors in the code. The state machine checks again, since the library may appear meanwhile.
        let name = quorate_script::library_name(code)?;
        let stored = node.functions().libraries().await.map_err(failed)?;
        if stored
            .get(&name)
            .is_some_and(|old| !is_repeated || old.code != code)
        {
            return Err(Reply::err(format!("ERR Library '{name}' already exists")));
        }
    }
    let library = try_library(node, code).await?;
    let load = FunctionChange::Load { library, replace };
    change(node, context, load, is_repeated).await
}

async fn try_library(node: &Node, code: &Bytes) -> Result<Library, Reply> {
    // Copied: a slice of a request's buffer would keep the whole buffer alive.
    let code = Bytes::copy_from_slice(code);
    node.functions().try_library(code).await.map_err(failed)?
}

async fn list(node: &Node, args: &[Bytes]) -> Answer {
    let (mut pattern, mut with_code) = (None, false);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if !with_code && arg.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && arg.eq_ignore_ascii_case(b"libraryname") {
            let given = args.next();
            pattern = Some(given.ok_or_else(|| Reply::err("ERR library name argument was not given"))?);
        } else {
            return Err(Reply::err(format!("ERR Unknown argument {}", text(arg))));
        }
    }
    let libraries = node.functions().libraries().await.map_err(failed)?;
    let matches = |library: &Library| pattern.is_none_or(|pattern| fits(pattern, library));
    let listed = libraries
        .iter()
        .filter(|library| matches(library))
        .map(|library| listed(library, with_code));
    Ok(Reply::Array(listed.collect()))
}

/// Whether a library's name matches the pattern. Case doesn't matter, as in Redis.
fn fits(pattern: &[u8], library: &Library) -> bool {
    let lower = pattern.to_ascii_lowercase();
    glob::matches(&lower, library.name.to_ascii_lowercase().as_bytes())
}

fn listed(library: &Library, with_code: bool) -> Reply {
    let function = |function: &Function| {
        let description = function.description.clone().map_or(Reply::Nil, Reply::Bulk);
        let flags = function.flags.iter();
        let flags = flags.map(|flag| Reply::Simple(flag.name().into())).collect();
        record([
            ("name", Reply::bulk(function.name.clone())),
            ("description", description),
            ("flags", Reply::Set(flags)),
        ])
    };
    let functions = library.functions.iter().map(function).collect();
    let mut fields = vec![
        ("library_name", Reply::bulk(library.name.clone())),
        ("engine", Reply::bulk("LUA")),
        ("functions", Reply::Array(functions)),
    ];
    if with_code {
        fields.push(("library_code", Reply::Bulk(library.code.clone())));
    }
    record(fields)
}

async fn dump(node: &Node) -> Answer {
    Ok(Reply::bulk(
        node.functions().libraries().await.map_err(failed)?.dump(),
    ))
}

/// Redis's error for too many arguments.
fn too_many(args: &[Bytes]) -> Reply {
    unknown_or_arity("FUNCTION", &text(&args[0]))
}

async fn restore(node: &Node, context: &Context, args: &[Bytes], is_repeated: bool) -> Answer {
    let policy = match args {
        [_, _] => RestorePolicy::Append,
        [_, _, word] if word.eq_ignore_ascii_case(b"append") => RestorePolicy::Append,
        [_, _, word] if word.eq_ignore_ascii_case(b"replace") => RestorePolicy::Replace,
        [_, _, word] if word.eq_ignore_ascii_case(b"flush") => RestorePolicy::Flush,
        [_, _, _] => {
            return Err(Reply::err(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(too_many(args)),
    };
    let (mut libraries, mut bytes) = (Vec::new(), 0);
    let end = Instant::now() + Duration::from_millis(FUNCTIONS_RESTORE_MS_MAX);
    for code in dumped_codes(&args[1])? {
        if Instant::now() > end {
            return Err(Reply::err("ERR the libraries take too long to load"));
        }
        let library = try_library(node, &code).await?;
        bytes += library.weight();
        if FUNCTIONS_BYTES_MAX.is_exceeded(bytes) {
            return Err(too_much());
        }
        libraries.push(library);
    }
    let restore = FunctionChange::Restore { libraries, policy };
    change(node, context, restore, is_repeated).await
}

async fn flush(node: &Node, context: &Context, args: &[Bytes]) -> Answer {
    match args {
        [_] => {}
        [_, word] if word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync") => {}
        [_, _] => return Err(Reply::err("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => return Err(too_many(args)),
    }
    change(node, context, FunctionChange::Flush, false).await
}

async fn stats(node: &Node) -> Answer {
    let libraries = node.functions().libraries().await.map_err(failed)?;
    let functions = libraries.iter().map(|library| library.functions.len()).sum();
    let running = node.scripts().running_function().map(|(eval, since)| {
        let name = eval.function.clone().unwrap_or_default();
        let command = if eval.read_only { "FCALL_RO" } else { "FCALL" };
        let head = [command.into(), name.clone(), eval.keys.len().to_string().into()];
        let command = head.into_iter().chain(eval.names()).chain(eval.args);
        let ms = i64::try_from(since.as_millis()).unwrap_or(i64::MAX);
        record([
            ("name", Reply::Bulk(name)),
            ("command", Reply::Array(command.map(Reply::Bulk).collect())),
            ("duration_ms", Reply::Int(ms)),
        ])
    });
    let counts = record([
        ("libraries_count", Reply::count(libraries.iter().count())),
        ("functions_count", Reply::count(functions)),
    ]);
    Ok(record([
        ("running_script", running.unwrap_or(Reply::Nil)),
        ("engines", record([("LUA", counts)])),
    ]))
}

fn help() -> Reply {
    let lines = HELP.iter().map(|line| Reply::Simple((*line).into()));
    Reply::Array(lines.collect())
}

const HELP: &[&str] = &[
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LOAD [REPLACE] <FUNCTION CODE>",
    "    Create a new library with the given library name and code.",
    "DELETE <LIBRARY NAME>",
    "    Delete the given library.",
    "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    "    Return general information on all the libraries.",
    "STATS",
    "    Return the function that is running on this node, and how many there are.",
    "KILL",
    "    Kill the functions that are running on this node.",
    "FLUSH [ASYNC|SYNC]",
    "    Delete all the libraries.",
    "DUMP",
    "    Return a serialized payload representing the current libraries, can be restored using FUNCTION RESTORE command",
    "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    "    Restore the libraries represented by the given payload (default APPEND):",
    "    * FLUSH: delete all existing libraries.",
    "    * APPEND: on collision, abort.",
    "    * REPLACE: on collision, replace the old libraries with the new libraries.",
    "HELP",
    "    Print this help.",
];
