//! The messages that applied entries have published, and the responses that wait for them. A response is sent only when all messages up to
//! its entry are delivered. So whatever its client or coordinator publishes next comes after them (promise P15).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::shared::{Shared, State};
use super::slow::Applied;
use crate::group::Group;
use crate::waiter::Waiter;
use quorate_base::{GroupId, Mutant, mutant};
use quorate_machine::{ChannelMessage, Unsure};

/// How often a leader that hands over looks whether its messages are delivered.
const LOOK: Duration = Duration::from_millis(1);

type Answers = Vec<(Waiter<Applied>, Applied)>;

/// The responses that wait for the next [`Outbox`].
#[derive(Default)]
pub(super) struct Pending {
    answers: Answers,
    index: u64,
    /// Whether the last outbox is still being delivered.
    is_delivering: bool,
}

/// Messages to deliver. Call [`Outbox::answer`] afterwards.
pub struct Outbox {
    pub messages: Vec<ChannelMessage>,
    /// The number of further messages, which didn't fit into the queue.
    pub lost: usize,
    /// The messages are of this replica's own log entries, up to this one.
    pub index: u64,
    answers: Answers,
}

impl Outbox {
    /// Sends the responses that have waited for the messages.
    pub fn answer(self) {
        for (waiter, answer) in self.answers {
            waiter.send(Ok(answer));
        }
    }
}

impl State {
    /// Returns the answers to the entry that was just applied, unless they have to wait for messages. `own`: it was proposed here.
    pub(super) fn unless_behind_messages(&mut self, mut answers: Answers, own: bool) -> Answers {
        let Some(notices) = self.machine.interest().map(|interest| &interest.notices) else {
            return answers;
        };
        if notices.has_prepared() {
            for (_, answer) in &mut answers {
                answer.may_have_messages = true;
            }
        }
        if notices.is_empty() && !self.pending.is_delivering {
            return answers;
        }
        if let Some(applied) = self.applied.filter(|_| own) {
            self.pending.index = applied.index;
        }
        if !mutant::is(Mutant::AnswersOvertakeMessages) {
            self.pending.answers.append(&mut answers);
        }
        answers
    }

    fn take_outbox(&mut self) -> Option<Outbox> {
        let (messages, lost) = self.machine.interest()?.notices.take();
        let answers = std::mem::take(&mut self.pending.answers);
        self.pending.is_delivering = !messages.is_empty() || lost > 0 || !answers.is_empty();
        self.pending.is_delivering.then_some(Outbox {
            messages,
            lost,
            index: self.pending.index,
            answers,
        })
    }
}

impl Shared {
    /// Waits until this replica has applied the log up to `index`, and has no message left to deliver.
    pub(crate) async fn wait_until_delivered(&self, index: u64) {
        if matches!(self.group, GroupId::Coordinator(_)) || mutant::is(Mutant::TransferredBeforeMessages) {
            return;
        }
        let is_done = |state: &mut State| {
            state.applied.map_or(0, |id| id.index) >= index
                && !state.pending.is_delivering
                && state
                    .machine
                    .interest()
                    .is_none_or(|interest| interest.notices.is_empty())
        };
        loop {
            if self.with(is_done) {
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

impl Group {
    /// What earlier leaders may have failed to deliver. Returns it once in each term that this replica leads, unless that began with a
    /// transfer: a leader hands over only when it has delivered everything.
    #[must_use]
    pub fn take_unsure(&self) -> Option<[Unsure; 2]> {
        let (term, settled) = (self.leads_in()?, &self.inner.messages_settled_in);
        if settled.load(Ordering::Relaxed) >= term {
            return None;
        }
        self.inner.shared.with(|state| {
            state.applied.filter(|applied| applied.leader_id.term == term)?;
            settled.fetch_max(term, Ordering::Relaxed);
            let unsure = state.machine.interest()?.notices.take_unsure();
            (!mutant::is(Mutant::FailedLeaderTrusted)).then_some(unsure)
        })
    }

    /// Waits for the next messages. Exactly one task has to call this, and again as soon as it has answered the last outbox.
    pub async fn next_outbox(&self) -> Outbox {
        loop {
            if let Some(outbox) = self.inner.shared.with(State::take_outbox) {
                return outbox;
            }
            self.inner.shared.noticed.notified().await;
        }
    }
}
