//! Infers from the reads which unknown transactions took effect, and the order in which each key's elements were appended. Reports all
//! anomalies that show without a search for cycles.

use std::cmp::Reverse;
use std::ops::Range;

use super::internal::{self, Read};
use super::report::{Anomaly, Kind, Violations};
use super::{Op, Outcome, Summary, Txn, explain, pipelines};

/// An append operation. `txn` is the index of its transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Append {
    pub(super) key: u64,
    pub(super) element: u64,
    pub(super) txn: usize,
    /// Index of the operation in its transaction.
    op: usize,
    /// True for the transaction's last append to the key.
    is_last: bool,
    /// False if the transaction was aborted.
    can_happen: bool,
    /// True if a transaction that took effect has read the element.
    is_seen: bool,
}

#[derive(Debug)]
pub(super) struct Key<'a> {
    pub(super) name: u64,
    /// Range in [`Orders::appends`].
    appends: Range<usize>,
    /// Range in [`Orders::reads`].
    reads: Range<usize>,
    /// The longest list that a transaction which took effect has read.
    pub(super) order: &'a [u64],
    /// The transaction that appended each element of `order`.
    pub(super) writers: Vec<usize>,
    /// Transactions that took effect and appended an element that nobody read. Such elements come after `order`. Sorted.
    pub(super) unseen: Vec<usize>,
    /// True if every read is a prefix of `order`. If not, the key adds no edges to the graph.
    pub(super) is_sound: bool,
}

#[derive(Debug)]
pub(super) struct Orders<'a> {
    /// Sorted by key and element.
    appends: Vec<Append>,
    /// Reads of all transactions that weren't aborted, sorted by key, the longest lists first.
    reads: Vec<Read<'a>>,
    pub(super) keys: Vec<Key<'a>>,
    /// For each transaction, whether it took effect: it was committed, or its outcome is unknown and one that took effect read an element
    /// of it or is a later write of its pipeline.
    pub(super) happened: Vec<bool>,
}

impl<'a> Orders<'a> {
    /// Analyses a history and reports all anomalies except cycles.
    pub(super) fn infer(history: &'a [Txn], violations: &mut Violations) -> Orders<'a> {
        let (mut reads, mut contradictions) = (Vec::new(), Vec::new());
        for (number, txn) in history.iter().enumerate() {
            if !matches!(txn.outcome, Outcome::Aborted { .. }) {
                let found = internal::reads(number, &txn.ops, &mut reads);
                contradictions.extend(found.into_iter().map(|contradiction| (number, contradiction)));
            }
        }
        reads.sort_by_key(|read| (read.key, Reverse(read.list.len()), read.txn));
        let appends = appends(history);
        let mut orders = Orders {
            keys: keys(&appends, &reads),
            appends,
            reads,
            happened: history
                .iter()
                .map(|txn| matches!(txn.outcome, Outcome::Committed { .. }))
                .collect(),
        };
        orders.find_out_what_happened(history);
        for (txn, contradiction) in contradictions {
            if orders.happened[txn] {
                let anomaly = || Anomaly {
                    kind: Kind::Internal,
                    txns: vec![txn],
                    steps: vec![explain::internal(txn, &contradiction)],
                };
                violations.push(anomaly, Kind::Internal);
            }
        }
        for number in 0..orders.keys.len() {
            orders.settle_key(number, history, violations);
        }
        orders
    }

    /// The reads of key number `key` by transactions that took effect, the longest lists first.
    pub(super) fn reads(&self, key: usize) -> impl Iterator<Item = &Read<'a>> + '_ {
        self.reads[self.keys[key].reads.clone()]
            .iter()
            .filter(|read| self.happened[read.txn])
    }

    /// The operation that appended an element to key number `key`.
    pub(super) fn append(&self, key: usize, element: u64) -> Option<&Append> {
        self.find(key, element).map(|at| &self.appends[at])
    }

    fn find(&self, key: usize, element: u64) -> Option<usize> {
        let range = self.keys[key].appends.clone();
        let at = self.appends[range.clone()].binary_search_by_key(&element, |append| append.element);
        at.ok().map(|at| range.start + at)
    }

    /// An element that `txn` appended to key number `key` and nobody read.
    pub(super) fn unseen_element(&self, key: usize, txn: usize) -> Option<u64> {
        self.appends[self.keys[key].appends.clone()]
            .iter()
            .find(|append| append.txn == txn && !append.is_seen)
            .map(|append| append.element)
    }

    /// Finds the unknown transactions that took effect: one that took effect has read an element of theirs, or is a later write of
    /// their pipeline. Their own reads count from then on and may reveal further ones.
    fn find_out_what_happened(&mut self, history: &[Txn]) {
        let is_unknown = |txn: usize| history[txn].outcome == Outcome::Unknown;
        // `late`: reads of unknown transactions, sorted by transaction; usually there are few, since their replies are lost. `found`:
        // unknown transactions that took effect and whose reads haven't been looked at.
        let (mut late, mut found): (Vec<(usize, usize)>, Vec<usize>) = (Vec::new(), Vec::new());
        for key in 0..self.keys.len() {
            let mut longest: &[u64] = &[];
            for at in self.keys[key].reads.clone() {
                let Read { txn, list, .. } = self.reads[at];
                if is_unknown(txn) {
                    late.push((txn, at));
                } else if !longest.starts_with(list) {
                    self.see(key, list, &mut found);
                    longest = if longest.is_empty() { list } else { longest };
                }
            }
        }
        late.sort_unstable();
        for txn in 0..history.len() {
            if matches!(history[txn].outcome, Outcome::Committed { .. }) {
                self.complete_pipeline(history, txn, &mut found);
            }
        }
        while let Some(txn) = found.pop() {
            self.complete_pipeline(history, txn, &mut found);
            let first = late.partition_point(|(reader, _)| *reader < txn);
            for (_, at) in late[first..].iter().take_while(|(reader, _)| *reader == txn) {
                let Read { key, list, .. } = self.reads[*at];
                let key = self
                    .keys
                    .binary_search_by_key(&key, |known| known.name)
                    .expect("a key that was read is known");
                self.see(key, list, &mut found);
            }
        }
    }

    /// Adds the unknown transactions to `found` without which `txn` can't have taken effect.
    fn complete_pipeline(&mut self, history: &[Txn], txn: usize, found: &mut Vec<usize>) {
        for earlier in pipelines::required_by(history, txn) {
            if history[earlier].outcome == Outcome::Unknown && !self.happened[earlier] {
                self.happened[earlier] = true;
                found.push(earlier);
            }
        }
    }

    /// Marks the elements of a list as seen. Adds the unknown transactions that appended them to `found`.
    fn see(&mut self, key: usize, list: &[u64], found: &mut Vec<usize>) {
        for element in list {
            if let Some(at) = self.find(key, *element) {
                let append = &mut self.appends[at];
                append.is_seen = true;
                if append.can_happen && !self.happened[append.txn] {
                    self.happened[append.txn] = true;
                    found.push(append.txn);
                }
            }
        }
    }

    /// Checks the reads of a key against each other and infers the order of its elements.
    fn settle_key(&mut self, number: usize, history: &[Txn], violations: &mut Violations) {
        let Some(longest) = self.reads(number).next().copied() else {
            self.keys[number].unseen = self.unseen(number);
            return;
        };
        let mut is_sound = self.judge_list(number, &longest, history, violations);
        for read in self.reads(number).skip(1) {
            if longest.list.starts_with(read.list) {
                self.judge_end(number, read, violations);
                continue;
            }
            is_sound = false;
            if self.judge_list(number, read, history, violations) {
                let anomaly = || Anomaly {
                    kind: Kind::IncompatibleOrders,
                    txns: vec![read.txn, longest.txn],
                    steps: vec![explain::incompatible(read, &longest)],
                };
                violations.push(anomaly, Kind::IncompatibleOrders);
            }
        }
        self.judge_end(number, &longest, violations);
        let appends = longest
            .list
            .iter()
            .map_while(|element| self.append(number, *element));
        let appends: Vec<&Append> = appends.collect();
        // Two elements of one transaction in the wrong order. Adjacent ones add no edge to the graph, so no cycle would show this.
        let swapped = |pair: &&[&Append]| pair[0].txn == pair[1].txn && pair[0].op > pair[1].op;
        if let Some(pair) = appends.windows(2).find(swapped) {
            let anomaly = || Anomaly {
                kind: Kind::IncompatibleOrders,
                txns: vec![longest.txn, pair[0].txn],
                steps: vec![explain::swapped(&longest, pair[1], pair[0])],
            };
            violations.push(anomaly, Kind::IncompatibleOrders);
        }
        let writers = appends.iter().map(|append| append.txn).collect();
        let unseen = self.unseen(number);
        let key = &mut self.keys[number];
        (key.order, key.writers, key.unseen, key.is_sound) = (longest.list, writers, unseen, is_sound);
    }

    /// See [`Key::unseen`].
    fn unseen(&self, key: usize) -> Vec<usize> {
        let mut unseen: Vec<usize> = self.appends[self.keys[key].appends.clone()]
            .iter()
            .filter(|append| self.happened[append.txn] && !append.is_seen)
            .map(|append| append.txn)
            .collect();
        unseen.sort_unstable();
        unseen.dedup();
        unseen
    }

    /// Reports an anomaly, and returns false, if a list contains an element twice, one that was never appended, or one of an aborted
    /// transaction.
    fn judge_list(&self, key: usize, read: &Read, history: &[Txn], violations: &mut Violations) -> bool {
        let mut is_sound = true;
        let mut blame = |kind, other: Option<usize>, step: String| {
            is_sound = false;
            let anomaly = || Anomaly {
                kind,
                txns: [read.txn].into_iter().chain(other).collect(),
                steps: vec![step],
            };
            violations.push(anomaly, kind);
        };
        let mut sorted = read.list.to_vec();
        sorted.sort_unstable();
        if let Some(twice) = sorted.windows(2).find(|pair| pair[0] == pair[1]) {
            blame(Kind::DuplicateElement, None, explain::duplicate(read, twice[0]));
        }
        for element in read.list {
            match self.append(key, *element) {
                None => {
                    blame(Kind::UnwrittenElement, None, explain::unwritten(read, *element));
                    break;
                }
                Some(append) if matches!(history[append.txn].outcome, Outcome::Aborted { .. }) => {
                    let step = explain::aborted(read, append);
                    blame(Kind::AbortedRead, Some(append.txn), step);
                    break;
                }
                Some(_) => {}
            }
        }
        is_sound
    }

    /// Reports an intermediate read: without the reader's own elements, the list ends between two appends of another transaction.
    fn judge_end(&self, key: usize, read: &Read, violations: &mut Violations) {
        let Some(element) = read.outside.and_then(|length| read.list[..length].last()) else {
            return;
        };
        let Some(append) = self.append(key, *element) else {
            return;
        };
        if !append.is_last && append.txn != read.txn {
            let anomaly = || Anomaly {
                kind: Kind::IntermediateRead,
                txns: vec![read.txn, append.txn],
                steps: vec![explain::intermediate(read, append)],
            };
            violations.push(anomaly, Kind::IntermediateRead);
        }
    }

    pub(super) fn summary(&self, history: &[Txn]) -> Summary {
        let mut summary = Summary {
            keys: self.keys.len(),
            reads: self.reads.iter().filter(|read| self.happened[read.txn]).count(),
            elements_read: self.keys.iter().map(|key| key.order.len()).sum(),
            ..Summary::default()
        };
        for (txn, happened) in history.iter().zip(&self.happened) {
            let count = match (txn.outcome, happened) {
                (Outcome::Committed { .. }, _) => &mut summary.committed,
                (Outcome::Aborted { .. }, _) => &mut summary.aborted,
                (Outcome::Unknown, true) => &mut summary.unknown_seen,
                (Outcome::Unknown, false) => &mut summary.unknown_unseen,
            };
            *count += 1;
            summary.pipelined += usize::from(*happened && txn.follows.is_some());
        }
        summary
    }
}

/// All appends of a history, sorted by key and element.
fn appends(history: &[Txn]) -> Vec<Append> {
    let mut appends = Vec::new();
    for (number, txn) in history.iter().enumerate() {
        for (op, what) in txn.ops.iter().enumerate() {
            if let Op::Append { key, element } = *what {
                appends.push(Append {
                    key,
                    element,
                    txn: number,
                    op,
                    is_last: true,
                    is_seen: false,
                    can_happen: !matches!(txn.outcome, Outcome::Aborted { .. }),
                });
            }
        }
    }
    appends.sort_by_key(|append| (append.key, append.txn, append.op));
    for at in 1..appends.len() {
        let (before, after) = (appends[at - 1], appends[at]);
        appends[at - 1].is_last = (before.key, before.txn) != (after.key, after.txn);
    }
    appends.sort_by_key(|append| (append.key, append.element));
    for pair in appends.windows(2) {
        assert!(
            (pair[0].key, pair[0].element) != (pair[1].key, pair[1].element),
            "element {} was appended to key {} twice, by T{} and T{}: nobody could tell which one a list shows",
            pair[0].element,
            pair[0].key,
            pair[0].txn,
            pair[1].txn
        );
    }
    appends
}

/// Creates the entries for all keys. Both slices must be sorted by key.
fn keys<'a>(appends: &[Append], reads: &[Read]) -> Vec<Key<'a>> {
    let (mut keys, mut append, mut read) = (Vec::new(), 0, 0);
    loop {
        let next = [
            appends.get(append).map(|append| append.key),
            reads.get(read).map(|read| read.key),
        ];
        let Some(key) = next.into_iter().flatten().min() else {
            return keys;
        };
        let appends_end = append + appends[append..].partition_point(|append| append.key == key);
        let reads_end = read + reads[read..].partition_point(|read| read.key == key);
        keys.push(Key {
            name: key,
            appends: append..appends_end,
            reads: read..reads_end,
            order: &[],
            writers: Vec::new(),
            unseen: Vec::new(),
            is_sound: true,
        });
        (append, read) = (appends_end, reads_end);
    }
}
