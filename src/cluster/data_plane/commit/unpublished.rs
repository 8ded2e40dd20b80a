//! The pub/sub messages that came with the votes of undecided attempts. The coordinator publishes them when it commits, and only then tells
//! the participants: while their keys are locked, no later transaction on any of them can publish anything (promise P15).
//!
//! The commit's record waits for them as well. Until it is logged, a next leader asks the participants, and so gets the messages again.

use std::collections::BTreeMap;

use quorate_base::{AttemptId, GroupId, Mutant, TxnId, mutant};
use quorate_machine::{ChannelMessage, Decision, RankedMessages, in_commit_order};
use quorate_txn::Effect;

#[derive(Default)]
pub(super) struct Unpublished {
    attempts: BTreeMap<AttemptId, BTreeMap<GroupId, RankedMessages>>,
    /// The attempts whose messages are being delivered, with the effects that have come for them since.
    under_way: BTreeMap<AttemptId, Vec<Effect>>,
}

/// The attempt whose commit the effect sends to a participant or to the log.
fn committed_by(effect: &Effect) -> Option<AttemptId> {
    match effect {
        Effect::Finish { finish, .. } if finish.commit => Some(finish.attempt),
        Effect::Decide { decide, .. } if !mutant::is(Mutant::RecordedBeforeMessages) => match decide.decision
        {
            Decision::Commit { attempt, .. } => Some(attempt),
            Decision::Abort => None,
        },
        _ => None,
    }
}

impl Unpublished {
    pub(super) fn add(&mut self, attempt: AttemptId, shard: GroupId, messages: RankedMessages) {
        if !messages.is_empty() {
            self.attempts.entry(attempt).or_default().insert(shard, messages);
        }
    }

    /// Takes the messages of the attempts that these effects commit, and holds back the effects that commit one whose messages are under way.
    pub(super) fn take_due(&mut self, effects: &mut Vec<Effect>) -> Vec<(AttemptId, Vec<ChannelMessage>)> {
        for effect in effects.iter() {
            if let Effect::Finish { finish, .. } = effect
                && !finish.commit
            {
                self.attempts.remove(&finish.attempt);
            }
        }
        if !self.under_way.is_empty() {
            for effect in std::mem::take(effects) {
                let held = committed_by(&effect).and_then(|attempt| self.under_way.get_mut(&attempt));
                held.unwrap_or(effects).push(effect);
            }
        }
        let due = |attempt| {
            let by_shard = self.attempts.remove(&attempt)?;
            self.under_way.insert(attempt, Vec::new());
            Some((attempt, in_commit_order(by_shard.into_values())))
        };
        effects.iter().filter_map(committed_by).filter_map(due).collect()
    }

    pub(super) fn is_under_way(&self, attempt: AttemptId) -> bool {
        self.under_way.contains_key(&attempt)
    }

    /// Returns the effects that were held back for these attempts, whose messages are delivered.
    pub(super) fn delivered(&mut self, attempts: &[AttemptId]) -> Vec<Effect> {
        let held = attempts
            .iter()
            .filter_map(|attempt| self.under_way.remove(attempt));
        held.flatten().collect()
    }

    /// Drops the messages of votes that came after their transactions had ended.
    pub(super) fn keep_only(&mut self, is_active: impl Fn(TxnId) -> bool) {
        self.attempts.retain(|attempt, _| is_active(attempt.txn));
    }
}
