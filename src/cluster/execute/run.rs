//! Runs transactions at the gateway, one after another on the same values. They may include scripts, which may take long, so a batch gets a
//! thread of its own.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::values::Values;
use super::whole::Whole;
use crate::base::limits::{RECENT_KEYS_MAX, SCRIPT_MS_MAX};
use crate::base::{Error, Reply, Result};
use crate::cluster::node::Node;
use crate::cluster::pubsub::events::Messages;
use crate::cluster::rpc::sent::{self, Sent};
use crate::cluster::scripts::run_within;
use crate::machine::overlay::Overlay;
use crate::machine::{Command, Condition, Libraries, Notice, Rules};
use crate::script::{self, Budget, Left, Random, RunContext};
use crate::txn::{self, Scratch, Used};

/// Lua instructions of one transaction in a batch. They take some milliseconds. One that needs more runs alone.
const INSTRUCTIONS_MAX: u64 = 1_000_000;
/// Lua instructions of a whole batch. Transactions that come later wait for the next one.
const BATCH_INSTRUCTIONS_MAX: u64 = 2_000_000;

/// A transaction to run.
pub(super) struct Task {
    pub commands: Vec<Command>,
    pub strict: bool,
    pub seed: u64,
    /// Set if its scripts are killed.
    pub stop: Arc<AtomicBool>,
}

/// What became of a transaction.
pub(super) enum Done {
    /// Its result, and the messages to publish after the commit.
    Ran(txn::Ran, Messages),
    Left(Left),
    /// Its script was killed, or has taken too long.
    Killed,
    /// The batch had no time for it.
    Waits,
}

/// The result of a batch.
pub(super) struct Results {
    /// For each transaction, what became of it, and the keys that its scripts have found.
    pub done: Vec<(Done, Vec<Bytes>)>,
    /// The commands to commit.
    pub commands: Vec<Command>,
    /// Keyspace events to publish after the commit.
    pub notices: Vec<Notice>,
    /// The conditions for the commit.
    pub touched: Vec<Condition>,
    /// The keys as a batch has left them. Empty for a transaction that runs alone.
    pub used: Used,
    /// How long the run took.
    pub took: Duration,
}

pub(super) struct Run {
    pub tasks: Vec<Task>,
    pub values: Values,
    /// The keys of all shards, for commands that need them.
    pub whole: Option<Whole>,
    pub libraries: Arc<Libraries>,
    /// Whether to collect keyspace events.
    pub records: bool,
    /// Whether others wait for the end, so that no transaction may take long.
    pub shared: bool,
    pub databases: u16,
}

impl Run {
    /// Runs the transactions in a thread.
    ///
    /// # Errors
    /// The thread has failed.
    pub async fn in_thread(self, node: &Node) -> Result<Results> {
        let stops: Vec<_> = self.tasks.iter().map(|task| Arc::clone(&task.stop)).collect();
        let stop = || stops.iter().for_each(|stop| stop.store(true, Ordering::Relaxed));
        let _slot = node.scripts().slot().await;
        let began = Instant::now();
        let rules = node.node_state().leader_watch.agreed().get();
        let limit = Duration::from_millis(SCRIPT_MS_MAX);
        let ran = run_within(limit, stop, move || self.run(rules)).await;
        let mut results = ran.map_err(|e| Error::Stopped(format!("the thread that runs a script: {e}")))?;
        results.took = began.elapsed();
        sent::note(Sent::Ran(results.took));
        Ok(results)
    }

    fn run(self, rules: Rules) -> Results {
        let Run {
            tasks,
            values,
            whole,
            libraries,
            records,
            shared,
            databases,
        } = self;
        let (known, mut touched) = (RefCell::new(Some(BTreeSet::new())), Vec::new());
        let mut scratch = Scratch::new(values.now, records);
        if let Some(whole) = whole {
            scratch = Scratch::of(whole.keyspace, values.now, records);
            touched = whole.touched;
            known.replace(None);
        }
        scratch.follow(rules);
        let mut spent = 0;
        let mut done = Vec::with_capacity(tasks.len());
        for task in tasks {
            if spent > BATCH_INSTRUCTIONS_MAX {
                done.push((Done::Waits, Vec::new()));
                continue;
            }
            let most = if shared {
                INSTRUCTIONS_MAX * task.commands.len() as u64
            } else {
                u64::MAX
            };
            let around = RunContext {
                databases,
                outside: &values,
                known: &known,
                stop: Arc::clone(&task.stop),
                budget: Budget::new(most),
                libraries: Arc::clone(&libraries),
                random: Cell::new(Random::at(task.seed)),
                effects: RefCell::default(),
            };
            let ran = run_one(&task, &around, &mut scratch);
            // One that had to leave has nothing left of its budget.
            if matches!(ran, Done::Ran(..) | Done::Left(Left::Slow)) {
                spent += most - around.budget.left();
            }
            done.push((ran, values.take_found()));
        }
        let (commands, notices) = scratch.commit();
        let ring = values.ring();
        touched.extend(values.into_touched());
        let mut used = Used::default();
        if shared && touched.len() <= RECENT_KEYS_MAX && rules >= Rules::STAMPS {
            used = Used::new((&touched, &commands), scratch.values(), |key| ring.shard_of(key));
        }
        Results {
            done,
            commands,
            notices,
            touched,
            used,
            took: Duration::ZERO,
        }
    }
}

fn run_one(task: &Task, around: &RunContext<'_>, scratch: &mut Scratch) -> Done {
    let (mut left, mut messages) = (None, Vec::new());
    let execute = |command: &Command, view: &mut Overlay<'_>| {
        let ran = match command {
            Command::Eval(eval) => script::run(eval, view, around),
            command => script::run_command(command, view, around),
        };
        match ran {
            // The reply of a stopped script is only the error that has stopped it.
            _ if around.stop.load(Ordering::Relaxed) => None,
            script::Ran::Replied(reply, more) => {
                messages.extend(more);
                Some(reply)
            }
            script::Ran::Left(why) => {
                left = Some(why);
                None::<Reply>
            }
        }
    };
    let wanted = (task.commands.as_slice(), task.strict);
    let ran = scratch.run(wanted, task.seed, &around.effects, execute);
    match (ran, left) {
        _ if around.stop.load(Ordering::Relaxed) => Done::Killed,
        (Some(ran), _) => Done::Ran(ran, messages),
        (None, left) => Done::Left(left.unwrap_or(Left::Unread)),
    }
}
