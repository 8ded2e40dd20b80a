//! The messages that came with the votes of undecided attempts. The coordinator publishes them when it commits, and tells the participants
//! only afterwards: while their keys are locked, no later transaction on any of them can publish anything (promise P15).

use std::collections::BTreeMap;

use quorate_base::{AttemptId, GroupId, TxnId};
use quorate_machine::ChannelMessage;
use quorate_txn::Effect;

#[derive(Default)]
pub(super) struct Unpublished {
    attempts: BTreeMap<AttemptId, BTreeMap<GroupId, Vec<ChannelMessage>>>,
}

impl Unpublished {
    pub(super) fn add(&mut self, attempt: AttemptId, shard: GroupId, messages: Vec<ChannelMessage>) {
        if !messages.is_empty() {
            self.attempts.entry(attempt).or_default().insert(shard, messages);
        }
    }

    /// Takes the messages of the attempts that these effects commit.
    pub(super) fn take_due(&mut self, effects: &[Effect]) -> Vec<(AttemptId, Vec<ChannelMessage>)> {
        let due = |effect: &Effect| {
            let Effect::Finish { finish, .. } = effect else {
                return None;
            };
            let by_shard = self.attempts.remove(&finish.attempt).filter(|_| finish.commit)?;
            Some((finish.attempt, by_shard.into_values().flatten().collect()))
        };
        effects.iter().filter_map(due).collect()
    }

    /// Drops the messages of votes that came after their transactions had ended.
    pub(super) fn keep_only(&mut self, is_active: impl Fn(TxnId) -> bool) {
        self.attempts.retain(|attempt, _| is_active(attempt.txn));
    }
}
