//! Decides staged attempts whose leader is gone, or whose participant did not answer, by asking all
//! participants.
//!
//! ```text
//!  staged ─▶ Inquire each participant ─┬─ all have prepared ─▶ commit
//!                                      └─ one refuses, or their votes don't fit together ─▶ abort
//! ```
//!
//! A participant that refuses records that, so it can never prepare the attempt later.

use std::collections::BTreeMap;

use super::committing::remembered;
use super::coordinator::Effect;
use quorate_base::{AttemptId, GroupId, Reply, TxnId};
use quorate_machine::{Decide, Decision, Staged, Vote};

#[derive(Debug)]
struct Asked {
    staged: Staged,
    votes: BTreeMap<GroupId, Vec<Reply>>,
    /// The decision was sent to the log.
    decided: bool,
}

/// The staged attempts that this leader is asking about.
#[derive(Debug, Default)]
pub(super) struct Resolving {
    asked: BTreeMap<TxnId, Asked>,
}

impl Resolving {
    pub(crate) fn contains(&self, txn: TxnId) -> bool {
        self.asked.contains_key(&txn)
    }

    /// Participants that have not answered yet.
    pub(crate) fn silent(&self, txn: TxnId) -> Vec<GroupId> {
        let Some(asked) = self.asked.get(&txn).filter(|asked| !asked.decided) else {
            return Vec::new();
        };
        let participants = asked.staged.participants.iter().copied();
        participants
            .filter(|shard| !asked.votes.contains_key(shard))
            .collect()
    }

    /// Starts to ask about an attempt; `votes` are already known. Does nothing if the inquiry is running. If
    /// it was already decided but the log still has it staged, the decision may have been lost, so all
    /// participants are asked again.
    pub(crate) fn begin(&mut self, staged: Staged, votes: BTreeMap<GroupId, Vec<Reply>>) -> Vec<Effect> {
        let (attempt, deadline) = (staged.attempt, staged.deadline);
        let under_way = |asked: &Asked| asked.staged.attempt == attempt && !asked.decided;
        if self.asked.get(&attempt.txn).is_some_and(under_way) {
            return Vec::new();
        }
        let unknown = staged
            .participants
            .iter()
            .filter(|shard| !votes.contains_key(shard));
        let effects = unknown.map(|&shard| Effect::Inquire {
            shard,
            attempt,
            deadline,
        });
        let effects = effects.collect();
        let asked = Asked {
            staged,
            votes,
            decided: false,
        };
        self.asked.insert(attempt.txn, asked);
        effects
    }

    /// A participant's answer: its replies if it has prepared, else a permanent refusal.
    pub(crate) fn hear(&mut self, attempt: AttemptId, shard: GroupId, vote: Vote) -> Option<Effect> {
        let asked = self.asked.get_mut(&attempt.txn)?;
        // A late answer about another attempt proves nothing about this one, and a duplicate must not decide twice.
        if asked.staged.attempt != attempt || asked.decided {
            return None;
        }
        let (decision, refused) = match vote {
            Vote::Yes(replies) => {
                asked.votes.insert(shard, replies);
                if asked.votes.len() < asked.staged.participants.len() {
                    return None;
                }
                match remembered(std::mem::take(&mut asked.votes)) {
                    Some(participants) => {
                        let deadline = asked.staged.deadline;
                        let commit = Decision::Commit {
                            attempt,
                            participants,
                            deadline,
                        };
                        (commit, None)
                    }
                    // All have prepared, but no leader can commit by these votes (see `remembered`), so the attempt counts as refused.
                    None => (Decision::Abort, Some(attempt)),
                }
            }
            // Unlike a prepare, an inquiry gets a yes for a committed attempt. So any no is a refusal for good.
            Vote::No(_) => (Decision::Abort, Some(attempt)),
        };
        asked.decided = true;
        let decide = Box::new(Decide {
            txn: attempt.txn,
            deadline: asked.staged.deadline,
            decision,
            refused,
            acknowledged: false,
        });
        Some(Effect::Decide { decide, below: 0 })
    }

    /// Ends the inquiry, because the log has a decision. Returns the attempt it was about, if any.
    pub(crate) fn end(&mut self, txn: TxnId) -> Option<Staged> {
        self.asked.remove(&txn).map(|asked| asked.staged)
    }
}
