//! Checks each transaction by itself: a read must contain what the transaction has appended, and agree with its earlier reads.

use super::Op;

/// The state of a key as one transaction has seen it so far.
struct KeyView<'a> {
    key: u64,
    /// The list in its first read, without the transaction's own elements.
    outside: Option<&'a [u64]>,
    /// The transaction's own elements, in order.
    own: Vec<u64>,
}

/// A read by a transaction.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read<'a> {
    pub(super) key: u64,
    pub(super) txn: usize,
    pub(super) list: &'a [u64],
    /// For the first read of a key: the length of the list without the transaction's own elements.
    pub(super) outside: Option<usize>,
}

/// A read that contradicts the transaction's own earlier operations.
#[derive(Debug)]
pub(super) struct Contradiction<'a> {
    pub(super) key: u64,
    pub(super) list: &'a [u64],
    /// The elements that the transaction had appended: the list should end with them.
    pub(super) own: Vec<u64>,
    /// The list as it was read before, without these elements.
    pub(super) outside: Option<&'a [u64]>,
    /// An element that was in the list before the transaction appended it.
    pub(super) early: Option<u64>,
}

/// Adds the reads of transaction number `txn` to `reads`, and returns those that contradict the transaction's other operations.
pub(super) fn reads<'a>(txn: usize, ops: &'a [Op], reads: &mut Vec<Read<'a>>) -> Vec<Contradiction<'a>> {
    let (mut keys, mut contradictions): (Vec<KeyView>, Vec<Contradiction>) = (Vec::new(), Vec::new());
    for op in ops {
        match op {
            Op::Append { key, element } => {
                let seen = seen(&mut keys, *key);
                let list = seen.outside.filter(|list| list.contains(element));
                if let Some(list) = list {
                    contradictions.push(seen.contradicted(list, Some(*element)));
                }
                seen.own.push(*element);
            }
            Op::Read { list: None, .. } => {}
            Op::Read {
                key,
                list: Some(list),
            } => {
                let seen = seen(&mut keys, *key);
                let outside = list.strip_suffix(seen.own.as_slice());
                let agrees = outside.is_some() && (seen.outside.is_none() || seen.outside == outside);
                let first = if seen.outside.is_none() {
                    outside.map(<[u64]>::len)
                } else {
                    None
                };
                reads.push(Read {
                    key: *key,
                    txn,
                    list,
                    outside: first,
                });
                if !agrees {
                    contradictions.push(seen.contradicted(list, None));
                }
                seen.outside = seen.outside.or(outside);
            }
        }
    }
    contradictions
}

/// The entry for a key, which is added if there is none.
fn seen<'s, 'a>(keys: &'s mut Vec<KeyView<'a>>, key: u64) -> &'s mut KeyView<'a> {
    let at = keys.iter().position(|seen| seen.key == key).unwrap_or_else(|| {
        keys.push(KeyView {
            key,
            outside: None,
            own: Vec::new(),
        });
        keys.len() - 1
    });
    &mut keys[at]
}

impl<'a> KeyView<'a> {
    fn contradicted(&self, list: &'a [u64], early: Option<u64>) -> Contradiction<'a> {
        Contradiction {
            key: self.key,
            list,
            own: self.own.clone(),
            outside: self.outside,
            early,
        }
    }
}
