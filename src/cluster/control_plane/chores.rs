//! Does the chores of the shards that are led here: delayed entries, dead letters and unconfirmed loans. `machine/shard/chores.rs`
//! says what there is to do. Nothing here has to survive a failover, since the next leader finds the same chores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, sleep};

use crate::data_plane::blocking::deliveries::{LoanFates, ask_all};
use crate::data_plane::executor::Executor;
use crate::data_plane::executor::context::Context;
use crate::rpc::router::Router;
use quorate_base::bounds::CHORES_RUNNING_MAX;
use quorate_base::database::shown;
use quorate_base::{ErrorKind, GroupId, Reply};
use quorate_machine::commands::LoanStep;
use quorate_machine::{Chore, ChoreKind, Command, Machine, Rules};
use quorate_raft::Group;
use quorate_txn::{Execution, Outcome};

/// How often to look for new chores. Those that are known by then are done at their time.
const LOOK_MS: u64 = 100;
/// Pause before a chore is tried again that has failed, or had no effect.
const FAILED_REST: Duration = Duration::from_secs(1);
const IDLE_REST: Duration = Duration::from_millis(10);
/// Pause between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The chores that must not be started.
#[derive(Default)]
struct Busy {
    /// By shard.
    running: BTreeMap<GroupId, BTreeSet<Chore>>,
    /// Until when.
    resting: BTreeMap<Chore, Instant>,
    warned: Option<Instant>,
}

impl Busy {
    /// `done`: whether the chore had an effect, or why it has failed.
    fn end(&mut self, group: GroupId, chore: Chore, done: Result<bool, String>) {
        self.running.entry(group).or_default().remove(&chore);
        let rest = match done {
            Ok(true) => return,
            Ok(false) => IDLE_REST,
            Err(why) => {
                if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    self.warned = Some(Instant::now());
                    let what = match chore.kind {
                        ChoreKind::DelayedEntries => "delayed entries",
                        ChoreKind::DeadLetters(_) => "dead letters",
                        ChoreKind::Loans => "popped elements that were not delivered",
                    };
                    tracing::warn!(key = %shown(&chore.key), "{what} have to wait: {why}");
                }
                FAILED_REST
            }
        };
        self.resting.insert(chore, Instant::now() + rest);
    }
}

/// Whether a node's clients are paused.
pub(crate) type IsPaused = Box<dyn Fn() -> bool + Send + Sync>;

pub(crate) struct Chores {
    pub router: Router,
    pub stopping: Arc<AtomicBool>,
    pub executor: Arc<Executor>,
    /// Set when the node begins to serve clients.
    pub is_paused: OnceLock<IsPaused>,
}

impl Chores {
    /// Runs until the node stops.
    pub(crate) async fn do_chores(self: Arc<Self>) {
        let (mut busy, mut running) = (Busy::default(), FuturesUnordered::new());
        while !self.stopping.load(Ordering::Relaxed) {
            let now = Instant::now();
            busy.resting.retain(|_, until| *until > now);
            let mut wait_ms = LOOK_MS;
            // As in Redis, the data stays as it is during `CLIENT PAUSE`.
            let is_paused = self.is_paused.get().is_some_and(|is_paused| is_paused());
            for group in self.router.groups().into_iter().filter(|_| !is_paused) {
                for Due {
                    chore,
                    commands,
                    loans,
                } in due(&group, &mut busy, &mut wait_ms)
                {
                    let (chores, id) = (&self, group.id());
                    running.push(async move {
                        let mut all = chores.spare(id, &chore.key, loans).await;
                        all.extend(commands);
                        (id, chore, chores.do_chore(all).await)
                    });
                }
            }
            tokio::select! {
                biased;
                Some((group, chore, done)) = running.next() => busy.end(group, chore, done),
                () = sleep(Duration::from_millis(wait_ms)) => {}
            }
            while let Some(Some((group, chore, done))) = running.next().now_or_never() {
                busy.end(group, chore, done);
            }
        }
    }

    /// The commands that keep those of a key's overdue loans from returning that were delivered, or still may be.
    async fn spare(&self, shard: GroupId, key: &Bytes, loans: BTreeSet<u64>) -> Vec<Command> {
        let LoanFates {
            delivered,
            on_their_way,
        } = ask_all(&self.router, shard, loans).await;
        let confirm = (!delivered.is_empty()).then_some(LoanStep::Confirm(delivered));
        let claim = (!on_their_way.is_empty()).then_some(LoanStep::Claim(on_their_way));
        confirm
            .into_iter()
            .chain(claim)
            .map(|step| step.at(key))
            .collect()
    }

    async fn do_chore(&self, commands: Vec<Command>) -> Result<bool, String> {
        let request = Execution {
            commands,
            strict: true,
            ..Execution::default()
        };
        match self
            .executor
            .execute(&Context::default(), request)
            .await
            .map_err(|error| error.to_string())?
        {
            Outcome::Replies(replies) => Ok(replies != [Reply::Int(0)]),
            Outcome::Failed(_, Reply::Error(why)) if ErrorKind::of(&why) != ErrorKind::NotPending => Err(why),
            // A dead letter was acknowledged or moved meanwhile.
            Outcome::Failed(..) | Outcome::Conflict => Ok(false),
        }
    }
}

struct Due {
    chore: Chore,
    commands: Vec<Command>,
    /// The loans that the commands would return, and that nodes can be asked about.
    loans: BTreeSet<u64>,
}

/// The chores of a group to start now. Lowers `wait_ms` to the time until the next one.
fn due(group: &Group, busy: &mut Busy, wait_ms: &mut u64) -> Vec<Due> {
    if !group.is_leader() {
        return Vec::new();
    }
    let (now, running) = (group.now(), busy.running.entry(group.id()).or_default());
    group.peek(|machine: &Machine| {
        let mut due = Vec::new();
        let Some(shard) = machine.as_shard() else {
            return due;
        };
        let now = now.max(shard.time());
        for (at, chore) in shard.chores(now + LOOK_MS) {
            if CHORES_RUNNING_MAX.is_reached(running.len()) {
                break;
            }
            if running.contains(&chore) || busy.resting.contains_key(&chore) {
                continue;
            }
            if at > now {
                *wait_ms = (at - now).min(*wait_ms);
            } else if let Some(commands) = shard.commands_for(&chore, now) {
                running.insert(chore.clone());
                let loans = if chore.kind == ChoreKind::Loans && machine.rules() >= Rules::CLAIMED_LOANS {
                    shard.overdue_loans(&chore.key, now)
                } else {
                    BTreeSet::new()
                };
                due.push(Due {
                    chore,
                    commands,
                    loans,
                });
            }
        }
        due
    })
}
