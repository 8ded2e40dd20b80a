//! Admits only as much work as keeps the cluster busy, so that overload slows it down and never stops it (P32). All protocols ask here before
//! they run the requests that have arrived together.
//!
//! ```text
//!  socket ─▶ large? wait for a ticket (`intake`) ─▶ requests ─▶ wait at the `gate` of their kind ─▶ run, here and at other nodes ─▶ replies
//!                                                                     └─ the client hangs up ─▶ dropped; nothing has run
//! ```
//!
//! A request counts until it is answered. So what this node forwards is limited too, and a slow leader makes requests wait here, where
//! giving up costs nothing. Each kind of work has a gate of its own, so a flood of one doesn't hold up the others. Commands without data,
//! such as `PING`, `INFO` and those of operators, pass no gate, nor does the work of the cluster itself.

mod gate;
pub(crate) mod intake;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use self::gate::Gate;
pub(crate) use self::gate::{Figures, Pass, Place};
use quorate_base::bounds::{
    ADMITTED_BULK_MAX, ADMITTED_COMMANDS_MAX, ADMITTED_SCRIPT_MICROS_MAX, ADMITTED_TURNS_MAX,
    ADMITTED_UPLOAD_BYTES_MAX, LARGE_COMMANDS_BYTES_MAX, SCRIPTS_RUNNING_MAX, UPLOADS_BYTES_MAX,
};
use quorate_base::limits::LARGE_BYTES;
use quorate_cluster::Overload;

/// The size, and the running time of a script, that cost as much as one small command.
const COMMAND_BYTES: usize = 1 << 10;
const COMMAND_MICROS: usize = 10;
/// The highest cost of light work, in small commands.
const LIGHT: usize = 64;
/// The most that an open transaction costs between its round trips.
const OPEN: usize = 4;
/// Disputed keys are divided among several gates, so that one of them rarely holds up another.
const TURN_GATES: usize = 8;
/// A node is overloaded if a request has been waiting for this long, or if this number of requests has been dropped lately.
const OVERLOADED_AFTER: Duration = Duration::from_millis(500);
const OVERLOADED_DROPS: u64 = 8;

/// What some requests are expected to cost.
#[derive(Debug, Default)]
pub(crate) struct Work {
    /// Their commands, of which one with many arguments counts as several. 0: they need no admission.
    pub commands: usize,
    pub bytes: usize,
    pub scripts: Duration,
    /// The hash of a disputed key on which they will wait for a turn.
    pub turn: Option<u64>,
}

/// What the admission remembers of a connection.
#[derive(Default)]
pub(crate) struct Applicant {
    /// The size of its last replies to data commands, which is the best guess for its next ones.
    replies: Option<usize>,
    /// The pass with which its open transaction has begun. The first reads take no time, so without it any number of transactions would be
    /// admitted, and their commits can't be made to wait.
    transaction: Option<Pass>,
    /// Whether that transaction was admitted, and whether for a turn. Others may be waiting for its end, so it doesn't queue for the same again.
    is_admitted: bool,
    is_admitted_for_turn: bool,
}

/// How a run of admitted requests has ended.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ended {
    pub reply_bytes: usize,
    pub is_abandoned: bool,
    /// Whether the connection is after `WATCH` or `BEGIN` now.
    pub is_in_transaction: bool,
}

pub(crate) struct Admission {
    /// Large requests, from their first bytes to their replies: those up to [`LARGE_BYTES`], and the others. Two of those may have all
    /// their memory for minutes.
    uploads: [Arc<Gate>; 2],
    commands: Arc<Gate>,
    values: Arc<Gate>,
    batches: Arc<Gate>,
    scripts: Arc<Gate>,
    turns: [Arc<Gate>; TURN_GATES],
    /// The average size of connections' first replies. Clients that time out send most requests on new connections.
    first_replies: AtomicUsize,
}

/// A kind of work: its name in metrics, its description, and its gates.
type Kind<'a> = (&'static str, &'static str, &'a [Arc<Gate>]);

impl Admission {
    pub(crate) fn new(threads: usize) -> Admission {
        Admission {
            uploads: [&UPLOADS_BYTES_MAX, &LARGE_COMMANDS_BYTES_MAX]
                .map(|memory| Gate::new(&ADMITTED_UPLOAD_BYTES_MAX, threads, Some(memory))),
            commands: Gate::new(&ADMITTED_COMMANDS_MAX, threads, None),
            values: Gate::new(&ADMITTED_BULK_MAX, threads, None).for_bulk(),
            batches: Gate::new(&ADMITTED_BULK_MAX, threads, None).for_bulk(),
            scripts: Gate::new(&ADMITTED_SCRIPT_MICROS_MAX, threads, None),
            // Turns on a key follow each other, however many threads there are.
            turns: std::array::from_fn(|_| Gate::new(&ADMITTED_TURNS_MAX, 1, None)),
            first_replies: AtomicUsize::new(0),
        }
    }

    fn kinds(&self) -> [Kind<'_>; 6] {
        let one = std::slice::from_ref;
        [
            ("commands", "small commands", one(&self.commands)),
            ("uploads", "large requests", &self.uploads),
            ("values", "large values", one(&self.values)),
            ("batches", "long pipelines and transactions", one(&self.batches)),
            ("scripts", "slow scripts", one(&self.scripts)),
            ("turns", "transactions on disputed keys", &self.turns),
        ]
    }

    /// Admits work at once, or queues it. `Ok(None)`: it needs no admission.
    pub(crate) fn enter(
        &self,
        work: &Work,
        applicant: &mut Applicant,
        now: Instant,
    ) -> Result<Option<Pass>, Place> {
        if work.commands == 0 {
            return Ok(None);
        }
        let replies = applicant
            .replies
            .unwrap_or_else(|| self.first_replies.load(Ordering::Relaxed));
        let of_bytes = (work.bytes + replies) / COMMAND_BYTES;
        let micros = usize::try_from(work.scripts.as_micros()).unwrap_or(usize::MAX);
        let cost = work.commands + of_bytes + micros / COMMAND_MICROS;
        let entered = match work.turn.filter(|_| !applicant.is_admitted_for_turn) {
            Some(key) => {
                // It could wait for itself.
                applicant.transaction = None;
                self.turns[key as usize % TURN_GATES].enter(1, false, now)
            }
            None if cost <= LIGHT => self.commands.enter(cost, applicant.is_admitted, now),
            None if micros / COMMAND_MICROS > work.commands + of_bytes => {
                // However slow they are, as many may run as there are threads for them.
                let most = ADMITTED_SCRIPT_MICROS_MAX.get() / SCRIPTS_RUNNING_MAX.normal();
                self.scripts.enter(micros.min(most), false, now)
            }
            None if of_bytes > work.commands => self.values.enter(cost, false, now),
            None => self.batches.enter(cost, false, now),
        };
        entered.map(Some)
    }

    /// Asks for the memory to read a request of this size.
    pub(crate) fn enter_upload(&self, bytes: usize) -> Result<Pass, Place> {
        self.uploads[usize::from(bytes > LARGE_BYTES)].enter(bytes, false, Instant::now())
    }

    /// To be called when requests have run, with their pass if they needed one. Returns that, unless the connection keeps it.
    pub(crate) fn end(&self, pass: Option<Pass>, applicant: &mut Applicant, ended: Ended) -> Option<Pass> {
        if ended.is_abandoned {
            applicant
                .transaction
                .iter()
                .chain(&pass)
                .for_each(Pass::note_abandoned);
        }
        if !ended.is_in_transaction {
            applicant.transaction = None;
            (applicant.is_admitted, applicant.is_admitted_for_turn) = (false, false);
        }
        let mut pass = pass?;
        if ended.is_in_transaction {
            applicant.is_admitted = true;
            applicant.is_admitted_for_turn |= self.turns.iter().any(|gate| pass.is_of(gate));
        }
        if applicant.replies.replace(ended.reply_bytes).is_none() {
            let average = |before: usize| before - before.div_ceil(8) + ended.reply_bytes / 8;
            self.first_replies
                .update(Ordering::Relaxed, Ordering::Relaxed, average);
        }
        // Heavy work that follows would wait for a heavy pass.
        if ended.is_in_transaction && applicant.transaction.is_none() && pass.cost() <= LIGHT {
            // Its replies are gone, and its client may think for long.
            pass.resize(pass.cost().min(OPEN));
            applicant.transaction = Some(pass);
            return None;
        }
        Some(pass)
    }

    /// Whether heavy work waits. Reading more of it would only move the queue from the sockets into memory.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.batches.has_queue()
            || self.values.has_queue()
            || self.uploads.iter().any(|gate| gate.has_queue())
    }

    /// Tells whether some shards have no leader while others serve. Requests for the former must not keep out those for the latter.
    pub(crate) fn note_outage(&self, has_outage: bool) {
        for gate in self.kinds().into_iter().flat_map(|(_, _, gates)| gates) {
            gate.note_outage(has_outage);
        }
    }

    /// The memory that is reserved for large requests.
    pub(crate) fn bytes(&self) -> usize {
        self.uploads.iter().map(|gate| gate.memory()).sum()
    }

    /// The name, the description and the figures of each kind of work.
    pub(crate) fn figures(&self) -> [(&'static str, &'static str, Figures); 6] {
        let now = Instant::now();
        let add = |sum: Figures, gate: &Arc<Gate>| {
            let one = gate.figures(now);
            Figures {
                waiting: sum.waiting + one.waiting,
                longest: sum.longest.max(one.longest),
                queued: sum.queued + one.queued,
                dropped: sum.dropped + one.dropped,
                dropped_lately: sum.dropped_lately + one.dropped_lately,
            }
        };
        self.kinds()
            .map(|(name, words, gates)| (name, words, gates.iter().fold(Figures::default(), add)))
    }

    /// `None`: no kind of work is more than the cluster can do.
    pub(crate) fn overload(&self) -> Option<Overload> {
        let is_over = |it: &Figures| it.longest >= OVERLOADED_AFTER || it.dropped_lately >= OVERLOADED_DROPS;
        let mut overload = Overload::default();
        for (_, words, figures) in self.figures().into_iter().filter(|(_, _, it)| is_over(it)) {
            overload.by.push(words.into());
            overload.waiting += figures.waiting as u64;
            overload.dropped += figures.dropped_lately;
        }
        (!overload.by.is_empty()).then_some(overload)
    }
}
