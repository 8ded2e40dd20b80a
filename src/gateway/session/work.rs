//! Estimates what requests will cost, for their admission (`connections/admission/`). It needn't be exact, but has to be cheap.

use std::time::Duration;

use bytes::Bytes;

use super::multi::Queued;
use super::numbered;
use super::requests::Session;
use crate::catalogue::table;
use crate::connections::admission::Work;
use quorate_base::database::key_in;
use quorate_machine::Command;
use quorate_machine::commands::{self, Spec};
use quorate_script::sha1_hex;

/// A command with more words counts as several.
const COMMAND_WORDS: usize = 3;

impl Session {
    pub(super) fn work_of<'a>(&self, requests: impl IntoIterator<Item = &'a Vec<Bytes>>) -> Work {
        let (mut work, mut has_begun) = (Work::default(), self.transaction.has_begun());
        for request in requests {
            let request = numbered::called(request).unwrap_or(request);
            let Some((name, args)) = request.split_first() else {
                continue;
            };
            match commands::find(name) {
                // It may wait for an element for ever, and has a queue of its own.
                Some(spec) if spec.waiting().is_some() => continue,
                Some(spec) => {
                    work.scripts += self.time_of_script(spec, args);
                    if has_begun {
                        let keys = || commands::key_places(spec, args).into_iter().map(|at| &args[at]);
                        self.note_turn(&mut work, keys);
                    }
                }
                None => match table::find(name).map(|own| own.name) {
                    Some("watch") => self.note_turn(&mut work, || args.iter()),
                    Some("exec") => {
                        self.add_queued(&mut work);
                        // Its conditions name the keys that it compares.
                        self.note_turn(&mut work, || args.iter());
                    }
                    Some("commit" | "publish" | "spublish") => {}
                    other => {
                        has_begun |= other == Some("begin");
                        continue;
                    }
                },
            }
            work.commands += request.len().div_ceil(COMMAND_WORDS);
            work.bytes += args.iter().map(Bytes::len).sum::<usize>();
        }
        work
    }

    fn time_of_script(&self, spec: &Spec, args: &[Bytes]) -> Duration {
        match (args.first().filter(|_| spec.group == "scripting"), spec.name) {
            (None, _) => Duration::ZERO,
            (Some(text), "eval" | "eval_ro") => self.node.time_of_script(sha1_hex(text).as_bytes()),
            (Some(name), _) => self.node.time_of_script(name),
        }
    }

    /// Adds what `MULTI` has queued before these requests.
    fn add_queued(&self, work: &mut Work) {
        let Some(multi) = self.transaction.multi() else {
            return;
        };
        work.bytes += multi.bytes();
        for (_, queued) in &multi.queue {
            let Queued::Data(command) = queued else { continue };
            work.commands += command.keys().max(1);
            if let Command::Eval(eval) = command {
                let name = eval.function.as_deref().unwrap_or(eval.sha.as_bytes());
                work.scripts += self.node.time_of_script(name);
            }
        }
    }

    /// Notes whether the connection will wait for a turn on one of the keys with these names. One that has a turn must not queue behind
    /// those that wait for it.
    fn note_turn<'a, I: Iterator<Item = &'a Bytes>>(&self, work: &mut Work, names: impl FnOnce() -> I) {
        let turns = self.node.key_turns();
        if work.turn.is_none() && turns.are_needed() && !self.transaction.has_turn() {
            let keys: Vec<Bytes> = names().map(|name| key_in(self.state.database, name)).collect();
            work.turn = turns.first_disputed(&keys);
        }
    }
}
