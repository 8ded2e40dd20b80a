//! Runs one job of a computed batch.
//!
//! Writes go to a buffer, so that they can be dropped. The first write of a collection copies a part of it there, which costs as much as a
//! short script. So the transactions of a pipeline share buffers. If one can't go on, those before it in its buffer run again without it.

use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::run::{Done, Task};
use super::values::Values;
use quorate_base::Reply;
use quorate_machine::overlay::Overlay;
use quorate_machine::{Command, Peaks};
use quorate_script::{Left, RunContext};
use quorate_txn::{Ran, Scratch, Transaction};

/// Most transactions in one buffer. [`Peaks`] looks at all its keys after each.
const BUFFER_TRANSACTIONS_MAX: usize = 24;

/// A job with the state of its batch.
pub(super) struct TaskRun<'a> {
    pub task: &'a Task,
    pub around: &'a RunContext<'a>,
    pub values: &'a Values,
    pub scratch: &'a mut Scratch,
    pub peaks: &'a mut Peaks,
    /// No further transaction of a pipeline begins after this.
    pub last_start: Instant,
    /// False if each transaction needs a result of its own: a script may be killed, or feeds record the effects of each.
    pub shares_buffers: bool,
    /// How many transactions have come to their end, even if their writes were dropped afterwards.
    pub ended: usize,
}

impl TaskRun<'_> {
    /// Of a pipeline, it runs at most the first `count` transactions.
    pub(super) fn run(&mut self, count: usize) -> Done {
        let (task, claimed) = (self.task, self.scratch.claimed());
        if !task.is_pipeline {
            return self.run_buffered(&[Transaction {
                commands: 0..task.commands.len(),
                is_strict: task.strict,
            }]);
        }
        let mut all = Ran::default();
        let shares = self.shares_buffers;
        let alike =
            task.transactions[..count].chunk_by(|one, next| shares && !one.is_strict && !next.is_strict);
        for transactions in alike.flat_map(|alike| alike.chunks(BUFFER_TRANSACTIONS_MAX)) {
            match self.run_buffered(transactions) {
                Done::Ran(Ran {
                    replies,
                    failed: None,
                    written,
                }) => {
                    all.replies.extend(replies);
                    all.written.extend(written);
                }
                done if all.replies.is_empty() => return done,
                // They had no effect. Their session sends them again, as the first of the next job.
                _ => break,
            }
            if Instant::now() > self.last_start
                || self.around.room.after(self.scratch.claimed() - claimed).is_none()
            {
                break;
            }
        }
        Done::Ran(all)
    }

    /// Runs consecutive transactions on one buffer: the first, and further ones until [`TaskRun::last_start`].
    ///
    /// A savepoint before each script would copy the buffer, and is hardly ever needed. So only a second run has them.
    fn run_buffered(&mut self, transactions: &[Transaction]) -> Done {
        let ended = self.ended;
        match self.run_once(transactions, false) {
            Done::Left(Left::NeedsSavepoint) => {
                self.ended = ended;
                self.around.effects.take();
                self.run_once(transactions, true)
            }
            done => done,
        }
    }

    fn run_once(&mut self, transactions: &[Transaction], keeps_savepoints: bool) -> Done {
        let (task, first, last_start) = (self.task, &transactions[0], self.last_start);
        let (is_strict, seed) = (
            first.is_strict,
            task.seed.wrapping_add(first.commands.start as u64),
        );
        let further = transactions[1..]
            .iter()
            .take_while(|_| Instant::now() <= last_start);
        let commands = std::iter::once(first)
            .chain(further)
            .flat_map(|one| &task.commands[one.commands.clone()]);
        let (around, mut left, mut next) = (self.around, None, first.commands.start);
        let execute = |command: &Command, view: &mut Overlay<'_>| {
            view.keeps_savepoints = keeps_savepoints;
            let ran = match command {
                Command::Eval(eval) => quorate_script::run(eval, view, around),
                command => quorate_script::run_command(command, view, around),
            };
            self.values.end_script();
            next += 1;
            let is_end = transactions.iter().any(|one| one.commands.end == next);
            if is_end {
                self.peaks.note(view);
            }
            match ran {
                // The reply of a stopped script is only the error that has stopped it.
                _ if around.stop.load(Ordering::Relaxed) => None,
                quorate_script::Ran::Replied(reply)
                    if reply.is_over_limit() && self.task.commands.len() > 1 =>
                {
                    left = Some(Left::Limit("a command of a transaction is beyond a limit"));
                    None
                }
                quorate_script::Ran::Replied(reply) => {
                    self.ended += usize::from(is_end);
                    Some(reply)
                }
                quorate_script::Ran::Left(why) => {
                    left = Some(why);
                    None::<Reply>
                }
            }
        };
        match self
            .scratch
            .run(commands, is_strict, seed, &around.effects, execute)
        {
            // Its writes are among those of the batch now, even if it has just been killed.
            Some(ran) => Done::Ran(ran),
            None if around.stop.load(Ordering::Relaxed) => Done::Killed,
            None => Done::Left(left.unwrap_or(Left::Unread)),
        }
    }
}
