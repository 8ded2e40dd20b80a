//! The requests that `CLIENT PAUSE WRITE` lets pass although their command may write.

use bytes::Bytes;

use super::multi::Queued;
use super::requests::Session;
use crate::catalogue::errors::text;
use quorate_machine::{Command, commands};
use quorate_script::declares_no_writes;

impl Session {
    /// Whether a request has the wrong number of arguments, or runs only reads and scripts with the flag `no-writes`. Functions don't
    /// count, since this node's copy of their flags may be outdated.
    pub(super) fn writes_nothing(&self, request: &[Bytes]) -> bool {
        let Some((name, args)) = request.split_first() else {
            return true;
        };
        if name.eq_ignore_ascii_case(b"exec") {
            let multi = self.transaction.multi();
            return multi.is_some_and(|multi| {
                multi
                    .queue
                    .iter()
                    .all(|(_, queued)| self.queued_only_reads(queued))
            });
        }
        commands::find(name).is_some_and(|spec| match (spec.name, args) {
            ("eval", [body, _, ..]) => declares_no_writes(body),
            ("evalsha", [sha, _, ..]) => self.script_only_reads(&text(&sha.to_ascii_lowercase())),
            _ => commands::check_arity(spec, args).is_err(),
        })
    }

    fn queued_only_reads(&self, queued: &Queued) -> bool {
        match queued {
            Queued::Data(Command::Eval(eval)) if !eval.read_only => match &eval.body {
                Some(body) => declares_no_writes(body),
                None => self.script_only_reads(&eval.sha),
            },
            Queued::Data(command) => !command.is_write(),
            Queued::Own(_) | Queued::Failed(_) => !queued.effect().is_write(),
        }
    }

    fn script_only_reads(&self, sha: &str) -> bool {
        self.node
            .scripts()
            .find(sha)
            .is_some_and(|body| declares_no_writes(&body))
    }
}
