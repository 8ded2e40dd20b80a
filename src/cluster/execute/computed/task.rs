//! Runs one job of a computed batch, transaction by transaction.

use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::run::{Done, Task};
use super::values::Values;
use quorate_base::Reply;
use quorate_machine::overlay::Overlay;
use quorate_machine::{Command, Peaks};
use quorate_script::{Left, RunContext};
use quorate_txn::{Ran, Scratch, Transaction};

/// A job with the state of its batch.
pub(super) struct TaskRun<'a> {
    pub task: &'a Task,
    pub around: &'a RunContext<'a>,
    pub values: &'a Values,
    pub scratch: &'a mut Scratch,
    pub peaks: &'a mut Peaks,
    /// No further transaction of a pipeline begins after this.
    pub last_start: Instant,
}

impl TaskRun<'_> {
    pub(super) fn run(mut self) -> Done {
        let (task, claimed) = (self.task, self.scratch.claimed());
        if !task.is_pipeline {
            return self.run_one(&task.commands, task.strict, task.seed);
        }
        let mut all = Ran::default();
        for Transaction { commands, is_strict } in &task.transactions {
            let seed = task.seed.wrapping_add(commands.start as u64);
            match self.run_one(&task.commands[commands.clone()], *is_strict, seed) {
                Done::Ran(Ran {
                    replies,
                    failed: None,
                    written,
                }) => {
                    all.replies.extend(replies);
                    all.written.extend(written);
                }
                done if all.replies.is_empty() => return done,
                // It had no effect. Its session sends it again, as the first of the next job.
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

    fn run_one(&mut self, commands: &[Command], is_strict: bool, seed: u64) -> Done {
        let (around, mut left, mut count) = (self.around, None, 0);
        let execute = |command: &Command, view: &mut Overlay<'_>| {
            let ran = match command {
                Command::Eval(eval) => quorate_script::run(eval, view, around),
                command => quorate_script::run_command(command, view, around),
            };
            self.values.end_script();
            count += 1;
            if count == commands.len() {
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
                quorate_script::Ran::Replied(reply) => Some(reply),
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
