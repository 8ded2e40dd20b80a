//! `SCRIPT`, `TIME`, and how `EVALSHA` finds its script.

use bytes::Bytes;

use crate::catalogue::errors::{arity, text};
use quorate_base::Reply;
use quorate_cluster::Node;
use quorate_machine::commands::{Eval, Spec};

/// Called before an `EVALSHA` is parsed. Gets its script from another node if this one doesn't have it.
pub(crate) async fn look_up(node: &Node, spec: &Spec, args: &[Bytes]) {
    if spec.name.starts_with("evalsha")
        && let Some(name) = args.first()
    {
        node.find_script(&text(&name.to_ascii_lowercase())).await;
    }
}

/// Completes a parsed `EVAL` or `EVALSHA`, so that it has both the script and its SHA-1. Stores the script of an `EVAL`.
///
/// # Errors
/// The reply to an unknown SHA-1 (`NOSCRIPT`) or to a script that doesn't compile.
pub(crate) fn resolve(node: &Node, eval: &mut Eval) -> Result<(), Reply> {
    if eval.function.is_some() {
        // A function is looked up when it runs.
        return Ok(());
    }
    match &eval.body {
        Some(body) => {
            eval.sha = quorate_script::sha1_hex(body);
            // Stored scripts have been checked before.
            if node.scripts().find(&eval.sha).is_none() {
                quorate_script::check(body)?;
                node.scripts().learn_passing(&eval.sha, body);
            }
        }
        None => {
            let body = node.scripts().find(&eval.sha);
            let body = body.ok_or_else(|| Reply::err("NOSCRIPT No matching script. Please use EVAL."))?;
            eval.body = Some(body);
        }
    }
    Ok(())
}

/// `SCRIPT LOAD body | EXISTS name … | FLUSH [ASYNC|SYNC] | KILL | DEBUG NO`.
pub(crate) async fn script(node: &Node, args: &[Bytes]) -> Reply {
    let (sub, rest) = (args[0].to_ascii_lowercase(), &args[1..]);
    match (sub.as_slice(), rest) {
        (b"load", [body]) => match quorate_script::check(body) {
            Err(reply) => reply,
            Ok(()) => match node.load_script(body).await {
                Some(name) => Reply::bulk(name),
                None => Reply::err("ERR the script cache is full: run SCRIPT FLUSH"),
            },
        },
        (b"exists", [_, ..]) => {
            let mut known = Vec::with_capacity(rest.len());
            for name in rest {
                let found = node.find_script(&text(&name.to_ascii_lowercase())).await;
                known.push(Reply::Int(i64::from(found.is_some())));
            }
            Reply::Array(known)
        }
        (b"flush", []) => flush(node).await,
        (b"flush", [word]) if word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync") => {
            flush(node).await
        }
        (b"flush", [_]) => Reply::err("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        (b"kill", []) => match node.scripts().kill(false) {
            0 => Reply::err("NOTBUSY No scripts in execution right now."),
            _ => Reply::ok(),
        },
        (b"debug", [word]) if word.eq_ignore_ascii_case(b"no") => Reply::ok(),
        (b"debug", [_]) => Reply::err("ERR SCRIPT DEBUG is not supported"),
        (b"load" | b"exists" | b"flush" | b"kill" | b"debug", _) => arity(&format!("script|{}", text(&sub))),
        _ => Reply::err(format!(
            "ERR unknown subcommand '{}'. Try SCRIPT HELP.",
            text(&args[0])
        )),
    }
}

async fn flush(node: &Node) -> Reply {
    node.forget_scripts().await;
    Reply::ok()
}

/// `TIME`. Never earlier than the time that a command has seen.
pub(crate) fn time(node: &Node) -> Reply {
    Reply::precise_time(node.precise_now())
}
