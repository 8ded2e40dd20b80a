//! Confirms the loans of pops whose replies have reached their clients (`machine/commands/loans.rs`). No client waits for that.
//!
//! The replicas hear of a delivery at once (`cluster/data_plane/blocking/deliveries.rs`). So its confirmation can wait for others, and all
//! that a node has for a shard take one request.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use quorate_base::database::shown;
use quorate_base::{Mutant, mutant};
use quorate_cluster::{Context, Execution, Node, OpenLoan};
use quorate_machine::Command;
use quorate_machine::commands::{LoanStep, STEP_LOAN_MS, plain_loan_id};

/// Confirmations are collected for this long. If all nodes that know of them die, their elements are delivered twice.
const COLLECT: Duration = Duration::from_millis(50);
/// Time for a client that stores each job before it works on it, and drops the job if that write fails.
const GRACE: Duration = Duration::from_millis(100);
/// Pause after a confirmation has failed.
const AGAIN: Duration = Duration::from_millis(200);
/// A request takes no further confirmations once it has this size.
const REQUEST_BYTES: usize = 64 << 10;

/// The loans of a node's clients.
#[derive(Default)]
pub(crate) struct Loans {
    /// Begins at a random number, so that other nodes and later processes have other ids.
    next: OnceLock<AtomicU64>,
    /// The loans to confirm, by key. Unless it is empty, a task is going to take them.
    collected: Mutex<BTreeMap<Bytes, Vec<OpenLoan>>>,
    tasks: AtomicUsize,
}

/// A recorded loan whose reply is not sent yet. If this is dropped, the shard's leader recalls it.
pub(crate) struct Lent {
    pub loans: Arc<Loans>,
    pub node: Node,
    pub key: Bytes,
    pub loan: OpenLoan,
    /// Whether the client gets [`GRACE`].
    pub has_grace: bool,
}

impl fmt::Debug for Lent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "loan {} of {}", self.loan.id(), shown(&self.key))
    }
}

impl Loans {
    pub(crate) fn next_id(&self) -> u64 {
        let next = self.next.get_or_init(|| quorate_host::random_u64().into());
        plain_loan_id(next.fetch_add(1, Ordering::Relaxed))
    }

    /// Waits until no confirmation is under way.
    pub(crate) async fn confirmed(&self) {
        while self.tasks.load(Ordering::Relaxed) > 0 {
            sleep(COLLECT).await;
        }
    }

    fn spawn(self: Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.fetch_add(1, Ordering::Relaxed);
        quorate_host::spawn_unless_ending(async move {
            work.await;
            self.tasks.fetch_sub(1, Ordering::Relaxed);
        });
    }

    async fn log_collected(self: Arc<Self>, node: Node) {
        sleep(COLLECT).await;
        // They stay open until they are logged, so a leader that asks hears of them.
        let (collected, ring) = (std::mem::take(&mut *self.collected.lock()), node.ring());
        let mut requests: BTreeMap<(u16, usize), Vec<Command>> = BTreeMap::new();
        let mut bytes: BTreeMap<u16, usize> = BTreeMap::new();
        for (key, loans) in &collected {
            let confirm = LoanStep::Confirm(loans.iter().map(OpenLoan::id).collect()).at(key);
            let shard = ring.shard_of(key);
            let bytes = bytes.entry(shard).or_default();
            *bytes += key.len() + confirm.weight();
            requests
                .entry((shard, *bytes / REQUEST_BYTES))
                .or_default()
                .push(confirm);
        }
        join_all(requests.into_values().map(|commands| log(&node, commands))).await;
    }
}

async fn log(node: &Node, commands: Vec<Command>) {
    let until = Instant::now() + Duration::from_millis(STEP_LOAN_MS);
    let request = || Execution {
        commands: commands.clone(),
        ..Execution::default()
    };
    while let Err(error) = node.execute(&Context::default(), request()).await {
        if Instant::now() >= until {
            tracing::warn!(
                "popped elements may be delivered twice, since their delivery cannot be confirmed: {error}"
            );
            return;
        }
        sleep(AGAIN).await;
    }
}

impl Lent {
    /// To be called when the client's socket has taken the reply.
    pub(crate) fn confirm(self) {
        if mutant::is(Mutant::LoansNeverConfirmed) {
            return;
        }
        if !self.has_grace {
            return self.collect();
        }
        Arc::clone(&self.loans).spawn(async move {
            sleep(GRACE).await;
            self.collect();
        });
    }

    fn collect(self) {
        self.node.note_delivery(&self.loan, &self.key);
        let mut collected = self.loans.collected.lock();
        let has_task = !collected.is_empty();
        collected.entry(self.key).or_default().push(self.loan);
        drop(collected);
        if !has_task {
            Arc::clone(&self.loans).spawn(self.loans.log_collected(self.node));
        }
    }
}
