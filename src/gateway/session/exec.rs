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
//! A queued `LOCKCHECK` or `XACKCHECK` is a condition for the whole transaction, strict or not: unless it holds, nothing takes effect. So are
//! the arguments of `EXEC` (`conditions.rs`).

use bytes::Bytes;
use tokio::time::Instant;

use super::multi::{Multi, Queued};
use super::own_commands::Call;
use super::requests::Session;
use crate::burst::{Exec, discarded, first_key, rolled_back};
use crate::connections::tracking_options::ToRemember;
use quorate_base::limits::LARGE_BYTES;
use quorate_base::{Mutant, Reply, mutant};
use quorate_cluster::{Execution, Outcome};
use quorate_machine::commands::{Spec, find};
use quorate_machine::gateway_commands::Effect;
use quorate_machine::{ChannelMessage, Command, Condition};

/// Queued commands with their names.
type Queue = Vec<(&'static str, Queued)>;

/// The gateway's own commands that run after the commit, with their places in the queue and their names.
type Later = Vec<(usize, &'static str, Vec<Bytes>)>;

impl Session {
    pub(super) async fn exec(&mut self, args: &[Bytes]) -> Reply {
        let given = self.conditions_of(args);
        let compared: Vec<Bytes> = given
            .iter()
            .flatten()
            .filter_map(Condition::compared_key)
            .cloned()
            .collect();
        let mut turn = self
            .transaction
            .take_turn(&self.context, &self.node, &compared, self.client.since)
            .await;
        let number = self.transaction.take_number();
        let Some((mut multi, mut conditions, refused)) = self.transaction.end() else {
            return Reply::err("ERR EXEC without MULTI");
        };
        // Redis would have run this transaction, so the writes pipelined behind it may rely on it, and are refused.
        if multi.is_over_limit || refused.as_ref().is_some_and(Reply::is_error) {
            self.order.fail(None);
        }
        if multi.is_spoilt() {
            return Reply::err("EXECABORT Transaction discarded because of previous errors.");
        }
        // After a failed `WATCH` there are no versions to check, and a commit could overwrite a concurrent change.
        if let Some(reply) = refused.filter(|_| !mutant::is(Mutant::RefusedWatchForgotten)) {
            return reply;
        }
        let has_read = !conditions.is_empty() || !compared.is_empty();
        match given {
            Ok(given) => conditions.extend(given),
            Err(reply) => return discarded(&reply),
        }
        let (selected, is_strict) = (multi.database(), multi.strict);
        let audited = std::mem::take(&mut multi.audited);
        if let Some(turn) = &mut turn {
            turn.use_for(data(&multi.queue));
        }
        let request = Execution {
            conditions,
            has_turn: turn.is_some(),
            losses: self.transaction.watching().losses(),
            ..Execution::under(number)
        };
        let reply = match self.permit_queue(&mut multi) {
            Ok(()) => self.run_queue(&mut multi, request).await,
            Err(reply) => reply,
        };
        self.transaction.note_exec(has_read && reply == Reply::NilArray);
        match (turn, &reply) {
            (Some(turn), Reply::Array(_)) => self.node.key_turns().end_committed(turn),
            (Some(turn), Reply::NilArray) => self
                .transaction
                .watching()
                .keep_for_retry(self.node.key_turns(), turn),
            _ => {}
        }
        for entry in audited {
            entry.log(&reply);
        }
        // If a queued `SELECT` hasn't run where Redis would have run it, later commands would use the wrong database, so they are refused.
        // The client expects no `SELECT` only after a changed watched key, a failed condition or a strict rollback.
        let is_undone = || {
            reply == Reply::NilArray
                || reply == discarded(&Reply::wrong_type())
                || is_strict && !self.order.has_failed()
        };
        self.state.no_database |= selected != self.state.database && !is_undone();
        reply
    }

    /// Commits the queue under the conditions and the number of `request`, which has no commands yet. Returns the reply to `EXEC`.
    async fn run_queue(&mut self, multi: &mut Multi, mut request: Execution) -> Reply {
        let _room = multi.take_room();
        let checks = match checks(&multi.queue) {
            Ok(checks) => checks,
            Err(refused) => return refused,
        };
        let compares = request.conditions.iter().any(|one| one.compared_key().is_some());
        let compared = compares.then(|| request.conditions.clone());
        request
            .conditions
            .extend(checks.iter().filter_map(Command::requires));
        commit_messages(
            &mut multi.queue,
            request.id.is_some() || self.node.replicates_messages(),
        );
        let before = multi
            .strict
            .then(|| (Box::new(self.state.clone()), self.transaction.number()));
        let answer = self.commit_queue(multi, request).await;
        // A strict transaction runs the gateway's own commands before the commit, so without one their effects have to be undone.
        if let Some((state, number)) = before.filter(|_| !matches!(answer, Reply::Array(_))) {
            self.state = *state;
            self.transaction.set_number(number);
            self.transaction.unwatch();
            // This also restores the user that other tasks see, by which an ACL change decides which connections to close.
            self.show_state();
        }
        if let Some(conditions) = compared.filter(|_| answer == Reply::NilArray)
            && Box::pin(self.compares_wrong_type(conditions)).await
        {
            return discarded(&Reply::wrong_type());
        }
        if answer != Reply::NilArray || checks.is_empty() {
            return answer;
        }
        Box::pin(self.explain_conflict(answer, checks)).await
    }

    async fn commit_queue(&mut self, multi: &mut Multi, request: Execution) -> Reply {
        let (begun, places, mut remember) = (Instant::now(), multi.places(), ToRemember::default());
        let (exec, later) = match self
            .prepare(std::mem::take(&mut multi.queue), multi.strict, &mut remember)
            .await
        {
            Ok(prepared) => prepared,
            Err(reply) => return reply,
        };
        self.context.tracking = self.tracker.asker(&remember).await;
        let mut answer = exec
            .run(
                &self.node,
                &self.context,
                request,
                &mut self.order,
                &mut self.wrote,
            )
            .await;
        self.context.end_tracking().await;
        if let Reply::Array(all) = &mut answer {
            let (was_on, mut off_at) = (self.replies.muted() == 0, None);
            for (at, name, request) in later {
                all[at] = self.own_queued(name, &request).await;
                off_at = (was_on && self.replies.is_off()).then_some(off_at.unwrap_or(at));
            }
            // A queued `CLIENT REPLY OFF` cuts the array short, as in Redis. Redisson relies on that in atomic batches without results: it
            // takes the `OK` of its `CLIENT REPLY ON` for the last item.
            if let Some(at) = off_at {
                let protocol = self.state.protocol;
                self.replies.send_array(all.len(), &all[..at], protocol);
            }
            std::mem::take(&mut multi.scripts).restore(&self.node);
            let took = begun.elapsed();
            self.books.count_queued(&places, all, took);
            self.shared.history.took(took, all.len());
        }
        answer
    }

    /// Prepares a transaction that [`is_plain`] for a burst. The error is the reply to `EXEC`.
    pub(super) async fn prepare_plain(
        &mut self,
        mut multi: Multi,
        remember: &mut ToRemember,
    ) -> Result<Exec, Reply> {
        self.permit_queue(&mut multi)?;
        commit_messages(&mut multi.queue, true);
        let (exec, _) = self.prepare(multi.queue, multi.strict, remember).await?;
        Ok(exec)
    }

    /// Does all that precedes the commit. The error is the reply to `EXEC`.
    ///
    /// A strict transaction runs the gateway's own commands here: if a later command fails, their effects on the session can be undone,
    /// while data commands can't be undone after their commit.
    async fn prepare(
        &mut self,
        queue: Queue,
        is_strict: bool,
        remember: &mut ToRemember,
    ) -> Result<(Exec, Later), Reply> {
        let mut later = Later::new();
        let mut exec = Exec {
            commands: Vec::with_capacity(queue.len()),
            queue: Vec::with_capacity(queue.len()),
            is_strict,
        };
        for (at, (name, queued)) in queue.into_iter().enumerate() {
            let effect = queued.effect();
            let reply = match queued {
                Queued::Data(command) => {
                    remember.add(self.tracker.on(), name, &command);
                    exec.commands.push(command);
                    None
                }
                // A strict transaction fails here without settling its number. That is safe: every copy fails here, so none has committed.
                Queued::Failed(reply) => Some(reply),
                // `CLIENT CACHING` decides whether the reads behind it are tracked, so it can't wait for the commit.
                Queued::Own(request) if name == "client" && request[1].eq_ignore_ascii_case(b"caching") => {
                    Some(self.own_queued(name, &request).await)
                }
                // A message can't be taken back, so it is published when nothing can fail any more.
                Queued::Own(request) if !is_strict || effect == Effect::Publishes => {
                    later.push((at, name, request));
                    Some(Reply::Nil)
                }
                Queued::Own(_) if effect == Effect::ChangesFunctions => {
                    Some(Reply::err("ERR changes of functions cannot be rolled back"))
                }
                Queued::Own(_) if effect == Effect::ChangesServer => {
                    Some(Reply::err("ERR changes of the server cannot be rolled back"))
                }
                Queued::Own(request) => Some(self.own_queued(name, &request).await),
            };
            if is_strict && let Some(Reply::Error(why)) = &reply {
                return Err(rolled_back(at, name, why));
            }
            exec.queue.push((name, reply));
        }
        self.shared.hot_keys.look_at(&exec.commands);
        Ok((exec, later))
    }

    /// After a conflict, finds the failing `LOCKCHECK` or `XACKCHECK` by bisection, and returns its error. If none fails, a watched key has
    /// changed, and `answer` stands. Reading them afterwards is sound: a lost lock token never becomes valid again, and if a stream entry
    /// has returned to its consumer, nil rightly makes the client retry.
    async fn explain_conflict(&self, answer: Reply, checks: Vec<Command>) -> Reply {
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
        matches!(
            self.node.execute(&self.context, look).await,
            Ok(Outcome::Conflict)
        )
    }

    async fn own_queued(&mut self, name: &'static str, request: &[Bytes]) -> Reply {
        let tracked = self.tracker.on().is_some();
        let (args, is_queued) = (request.get(1..).unwrap_or_default(), true);
        let reply = self
            .handle(Call {
                name,
                args,
                is_queued,
            })
            .await;
        self.note_outcome(name, request, &reply);
        if self.tracker.on().is_some() && !tracked {
            // The data commands ran before tracking was on, so the client must not cache what they have read.
            self.node.tracking().distrust(self.state.id);
        }
        reply
    }
}

/// Whether a transaction needs nothing of its session once it is prepared: it has data commands, perhaps messages, no checks, and is too
/// small to have memory reserved.
pub(super) fn is_plain(multi: &Multi) -> bool {
    let needs_session =
        |queued: &Queued| matches!(queued, Queued::Own(_)) && queued.effect() != Effect::Publishes;
    !multi.is_spoilt()
        && multi.memory() <= LARGE_BYTES
        && data(&multi.queue).next().is_some()
        && !multi.queue.iter().any(|(_, queued)| needs_session(queued))
        && checks(&multi.queue).is_ok_and(|checks| checks.is_empty())
}

/// Makes each `PUBLISH` a data command, so that it is published once, with the commit. If there are no other data commands, that needs
/// `even_alone`, since it costs a commit.
fn commit_messages(queue: &mut Queue, even_alone: bool) {
    if !queue
        .iter()
        .any(|(_, queued)| queued.effect() == Effect::Publishes)
    {
        return;
    }
    let (key, commits) = (first_key(data(queue)), even_alone || data(queue).next().is_some());
    for (name, queued) in queue.iter_mut().filter(|_| commits) {
        if queued.effect() == Effect::Publishes
            && let Queued::Own(request) = queued
        {
            *queued = Queued::Data(Command::Publish {
                key: key.clone(),
                messages: vec![ChannelMessage::of_command(
                    name.as_bytes(),
                    &request[1],
                    &request[2],
                )],
            });
        }
    }
}

/// The queued commands that are conditions. The error is the reply to `EXEC`: one of them can't run, so the others may not either.
fn checks(queue: &Queue) -> Result<Vec<Command>, Reply> {
    let mut acknowledged = std::collections::BTreeSet::new();
    let checks = queue.iter().filter_map(|(name, queued)| match queued {
        // A second acknowledgement of one entry must fail, but both conditions would hold, as they are checked before any command runs.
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

fn data(queue: &Queue) -> impl Iterator<Item = &Command> {
    queue.iter().filter_map(|(_, queued)| match queued {
        Queued::Data(command) => Some(command),
        Queued::Failed(_) | Queued::Own(_) => None,
    })
}
