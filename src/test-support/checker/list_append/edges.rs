//! Builds the graph of which transaction comes before which.
//!
//! Nodes with numbers below the history's length are transactions. The others are auxiliary nodes, which stand for sets of transactions and
//! keep the number of edges linear: an edge to such a node means an edge to every transaction that can be reached from it.
//!
//! ```text
//! real time        T1 ─rt▶ b1 ───▶ T3        One barrier b for each group of transactions that end without an invocation
//!                           └▶ b2 ─▶ T5      between their ends. They come before all that are invoked after the barrier.
//!
//! unseen appends   T ─rw▶ p3 ─▶ p2 ─▶ p1     T read the whole list, so it comes before all writers W whose elements
//!                          ▼     ▼     ▼     nobody read. p stands for a writer and those before it in the sorted list,
//!                          W3    W2    W1    s for a writer and those after it. If T is W2 itself, it gets edges to
//!                                            p1 and s3.
//! ```

use super::graph::{Graph, Labels};
use super::orders::Orders;
use super::{Outcome, Txn, pipelines};

/// Key and position for edges that don't come from a key.
const NO_KEY: (usize, usize) = (0, 0);

/// Builds the graph from the order of elements in each key, from real time and from the order of pipelines.
pub(super) fn build(history: &[Txn], orders: &Orders) -> Graph {
    let mut graph = Graph::new(history.len());
    for (number, key) in orders.keys.iter().enumerate() {
        if key.is_sound {
            add_key(&mut graph, orders, number);
        }
    }
    add_real_time(&mut graph, history, orders);
    for later in (0..history.len()).filter(|txn| orders.happened[*txn]) {
        for earlier in pipelines::ordered_before(history, later).filter(|txn| orders.happened[*txn]) {
            graph.add(earlier, later, Labels::CO, NO_KEY);
        }
    }
    graph
}

/// Adds the ww, wr and rw edges of one key.
fn add_key(graph: &mut Graph, orders: &Orders, number: usize) {
    let key = &orders.keys[number];
    let length = key.order.len();
    for position in 1..length {
        let (before, after) = (key.writers[position - 1], key.writers[position]);
        if before != after {
            graph.add(before, after, Labels::WW, (number, position));
        }
    }
    let unseen = Unseen::new(graph, &key.unseen);
    if let Some(last) = key.writers.last() {
        unseen.come_after(graph, *last, Labels::WW, (number, length));
    }
    for read in orders.reads(number) {
        let Some(position) = read.outside else { continue };
        if position > 0 && key.writers[position - 1] != read.txn {
            let writer = key.writers[position - 1];
            graph.add(writer, read.txn, Labels::WR, (number, position - 1));
        }
        if position == length {
            unseen.come_after(graph, read.txn, Labels::RW, (number, position));
        } else if key.writers[position] != read.txn {
            graph.add(read.txn, key.writers[position], Labels::RW, (number, position));
        }
    }
}

/// The auxiliary nodes for a key's unseen writers. Node `first + 2 * i` is p of writer `i`, and the node after it is s.
struct Unseen<'a> {
    writers: &'a [usize],
    first: usize,
}

impl<'a> Unseen<'a> {
    fn new(graph: &mut Graph, writers: &'a [usize]) -> Unseen<'a> {
        let mut unseen = Unseen { writers, first: 0 };
        for (at, writer) in writers.iter().enumerate() {
            let (p, s) = (graph.add_node(), graph.add_node());
            if at == 0 {
                unseen.first = p;
            } else {
                graph.add(p, p - 2, Labels::THROUGH, NO_KEY);
                graph.add(s - 2, s, Labels::THROUGH, NO_KEY);
            }
            graph.add(p, *writer, Labels::THROUGH, NO_KEY);
            graph.add(s, *writer, Labels::THROUGH, NO_KEY);
        }
        unseen
    }

    /// Adds edges from `txn` to every unseen writer except itself.
    fn come_after(&self, graph: &mut Graph, txn: usize, label: Labels, why: (usize, usize)) {
        let count = self.writers.len();
        let (before, after) = match self.writers.binary_search(&txn) {
            Ok(at) => (at, at + 1),
            Err(_) => (count, count),
        };
        if before > 0 {
            graph.add(txn, self.first + 2 * (before - 1), label, why);
        }
        if after < count {
            graph.add(txn, self.first + 2 * after + 1, label, why);
        }
    }
}

/// Adds the real-time edges: from each committed transaction, through barriers, to all that were invoked after its end.
fn add_real_time(graph: &mut Graph, history: &[Txn], orders: &Orders) {
    let (mut invoked, mut over) = (Vec::new(), Vec::new());
    for (number, txn) in history.iter().enumerate() {
        if orders.happened[number] {
            invoked.push((txn.invoked, number));
            if let Outcome::Committed { at } = txn.outcome {
                over.push((at, number));
            }
        }
    }
    invoked.sort_unstable();
    over.sort_unstable();
    let (mut over, mut barrier) = (over.into_iter().peekable(), None);
    for (time, txn) in invoked {
        let mut fresh = None;
        while let Some((_, earlier)) = over.next_if(|(at, _)| *at < time) {
            let node = *fresh.get_or_insert_with(|| graph.add_node());
            graph.add(earlier, node, Labels::RT, NO_KEY);
        }
        if let (Some(last), Some(node)) = (barrier, fresh) {
            graph.add(last, node, Labels::THROUGH, NO_KEY);
        }
        barrier = fresh.or(barrier);
        if let Some(node) = barrier {
            graph.add(node, txn, Labels::THROUGH, NO_KEY);
        }
    }
}
