//! Checks whether transactions that append to lists and read them are strictly serializable, after Kingsbury & Alvaro, "Elle: inferring
//! isolation anomalies from experimental observations" (2020).
//!
//! A list shows the order in which its elements were appended, so the reads show which transaction came before which:
//!
//! ```text
//! history ─internal─▶ reads ─orders─▶ order of elements per key ─edges─▶ graph ─cycles─▶ smallest cycle ─explain─▶ text
//!
//!   edges from a to b (a comes before b):
//!   ww  in a list, a's element is directly before b's
//!   wr  b read a list that ends with a's element
//!   rw  a read a list to which b appended later
//!   rt  a had ended before b began (real time)
//!   co  a was sent before b in one pipeline (connection order; see `pipelines`)
//! ```
//!
//! The history is strictly serializable if and only if, for each key, all lists that were read are prefixes of one list, and the graph has
//! no cycle. (The topological order of a graph without cycles is a serial order that explains every read.) In addition, no write of a
//! pipeline may take effect after one of its transactions that had none.
//!
//! Takes O(n log n) for n operations and read elements if there is no violation, and about 200 bytes of memory per operation.
//!
//! Not here: other datatypes, weaker consistency models, and predicate reads.

mod cycles;
mod edges;
mod explain;
mod graph;
mod internal;
mod orders;
mod pipelines;
mod report;

pub use report::{Anomaly, Cycle, Kind, Violations};

/// One transaction by one client. Violations name transactions by their index in the history: `T0`, `T1`, …
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Txn {
    /// Only used to describe a violation.
    pub client: u64,
    /// Nanoseconds, on the history's one clock.
    pub invoked: u64,
    pub outcome: Outcome,
    pub ops: Vec<Op>,
    /// The index of the transaction that was sent directly before this one in the same pipeline. It must be less than this one's.
    pub follows: Option<usize>,
}

impl Txn {
    /// What a transaction without a commit has seen of others, as one that has only read. It was `invoked`, and had read all `at` a time.
    ///
    /// # Panics
    /// If its reads contradict each other or its own appends.
    #[must_use]
    pub fn view(client: u64, (invoked, at): (u64, u64), ops: &[Op]) -> Txn {
        let mut reads = Vec::new();
        let contradictions = internal::reads(0, ops, &mut reads);
        assert!(
            contradictions.is_empty(),
            "a transaction contradicts itself: {contradictions:?}"
        );
        let first_reads = reads.iter().filter_map(|read| {
            let list = Some(read.list[..read.outside?].to_vec());
            Some(Op::Read { key: read.key, list })
        });
        Txn {
            client,
            invoked,
            outcome: Outcome::Committed { at },
            ops: first_reads.collect(),
            follows: None,
        }
    }
}

/// The outcome of a transaction as its client saw it. Times are nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// It took effect between `invoked` and `at`.
    Committed { at: u64 },
    /// It had no effect. Its reads aren't checked. If its client may rely on them, the history needs its [`Txn::view`], too.
    Aborted { at: u64 },
    /// It took effect once, at any time after `invoked`, or never.
    Unknown,
}

/// An operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Appends `element` to the list. In the whole history, an element may be appended to a key only once.
    Append { key: u64, element: u64 },
    /// Reads the whole list, which is empty if the key doesn't exist. `None` if the client didn't get the reply.
    Read { key: u64, list: Option<Vec<u64>> },
}

/// Statistics of a history, with which a test can assert that the check was meaningful.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Summary {
    pub committed: usize,
    pub aborted: usize,
    /// Transactions with unknown outcome of which an element was read, or after which a write of their pipeline took effect. They count as
    /// committed, at any time after their invocation.
    pub unknown_seen: usize,
    /// The other transactions with unknown outcome. They are ignored.
    pub unknown_unseen: usize,
    /// Transactions that took effect and follow another one in a pipeline.
    pub pipelined: usize,
    pub keys: usize,
    /// Reads by committed transactions, including `unknown_seen`.
    pub reads: usize,
    /// Elements whose position in their list is known because they were read.
    pub elements_read: usize,
}

/// Checks that a serial order of the committed transactions, and of some of the unknown ones, explains every read has every transaction
/// between its invocation and its end, and keeps the order of pipelines.
///
/// # Errors
/// There is no such order. The violations contain a few anomalies of each kind that was found, with explanations.
///
/// # Panics
/// If a transaction ended before it was invoked or follows a later one, if an element was appended to a key twice, or if the history has
/// 2^31 operations or more.
pub fn check(history: &[Txn]) -> Result<Summary, Box<Violations>> {
    for (number, txn) in history.iter().enumerate() {
        assert!(txn.follows < Some(number), "a transaction follows a later one");
        if let Outcome::Committed { at } | Outcome::Aborted { at } = txn.outcome {
            assert!(txn.invoked <= at, "a transaction ended before it was invoked");
        }
    }
    let mut violations = Violations::default();
    let orders = orders::Orders::infer(history, &mut violations);
    pipelines::find_gaps(history, &orders, &mut violations);
    let graph = edges::build(history, &orders);
    cycles::find(history, &orders, &graph, &mut violations);
    if violations.is_empty() {
        Ok(orders.summary(history))
    } else {
        Err(Box::new(violations))
    }
}
