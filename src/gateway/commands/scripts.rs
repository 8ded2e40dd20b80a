//! `SCRIPT`, `TIME`, and how `EVALSHA` finds its script.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::catalogue::errors::{arity, text, unknown_subcommand};
use quorate_base::Reply;
use quorate_cluster::Node;
use quorate_machine::commands::{Eval, Spec};

/// Called before an `EVALSHA` is parsed. Gets its script from another node if this one doesn't have it.
pub(crate) async fn look_up(node: &Node, spec: &Spec, args: &[Bytes]) {
    if spec.name.starts_with("evalsha")
        && let Some(name) = args.first()
    {
        Box::pin(node.find_script(&text(&name.to_ascii_lowercase()))).await;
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
            eval.body = Some(body.ok_or_else(no_script)?);
        }
    }
    Ok(())
}

/// Replaces an unknown script by one that replies `NOSCRIPT`. That runs under the request's number, so it gets the recorded reply if an
/// earlier copy has run at a node that had the script.
pub(crate) fn replace_unknown(node: &Node, eval: &mut Eval) {
    if eval.function.is_none() && eval.body.is_none() && node.scripts().find(&eval.sha).is_none() {
        eval.body = Some(format!("return {{err = '{NO_SCRIPT}'}}").into());
    }
}

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

fn no_script() -> Reply {
    Reply::err(NO_SCRIPT)
}

/// What the commands in a `MULTI` will do to the scripts. `SCRIPT` runs after the transaction's `EVALSHA`s, which have to see its effect.
#[derive(Debug, Default)]
pub(crate) struct QueuedScripts {
    added: BTreeMap<String, Bytes>,
    is_flushed: bool,
}

impl QueuedScripts {
    /// Notes a queued `SCRIPT` with these arguments.
    pub(crate) fn note(&mut self, args: &[Bytes]) {
        match args {
            [sub, body] if sub.eq_ignore_ascii_case(b"load") && quorate_script::check(body).is_ok() => {
                self.add(body);
            }
            [sub, options @ ..] if sub.eq_ignore_ascii_case(b"flush") && are_flush_options(options) => {
                self.added.clear();
                self.is_flushed = true;
            }
            _ => {}
        }
    }

    fn add(&mut self, body: &Bytes) {
        self.added.insert(quorate_script::sha1_hex(body), body.clone());
    }

    /// To be called when all commands have run: a `SCRIPT FLUSH` has also removed the scripts of the `EVAL`s behind it.
    pub(crate) fn restore(self, node: &Node) {
        for (sha, body) in self.added.iter().filter(|_| self.is_flushed) {
            node.scripts().learn_passing(sha, body);
        }
    }

    /// Gives a queued `EVALSHA` its script, if an earlier command of the transaction has it.
    ///
    /// # Errors
    /// The transaction has flushed the script.
    pub(crate) fn resolve(&mut self, eval: &mut Eval) -> Result<(), Reply> {
        match &eval.body {
            Some(body) if self.is_flushed => self.add(body),
            None if eval.function.is_none() => {
                eval.body = self.added.get(&eval.sha).cloned();
                if eval.body.is_none() && self.is_flushed {
                    return Err(no_script());
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn are_flush_options(options: &[Bytes]) -> bool {
    match options {
        [word] => word.eq_ignore_ascii_case(b"async") || word.eq_ignore_ascii_case(b"sync"),
        _ => options.is_empty(),
    }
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
        (b"flush", options) if are_flush_options(options) => {
            node.forget_scripts().await;
            Reply::ok()
        }
        (b"flush", [_]) => Reply::err("ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        (b"kill", []) => match node.kill_scripts(false).await {
            0 => Reply::err("NOTBUSY No scripts in execution right now."),
            _ => Reply::ok(),
        },
        (b"debug", [word]) if word.eq_ignore_ascii_case(b"no") => Reply::ok(),
        (b"debug", [_]) => Reply::err("ERR SCRIPT DEBUG is not supported"),
        (b"load" | b"exists" | b"flush" | b"kill" | b"debug", _) => arity(&format!("script|{}", text(&sub))),
        _ => unknown_subcommand("SCRIPT", &text(&args[0])),
    }
}
