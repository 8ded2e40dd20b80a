//! Runs pops as loans (`machine/commands/loans.rs`): those of the keys in `redeliver-pops`, and all blocking ones, whose clients may
//! disconnect meanwhile. So are all pops of resumable connections, whose clients may abandon them (`steps/abandon.rs`).

use std::sync::Arc;

use bytes::Bytes;

use super::requests::Session;
use crate::burst::{self, Item};
use crate::connections::loans::Lent;
use quorate_base::Reply;
use quorate_base::database::{shown, split};
use quorate_cluster::Setting;
use quorate_machine::commands::{Lend, Loan, LoanStep};
use quorate_machine::{Command, glob};

/// Lent pops, with their places in a burst.
type Lends = Vec<(usize, Arc<Lend>)>;

fn may_wait(item: &Item) -> bool {
    matches!(item, Item::Run(Command::Call(call)) if call.may_wait())
}

impl Session {
    /// Replaces pops by loans. Those with a client's number get no record in a ledger, since their retry gets the recorded reply.
    pub(super) fn lend(&self, items: &mut [Item]) -> Lends {
        let (settings, mut lends) = (self.node.settings(), Lends::new());
        let has_patterns = !self.is_framed && settings.get(Setting::RedeliverPops) > 0;
        // A blocking command runs alone.
        let may_return = self.is_framed || matches!(&*items, [item] if may_wait(item));
        if !(has_patterns || may_return) || !self.node.knows_loans() {
            return lends;
        }
        // A node of 0.3.0 would give the recorded reply of a loan to its client as it is. Nodes hear at different times that there are
        // none any more, so each of them opens the reply, even if it wouldn't have lent the pop.
        let may_lend = !self.is_framed || self.node.sessions().can_end();
        let mut patterns = None;
        let mut is_recorded = |key: &&Bytes| {
            let patterns = patterns.get_or_insert_with(|| settings.value(Setting::RedeliverPops));
            let mut patterns = patterns
                .text
                .as_deref()
                .unwrap_or_default()
                .split_ascii_whitespace();
            patterns.any(|pattern| glob::matches(pattern.as_bytes(), split(key).1))
        };
        for (at, item) in items.iter_mut().enumerate() {
            let Item::Run(command) = item else { continue };
            let keys = command.popped_keys();
            let recorded: Vec<Bytes> = keys
                .iter()
                .filter(|key| has_patterns && is_recorded(key))
                .cloned()
                .collect();
            if keys.is_empty() || recorded.is_empty() && !may_return {
                continue;
            }
            let id = if recorded.is_empty() {
                0
            } else {
                self.shared.loans.next_id()
            };
            let lend = Arc::new(Lend {
                pop: command.clone(),
                id,
                recorded,
            });
            if may_lend {
                *command = Command::Lend(Arc::clone(&lend));
            }
            lends.push((at, lend));
        }
        lends
    }

    /// Gives lent pops their own replies, and leaves their loans to the output. Those among the items that are `left` become pops again.
    pub(super) fn note_loans(&mut self, lends: Lends, replies: &mut [Reply], left: &mut [Item]) {
        for (at, lend) in lends {
            let reply = match at.checked_sub(replies.len()).map(|at| &mut left[at]) {
                None => &mut replies[at],
                Some(Item::Ready(reply)) => {
                    let (own, _) = Lend::open(reply);
                    self.replies.later_loans.extend(self.lent(&lend, own));
                    *reply = own.clone();
                    continue;
                }
                Some(item) => {
                    *item = Item::Run(lend.pop.clone());
                    continue;
                }
            };
            let (own, expires) = Lend::open(reply);
            self.replies.out.loans.extend(self.lent(&lend, own));
            self.replies.popped_expiry = expires;
            if let Some(unwanted) = &mut self.replies.unwanted {
                let loan = Loan::of(&lend.pop, own, expires);
                unwanted.extend(loan.map(|(key, loan)| LoanStep::Restore(loan).at(key)));
            }
            if expires.is_some() {
                *reply = own.clone();
            }
        }
        if left.is_empty() && !self.replies.later_loans.is_empty() {
            self.replies.out.loans.append(&mut self.replies.later_loans);
        }
    }

    fn lent(&self, lend: &Lend, reply: &Reply) -> Option<Lent> {
        Some(Lent {
            key: lend.recorded_at(reply)?.clone(),
            id: lend.id,
            loans: Arc::clone(&self.shared.loans),
            node: self.node.clone(),
        })
    }

    /// Ends the loan of the blocking command that has just run, and whose client is gone. Returns false if it has popped nothing.
    pub(super) async fn return_loan(&mut self, command: &Command, reply: &Reply) -> bool {
        let Some((key, loan)) = Loan::of(command, reply, self.replies.popped_expiry) else {
            return false;
        };
        // Earlier replies were written before the wait, so no other loan is here.
        let item = match self.replies.out.loans.pop() {
            Some(lent) => Item::Run(LoanStep::Return(lent.id).at(key)),
            None if self.node.knows_loans() => Item::Run(LoanStep::Restore(loan).at(key)),
            None => loan.push(key).map_or_else(Item::Ready, Item::Run),
        };
        if let [Reply::Error(why)] = &burst::run_all(&self.node, vec![item]).await[..] {
            tracing::warn!(
                key = %shown(key),
                "a client disconnected before it got the elements that it had popped, and they cannot be put back: {why}"
            );
        }
        true
    }
}
