//! A key's *ledger*: a list of its lent elements, in the order of their pops. It has the key's name in a hidden database ([`LEDGERS`]), so
//! snapshots, digests and moves of slots treat it like a key. Commands name only the key, whose lock covers the ledger. Gateways never read
//! a ledger, so a confirmation fails no condition.
//!
//! A reply may turn up after its elements have returned: at a gateway that stood still, or as the record that the next copy of a step gets.
//! So a return leaves a *mark* in the ledger, and such a reply is sent only after a `Claim` that finds none. The claim of a step leaves a
//! mark, too, which keeps the node of an earlier copy from undoing the pop. Whichever of the two is first in the log decides. Only failures
//! leave marks.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::{Loan, LoanStep};
use crate::commands::transfer::Side;
use crate::commands::{Done, View};
use crate::values::list::{self, End};
use crate::values::{Kind, Value, ValueRef, zset};
use quorate_base::database::{LEDGERS, key_in, name_of, split};
use quorate_base::{Millis, Mutant, Reply, RequestId, mutant};

// Logged commands depend on all of these times.

/// The leader recalls a loan of a plain connection at this age.
pub const LOAN_MS: Millis = 4000;
/// The same for a step, whose client may be looking for another node until its default deadline.
pub const STEP_LOAN_MS: Millis = 30_000;
/// A mark lasts as long as the record of a step.
const MARK_MS: Millis = 600_000;
/// What is due within this time goes along, so that the loans of a dead gateway return together, which keeps their order.
const ALONG_MS: Millis = 1000;

/// The highest byte of the ids of steps. Gateways of 0.4.0 draw it by chance, which only delays a return.
const OF_STEP: u64 = 0xFE << 56;
const LOW_BITS: u64 = (1 << 55) - 1;

/// The id of a plain connection's loan, from a counter that begins at a random number.
#[must_use]
pub fn plain_loan_id(count: u64) -> u64 {
    count & (u64::MAX >> 1)
}

/// The id of all loans of a step, by the number that its client has given it. It is the same at each node, and rises with the number.
#[must_use]
pub fn step_loan_id(step: RequestId) -> u64 {
    OF_STEP + (xxh3_64(&step.session.to_le_bytes()) & LOW_BITS) + (step.seq & LOW_BITS)
}

fn is_of_step(id: u64) -> bool {
    id >> 56 == OF_STEP >> 56
}

/// What precedes the element in an entry: the id, the time of the pop, the expiry or 0, the score, and one byte for the side.
const HEAD_BYTES: usize = 33;

/// In place of the side. A mark has the ids of its loans in place of an element.
#[derive(Clone, Copy)]
enum Mark {
    Returned = 128,
    Claimed = 129,
}

#[derive(Clone, Copy)]
struct Head {
    id: u64,
    time: Millis,
    side: u8,
}

impl Head {
    fn of(entry: &[u8]) -> Option<Head> {
        let mut head = entry.get(..HEAD_BYTES)?;
        Some(Head {
            side: head[HEAD_BYTES - 1],
            id: head.get_u64(),
            time: head.get_u64(),
        })
    }

    fn is_loan(self) -> bool {
        self.side < Mark::Returned as u8
    }

    fn due(self) -> Millis {
        self.time
            + match (self.is_loan(), is_of_step(self.id)) {
                (false, _) => MARK_MS,
                (true, true) => STEP_LOAN_MS,
                (true, false) => LOAN_MS,
            }
    }
}

fn entry(words: [u64; 4], side: u8, rest: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(HEAD_BYTES + rest.len());
    for word in words {
        entry.put_u64(word);
    }
    entry.put_u8(side);
    entry.put_slice(rest);
    entry
}

impl Loan {
    /// One entry for each element.
    fn entries(&self, id: u64, now: Millis) -> SmallVec<Vec<u8>, 1> {
        let of = |(element, score): &(Bytes, f64)| {
            let words = [id, now, self.expires.unwrap_or(0), score.to_bits()];
            entry(words, self.side as u8, element)
        };
        self.elements.iter().map(of).collect()
    }

    /// `None` for a mark.
    fn of_entry(entry: &Bytes) -> Option<Loan> {
        let mut head = entry.get(16..HEAD_BYTES)?;
        Some(Loan {
            expires: Some(head.get_u64()).filter(|at| *at > 0),
            elements: vec![(entry.slice(HEAD_BYTES..), head.get_f64())],
            side: *Side::ALL.get(usize::from(head.get_u8()))?,
        })
    }
}

pub(crate) fn ledger_of(key: &Bytes) -> Bytes {
    key_in(LEDGERS | split(key).0, &name_of(key))
}

/// When the leader has to recall loans of this ledger or drop marks, if that is at or before `until`.
pub(crate) fn due(ledger: ValueRef<'_>, until: Millis) -> Option<Millis> {
    let heads = list::iter(ledger, End::Left).filter_map(|entry| Head::of(&entry));
    let old = heads.take_while(|head| head.time + LOAN_MS <= until);
    let at = old.map(Head::due).min()?;
    (at <= until && !mutant::is(Mutant::LoansNeverReclaimed)).then_some(at)
}

/// The loans that [`LoanStep::Recall`] with this time may return.
pub(crate) fn lent_ids(ledger: ValueRef<'_>, at: Millis) -> BTreeSet<u64> {
    let heads = list::iter(ledger, End::Left).filter_map(|entry| Head::of(&entry));
    let old = heads.filter(|head| head.is_loan() && head.time + LOAN_MS <= at + ALONG_MS);
    old.map(|head| head.id).collect()
}

/// Ends the loans of a key that is deleted, even if they have left it empty.
pub(crate) fn cancel(view: View<'_, '_>, key: &Bytes) {
    let ledgers = view.base().database(LEDGERS | split(key).0);
    if ledgers.is_some_and(|ledgers| ledgers.get(split(key).1).is_some()) {
        view.unobserved(|view| view.remove(&ledger_of(key)));
    }
}

/// Removes the entries that are `chosen`, and returns them.
fn take(view: View<'_, '_>, key: &Bytes, chosen: impl Fn(Head) -> bool) -> Result<Vec<Bytes>, Reply> {
    let is_chosen = |entry: &[u8]| Head::of(entry).is_some_and(&chosen);
    let taken = view.unobserved(|view| {
        view.edit(&ledger_of(key), Kind::List, |ledger| {
            let Some(newer) = list::iter(ledger.view(), End::Right).position(|entry| is_chosen(&entry))
            else {
                return (Vec::new(), false);
            };
            let older = list::pop(ledger, End::Left, ledger.len() - newer);
            let (taken, mut kept): (Vec<_>, Vec<_>) = older.into_iter().partition(|entry| is_chosen(entry));
            kept.reverse();
            list::push_all(ledger, End::Left, &kept);
            (taken, true)
        })
    });
    Ok(taken?.unwrap_or_default())
}

fn take_loans(view: View<'_, '_>, key: &Bytes, chosen: impl Fn(u64) -> bool) -> Result<Vec<Bytes>, Reply> {
    take(view, key, |head| head.is_loan() && chosen(head.id))
}

fn append(view: View<'_, '_>, key: &Bytes, entries: &[Vec<u8>]) -> Result<(), Reply> {
    if entries.is_empty() {
        return Ok(());
    }
    view.unobserved(|view| {
        view.edit_or_new(&ledger_of(key), Kind::List, |ledger| {
            list::push_all(ledger, End::Right, entries);
            ((), true)
        })
    })
}

fn mark(view: View<'_, '_>, key: &Bytes, mark: Mark, ids: &BTreeSet<u64>) -> Result<(), Reply> {
    if ids.is_empty() {
        return Ok(());
    }
    let ids: Vec<u8> = ids.iter().flat_map(|id| id.to_be_bytes()).collect();
    let entry = entry([0, view.now(), 0, 0], mark as u8, &ids);
    append(view, key, &[entry])
}

/// The loans that have this mark.
fn marked(view: View<'_, '_>, key: &Bytes, mark: Mark) -> BTreeSet<u64> {
    view.unobserved(|view| {
        let mut ids = BTreeSet::new();
        let Some((ledger, _)) = view.get(&ledger_of(key)) else {
            return ids;
        };
        for entry in list::iter(ledger, End::Left) {
            if Head::of(&entry).is_some_and(|head| head.side == mark as u8) {
                ids.extend(entry[HEAD_BYTES..].chunks_exact(8).map(|mut id| id.get_u64()));
            }
        }
        ids
    })
}

/// Puts the elements of these entries back.
fn restore(view: View<'_, '_>, key: &Bytes, entries: &[Bytes]) -> Done {
    for loan in entries.iter().rev().filter_map(Loan::of_entry) {
        loan.restore(view, key)?;
    }
    Ok(Reply::count(entries.len()))
}

fn recall(view: View<'_, '_>, key: &Bytes, at: Millis) -> Done {
    let entries = take(view, key, |head| head.due() <= at + ALONG_MS)?;
    let heads = entries.iter().filter_map(|entry| Head::of(entry));
    let ids = heads.filter(|head| head.is_loan()).map(|head| head.id);
    mark(view, key, Mark::Returned, &ids.collect())?;
    restore(view, key, &entries)
}

/// A loan that is not in the ledger and has no mark was never recorded, or has ended with its key. Its reply stands.
fn claim(view: View<'_, '_>, key: &Bytes, ids: &BTreeSet<u64>) -> Done {
    let (now, mut ids) = (view.now(), ids - &marked(view, key, Mark::Returned));
    let renew = |entry: &Bytes| [&entry[..8], &now.to_be_bytes(), &entry[16..]].concat();
    let renewed: Vec<_> = take_loans(view, key, |id| ids.contains(&id))?
        .iter()
        .map(renew)
        .collect();
    append(view, key, &renewed)?;
    let count = ids.len();
    ids.retain(|&id| is_of_step(id));
    mark(view, key, Mark::Claimed, &ids)?;
    Ok(Reply::count(count))
}

impl LoanStep {
    pub(crate) fn run(&self, view: View<'_, '_>, key: &Bytes) -> Done {
        let now = view.now();
        match self {
            LoanStep::Record(id, loan) => append(view, key, &loan.entries(*id, now))?,
            LoanStep::Restore(loan) => loan.restore(view, key)?,
            LoanStep::Confirm(ids) => {
                return Ok(Reply::count(take_loans(view, key, |id| ids.contains(&id))?.len()));
            }
            LoanStep::Return(returned) => {
                let entries = take_loans(view, key, |id| id == *returned)?;
                return restore(view, key, &entries);
            }
            LoanStep::Reclaim => {
                let entries = take(view, key, |head| {
                    head.is_loan() && head.time + LOAN_MS <= now + ALONG_MS
                })?;
                return restore(view, key, &entries);
            }
            LoanStep::Recall(at) => return recall(view, key, *at),
            LoanStep::Claim(ids) => return claim(view, key, ids),
            LoanStep::Undo {
                id,
                loans,
                is_abandoned,
            } => {
                if marked(view, key, Mark::Returned).contains(id)
                    || !is_abandoned && marked(view, key, Mark::Claimed).contains(id)
                {
                    return Ok(Reply::Int(0));
                }
                take_loans(view, key, |lent| lent == *id)?;
                mark(view, key, Mark::Returned, &[*id].into())?;
                for loan in loans.iter().rev() {
                    loan.restore(view, key)?;
                }
            }
        }
        Ok(Reply::count(self.items()))
    }
}

/// What a key would hold, and when it would expire, if the loans in its ledger returned that were made up to the time `until`. `None` if none
/// would. This changes no state, so it is for copies.
pub(crate) fn with_returned(
    held: Option<(ValueRef<'_>, Option<Millis>)>,
    ledger: ValueRef<'_>,
    until: Millis,
) -> Option<(Value, Option<Millis>)> {
    let is_old = |entry: &[u8]| Head::of(entry).is_some_and(|head| head.time <= until);
    let entries = list::iter(ledger, End::Right).filter(|entry| is_old(entry));
    let mut returned = None;
    for loan in entries.filter_map(|entry| Loan::of_entry(&Bytes::copy_from_slice(&entry))) {
        let kind = match loan.side {
            Side::Left | Side::Right => Kind::List,
            Side::Lowest | Side::Highest => Kind::Zset,
        };
        let (value, _) = returned.get_or_insert_with(|| match held {
            Some((value, expires)) => (value.to_value(), expires),
            None => (Value::empty(kind), loan.expires),
        });
        for (element, score) in &loan.elements {
            match (loan.side, zset::Score::new(*score)) {
                _ if value.kind() != Some(kind) => {}
                (Side::Left, _) => list::push(value, End::Left, element),
                (Side::Right, _) => list::push(value, End::Right, element),
                (_, Ok(score)) if zset::score(value.view(), element).is_none() => {
                    zset::insert(value, element, score);
                }
                _ => {}
            }
        }
    }
    returned
}
