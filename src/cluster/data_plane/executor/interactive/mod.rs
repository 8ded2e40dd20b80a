//! Interactive transactions: the commands between `BEGIN` and `COMMIT`. Each runs at the gateway, as a script does, on the values in the
//! transaction's [`Draft`]. Nothing is locked or replicated before the commit.
//!
//! ```text
//!  command ─▶ new keys? ─▶ turn, if they are disputed ─▶ `reads` ─▶ run ─▶ reply; the draft keeps values and effects
//!  COMMIT ──▶ an ordinary request: the effects, on the condition that no key has changed
//! ```
//!
//! **Why this is correct.** All values that a draft has read were current at one moment after its `BEGIN`, and `reads.rs` keeps it so with
//! each further key. So no reply shows values that didn't exist together, and a transaction without effects is serialized at that moment,
//! without any check. One with effects is serialized at its commit, which finds all its keys unchanged, as that of a `WATCH` does.
//!
//! `LOCKCHECK` and `XACKCHECK` don't read their key, which every renewal of the lock and every other consumer would change. Their own
//! conditions take the place of the key's. Only if the transaction uses that key later, they run on its value first.
//!
//! Unlike in a script, time goes on between the commands. A TTL would otherwise count from before its command was sent, and a lock could
//! end earlier than its holder knows.

pub(crate) mod draft;
mod moment;
pub(crate) mod reads;

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use self::draft::Draft;
use self::reads::DraftReads;
use super::Executor;
use super::computed::run::Done;
use super::computed::runner::Runner;
use super::computed::values::Values;
use super::context::Context;
use super::watching::Watching;
use quorate_base::limits::DRAFT_KEYS_MAX;
use quorate_base::{Error, Events, Reply, RetryReason};
use quorate_host::{BoxFuture, random_u64};
use quorate_machine::{Command, Condition};
use quorate_script::Left;
use quorate_txn::{ClientsNumber, Optimistic, Outcome};

/// Why an interactive transaction can't go on.
#[derive(Debug)]
pub enum Failure {
    /// This key has changed since it was read.
    Conflict(Bytes),
    /// It has used all keys of the cluster, such as by `SCAN`.
    AllKeys,
    /// Its deadline has passed.
    Late,
    Error(Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Error(error)
    }
}

pub struct Drafts {
    pub(crate) reads: DraftReads,
    pub(crate) runner: Arc<Runner>,
    pub(crate) executor: Arc<Executor>,
}

impl Drafts {
    /// Runs a command of a transaction. `watching` is that of its connection.
    ///
    /// # Errors
    /// The draft must be dropped.
    pub fn run<'a>(
        &'a self,
        context: &'a Context,
        (draft, watching): (&'a mut Draft, &'a mut Watching),
        command: &'a Command,
    ) -> BoxFuture<'a, Result<Reply, Failure>> {
        Box::pin(async move {
            let mut keys = Optimistic::keys(slice::from_ref(command)).ok_or(Failure::AllKeys)?;
            let ran = match command.requires() {
                Some(required) if !keys.iter().any(|key| draft.has(key)) => {
                    self.defer(context, draft, command, required).await
                }
                _ => {
                    self.run_until_done(context, (draft, watching), command, &mut keys)
                        .await
                }
            };
            if let Err(Failure::Conflict(key)) = &ran {
                let mut conditions = draft.conditions();
                if !draft.has(key) {
                    // It has changed before the draft could have it, so no version is known.
                    let (key, version) = (key.clone(), random_u64());
                    conditions.push(Condition::Key { key, version });
                }
                let (written, losses) = (draft.written(), watching.losses());
                self.executor
                    .conflicts
                    .note_lost(context, &conditions, &written, losses)
                    .await;
                let first = watching.first_key();
                self.note_lost(watching, first, draft.keys().chain(&keys));
            }
            ran
        })
    }

    /// Prepares the retry of a transaction on these keys, of which `first` was the first disputed one.
    fn note_lost<'a>(
        &self,
        watching: &mut Watching,
        first: Option<u64>,
        keys: impl Iterator<Item = &'a Bytes>,
    ) {
        let turns = &self.executor.key_turns;
        if let Some(first) = first {
            turns.losers.keep_keys(first, turns.hashes(keys).collect());
        }
        watching.abandon();
        watching.note_exec(true);
    }

    async fn defer(
        &self,
        context: &Context,
        draft: &mut Draft,
        check: &Command,
        required: Condition,
    ) -> Result<Reply, Failure> {
        fit(draft, 1)?;
        if draft.has_acknowledged(check) || !self.reads.check(context, draft, required).await? {
            return Ok(check.unmet());
        }
        draft.defer(check.clone());
        Ok(Reply::ok())
    }

    /// A script runs again whenever it has found a key that the draft lacks, with the same random numbers and, if possible, the same time.
    /// Such keys are added to the command's `keys`.
    async fn run_until_done(
        &self,
        context: &Context,
        (draft, watching): (&mut Draft, &mut Watching),
        command: &Command,
        keys: &mut Vec<Bytes>,
    ) -> Result<Reply, Failure> {
        let (time, seed, mut script_time) = (&self.reads.time, random_u64(), None);
        while Instant::now() < draft.deadline {
            let fresh = self.read_missing(context, draft, watching, keys).await?;
            let deferred = draft.take_check_of(keys);
            time.sure().await;
            let clock = time.now().saturating_sub(time.lag_of(keys).unwrap_or(0));
            let now = draft.time_for(keys, &fresh, clock).map_err(Failure::Conflict)?;
            // A script with a later time may have written one of the keys.
            script_time.take_if(|seen| time.hybrid.has_observed(*seen));
            let values = Values::given(
                &self.runner.surroundings,
                draft.values_at(keys, now),
                now,
                script_time,
            );
            let mut results = self
                .runner
                .run_given(
                    context,
                    deferred.as_ref().map_or(command, |(check, _)| check),
                    seed,
                    values,
                )
                .await?;
            let changes;
            (changes, script_time) = *results.uncommitted.unwrap_or_default();
            match results.done.pop() {
                Some((Done::Ran(mut ran), _)) => {
                    draft.add(changes, now, script_time);
                    match (ran.replies.pop().unwrap_or(Reply::Nil), deferred) {
                        (reply, None) => return Ok(reply),
                        (Reply::Error(_), Some((_, key))) => return Err(Failure::Conflict(key)),
                        _ => {}
                    }
                }
                Some((Done::Left(Left::Unread), found)) if !found.is_empty() => keys.extend(found),
                other => return Err(self.failure_of(other.as_ref().map(|(done, _)| done))),
            }
        }
        Err(Failure::Late)
    }

    fn failure_of(&self, done: Option<&Done>) -> Failure {
        Failure::Error(match done {
            Some(Done::Left(Left::NeedsAll)) => return Failure::AllKeys,
            Some(Done::Killed) => self.runner.killed(),
            Some(Done::Left(Left::Limit(why))) => Error::Invalid(why.to_string()),
            Some(Done::Left(Left::Memory(None))) => Error::OutOfMemory,
            Some(Done::Left(Left::Memory(Some(bytes)))) => {
                self.runner.memory.make_room_for(*bytes);
                Error::Again(RetryReason::Evicting)
            }
            Some(Done::Left(Left::Unread)) => {
                Error::Retry("the node that has one of the transaction's large values doesn't answer".into())
            }
            _ => Error::Retry("the command could not be run".into()),
        })
    }

    /// Returns the keys that were missing.
    async fn read_missing(
        &self,
        context: &Context,
        draft: &mut Draft,
        watching: &mut Watching,
        keys: &[Bytes],
    ) -> Result<Vec<Bytes>, Failure> {
        let missing: BTreeSet<&Bytes> = keys.iter().filter(|key| !draft.has(key)).collect();
        fit(draft, missing.len())?;
        let missing: Vec<Bytes> = missing.into_iter().cloned().collect();
        if !missing.is_empty() {
            let turns = &self.executor.key_turns;
            let turn = watching.widen(turns, context, &missing, draft.keys()).await;
            // Also after a conflict, which ends the turn as one that was used.
            watching.keep(turns, turn);
            let large = self.runner.references_until(draft.deadline);
            self.reads.read(context, draft, &missing, large).await?;
        }
        Ok(missing)
    }

    /// Commits a transaction, under the client's number if it has one.
    ///
    /// # Errors
    /// After all but [`Error::Unknown`], nothing was committed.
    pub fn commit<'a>(
        &'a self,
        context: &'a Context,
        (mut draft, watching): (Draft, &'a mut Watching),
        number: Option<ClientsNumber>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let events = self
                .runner
                .settings
                .selected_events()
                .unwrap_or(Events::from_code(0));
            let mut request = draft.take_commit(events, number);
            if request.commands.is_empty() {
                watching.abandon();
                watching.note_exec(false);
                return Ok(());
            }
            let copies = self.runner.surroundings.copies.for_run();
            self.runner.complete(&mut request.commands, &copies).await?;
            let turns = &self.executor.key_turns;
            let first = watching.first_key();
            let mut turn = watching.end(turns, context).await;
            if let Some(turn) = &mut turn {
                turn.use_for(request.commands.iter());
            }
            (request.losses, request.has_turn) = (watching.losses(), turn.is_some());
            match self.executor.execute(context, request).await? {
                Outcome::Replies(_) => {
                    watching.note_exec(false);
                    if let Some(turn) = turn {
                        turns.end_committed(turn);
                    }
                    Ok(())
                }
                Outcome::Conflict => {
                    drop(turn);
                    self.note_lost(watching, first, draft.keys());
                    Err(Failure::Conflict(
                        self.reads.changed_key(context, &draft.conditions()).await,
                    ))
                }
                Outcome::Failed(_, reply) => Err(refusal(reply).into()),
            }
        })
    }
}

/// Fails if the draft has no room for so many more keys or checks.
fn fit(draft: &Draft, more: usize) -> Result<(), Error> {
    if draft.uses() + more > DRAFT_KEYS_MAX {
        let why = format!("a transaction may use {DRAFT_KEYS_MAX} keys at the most after BEGIN");
        return Err(Error::Invalid(why));
    }
    Ok(())
}

/// The error for a commit that a shard has refused as a whole.
fn refusal(reply: Reply) -> Error {
    Error::Invalid(match reply {
        Reply::Error(why) => why.trim_start_matches("ERR ").into(),
        other => format!("a shard has refused the commit with {other:?}"),
    })
}
