//! Runs two-phase commit for the transactions of one coordinator leader. Their state is in memory. What must survive the leader is in the
//! coordinator group's log. Methods return [`Effect`]s, which `cluster/data_plane/commit/driver.rs` performs.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::admission::{Admission, Lane};
use super::committing::{Committing, common_validity, first_answer, remembered, stored_votes, too_large};
use super::now::Now;
use super::resolving::Resolving;
use super::retried::Retried;
use super::shared_time::ShardClock;
use quorate_base::bounds::ATTEMPTS_BEFORE_WRAP;
use quorate_base::{AttemptId, GroupId, Millis, Mutant, Reply, RetryReason, TxnId, mutant};
use quorate_machine::{
    Command, Decide, Failed, Finish, Member, No, Prepare, Scope, Stage, Staged, Terms, Vote, are_long,
};

/// Pause after an attempt that found a key locked. It doubles with each attempt, up to [`RETRY_MAX_MS`].
const RETRY_MIN_MS: u64 = 2;
const RETRY_MAX_MS: u64 = 64;

/// A transaction, as the gateway submits it.
#[derive(Debug, Clone, PartialEq)]
pub struct Txn {
    pub id: TxnId,
    /// The session's watermark in the coordinator group: all its requests with lower numbers are finished.
    pub below: u64,
    /// When the transaction started; the same for all attempts. Lock conflicts are decided by age (wait-die).
    pub started: Millis,
    /// Latest commit, in replicated time.
    pub deadline: Millis,
    pub parts: Vec<Part>,
    /// `MULTI STRICT`: if one command fails, nothing is committed.
    pub strict: bool,
    /// The numbered requests that it commits, if it is a batch.
    pub members: Vec<Member>,
}

impl Txn {
    /// Whether the commands and conditions of any part take long.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.parts
            .iter()
            .any(|part| are_long(&part.commands, &part.terms.conditions))
    }
}

/// The part of a transaction that one participant executes.
#[derive(Debug, Clone, PartialEq)]
pub struct Part {
    pub shard: GroupId,
    pub scope: Scope,
    pub terms: Terms,
    /// Shared with the prepare of each attempt.
    pub commands: Arc<[Command]>,
}

/// The outcome, as reported to the gateway.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    Committed(Vec<(GroupId, Vec<Reply>)>),
    /// A condition did not hold.
    Conflict,
    /// A command of a strict transaction failed at this participant.
    Failed(GroupId, Failed),
    /// Nothing was committed, for the given reason.
    Aborted(String),
    /// Nothing was committed, because a participant has asked for another try. The transaction has to be planned again.
    Again(RetryReason),
}

/// What the driver has to do. It repeats sends until they are answered or no longer needed.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    Stage {
        stage: Box<Stage>,
        members: Vec<Member>,
        below: u64,
    },
    Prepare {
        shard: GroupId,
        prepare: Box<Prepare>,
    },
    Inquire {
        shard: GroupId,
        attempt: AttemptId,
        deadline: Millis,
    },
    Decide {
        decide: Box<Decide>,
        below: u64,
    },
    Finish {
        shard: GroupId,
        finish: Finish,
    },
    Answer {
        txn: TxnId,
        answer: Answer,
    },
    Retire {
        txn: TxnId,
    },
}

/// Answer to a participant that asks about an attempt it has prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Query {
    /// Still running: ask again later.
    Pending,
    /// This attempt was aborted; the transaction may continue with another one.
    Abort,
    /// This leader doesn't know: ask the log.
    Unknown,
}

#[derive(Debug)]
pub(super) enum Phase {
    Queued,
    Preparing {
        votes: BTreeMap<GroupId, Vec<Reply>>,
        /// True once the attempt is staged in the log. The last vote commits it then.
        staged: bool,
    },
    /// Waits for the next attempt, which starts at steady time `until`. `about` is the same moment in
    /// replicated time, for display.
    Waiting {
        until: Millis,
        about: Millis,
    },
    Deciding,
}

#[derive(Debug)]
pub(super) struct Active {
    pub(super) txn: Txn,
    pub(super) lanes: Vec<Lane>,
    /// Steady time at which this leader gives up. Needed because replicated time may stand still before the
    /// deadline.
    pub(super) ends: Millis,
    /// Number of the first attempt since `begin`; 0 before that. After [`Answer::Again`], it is of the `begin` before that.
    pub(super) first: u32,
    pub(super) number: u32,
    pub(super) tries: u32,
    /// The last attempt that a participant has refused permanently.
    pub(super) refused: Option<AttemptId>,
    pub(super) clock: Option<ShardClock>,
    pub(super) phase: Phase,
}

/// All transactions of one coordinator leader during one term.
#[derive(Debug)]
pub struct Coordinator {
    pub(super) group: GroupId,
    pub(super) term: u64,
    pub(super) active: BTreeMap<TxnId, Active>,
    pub(super) admission: Admission,
    /// Steady time at which the reservation ends, if there is one (`reservation.rs`).
    pub(super) reserved_until: Option<Millis>,
    pub(super) resolving: Resolving,
    /// Committed transactions that some participant has not acknowledged, or that are not recorded in the
    /// log.
    pub(super) committing: BTreeMap<TxnId, Committing>,
    /// Transactions that gateways will begin again (`retried.rs`).
    pub(super) retried: BTreeMap<TxnId, Retried>,
    /// Steady time of the next batch of commit records.
    pub(super) recording: Millis,
    /// Number of the last attempt in this term. Counted for all transactions together: if an aborted transaction is
    /// submitted again, its new attempt must not reuse a number whose abort is still in transit.
    pub(super) attempts: u32,
}

impl Coordinator {
    #[must_use]
    pub fn new(group: GroupId, term: u64) -> Coordinator {
        Coordinator {
            group,
            term,
            active: BTreeMap::new(),
            admission: Admission::default(),
            reserved_until: None,
            resolving: Resolving::default(),
            committing: BTreeMap::new(),
            retried: BTreeMap::new(),
            recording: 0,
            attempts: u32::MAX - ATTEMPTS_BEFORE_WRAP.get() as u32,
        }
    }

    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Number of transactions that are queued or running.
    #[must_use]
    pub fn active(&self) -> usize {
        self.active.len()
    }

    #[must_use]
    pub fn is_active(&self, txn: TxnId) -> bool {
        self.active.contains_key(&txn) || self.resolving.contains(txn)
    }

    /// The log's answer to a `Stage`: the attempt itself, or an earlier one that is still staged and so blocks it.
    pub fn staged(&mut self, attempt: AttemptId, staged: &Staged, now: impl Into<Now>) -> Vec<Effect> {
        let Some(active) = self.current(attempt) else {
            return Vec::new();
        };
        let Phase::Preparing { staged: done, .. } = &mut active.phase else {
            return Vec::new();
        };
        if staged.attempt == attempt {
            *done = true;
            return self.commit_if_all_agree(attempt, now.into());
        }
        active.phase = Phase::Deciding;
        // This attempt isn't staged, so it can't be committed and is safe to abort. The earlier one may be, so its participants are asked.
        let mut effects = self.abort_attempt(attempt);
        effects.extend(self.resolving.begin(staged.clone(), BTreeMap::new()));
        effects
    }

    /// The log refused to record a decision because this attempt is staged: its participants have to be
    /// asked.
    pub fn undecided(&mut self, staged: &Staged) -> Vec<Effect> {
        self.resolving.begin(staged.clone(), BTreeMap::new())
    }

    /// A participant's answer to an inquiry.
    pub fn inquired(&mut self, attempt: AttemptId, shard: GroupId, vote: Vote) -> Vec<Effect> {
        self.resolving.hear(attempt, shard, vote).into_iter().collect()
    }

    /// The transaction, if `attempt` is its current attempt.
    fn current(&mut self, attempt: AttemptId) -> Option<&mut Active> {
        let term = self.term;
        let active = self.active.get_mut(&attempt.txn)?;
        (attempt.term == term && active.is_at(attempt.number)).then_some(active)
    }

    /// A participant's vote. Duplicates and votes on other attempts have no effect.
    pub fn vote(
        &mut self,
        attempt: AttemptId,
        shard: GroupId,
        vote: Vote,
        now: impl Into<Now>,
    ) -> Vec<Effect> {
        let now = now.into();
        let Some(active) = self.current(attempt) else {
            return Vec::new();
        };
        let Phase::Preparing { votes, .. } = &mut active.phase else {
            return Vec::new();
        };
        match vote {
            Vote::Yes(replies) => {
                votes.insert(shard, replies);
                self.commit_if_all_agree(attempt, now)
            }
            // Wait-die: the refusal is final, so this attempt can't commit. Its locks are freed, and the next attempt keeps the same age.
            Vote::No(No::Locked) if !active.is_late(now) => {
                let delay = (RETRY_MIN_MS << active.tries.min(10)).min(RETRY_MAX_MS);
                active.phase = Phase::Waiting {
                    until: now.steady + delay,
                    about: now.replicated + delay,
                };
                active.refused = Some(attempt);
                self.abort_attempt(attempt)
            }
            Vote::No(why) if may_hide_commit(&why) => self.leave_to_log(attempt),
            Vote::No(why) => self.end_refused(attempt, shard, why, now),
        }
    }

    /// Commits an attempt that is staged and prepared by all participants. Answers the client and informs the
    /// participants at once; the commit record follows later.
    fn commit_if_all_agree(&mut self, attempt: AttemptId, now: Now) -> Vec<Effect> {
        let Some(active) = self.active.get_mut(&attempt.txn) else {
            return Vec::new();
        };
        let Some(votes) = active.take_votes() else {
            return Vec::new();
        };
        let common = common_validity(&votes);
        if let Some(clock) = active.clock.as_mut().filter(|_| common.is_empty()) {
            // No leader can commit the attempt by these votes, so it counts as refused.
            clock.note_miss(common, now);
            active.refused = Some(attempt);
            let mut effects = self.abort_attempt(attempt);
            effects.extend(self.start(attempt.txn, now));
            return effects;
        }
        // The replies don't fit into a commit record. Any later leader sees that in the stored votes too, so aborting is safe.
        let Some(participants) = remembered(stored_votes(&votes, &active.txn.parts)) else {
            let shard = active.txn.parts[0].shard;
            return self.end_refused(attempt, shard, No::Failed(too_large()), now);
        };
        let answer = first_answer(votes, &participants);
        let (deadline, below) = (active.txn.deadline, active.txn.below);
        let committing = Committing::unrecorded(attempt, participants, deadline, below);
        let mut effects = self.tell(attempt.txn, committing, now);
        effects.extend(self.leave(attempt.txn, answer, now));
        effects
    }

    /// A participant could not be reached in time. It may have prepared, and then the attempt may be
    /// committed, so it has to be asked.
    pub fn unreachable(&mut self, attempt: AttemptId) -> Vec<Effect> {
        let Some(active) = self.current(attempt) else {
            return Vec::new();
        };
        let Phase::Preparing { votes, .. } = &mut active.phase else {
            return Vec::new();
        };
        let votes = stored_votes(votes, &active.txn.parts);
        active.phase = Phase::Deciding;
        let staged = active.staged_as(attempt);
        self.resolving.begin(staged, votes)
    }

    /// Lets the next [`Coordinator::tick`] treat the transaction as past its deadline, because nobody waits for it any more.
    pub fn expire(&mut self, txn: TxnId) {
        if let Some(active) = self.active.get_mut(&txn) {
            active.ends = 0;
        }
    }

    /// Advances time: starts attempts that are due, ends or inquires about transactions past their deadline,
    /// and writes commit records.
    pub fn tick(&mut self, now: impl Into<Now>) -> Vec<Effect> {
        let now = now.into();
        let due: Vec<TxnId> = self
            .active
            .iter()
            .filter(|(_, active)| match active.phase {
                Phase::Waiting { until, .. } => now.steady >= until,
                Phase::Queued => active.is_late(now),
                // With all votes in, only the log's answer is missing, and the driver repeats that request.
                Phase::Preparing { ref votes, .. } => {
                    votes.len() < active.txn.parts.len() && active.is_late(now)
                }
                Phase::Deciding => false,
            })
            .map(|(&txn, _)| txn)
            .collect();
        let mut effects: Vec<Effect> = due.iter().flat_map(|&txn| self.resume(txn, now)).collect();
        effects.extend(self.end_late_reservation(now));
        effects.extend(self.record_when_due(now));
        effects.extend(self.forget_retried(now));
        effects
    }

    fn resume(&mut self, id: TxnId, now: Now) -> Vec<Effect> {
        match self.active.get(&id) {
            // A participant's leader that cannot reach its followers gives no answer at all.
            Some(active) if matches!(active.phase, Phase::Preparing { .. }) => {
                let (term, number) = (self.term, active.number);
                self.unreachable(AttemptId {
                    txn: id,
                    term,
                    number,
                })
            }
            _ => self.start(id, now),
        }
    }

    /// What this leader knows about an attempt without asking its log.
    #[must_use]
    pub fn query(&self, attempt: AttemptId) -> Query {
        match self.active.get(&attempt.txn) {
            // An inquiry may still end in a commit, so the participant has to keep its locks.
            _ if self.resolving.contains(attempt.txn) => Query::Pending,
            // An attempt of another leader, or from before the last `begin`: its commit may be in the log or
            // on its way there, so only the log can rule it out.
            Some(active)
                if attempt.term != self.term
                    || AttemptId::precedes(attempt.number, active.first)
                    || active.first == 0 =>
            {
                Query::Unknown
            }
            // This leader has aborted it since `begin`.
            Some(active) if AttemptId::precedes(attempt.number, active.number) => Query::Abort,
            // Queued: it was begun again after `Answer::Again`.
            Some(active) if matches!(active.phase, Phase::Waiting { .. } | Phase::Queued) => Query::Abort,
            Some(_) => Query::Pending,
            // Committed, but perhaps not recorded yet. The participant gets its `Finish` from this leader.
            None if self.committing.contains_key(&attempt.txn) => Query::Pending,
            None if self
                .retried
                .get(&attempt.txn)
                .is_some_and(|retried| retried.includes(attempt)) =>
            {
                Query::Abort
            }
            None => not_known_here(),
        }
    }
}

/// The answer about an attempt of which this leader knows nothing.
fn not_known_here() -> Query {
    if mutant::is(Mutant::RecoveryAbortsUnlogged) {
        return Query::Abort;
    }
    Query::Unknown
}

/// Whether a participant that gives this reason may have committed the attempt. "Too late" is no refusal: the participant also says it if
/// a later leader has found the attempt staged and committed it.
fn may_hide_commit(why: &No) -> bool {
    !mutant::is(Mutant::LateTakenForRefusal) && *why == No::Late
}

/// Whether the votes of this many participants are enough for a commit.
fn are_enough(votes: usize, participants: usize) -> bool {
    if mutant::is(Mutant::FirstYesDecides) {
        return votes > 0;
    }
    votes > 0 && votes == participants
}

/// Whether an attempt may be committed as far as the log is concerned: it has to be staged there.
fn is_recorded(staged: bool) -> bool {
    mutant::is(Mutant::AnswerBeforeRecord) || mutant::is(Mutant::CommitWithoutRecord) || staged
}

impl Active {
    pub(super) fn is_late(&self, now: Now) -> bool {
        now.replicated > self.txn.deadline || now.steady > self.ends
    }

    /// Whether the attempt with this number is the current one.
    fn is_at(&self, number: u32) -> bool {
        mutant::is(Mutant::StaleVotesCount) || number == self.number
    }

    /// Takes the votes if they commit the attempt.
    fn take_votes(&mut self) -> Option<BTreeMap<GroupId, Vec<Reply>>> {
        let Phase::Preparing { votes, staged } = &mut self.phase else {
            return None;
        };
        let committed = are_enough(votes.len(), self.txn.parts.len()) && is_recorded(*staged);
        committed.then(|| std::mem::take(votes))
    }

    pub(super) fn staged_as(&self, attempt: AttemptId) -> Staged {
        Staged {
            attempt,
            participants: self.txn.parts.iter().map(|part| part.shard).collect(),
            deadline: self.txn.deadline,
        }
    }
}
