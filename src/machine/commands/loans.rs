//! Puts back the elements of pops whose replies haven't reached their clients.
//!
//! ```text
//!  Lend: pop ─┬─ recorded ─▶ ledger ─┬─ the client has the reply ─▶ Confirm
//!             │                      ├─ the reply is late ────────▶ Claim, before it is sent
//!             │                      ├─ the client is gone ───────▶ Return, or Undo for a step
//!             │                      └─ nobody confirms ──────────▶ Recall, by the leader
//!             └─ only the gateway knows the loan ── the client is gone ─▶ Undo, or Restore
//! ```
//!
//! `gateway/session/loans.rs` says which loans are recorded. Ledgers (`loans/ledger.rs`) are replicated because a loan must outlive its
//! gateway.

mod ledger;

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::ledger::{LOAN_MS, STEP_LOAN_MS, plain_loan_id, step_loan_id};
pub(crate) use self::ledger::{cancel, due, ledger_of, lent_ids, with_returned};
use super::transfer::{Side, Transfer};
use super::{Command, View, find, parse_plain};
use crate::Rules;
use quorate_base::{Millis, Reply};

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

/// See the module. Each step but `Claim` replies with a number of elements. The integers are ids of loans.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum LoanStep {
    Record(u64, Loan),
    Confirm(BTreeSet<u64>),
    Return(u64),
    /// What [`LoanStep::Recall`] was before [`Rules::CLAIMED_LOANS`].
    Reclaim,
    Restore(Loan),
    /// Returns the loans that were overdue at this time. The leader has chosen it before it asked which ones were delivered.
    Recall(Millis),
    /// Lets the time of these loans begin again. Replies how many of them have not returned.
    Claim(BTreeSet<u64>),
    /// Puts back what a step of a resumable connection has popped, whether that was recorded or not, unless it has returned already.
    Undo {
        id: u64,
        /// In the order of the pops.
        loans: Vec<Loan>,
        /// False if the client may still want the reply, from another node.
        is_abandoned: bool,
    },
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
    fn push(&self, key: &Bytes) -> Result<Command, Reply> {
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

    pub(crate) fn since(&self) -> Rules {
        match self {
            LoanStep::Recall(_) | LoanStep::Claim(_) | LoanStep::Undo { .. } => Rules::CLAIMED_LOANS,
            _ => Rules::LOANS,
        }
    }

    fn elements(&self) -> impl Iterator<Item = &Bytes> {
        let loans = match self {
            LoanStep::Record(_, loan) | LoanStep::Restore(loan) => std::slice::from_ref(loan),
            LoanStep::Undo { loans, .. } => loans,
            _ => &[],
        };
        loans
            .iter()
            .flat_map(|loan| &loan.elements)
            .map(|(element, _)| element)
    }

    pub(super) fn weight(&self) -> usize {
        match self.elements().map(|element| element.len() + 16).sum() {
            0 => 9 * self.items(),
            bytes => bytes,
        }
    }

    pub(super) fn items(&self) -> usize {
        match self {
            LoanStep::Record(..) | LoanStep::Restore(_) | LoanStep::Undo { .. } => self.elements().count(),
            LoanStep::Confirm(ids) | LoanStep::Claim(ids) => ids.len(),
            LoanStep::Return(_) | LoanStep::Reclaim | LoanStep::Recall(_) => 1,
        }
    }

    pub(super) fn reads_ledger(&self) -> bool {
        !matches!(self, LoanStep::Record(..) | LoanStep::Restore(_))
    }
}
