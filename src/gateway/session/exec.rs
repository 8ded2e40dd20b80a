//! `EXEC`: runs the commands that `MULTI` has queued as one transaction. Its messages are published with its commit. The gateway's other
//! commands, such as `CLIENT SETNAME`, run outside of it:
//!
//! ```text
//!  MULTI          data commands ─▶ own commands ─▶ all replies
//!  MULTI STRICT   own commands ─▶ data commands ─▶ all replies
//! ```
//!
//! After `MULTI`, a command that fails replies its error, and the others take effect. After `MULTI STRICT`, nothing takes effect then, and
//! the reply is a single error that names the command.
//!
//! A queued `LOCKCHECK` or `XACKCHECK` is a condition for the whole transaction, strict or not: unless it holds, nothing takes effect.

use std::vec::IntoIter;

use bytes::Bytes;
use tokio::time::Instant;

use super::multi::{Multi, Queued};
use super::requests::Session;
use crate::burst;
use crate::connections::tracking_options::{On, ToRemember};
use crate::observe::stats::StatsSlot;
use quorate_base::{Error, Mutant, Reply, RequestId, mutant};
use quorate_cluster::{Execution, Outcome, run_for_client};
use quorate_machine::commands::{Spec, find};
use quorate_machine::gateway_commands::Effect;
use quorate_machine::{ChannelMessage, Command, Condition, Touches};

/// Queued commands with their names.
type Queue = Vec<(&'static str, Queued)>;

impl Session {
    pub(super) async fn exec(&mut self) -> Reply {
        let id = self.transaction.take_number();
        let Some((mut multi, conditions, refused)) = self.transaction.end() else {
            return Reply::err("ERR EXEC without MULTI");
        };
        if multi.is_over_limit || refused.as_ref().is_some_and(Reply::is_error) {
            self.order.fail(None);
        }
        if multi.is_spoilt() {
            return Reply::err("EXECABORT Transaction discarded because of previous errors.");
        }
        if let Some(reply) = refused.filter(|_| !mutant::is(Mutant::RefusedWatchForgotten)) {
            return reply;
        }
        let (selected, is_strict) = (multi.database(), multi.strict);
        let reply = match self.permit_queue(&mut multi) {
            Ok(()) => self.run_queue(multi, conditions, id).await,
            Err(reply) => reply,
        };
        // Redis would have run a queued `SELECT`, unless a watched key has changed.
        let is_undone = reply == Reply::NilArray || is_strict && !self.order.has_failed();
        self.state.no_database |= selected != self.state.database && !is_undone;
        reply
    }

    async fn run_queue(
        &mut self,
        mut multi: Multi,
        mut conditions: Vec<Condition>,
        id: Option<(RequestId, u64)>,
    ) -> Reply {
        let _room = multi.take_room();
        let checks = match checks(&multi.queue) {
            Ok(checks) => checks,
            Err(refused) => return refused,
        };
        conditions.extend(checks.iter().filter_map(Command::requires));
        if self.node.commits_messages() {
            commit_messages(&mut multi.queue, id.is_some());
        }
        if multi.strict {
            let answer = self.exec_strict(multi.queue, conditions, id).await;
            return self.explain_conflict(answer, checks).await;
        }
        let begun = Instant::now();
        let execution = Execution {
            commands: data(&multi.queue),
            conditions,
            id,
            exec: true,
            strict: false,
            shards: None,
            is_pipeline: false,
        };
        let remember = remember(self.tracker.on(), &multi.queue);
        let asker = self.tracker.asker(&remember).await;
        burst::note_writes(&self.node, &execution.commands, &mut self.wrote);
        self.shared.hot_keys.look_at(&execution.commands);
        let mut reached = self.count_subscribers(&execution.commands).await;
        let mut replies = match run_for_client(asker, self.node.execute(execution)).await {
            Ok(Outcome::Replies(replies)) => replies.into_iter(),
            Ok(Outcome::Conflict) => return self.explain_conflict(Reply::NilArray, checks).await,
            Ok(Outcome::Failed(_, reply)) => return reply,
            Err(error) => return self.exec_failed(&error),
        };
        let places: Vec<_> = multi
            .queue
            .iter()
            .map(|(name, _)| Some(StatsSlot::named(name)))
            .collect();
        let mut all = Vec::with_capacity(multi.queue.len());
        for (name, queued) in multi.queue {
            all.push(match queued {
                Queued::Data(command) => reply_to_data(&command, replies.next(), &mut reached),
                Queued::Failed(reply) => reply,
                Queued::Own(request) => self.own_queued(name, &request).await,
            });
        }
        multi.scripts.restore(&self.node);
        self.count_queued(&places, &all, begun);
        Reply::Array(all)
    }

    /// The reply to each `PUBLISH` among the commands, which shards don't know. It is counted before the commit, since a subscriber may
    /// leave as soon as it has the message.
    async fn count_subscribers(&self, commands: &[Command]) -> IntoIter<Reply> {
        let mut counts = Vec::new();
        for command in commands {
            if let Command::Publish { messages, .. } = command {
                let reached = Box::pin(self.node.subscribers(&messages[0])).await;
                counts.push(Reply::Int(i64::try_from(reached).unwrap_or(i64::MAX)));
            }
        }
        counts.into_iter()
    }

    /// Replaces the reply to a transaction whose conditions didn't hold by the error of a check that fails, if there is one. Otherwise a
    /// watched key has changed. The checks are looked at after the transaction: a lock's token that is lost never comes back, and if an
    /// entry has come back to its consumer, another try is right.
    async fn explain_conflict(&self, answer: Reply, checks: Vec<Command>) -> Reply {
        if answer != Reply::NilArray {
            return answer;
        }
        let mut suspects = &checks[..];
        while suspects.len() > 1 {
            let (first, rest) = suspects.split_at(suspects.len() / 2);
            suspects = if self.any_fails(first).await { first } else { rest };
        }
        match suspects {
            [check] if self.any_fails(suspects).await => check.unmet(),
            _ => answer,
        }
    }

    /// Reads only the conditions, since `XACKCHECK` itself would write. False without an answer: the client gets nil, and tries again.
    async fn any_fails(&self, checks: &[Command]) -> bool {
        let look = Execution {
            conditions: checks.iter().filter_map(Command::requires).collect(),
            ..Execution::default()
        };
        matches!(self.node.execute(look).await, Ok(Outcome::Conflict))
    }

    fn count_queued(&self, places: &[Option<StatsSlot>], replies: &[Reply], begun: Instant) {
        let took = begun.elapsed();
        self.books.count(places, replies, took);
        self.shared.history.took(took, replies.len());
        for reply in replies {
            if let Reply::Error(why) = reply {
                self.shared.stats.error(why);
            }
        }
    }

    async fn own_queued(&mut self, name: &str, request: &[Bytes]) -> Reply {
        let tracked = self.tracker.on().is_some();
        let reply = Box::pin(self.simple(name, request.get(1..).unwrap_or_default())).await;
        self.note_outcome(name, request, &reply);
        if self.tracker.on().is_some() && !tracked {
            // The data commands ran before tracking was on, so the client must not cache what they have read.
            self.node.tracking().distrust(self.state.id);
        }
        reply
    }

    /// Runs the gateway's own commands first: if a later command fails, their effects on the session are undone here, while data commands
    /// can't be undone after their commit.
    async fn exec_strict(
        &mut self,
        queue: Queue,
        conditions: Vec<Condition>,
        id: Option<(RequestId, u64)>,
    ) -> Reply {
        let (state, number) = (self.state.clone(), self.transaction.number());
        let answer = self.try_strict(queue, conditions, id).await;
        if !matches!(answer, Reply::Array(_)) {
            self.state = state;
            self.transaction.set_number(number);
            self.transaction.unwatch();
            // Among others the user, by whom a change of the users decides which connections to close.
            self.show_state();
        }
        answer
    }

    async fn try_strict(
        &mut self,
        queue: Queue,
        conditions: Vec<Condition>,
        id: Option<(RequestId, u64)>,
    ) -> Reply {
        let mut all = Vec::with_capacity(queue.len());
        for (at, (name, queued)) in queue.iter().enumerate() {
            let effect = queued.effect();
            let reply = match queued {
                Queued::Data(_) => None,
                // A message can't be taken back, so it is published when nothing can fail any more.
                Queued::Own(_) if effect == Effect::Publishes => None,
                Queued::Own(_) if effect == Effect::ChangesFunctions => {
                    Some(Reply::err("ERR changes of functions cannot be rolled back"))
                }
                Queued::Own(_) if effect == Effect::ChangesServer => {
                    Some(Reply::err("ERR changes of the server cannot be rolled back"))
                }
                // Retries of this request fail here, too, so none can have committed.
                Queued::Failed(reply) => Some(reply.clone()),
                Queued::Own(request) => Some(self.own_queued(name, request).await),
            };
            if let Some(Reply::Error(why)) = &reply {
                return rolled_back(at, name, why);
            }
            all.push(reply);
        }
        let execution = Execution {
            commands: data(&queue),
            conditions,
            id,
            exec: true,
            strict: true,
            shards: None,
            is_pipeline: false,
        };
        let remember = remember(self.tracker.on(), &queue);
        let asker = self.tracker.asker(&remember).await;
        let begun = Instant::now();
        burst::note_writes(&self.node, &execution.commands, &mut self.wrote);
        self.shared.hot_keys.look_at(&execution.commands);
        let mut reached = self.count_subscribers(&execution.commands).await;
        let mut replies = match run_for_client(asker, self.node.execute(execution)).await {
            Ok(Outcome::Replies(replies)) => replies.into_iter(),
            Ok(Outcome::Conflict) => return Reply::NilArray,
            Ok(Outcome::Failed(place, reply)) => return data_command_failed(&queue, place, &reply),
            Err(error) => return self.exec_failed(&error),
        };
        let mut answers = Vec::with_capacity(all.len());
        for (reply, (name, queued)) in all.into_iter().zip(&queue) {
            answers.push(match (reply, queued) {
                (Some(reply), _) => reply,
                (None, Queued::Own(request)) => self.own_queued(name, request).await,
                (None, Queued::Data(command)) => reply_to_data(command, replies.next(), &mut reached),
                (None, Queued::Failed(reply)) => reply.clone(),
            });
        }
        let places: Vec<_> = queue
            .iter()
            .map(|(name, _)| Some(StatsSlot::named(name)))
            .collect();
        self.count_queued(&places, &answers, begun);
        Reply::Array(answers)
    }

    /// The reply to an `EXEC` that the cluster could not run.
    fn exec_failed(&mut self, error: &Error) -> Reply {
        let reply = self.order.reply_to(error, None);
        if *error == Error::OutOfMemory || error.is_disk_full() {
            return Reply::err(format!("EXECABORT Transaction discarded because of: {error}"));
        }
        reply
    }
}

/// The reply to a data command that has run. `reached` has those to `PUBLISH`.
fn reply_to_data(command: &Command, reply: Option<Reply>, reached: &mut IntoIter<Reply>) -> Reply {
    match command {
        Command::Publish { .. } => reached.next(),
        _ => reply,
    }
    .unwrap_or(Reply::Nil)
}

/// Makes each `PUBLISH` a data command, if the transaction has others or a number.
fn commit_messages(queue: &mut Queue, is_numbered: bool) {
    if !queue
        .iter()
        .any(|(_, queued)| queued.effect() == Effect::Publishes)
    {
        return;
    }
    let commands = data(queue);
    let first_key = commands.iter().find_map(|command| match command.touches() {
        Touches::Keys(keys) => keys.first().copied().cloned(),
        Touches::Everything | Touches::Shard(_) => None,
    });
    for (name, queued) in queue.iter_mut().filter(|_| is_numbered || !commands.is_empty()) {
        if queued.effect() == Effect::Publishes
            && let Queued::Own(request) = queued
        {
            *queued = Queued::Data(Command::Publish {
                key: first_key.clone().unwrap_or_default(),
                messages: vec![ChannelMessage::of_command(
                    name.as_bytes(),
                    &request[1],
                    &request[2],
                )],
            });
        }
    }
}

fn remember(on: Option<&On>, queue: &Queue) -> ToRemember {
    let mut remember = ToRemember::default();
    for (name, queued) in queue {
        if let Queued::Data(command) = queued {
            remember.add(on, name, command);
        }
    }
    remember
}

/// The queued commands that are conditions. The error is the reply to `EXEC`: one of them can't run, so the others may not either.
fn checks(queue: &Queue) -> Result<Vec<Command>, Reply> {
    let mut acknowledged = std::collections::BTreeSet::new();
    let checks = queue.iter().filter_map(|(name, queued)| match queued {
        // The entry would not be pending any more.
        Queued::Data(command)
            if command
                .acknowledges()
                .is_some_and(|entry| !acknowledged.insert(entry)) =>
        {
            Some(Err(command.unmet()))
        }
        Queued::Data(command) if command.requires().is_some() => Some(Ok(command.clone())),
        Queued::Failed(reply) if find(name.as_bytes()).is_some_and(Spec::is_check) => {
            Some(Err(reply.clone()))
        }
        _ => None,
    });
    checks.collect()
}

fn data(queue: &Queue) -> Vec<Command> {
    let data = queue.iter().filter_map(|(_, queued)| match queued {
        Queued::Data(command) => Some(command.clone()),
        Queued::Failed(_) | Queued::Own(_) => None,
    });
    data.collect()
}

fn rolled_back(at: usize, name: &str, why: &str) -> Reply {
    let place = at + 1;
    Reply::err(format!(
        "EXECABORT Transaction rolled back because of command {place} ('{name}'): {why}"
    ))
}

/// The reply to a strict transaction whose data command number `place` has failed.
fn data_command_failed(queue: &Queue, place: usize, reply: &Reply) -> Reply {
    let is_data = |(_, (_, queued)): &(usize, &(&str, Queued))| matches!(queued, Queued::Data(_));
    let failed = queue.iter().enumerate().filter(is_data).nth(place);
    let (at, name) = failed.map_or((place, "?"), |(at, (name, _))| (at, *name));
    let why = match reply {
        Reply::Error(why) => why,
        _ => "ERR the command failed",
    };
    rolled_back(at, name, why)
}
