//! Puts back the elements of pops whose replies haven't reached their clients.
//!
//! ```text
//!  Lend: pop ─┬─ key in `redeliver-pops`: Record ─▶ ledger ─┬─ the reply was sent ───▶ Confirm
//!             │                                             ├─ the client is gone ───▶ Return
//!             │                                             └─ the gateway is silent ▶ Reclaim, by the leader
//!             └─ other key: only the gateway knows the loan ── the client is gone ───▶ Restore
//! ```
//!
//! A key's *ledger* is a list of its lent elements, in the order of their pops. It has the key's name in a hidden database
//! ([`LEDGERS`]), so snapshots, digests and moves of slots treat it like a key. Commands name only the key, whose lock covers the ledger.
//! Gateways never read a ledger, so a confirmation fails no condition.
//!
//! Ledgers are replicated because a loan must outlive its gateway.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::transfer::{Side, Transfer};
use super::{Command, Done, View, find, parse_plain};
use crate::values::list::{self, End};
use crate::values::{Kind, Value, ValueRef, zset};
use quorate_base::database::{LEDGERS, key_in, name_of, split};
use quorate_base::{Millis, Mutant, Reply, mutant};

/// The leader reclaims a key's loans when the oldest has this age.
pub const LOAN_MS: Millis = 4000;
/// It then takes all of this age, so that those of a dead gateway return together, which keeps their order. Logged commands depend on it.
const RECLAIMED_MS: Millis = 3000;

/// A pop whose elements can be put back. If the key has an expiry, the reply has that too: see [`Lend::open`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Lend {
    pub pop: Command,
    pub id: u64,
    /// Those keys of the pop whose ledgers record the loan.
    pub recorded: Vec<Bytes>,
}

/// What a pop has taken from a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Loan {
    side: Side,
    expires: Option<Millis>,
    /// In the order of the reply, with their scores. Those of a list have 0.
    elements: Vec<(Bytes, f64)>,
}

/// See the module. Each step replies with a number of elements. The integers are ids of loans.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LoanStep {
    Record(u64, Loan),
    Confirm(BTreeSet<u64>),
    Return(u64),
    Reclaim,
    Restore(Loan),
}

impl Command {
    /// The keys and the side, if this pops from a list or a sorted set.
    fn pops(&self) -> Option<(&[Bytes], Side)> {
        let Command::Call(call) = self else { return None };
        if let Some(Transfer::Pop { keys, side, .. }) = call.transfer() {
            return Some((keys, side));
        }
        let (name, args) = call.parts();
        let side = Side::ALL.into_iter().find(|side| side.pop() == name)?;
        Some((args.get(..1)?, side))
    }

    /// The keys from which it pops. Empty unless it is a pop of lists or sorted sets.
    #[must_use]
    pub fn popped_keys(&self) -> &[Bytes] {
        self.pops().map_or(&[], |(keys, _)| keys)
    }

    /// The key from which a pop with this reply has taken something, and the parts of the reply that have the elements.
    #[must_use]
    pub fn popped<'a>(&self, reply: &'a Reply) -> Option<(&Bytes, &'a [Reply])> {
        let Command::Call(call) = self else { return None };
        match (call.transfer(), reply) {
            (Some(Transfer::Pop { .. }), Reply::Array(parts)) => match &parts[..] {
                [Reply::Bulk(name), rest @ ..] => Some((call.key_named(name)?, rest)),
                _ => None,
            },
            (_, Reply::Array(parts)) if parts.is_empty() => None,
            (_, Reply::Pairs(pairs)) if pairs.is_empty() => None,
            (None, Reply::Bulk(_) | Reply::Array(_) | Reply::Pairs(_)) => {
                Some((self.popped_keys().first()?, std::slice::from_ref(reply)))
            }
            _ => None,
        }
    }
}

impl Lend {
    /// Adds the key's expiry to the pop's reply. No pop replies with a map.
    pub(super) fn wrap(reply: Reply, expires: Option<Millis>) -> Reply {
        match expires {
            Some(at) => Reply::Map(vec![(Reply::Int(at.cast_signed()), reply)]),
            None => reply,
        }
    }

    /// The pop's own reply, and the expiry that its key had.
    #[must_use]
    pub fn open(reply: &Reply) -> (&Reply, Option<Millis>) {
        if let Reply::Map(pairs) = reply
            && let [(Reply::Int(at), own)] = &pairs[..]
        {
            return (own, Some(at.cast_unsigned()));
        }
        (reply, None)
    }

    /// The key whose ledger gets a loan, by the pop's own reply.
    #[must_use]
    pub fn recorded_at(&self, reply: &Reply) -> Option<&Bytes> {
        self.recorded.first()?;
        let (key, _) = self.pop.popped(reply)?;
        self.recorded.contains(key).then_some(key)
    }

    /// The command that records the loan, if it has to be.
    pub(crate) fn record(&self, reply: &Reply) -> Option<Command> {
        let (reply, expires) = Lend::open(reply);
        self.recorded_at(reply)?;
        let (key, loan) = Loan::of(&self.pop, reply, expires)?;
        Some(LoanStep::Record(self.id, loan).at(key))
    }

    pub(super) fn run(&self, view: View<'_, '_>) -> Reply {
        // A pop takes from the first key that exists, or fails.
        let keys = self.pop.popped_keys();
        let expires = view.unobserved(|view| keys.iter().find_map(|key| view.get(key))?.1);
        let reply = self.pop.run(view);
        let expires = expires.filter(|_| !reply.is_error());
        let reply = Lend::wrap(reply, expires);
        // At a gateway, `Effects` adds the record to the commit.
        if !view.is_scratch()
            && let Some(record) = self.record(&reply)
            && let error @ Reply::Error(_) = record.perform(view)
        {
            return error;
        }
        reply
    }
}

fn command(name: &str, args: &[Bytes]) -> Result<Command, Reply> {
    parse_plain(find(name.as_bytes()).ok_or_else(Reply::syntax)?, args)
}

impl Loan {
    /// What a pop with this reply has taken, and from which key. `None` if nothing, or if the command is no pop.
    #[must_use]
    pub fn of<'a>(pop: &'a Command, reply: &Reply, expires: Option<Millis>) -> Option<(&'a Bytes, Loan)> {
        let ((_, side), (key, parts)) = (pop.pops()?, pop.popped(reply)?);
        let mut loan = Loan {
            side,
            expires,
            elements: Vec::new(),
        };
        for part in parts {
            loan.add(part);
        }
        Some((key, loan))
    }

    fn add(&mut self, part: &Reply) {
        match (part, self.elements.last_mut()) {
            (Reply::Bulk(element), _) => self.elements.push((element.clone(), 0.0)),
            (Reply::Double(score), Some(last)) => last.1 = *score,
            (Reply::Array(parts), _) => parts.iter().for_each(|part| self.add(part)),
            (Reply::Pairs(pairs), _) => pairs
                .iter()
                .flat_map(|(a, b)| [a, b])
                .for_each(|part| self.add(part)),
            _ => {}
        }
    }

    /// The ordinary command that adds the elements where they were.
    ///
    /// # Errors
    /// The key is too long.
    pub fn push(&self, key: &Bytes) -> Result<Command, Reply> {
        let has_scores = matches!(self.side, Side::Lowest | Side::Highest);
        let mut args = vec![key.clone()];
        // A member that was added again meanwhile keeps its newer score.
        args.extend(has_scores.then(|| Bytes::from_static(b"NX")));
        for (element, score) in self.elements.iter().rev() {
            args.extend(has_scores.then(|| Bytes::from(quorate_base::float::general(*score))));
            args.push(element.clone());
        }
        command(self.side.push(), &args)
    }

    /// Puts the elements back, unless the key would have expired with them, or was replaced by one of another type.
    fn restore(&self, view: View<'_, '_>, key: &Bytes) -> Result<(), Reply> {
        let expires = self.expires.filter(|_| !view.contains(key));
        if expires.is_some_and(|at| at <= view.now()) {
            return Ok(());
        }
        self.push(key)?.run(view);
        if let Some(at) = expires {
            command("pexpireat", &[key.clone(), at.to_string().into()])?.run(view);
        }
        Ok(())
    }

    /// One entry of a ledger for each element.
    fn entries(&self, id: u64, now: Millis) -> SmallVec<[Vec<u8>; 1]> {
        let entry = |(element, score): &(Bytes, f64)| {
            let mut entry = Vec::with_capacity(HEAD_BYTES + element.len());
            for word in [id, now, self.expires.unwrap_or(0), score.to_bits()] {
                entry.put_u64(word);
            }
            entry.put_u8(self.side as u8);
            entry.put_slice(element);
            entry
        };
        self.elements.iter().map(entry).collect()
    }

    fn of_entry(entry: &Bytes) -> Option<Loan> {
        let mut head = entry.get(16..HEAD_BYTES)?;
        Some(Loan {
            expires: Some(head.get_u64()).filter(|at| *at > 0),
            elements: vec![(entry.slice(HEAD_BYTES..), head.get_f64())],
            side: *Side::ALL.get(usize::from(head.get_u8()))?,
        })
    }
}

/// What precedes the element in an entry: the id, the time of the pop, the expiry or 0, the score, and one byte for the side.
const HEAD_BYTES: usize = 33;

fn id_and_time(entry: &[u8]) -> Option<(u64, Millis)> {
    let mut head = entry.get(..HEAD_BYTES)?;
    Some((head.get_u64(), head.get_u64()))
}

pub(super) fn ledger_of(key: &Bytes) -> Bytes {
    key_in(LEDGERS | split(key).0, &name_of(key))
}

/// When the leader has to reclaim loans of this ledger.
pub(crate) fn due(ledger: ValueRef<'_>) -> Option<Millis> {
    let (_, time) = id_and_time(&list::get(ledger, 0)?)?;
    (!mutant::is(Mutant::LoansNeverReclaimed)).then_some(time + LOAN_MS)
}

/// What a key would hold, and when it would expire, if the loans in its ledger returned that were made up to the time `until`. `None` if none
/// would. This changes no state, so it is for copies.
pub(crate) fn with_returned(
    held: Option<(ValueRef<'_>, Option<Millis>)>,
    ledger: ValueRef<'_>,
    until: Millis,
) -> Option<(Value, Option<Millis>)> {
    let is_old = |entry: &[u8]| id_and_time(entry).is_some_and(|(_, time)| time <= until);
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

/// Ends the loans of a key that is deleted, even if they have left it empty.
pub(super) fn cancel(view: View<'_, '_>, key: &Bytes) {
    let ledgers = view.base().database(LEDGERS | split(key).0);
    if ledgers.is_some_and(|ledgers| ledgers.get(split(key).1).is_some()) {
        view.unobserved(|view| view.remove(&ledger_of(key)));
    }
}

/// Removes the entries that are `chosen` by their id and time, and returns them.
fn take(view: View<'_, '_>, key: &Bytes, chosen: impl Fn(u64, Millis) -> bool) -> Result<Vec<Bytes>, Reply> {
    let is_chosen = |entry: &[u8]| id_and_time(entry).is_some_and(|(id, time)| chosen(id, time));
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

impl LoanStep {
    /// The command that takes this step for a key.
    #[must_use]
    pub fn at(self, key: &Bytes) -> Command {
        Command::Loan {
            key: key.clone(),
            step: Box::new(self),
        }
    }

    pub(super) fn weight(&self) -> usize {
        match self {
            LoanStep::Record(_, loan) | LoanStep::Restore(loan) => {
                loan.elements.iter().map(|(element, _)| element.len() + 16).sum()
            }
            _ => 9 * self.items(),
        }
    }

    pub(super) fn items(&self) -> usize {
        match self {
            LoanStep::Record(_, loan) | LoanStep::Restore(loan) => loan.elements.len(),
            LoanStep::Confirm(ids) => ids.len(),
            LoanStep::Return(_) | LoanStep::Reclaim => 1,
        }
    }

    pub(super) fn reads_ledger(&self) -> bool {
        !matches!(self, LoanStep::Record(..) | LoanStep::Restore(_))
    }

    pub(super) fn run(&self, view: View<'_, '_>, key: &Bytes) -> Done {
        let now = view.now();
        let entries = match self {
            LoanStep::Record(id, loan) => {
                return view.unobserved(|view| {
                    view.edit_or_new(&ledger_of(key), Kind::List, |ledger| {
                        list::push_all(ledger, End::Right, &loan.entries(*id, now));
                        (Reply::count(loan.elements.len()), true)
                    })
                });
            }
            LoanStep::Restore(loan) => {
                return loan
                    .restore(view, key)
                    .map(|()| Reply::count(loan.elements.len()));
            }
            LoanStep::Confirm(ids) => {
                return Ok(Reply::count(take(view, key, |id, _| ids.contains(&id))?.len()));
            }
            LoanStep::Return(returned) => take(view, key, |id, _| id == *returned)?,
            LoanStep::Reclaim => take(view, key, |_, time| time + RECLAIMED_MS <= now)?,
        };
        for loan in entries.iter().rev().filter_map(Loan::of_entry) {
            loan.restore(view, key)?;
        }
        Ok(Reply::count(entries.len()))
    }
}
