//! Applies a log entry with requests, and answers the callers that wait for them.
//!
//! A long entry is applied to a fork of the state in another thread (`machine/fork.rs`). So nobody holds the state's lock for long, and any
//! task may take it. Until the fork replaces the state, the replica is just one that has not applied a committed entry yet.

use std::io;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::MutexGuard;
use tokio::time::Instant;

use super::{Proposed, Shared, State, Wakeups};
use crate::halting::{entry_id, substitute};
use crate::state::slow::Timed;
use crate::{LogId, faults};
use quorate_base::codec::{self, CodecError};
use quorate_base::limits::BATCH_BYTES_MAX;
use quorate_host::elsewhere;
use quorate_machine::{Batch, Body, Digest, Machine, Origin, Response, Ticket};

/// A decoded entry that is about to be applied.
struct Opened {
    id: LogId,
    payload: Bytes,
    /// `None` also if an earlier process of this node has proposed it: that process was to publish its events.
    proposed: Option<(Proposed, Instant)>,
}

/// What the state machine has returned.
struct Executed {
    responses: Vec<(Ticket, Response)>,
    digest: Option<Digest>,
}

impl Opened {
    fn execute(&self, machine: &mut Machine, batch: Batch) -> io::Result<Executed> {
        faults::die(machine, &batch);
        let own = self.proposed.is_some();
        if let Some(interest) = machine.interest() {
            interest.notices.begin_entry(own, batch.time);
        }
        let asks = batch
            .requests
            .iter()
            .any(|request| matches!(request.body, Body::Digest));
        let responses = machine.apply_heard(self.id.index, batch, own);
        let digest = asks
            .then(|| machine.running_digest())
            .transpose()
            .map_err(io::Error::other)?;
        Ok(Executed { responses, digest })
    }
}

impl Shared {
    /// Returns the items of work that were done in this thread.
    ///
    /// # Errors
    /// This program cannot decode or apply the entry, so the replica must stop.
    pub(crate) async fn apply(self: &Arc<Self>, id: LogId, payload: &Bytes) -> io::Result<usize> {
        let pass = self.gate.enter(entry_id(id)).await;
        // The entry may have been read from the log before it was skipped.
        let payload = if pass.is_skipped {
            let skipped = payload.clone();
            &elsewhere(async move { substitute(&skipped) }).await?
        } else {
            payload
        };
        match AssertUnwindSafe(self.run(id, payload, pass.is_suspect()))
            .catch_unwind()
            .await
        {
            Ok(result) => result,
            Err(panic) if quorate_host::is_simulated() => resume_unwind(panic),
            // openraft would not notice the end of this task before the next entry.
            Err(_) => {
                pass.panicked().await;
                Err(io::Error::other(format!(
                    "log entry {} has caused a panic. Restart the node: if that happens again, it will start without {}",
                    id.index, self.group
                )))
            }
        }
    }

    async fn run(self: &Arc<Self>, id: LogId, payload: &Bytes, is_suspect: bool) -> io::Result<usize> {
        let (opened, batch) = if payload.len() > BATCH_BYTES_MAX {
            let (shared, payload) = (Arc::clone(self), payload.clone());
            elsewhere(async move { shared.open(id, &payload) }).await?
        } else {
            self.open(id, payload)?
        };
        let mut fork = {
            let mut state = self.state.lock();
            if let Some(items) = state
                .machine
                .work_of(&batch)
                .filter(|_| !is_suspect && !faults::seems_long(&batch))
            {
                let commands: usize = batch
                    .requests
                    .iter()
                    .map(|request| request.commands().len())
                    .sum();
                let executed = opened.execute(&mut state.machine, batch)?;
                self.conclude(state, opened, executed);
                return Ok(items + commands);
            }
            state.machine.fork()
        };
        let long = async move {
            quorate_base::fail_point!("long-entry");
            (opened.execute(&mut fork, batch), opened, fork)
        };
        let (executed, opened, fork) = elsewhere(long).await;
        let executed = executed?;
        if is_suspect {
            // Nobody may see the effects of an entry that could still be skipped after a crash.
            self.gate.finish(id.index);
            self.gate.save_applying().await;
        }
        let old = self.join(fork, opened, executed);
        // It has the values that the entry has replaced. The next entry waits, or they could pile up.
        elsewhere(async move { drop(old) }).await;
        Ok(0)
    }

    /// Returns the state that is no longer needed.
    fn join(&self, fork: Machine, opened: Opened, executed: Executed) -> Machine {
        let mut state = self.state.lock();
        if *self.is_retired.borrow() {
            return fork;
        }
        let old = state.machine.join(fork);
        self.conclude(state, opened, executed);
        old
    }

    /// Decodes an entry, and finds the callers that wait for it, if this process has proposed it.
    fn open(&self, id: LogId, payload: &Bytes) -> io::Result<(Opened, Batch)> {
        let failed = |kind, why: String| io::Error::new(kind, format!("{} entry {id}: {why}", self.group));
        let (mut batch, proposed) = self
            .decode(payload)
            .map_err(|e| failed(io::ErrorKind::InvalidData, e.to_string()))?;
        batch
            .check_rules()
            .map_err(|why| failed(io::ErrorKind::Unsupported, why))?;
        faults::lose_writes(self.group, self.node, id.index, &mut batch);
        let opened = Opened {
            id,
            payload: payload.clone(),
            proposed: proposed.map(|proposed| (proposed, Instant::now())),
        };
        Ok((opened, batch))
    }

    fn decode(&self, payload: &Bytes) -> Result<(Batch, Option<Proposed>), CodecError> {
        let origin: Origin = codec::decode_first(payload)?;
        let own = origin.node == self.node;
        let mut proposed = own
            .then(|| self.state.lock().proposed.remove(&origin.nonce))
            .flatten();
        let kept = proposed.as_mut().and_then(|proposed| proposed.batch.take());
        quorate_base::test_assert!(kept.is_none() || kept == codec::decode_shared(payload).ok());
        let batch = kept.map_or_else(|| codec::decode_shared(payload), Ok)?;
        Ok((batch, proposed))
    }

    /// Records that the entry is applied, and answers.
    fn conclude(&self, mut state: MutexGuard<'_, State>, opened: Opened, executed: Executed) {
        let Opened {
            id,
            payload,
            proposed,
        } = opened;
        state.bytes_since_snapshot += payload.len() as u64;
        self.note_executed(id.index, payload);
        state.applied = Some(id);
        let timed = proposed.as_ref().map(|(proposed, began)| {
            Timed::executed(id.index, proposed.at, &self.syncs, *began, state.timed)
        });
        state.timed = timed.or(state.timed);
        let own = proposed.is_some();
        let (waiters, present) = proposed.map_or_else(Default::default, |(it, _)| (it.waiters, it.present));
        let answers = state.answers(id.index, executed.responses, waiters, timed);
        match executed.digest {
            Some(digest) => state.digests.note(id.index, digest),
            None => state.digests.changed = true,
        }
        let heard = state.machine.interest().map(|interest| Wakeups::of(interest));
        let answers = state.unless_behind_messages(answers, own);
        self.add_up(&mut state);
        self.latest.note(state.machine.time());
        drop(state);
        // The state is unlocked first, because woken tasks use it, perhaps at once in another thread.
        self.applied.send_replace(id.index);
        self.wake(heard);
        // The requests must not count as present any more when their clients send the next ones.
        drop(present);
        for (waiter, answer) in answers {
            waiter.send(Ok(answer));
        }
    }
}
