//! What happens after a commit is answered: the participants are informed, and the commit is recorded in the
//! log.
//!
//! ```text
//!  committed ─┬─ Finish to each participant ─▶ all have acknowledged ─┐
//!             └─ at most 2 × RECORD_EVERY_MS ─────────────────────────┴─▶ Decide ─▶ Retire, unless recorded as acknowledged
//! ```
//!
//! Until the record is in the log, a new leader finds the attempt staged and the participants keep their
//! votes, so it reaches the same outcome.

use std::collections::{BTreeMap, BTreeSet};

use super::coordinator::{Answer, Coordinator, Effect, Part};
use super::now::Now;
use quorate_base::limits::REPLIES_BYTES_MAX;
use quorate_base::{AttemptId, GroupId, Millis, Mutant, Reply, TxnId, mutant};
use quorate_machine::{Decide, Decision, Failed, Finish, LARGE_VOTE, Staged, Validity, unrecorded};

/// Interval at which commit records are written, many in one log entry. No client waits for them.
const RECORD_EVERY_MS: Millis = 50;

#[derive(Debug)]
pub(super) struct Committing {
    attempt: AttemptId,
    deadline: Millis,
    below: u64,
    /// Participants that have not acknowledged the commit.
    pub(super) left: BTreeSet<GroupId>,
    record: Record,
    /// True if the record was postponed once, to wait for acknowledgements. It is not postponed again.
    put_off: bool,
}

#[derive(Debug)]
enum Record {
    Due(Vec<(GroupId, Vec<Reply>)>),
    /// On its way to the log. `true`: as acknowledged by all participants.
    Sent(Vec<(GroupId, Vec<Reply>)>, bool),
    Logged,
}

impl Committing {
    pub(crate) fn unrecorded(
        attempt: AttemptId,
        participants: Vec<(GroupId, Vec<Reply>)>,
        deadline: Millis,
        below: u64,
    ) -> Committing {
        Committing {
            attempt,
            deadline,
            below,
            left: participants.iter().map(|(shard, _)| *shard).collect(),
            record: Record::Due(participants),
            put_off: false,
        }
    }

    pub(crate) fn recorded(
        attempt: AttemptId,
        shards: impl Iterator<Item = GroupId>,
        deadline: Millis,
    ) -> Committing {
        Committing {
            attempt,
            deadline,
            below: 0,
            left: shards.collect(),
            record: Record::Logged,
            put_off: false,
        }
    }

    fn acknowledge(&mut self, shard: GroupId) {
        if mutant::is(Mutant::RetiredAfterFirstAck) {
            self.left.clear();
        }
        self.left.remove(&shard);
    }

    fn decision(&self, participants: &[(GroupId, Vec<Reply>)]) -> Decision {
        Decision::Commit {
            attempt: self.attempt,
            participants: participants.to_vec(),
            deadline: self.deadline,
        }
    }
}

/// The votes as their participants store them, and as a next leader would get them: without the replies of reads.
pub(super) fn stored_votes(
    votes: &BTreeMap<GroupId, Vec<Reply>>,
    parts: &[Part],
) -> BTreeMap<GroupId, Vec<Reply>> {
    let stored = |part: &Part| {
        let replies = votes.get(&part.shard)?;
        Some((part.shard, unrecorded::stored(replies, &part.terms.options)))
    };
    parts.iter().filter_map(stored).collect()
}

pub(super) fn too_large() -> Failed {
    let reply = Reply::too_large(REPLIES_BYTES_MAX);
    Failed { at: 0, reply }
}

fn replies_in(participants: &[(GroupId, Vec<Reply>)]) -> impl Iterator<Item = &Reply> {
    participants.iter().flat_map(|(_, replies)| replies)
}

fn are_too_large(participants: &[(GroupId, Vec<Reply>)]) -> bool {
    replies_in(participants).map(Reply::weight).sum::<usize>() > REPLIES_BYTES_MAX
}

/// Leaves only the replies to commands in a vote. Returns whether it was marked as large.
fn remove_marks(vote: &mut Vec<Reply>) -> bool {
    let is_large = vote.pop_if(|last| *last == LARGE_VOTE).is_some();
    vote.pop_if(|last| Validity::from_reply(last).is_some());
    is_large
}

/// The span of time in which all votes are valid.
pub(super) fn common_validity(votes: &BTreeMap<GroupId, Vec<Reply>>) -> Validity {
    if mutant::is(Mutant::ValidityIgnored) {
        return Validity::ALWAYS;
    }
    Validity::of_votes(votes.values().map(Vec::as_slice))
}

/// Whether a staged attempt is committed, if these are the stored votes of all its participants.
#[must_use]
pub fn do_votes_commit(votes: BTreeMap<GroupId, Vec<Reply>>) -> bool {
    remembered(votes).is_some()
}

/// The answer of the leader that has committed an attempt by these votes. Later answers have only what is `recorded`.
pub(super) fn first_answer(
    votes: BTreeMap<GroupId, Vec<Reply>>,
    recorded: &[(GroupId, Vec<Reply>)],
) -> Answer {
    let mut participants: Vec<_> = votes.into_iter().collect();
    for (_, replies) in &mut participants {
        remove_marks(replies);
    }
    if !are_too_large(&participants) {
        return Answer::Committed(participants);
    }
    // A next leader can't see that the reads are too large, so the attempt stays committed. If it has only read, that has no effect.
    if replies_in(recorded).all(unrecorded::is_placeholder) {
        return Answer::Failed(participants[0].0, too_large());
    }
    // The writes get their replies, and each read runs again by itself.
    Answer::Committed(recorded.to_vec())
}

/// The replies of an attempt that all participants have prepared. `None`: the attempt is aborted, because they have no moment in common, or
/// don't fit into a commit record. This depends only on the [`stored_votes`], so every leader that finds the attempt staged decides alike.
pub(super) fn remembered(votes: BTreeMap<GroupId, Vec<Reply>>) -> Option<Vec<(GroupId, Vec<Reply>)>> {
    if common_validity(&votes).is_empty() {
        return None;
    }
    let mut participants: Vec<_> = votes.into_iter().collect();
    let mut may_abort = false;
    for (_, replies) in &mut participants {
        may_abort |= remove_marks(replies);
    }
    if are_too_large(&participants) {
        if may_abort && !mutant::is(Mutant::LargeVotesCommit) {
            return None;
        }
        // The participants follow rules under which a coordinator of the release before may have committed it.
        let replies = participants.iter_mut().flat_map(|(_, replies)| replies);
        Reply::leave_out(replies, REPLIES_BYTES_MAX);
    }
    Some(participants)
}

impl Coordinator {
    /// The decision of a transaction that this leader has committed but whose record may not be in the log
    /// yet.
    #[must_use]
    pub fn commit(&self, txn: TxnId) -> Option<Decision> {
        let committing = self.committing.get(&txn)?;
        match &committing.record {
            Record::Due(participants) | Record::Sent(participants, _) => {
                Some(committing.decision(participants))
            }
            Record::Logged => None,
        }
    }

    /// Takes over what earlier leaders left: commits without all acknowledgements, and staged attempts.
    pub fn recover(
        &mut self,
        unretired: &BTreeMap<TxnId, Decision>,
        staged: &BTreeMap<TxnId, Staged>,
        now: impl Into<Now>,
    ) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (txn, staged) in staged {
            // An active transaction learns of the staged attempt from the answer to its own `Stage`.
            let is_known = self.active.contains_key(txn)
                || self.committing.contains_key(txn)
                || self.retried.contains_key(txn);
            if !is_known {
                effects.extend(self.resolving.begin(staged.clone(), BTreeMap::new()));
            }
        }
        effects.extend(self.recover_commits(unretired, now.into()));
        effects
    }

    fn recover_commits(&mut self, unretired: &BTreeMap<TxnId, Decision>, now: Now) -> Vec<Effect> {
        if mutant::is(Mutant::NewLeaderForgetsCommits) {
            return Vec::new();
        }
        let mut effects = Vec::new();
        for (&txn, decision) in unretired {
            if let Decision::Commit {
                attempt,
                participants,
                deadline,
            } = decision
                && !self.committing.contains_key(&txn)
            {
                let shards = participants.iter().map(|(shard, _)| *shard);
                let committing = Committing::recorded(*attempt, shards, *deadline);
                effects.extend(self.tell(txn, committing, now));
            }
        }
        effects
    }

    pub(super) fn tell(&mut self, txn: TxnId, committing: Committing, now: Now) -> Vec<Effect> {
        let finish = Finish {
            attempt: committing.attempt,
            commit: true,
            deadline: committing.deadline,
        };
        let told = committing
            .left
            .iter()
            .map(|&shard| Effect::Finish { shard, finish });
        let told = told.collect();
        if self.committing.is_empty() {
            self.recording = now.steady + RECORD_EVERY_MS;
        }
        self.committing.insert(txn, committing);
        told
    }

    /// A participant has acknowledged a commit.
    pub fn acknowledged(&mut self, attempt: AttemptId, shard: GroupId) -> Vec<Effect> {
        let txn = attempt.txn;
        let Some(committing) = self.committing.get_mut(&txn).filter(|t| t.attempt == attempt) else {
            return Vec::new();
        };
        committing.acknowledge(shard);
        match committing.record {
            // Only a logged commit can be retired. If the record is still to come, `note_record` finishes it.
            Record::Logged if committing.left.is_empty() => {
                self.committing.remove(&txn);
                vec![Effect::Retire { txn }]
            }
            _ => Vec::new(),
        }
    }

    pub(super) fn record_when_due(&mut self, now: Now) -> Vec<Effect> {
        if now.steady < self.recording {
            return Vec::new();
        }
        self.recording = now.steady + RECORD_EVERY_MS;
        let mut effects = Vec::new();
        for (&txn, committing) in &mut self.committing {
            let acknowledged = committing.left.is_empty();
            let Record::Due(participants) = &mut committing.record else {
                continue;
            };
            // Wait one more interval for the acknowledgements: then one log entry both records and retires
            // the commit.
            if !acknowledged && !std::mem::replace(&mut committing.put_off, true) {
                continue;
            }
            let participants = std::mem::take(participants);
            let decide = Box::new(Decide {
                txn,
                deadline: committing.deadline,
                decision: committing.decision(&participants),
                refused: None,
                acknowledged,
            });
            committing.record = Record::Sent(participants, acknowledged);
            effects.push(Effect::Decide {
                decide,
                below: committing.below,
            });
        }
        effects
    }

    /// The log contains the commit record.
    pub(super) fn note_record(&mut self, txn: TxnId) -> Vec<Effect> {
        let Some(committing) = self.committing.get_mut(&txn) else {
            return Vec::new();
        };
        // If another leader's record came first, it may not be retired. `recover` handles that.
        let retired = matches!(committing.record, Record::Sent(_, true));
        committing.record = Record::Logged;
        if !committing.left.is_empty() {
            return Vec::new();
        }
        self.committing.remove(&txn);
        let retire = (!retired).then_some(Effect::Retire { txn });
        retire.into_iter().collect()
    }
}
