//! Confirms the loans of a proxy's steps, and undoes the blocking pop of a client that has left.
//!
//! ```text
//!  pop ─▶ LENT, DONE ─▶ the proxy gives the reply to its application ─▶ its next step, at any node ─▶ confirm
//! ```
//!
//! A client opens a step only when it has the replies to all earlier ones, so that is its receipt. The node that gets it may die before
//! anyone else knows. So the state names the keys of recent loans until their confirmations are logged, and the next node confirms them
//! again. The ids follow from the session and the numbers of its steps, so a state can end no other client's loan.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::FutureExt;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep};

use super::{StepOutcome, Steps, header};
use crate::session::replies::StepLoans;
use crate::session::requests::Session;
use crate::session::waiting::Waited;
use quorate_base::database::{LEDGERS, key_in, split};
use quorate_base::{Mutant, Reply, RequestId, mutant};
use quorate_machine::commands::step_loan_id;
use quorate_machine::{Command, Rules};

/// An entry of the state covers so many steps, so the state of a busy worker seldom changes.
const SPAN: u64 = 32;
/// The state has at most so many entries, and so many bytes of keys. Of other loans, only the replicas know.
const ENTRIES_MAX: usize = 64;
const BYTES_MAX: usize = 64 << 10;
/// A step that has taken longer undoes nothing, since the mark of another copy's claim may be gone.
const UNDONE_WITHIN: Duration = Duration::from_secs(60);
/// How long the end of a connection waits until its confirmations are logged, and how often it looks.
const LOGGED_WITHIN: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(5);

/// A key, and the first of [`SPAN`] steps that may have loans in its ledger.
type Entry = (Bytes, u64);

fn encode(entries: &[Entry]) -> Bytes {
    let mut out = Vec::new();
    for (key, first) in entries {
        let (database, name) = split(key);
        out.put_u64(*first);
        out.put_u16(database);
        out.put_u64(name.len() as u64);
        out.put_slice(name);
    }
    out.into()
}

/// It ends at the first entry that is malformed.
fn decode(state: &Bytes) -> Vec<Entry> {
    let mut rest = state.clone();
    let next = || {
        let (first, database) = (rest.try_get_u64().ok()?, rest.try_get_u16().ok()?);
        let length = usize::try_from(rest.try_get_u64().ok()?).ok()?;
        let fits = length <= rest.len().min(BYTES_MAX) && database < LEDGERS;
        fits.then(|| (key_in(database, &rest.split_to(length)), first))
    };
    std::iter::from_fn(next).take(ENTRIES_MAX).collect()
}

impl Steps {
    fn loan_id(&self, seq: u64) -> u64 {
        step_loan_id(RequestId { seq, ..self.id })
    }
}

impl Session {
    /// To be called for each message that belongs to a step, before that runs.
    pub(super) fn take_receipt(&mut self, steps: &Steps) {
        let next = StepLoans {
            id: steps.loan_id(steps.id.seq),
            began: Instant::now(),
            is_copy: steps.may_be_copy,
            keys: BTreeSet::new(),
        };
        let last = self.replies.step.replace(next);
        let confirm = |key: &Bytes, id: u64| self.lent(key, self.node.deliveries().open(id)).confirm();
        if let Some(last) = last {
            last.keys.iter().for_each(|key| confirm(key, last.id));
        } else if !self.state.login.is_stranger && !mutant::is(Mutant::ResumedLoansUnconfirmed) {
            for (key, first) in decode(&steps.state.loans) {
                let end = first.saturating_add(SPAN).min(steps.id.seq);
                (first..end).for_each(|seq| confirm(&key, steps.loan_id(seq)));
            }
        }
    }

    /// Adds the loans of a step that ends with `DONE` to the state. Returns the frame that asks for a receipt, if it has any.
    pub(super) fn ask_for_receipt(&mut self, steps: &mut Steps) -> String {
        if mutant::is(Mutant::ProxyLoansConfirmedUnseen) {
            self.confirm_when_sent();
        }
        let lent = self.replies.step.as_ref().filter(|step| !step.keys.is_empty());
        if lent.is_none() && steps.state.loans.is_empty() {
            return String::new();
        }
        let (seq, mut entries) = (steps.id.seq, decode(&steps.state.loans));
        entries.retain(|&(_, first)| self.has_unlogged(steps, first));
        for key in lent.iter().flat_map(|step| &step.keys) {
            let covers = |(known, first): &Entry| known == key && seq.wrapping_sub(*first) < SPAN;
            if !entries.iter().any(covers) {
                entries.push((key.clone(), seq));
            }
        }
        let mut bytes = 0;
        let fits = |(key, _): &&Entry| {
            bytes += key.len();
            bytes <= BYTES_MAX
        };
        let kept = entries.iter().rev().take(ENTRIES_MAX).take_while(fits).count();
        steps.state.loans = encode(&entries[entries.len() - kept..]);
        lent.map_or_else(String::new, |_| header("LENT", 0))
    }

    fn has_unlogged(&self, steps: &Steps, first: u64) -> bool {
        let first = steps.loan_id(first);
        self.node.deliveries().has_open(first..first + SPAN)
    }

    /// For the replies of an `END`, which no step follows.
    pub(super) fn confirm_when_sent(&mut self) {
        let Some(step) = &mut self.replies.step else {
            return;
        };
        let (id, keys) = (step.id, std::mem::take(&mut step.keys));
        for key in keys {
            let lent = self.lent(&key, self.node.deliveries().open(id));
            self.replies.out.loans.push(lent);
        }
    }

    /// Delays an `END` until the confirmations are logged, since the client then forgets its state.
    pub(super) async fn log_receipts(&mut self, steps: &mut Steps, ending: &StepOutcome) {
        let is_end = matches!(ending, StepOutcome::End)
            || matches!(ending, StepOutcome::Done(_)) && self.replies.is_closing();
        if !is_end {
            return;
        }
        let (until, entries) = (Instant::now() + LOGGED_WITHIN, decode(&steps.state.loans));
        while entries.iter().any(|&(_, first)| self.has_unlogged(steps, first)) && Instant::now() < until {
            sleep(LOOK).await;
        }
    }

    /// Answers a blocking command, or undoes its pop if the client has closed the connection meanwhile. A client that has only gone on at
    /// another node claims the reply there, and pops again if it is too late for that.
    pub(super) async fn hand_over_step(
        &mut self,
        steps: &mut Steps,
        command: &Command,
        reply: Reply,
    ) -> Waited {
        let is_recent = |step: &StepLoans| step.began.elapsed() < UNDONE_WITHIN;
        let has_left = !steps.may_be_copy
            && self.node.follows(Rules::CLAIMED_LOANS)
            && self.replies.step.as_ref().is_some_and(is_recent)
            && matches!(
                steps.stream.read_buf(&mut steps.input.buffer).now_or_never(),
                Some(Ok(0) | Err(_))
            );
        if has_left && self.return_loan(command, &reply).await {
            return Waited::Gone;
        }
        Waited::Answered(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_yields_only_whole_entries_of_ordinary_keys() {
        let entries = [(Bytes::from("q"), 7), (key_in(3, &"jobs".into()), u64::MAX)];
        let state = encode(&entries);
        assert_eq!(decode(&state), entries);
        for end in 0..state.len() {
            assert!(entries[..1].starts_with(&decode(&state.slice(..end))));
        }
        assert_eq!(decode(&encode(&[(key_in(LEDGERS, &"q".into()), 7)])), []);
    }
}
