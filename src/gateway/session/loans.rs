//! Runs pops as loans (`machine/commands/loans.rs`).
//!
//! | connection | recorded in a ledger | confirmed | also lent, so that it can be undone |
//! |---|---|---|---|
//! | plain | blocking pops, and keys in `redeliver-pops` | when the socket has taken the reply | |
//! | of a proxy | the same | by its next step (`steps/receipts.rs`) | all pops (`steps/abandon.rs`) |
//! | of a package | none | | all pops |
//!
//! A package lives and dies with its application, and gets the recorded reply at the next node. It may then be silent for as long as a job
//! takes, so a loan that waited for its word could only bring the job twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::replies::StepLoans;
use super::requests::Session;
use crate::burst::{self, Item};
use crate::connections::loans::Lent;
use quorate_base::database::{shown, split};
use quorate_base::{Error, Mutant, Reply, mutant};
use quorate_cluster::{OpenLoan, Setting};
use quorate_machine::commands::{LOAN_MS, Lend, Loan, LoanStep};
use quorate_machine::{Command, Rules, glob};

/// The loan of a pop that has taken this long may be recalled before its reply is sent.
const LATE: Duration = Duration::from_millis(LOAN_MS / 2);

/// A lent pop of a burst.
pub(super) struct LentPop {
    at: usize,
    lend: Arc<Lend>,
    /// Of a plain connection.
    open: Option<OpenLoan>,
}

fn may_wait(item: &Item) -> bool {
    matches!(item, Item::Run(Command::Call(call)) if call.may_wait())
}

/// Whether a pop looks like Celery's, which names each queue once more for each priority, with its number at the end. Celery stores a job
/// in a hash when it has got it, and drops the job if that write fails. A wrong guess only makes a second delivery a little more likely.
fn stores_jobs(keys: &[Bytes]) -> bool {
    let [others @ .., last] = keys else { return false };
    last.last().is_some_and(u8::is_ascii_digit) && others.iter().any(|queue| last.starts_with(queue))
}

impl Session {
    /// Replaces pops by loans. Numbered commands stay as they are, since their retry gets the recorded reply.
    pub(super) fn lend(&self, items: &mut [Item]) -> Vec<LentPop> {
        let (settings, mut lends) = (self.node.settings(), Vec::new());
        let has_patterns = settings.get(Setting::RedeliverPops) > 0;
        // A blocking command runs alone.
        let blocks = matches!(&*items, [item] if may_wait(item));
        let may_return = self.is_framed || blocks;
        if !(has_patterns || may_return) {
            return lends;
        }
        let mut patterns = None;
        let mut is_listed = |key: &Bytes| {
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
            if keys.is_empty() {
                continue;
            }
            // A node of 0.4.0 would confirm no step, and would recall a loan without asking whether it was delivered.
            let knows_claims = self.node.follows(Rules::CLAIMED_LOANS);
            let may_record = !self.is_framed || knows_claims && self.client.proxy().is_some();
            let recorded: Vec<Bytes> = keys
                .iter()
                .filter(|key| may_record && (blocks && knows_claims || has_patterns && is_listed(key)))
                .cloned()
                .collect();
            if recorded.is_empty() && !may_return {
                continue;
            }
            let (id, open) = match &self.replies.step {
                _ if recorded.is_empty() => (0, None),
                Some(step) => (step.id, None),
                None => {
                    let id = self.shared.loans.next_id();
                    (id, Some(self.node.deliveries().open(id)))
                }
            };
            let lend = Arc::new(Lend {
                pop: command.clone(),
                id,
                recorded,
            });
            *command = Command::Lend(Arc::clone(&lend));
            lends.push(LentPop { at, lend, open });
        }
        lends
    }

    /// Gives lent pops their own replies, and leaves their loans to the output. Those among the items that are `left` become pops again.
    pub(super) fn note_loans(&mut self, lends: Vec<LentPop>, replies: &mut [Reply], left: &mut [Item]) {
        for LentPop { at, lend, open } in lends {
            let reply = match at.checked_sub(replies.len()).map(|at| &mut left[at]) {
                None => &mut replies[at],
                Some(Item::Ready(reply)) => {
                    let (own, _) = Lend::open(reply);
                    let lent = self.note_loan(&lend, open, own);
                    self.replies.later_loans.extend(lent);
                    *reply = own.clone();
                    continue;
                }
                Some(item) => {
                    *item = Item::Run(lend.pop.clone());
                    continue;
                }
            };
            let (own, expires) = Lend::open(reply);
            let lent = self.note_loan(&lend, open, own);
            self.replies.out.loans.extend(lent);
            self.replies.popped_expiry = expires;
            if let Some(unwanted) = &mut self.replies.unwanted
                && let Some((key, loan)) = Loan::of(&lend.pop, own, expires)
            {
                unwanted.entry(key.clone()).or_default().push(loan);
            }
            if expires.is_some() {
                *reply = own.clone();
            }
        }
        if left.is_empty() && !self.replies.later_loans.is_empty() {
            self.replies.out.loans.append(&mut self.replies.later_loans);
        }
    }

    /// Returns the loan if the socket is to confirm it.
    fn note_loan(&mut self, lend: &Lend, open: Option<OpenLoan>, reply: &Reply) -> Option<Lent> {
        let Some(step) = &mut self.replies.step else {
            let lent = self.lent(lend.recorded_at(reply)?, open?);
            let has_grace = stores_jobs(lend.pop.popped_keys());
            return Some(Lent { has_grace, ..lent });
        };
        // The node of an earlier copy may have had other settings or rules. It does no harm to confirm what wasn't recorded.
        let key = if step.is_copy && self.client.proxy().is_some() {
            lend.pop.popped(reply)?.0
        } else {
            lend.recorded_at(reply)?
        };
        step.keys.insert(key.clone());
        None
    }

    pub(super) fn lent(&self, key: &Bytes, loan: OpenLoan) -> Lent {
        Lent {
            // A slice would keep the request's whole buffer in memory.
            key: Bytes::copy_from_slice(key),
            loan,
            has_grace: false,
            loans: Arc::clone(&self.shared.loans),
            node: self.node.clone(),
        }
    }

    /// Checks the reply of a blocking command that has run since `began`. If its elements have returned meanwhile, it has found nothing.
    pub(super) async fn claim_if_late(&mut self, command: &Command, reply: Reply, began: Instant) -> Reply {
        let is_late = began.elapsed() >= LATE;
        let id = match &self.replies.step {
            Some(step) => (step.is_copy || is_late && !step.keys.is_empty()).then_some(step.id),
            // Earlier replies were written before the wait, so no other loan is here.
            None => self
                .replies
                .out
                .loans
                .last()
                .filter(|_| is_late)
                .map(|lent| lent.loan.id()),
        };
        let Some((id, (key, _))) = id.and_then(|id| Some((id, command.popped(&reply)?))) else {
            return reply;
        };
        if !self.node.follows(Rules::CLAIMED_LOANS)
            || self.replies.unwanted.is_some()
            || mutant::is(Mutant::LateRepliesUnclaimed)
        {
            return reply;
        }
        let instead = match self.run_loan_step(LoanStep::Claim([id].into()).at(key)).await {
            Reply::Int(0) => Reply::NilArray,
            // A plain connection's loan is recalled, and a step goes on at another node.
            Reply::Error(why) => self.order.reply_to(
                &Error::Unavailable(format!("the pop cannot be completed: {why}")),
                None,
            ),
            _ => return reply,
        };
        self.replies.out.loans.pop();
        self.replies.step.iter_mut().for_each(|step| step.keys.clear());
        instead
    }

    /// Ends the loan of the blocking command that has just run, and whose client is gone. Returns false if it has popped nothing.
    pub(super) async fn return_loan(&mut self, command: &Command, reply: &Reply) -> bool {
        let Some((key, loan)) = Loan::of(command, reply, self.replies.popped_expiry) else {
            return false;
        };
        // Earlier replies were written before the wait, so no other loan is here.
        let step = match (self.replies.out.loans.pop(), &self.replies.step) {
            (Some(lent), _) => LoanStep::Return(lent.loan.id()),
            (None, Some(StepLoans { id, .. })) => LoanStep::Undo {
                id: *id,
                loans: vec![loan],
                is_abandoned: false,
            },
            (None, None) => LoanStep::Restore(loan),
        };
        if let Reply::Error(why) = self.run_loan_step(step.at(key)).await {
            tracing::warn!(
                key = %shown(key),
                "a client disconnected before it got the elements that it had popped, and they cannot be put back: {why}"
            );
        }
        true
    }

    /// Boxed, since it is rare, and would make the future of each blocked client larger.
    fn run_loan_step(&self, step: Command) -> BoxFuture<'static, Reply> {
        let node = self.node.clone();
        Box::pin(async move {
            let mut replies = burst::run_all(&node, vec![Item::Run(step)]).await;
            replies.pop().unwrap_or(Reply::Nil)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn celery_is_known_by_its_priorities() {
        for (keys, expected) in [
            ("celery celery\x06\x163 celery\x06\x166 celery\x06\x169", true),
            ("mail sms mail:9 sms:9", true),
            ("queue:critical queue:default", false),
            ("queue:1 queue:2", false),
            ("queue:1", false),
        ] {
            let keys: Vec<Bytes> = keys.split(' ').map(Bytes::from).collect();
            assert_eq!(stores_jobs(&keys), expected, "{keys:?}");
        }
    }
}
