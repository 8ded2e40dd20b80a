//! The replicated state of a coordinator group: staged transactions and decisions.
//!
//! ```text
//!  (no record) ─Stage─▶ staged ─all have prepared─▶ Commit ─all have acknowledged─▶ retired ─session moves on─▶ forgotten
//!       │                 └─────one has refused───▶ Abort  ─────────────────────────────────session moves on─▶ forgotten
//!       └──first Decide──▶ Commit or Abort
//! ```
//!
//! **Parallel commit** (Taft et al., "CockroachDB: The Resilient Geo-Distributed SQL Database", 2020): a staged attempt is committed from
//! the moment when all participants have prepared it. The client is answered then, and the record of the commit follows. So a staged
//! attempt may be aborted, or replaced by another attempt, only after a participant has refused it for good. Participants keep their
//! votes until this log shows that the attempt is no longer staged (`Read::Staged`).
//!
//! A transaction may commit the numbered requests of several clients, which then get records of their own (`members.rs`).
//!
//! A commit is mostly recorded after all participants have acknowledged it. Such a record is retired from the start.
//!
//! **Presumed abort** (Mohan, Lindsay, Obermarck, 1986): a missing record means abort. Before that is reported, an abort is logged, so
//! that no commit can follow. A commit after the transaction's deadline becomes an abort, so aborts needn't be remembered for ever.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::map::{ClusterMap, MapChange, MapRefusal};
use super::members::{Claims, Member};
use super::read::{Read, ReadOutcome, Seen};
use super::request::{Batch, Body, Decide, Decision, Refusal, Response, Stage, Staged, Ticket};
use super::rules::Rules;
use super::sessions::{NumberState, SessionReport, Sessions};
use super::settings::StoredSettings;
use super::users::{Users, UsersChange};
use quorate_base::{AttemptId, Millis, Mutant, TxnId, mutant};

/// The state; see the module.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Coordinator {
    /// Commits that some participant has not acknowledged. A new leader sends them again.
    pub(super) unretired: BTreeMap<TxnId, Decision>,
    /// Decisions by transaction, until the client's session has moved on.
    pub(super) outcomes: Sessions<Decision>,
    /// Attempts whose outcome depends on the votes of their participants.
    staged: BTreeMap<TxnId, Staged>,
    time: Millis,
    /// Snapshots store the rules in a section of their own.
    #[serde(skip)]
    pub(super) rules: Rules,
    /// Only in the first coordinator. Also in a section of its own.
    #[serde(skip)]
    pub(super) map: Option<Box<ClusterMap>>,
    /// Only in the first coordinator, and in a section of its own.
    #[serde(skip)]
    pub(super) users: Arc<Users>,
    /// Only in the first coordinator, and in a section of its own.
    #[serde(skip)]
    pub(super) settings: Arc<StoredSettings>,
    /// Also in a section of its own.
    #[serde(skip)]
    pub(super) claims: Claims,
}

/// What the first coordinator stores about the whole cluster. Every node keeps a copy.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    pub map: ClusterMap,
    pub users: Arc<Users>,
    pub settings: Arc<StoredSettings>,
}

impl Coordinator {
    #[must_use]
    pub fn time(&self) -> Millis {
        self.time
    }

    /// Commits that some participant has not acknowledged.
    #[must_use]
    pub fn unretired(&self) -> &BTreeMap<TxnId, Decision> {
        &self.unretired
    }

    /// Attempts that are staged and have no recorded decision.
    #[must_use]
    pub fn staged(&self) -> &BTreeMap<TxnId, Staged> {
        &self.staged
    }

    /// The recorded decision. `None` if there is none, or if it was forgotten.
    #[must_use]
    pub fn decision(&self, txn: TxnId) -> Option<&Decision> {
        self.unretired.get(&txn).or_else(|| self.outcomes.get(txn))
    }

    pub(super) fn apply(&mut self, index: u64, batch: Batch) -> Vec<(Ticket, Response)> {
        self.time = self.time.max(batch.time);
        self.outcomes.pass_time(self.time, self.rules);
        let answer = |(at, request): (u32, super::Request)| {
            let response = match request.body {
                Body::Stage(stage) => self.stage(*stage, Vec::new(), request.below),
                Body::StageBatch(stage, members) => self.stage(*stage, members, request.below),
                Body::Decide(decide) => self.decide(*decide, request.below),
                Body::Retire(txn) => self.retire(txn),
                Body::Rules(rules) => {
                    self.outcomes.follow(self.rules, rules, self.time);
                    self.rules = self.rules.max(rules);
                    Response::Done
                }
                Body::EndSession(end) => {
                    self.outcomes.end(end, self.time);
                    Response::Done
                }
                Body::Map(change) => self.once(request.id, request.below, |this| this.change_map(*change)),
                Body::Users(change) => {
                    self.once(request.id, request.below, |this| this.change_users(*change))
                }
                Body::Settings(change) => self.once(request.id, request.below, |this| {
                    Arc::make_mut(&mut this.settings).change(*change);
                    Response::Done
                }),
                Body::Recovered(state) => self.take_newer(*state),
                Body::Sweep | Body::Digest => Response::Done,
                Body::Withdraw => self.withdraw(request.id),
                Body::Run { .. }
                | Body::Evict(_)
                | Body::Used(_)
                | Body::Feeds(_)
                | Body::Room { .. }
                | Body::Full
                | Body::Prepare(_)
                | Body::Finish(_)
                | Body::Inquire { .. }
                | Body::Forget(_)
                | Body::Functions(_)
                | Body::Slots(_) => Response::Refused(Refusal::Misdirected),
            };
            (Ticket { index, at }, response)
        };
        (0..).zip(batch.requests).map(answer).collect()
    }

    /// Makes a change at most once, if it has a number, and records its outcome as that of a transaction without participants.
    fn once(
        &mut self,
        id: Option<TxnId>,
        below: u64,
        change: impl FnOnce(&mut Self) -> Response,
    ) -> Response {
        let Some(txn) = id else { return change(self) };
        match self.outcomes.look_up(txn, below, self.time, self.rules) {
            NumberState::Seen(Decision::Commit { .. }) => return Response::Done,
            NumberState::Seen(Decision::Abort) => return Response::Refused(Refusal::Deadline),
            NumberState::Finished => return Response::Refused(Refusal::Finished),
            NumberState::Full => return Response::Refused(Refusal::Full),
            NumberState::New => {}
        }
        let response = change(self);
        let decision = match response {
            Response::Done => Decision::Commit {
                attempt: AttemptId {
                    txn,
                    term: 0,
                    number: 0,
                },
                participants: Vec::new(),
                deadline: self.time,
            },
            _ => Decision::Abort,
        };
        self.outcomes.record(txn, decision);
        response
    }

    fn change_map(&mut self, change: MapChange) -> Response {
        let changed = match (&mut self.map, change) {
            (Some(map), change) => map.change(change),
            (none, MapChange::Bootstrap(map)) => {
                *none = Some(map);
                Ok(())
            }
            (None, _) => Err(MapRefusal::NoMap),
        };
        if let Some(map) = &mut self.map {
            map.date_removals(self.time);
        }
        changed.map_or_else(Response::MapRefused, |()| Response::Done)
    }

    fn change_users(&mut self, change: UsersChange) -> Response {
        if Arc::make_mut(&mut self.users).change(change) {
            Response::Done
        } else {
            Response::Conflict
        }
    }

    fn take_newer(&mut self, state: ClusterState) -> Response {
        if self.map().is_none_or(|map| map.epoch < state.map.epoch) {
            self.map = Some(Box::new(state.map));
        }
        if self.users.version() < state.users.version() {
            self.users = state.users;
        }
        if self.settings.version() < state.settings.version() {
            self.settings = state.settings;
        }
        Response::Done
    }

    /// The stored settings, if this is the first coordinator.
    #[must_use]
    pub fn settings(&self) -> &Arc<StoredSettings> {
        &self.settings
    }

    /// The users, if this is the first coordinator.
    #[must_use]
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The cluster map, if this is the first coordinator and has one.
    #[must_use]
    pub fn map(&self) -> Option<&ClusterMap> {
        self.map.as_deref()
    }

    /// Forgets that a commit has to be acknowledged. Its outcome stays, because the gateway may still ask for it.
    fn retire(&mut self, txn: TxnId) -> Response {
        self.unretired.remove(&txn);
        if mutant::is(Mutant::OutcomeForgottenWhenRetired) {
            self.outcomes.forget(txn);
        }
        Response::Done
    }

    /// Whether it is too late to commit a transaction with this deadline.
    fn is_past(&self, deadline: Millis) -> bool {
        !mutant::is(Mutant::CommitPastDeadline) && self.time > deadline
    }

    /// Stages an attempt. An earlier one stays staged instead, unless a participant has refused it.
    fn stage(&mut self, stage: Stage, members: Vec<Member>, below: u64) -> Response {
        let Stage { staged, refused } = stage;
        let txn = staged.attempt.txn;
        if let Some(decision) = self.unretired.get(&txn) {
            return Response::Decision(decision.clone());
        }
        if self.is_claimed(txn) {
            return Response::Refused(Refusal::Claimed);
        }
        match self.staged.get(&txn) {
            // The staged attempt may be committed already, unless a participant has refused it. The leader has to resolve it first.
            Some(before) if !covers(refused, before, self.rules) => return Response::Staged(before.clone()),
            _ => self.unstage(txn, &Decision::Abort),
        }
        match self.outcomes.look_up(txn, below, self.time, self.rules) {
            NumberState::Seen(decision) => return Response::Decision(decision.clone()),
            // A late copy: the session has moved on, so nobody waits for it, and it must not run again.
            NumberState::Finished => return Response::Decision(Decision::Abort),
            NumberState::Full => return Response::Refused(Refusal::Full),
            NumberState::New => {}
        }
        // A member that is staged or recorded elsewhere could run twice. Nothing is staged here now, so aborting is safe.
        if self.is_past(staged.deadline) || !self.are_new(&members) {
            return self.record(txn, Decision::Abort);
        }
        self.claims.claim(txn, members);
        self.staged.insert(txn, staged.clone());
        Response::Staged(staged)
    }

    /// Whether nothing is staged or recorded under these numbers, and none comes twice.
    fn are_new(&mut self, members: &[Member]) -> bool {
        let mut seen = BTreeSet::new();
        members.iter().all(|&Member { id, below, .. }| {
            let is_staged = self.claims.contains(id) || self.staged.contains_key(&id) || !seen.insert(id);
            let is_recorded = self.unretired.contains_key(&id)
                || self.outcomes.look_up(id, below, self.time, self.rules) != NumberState::New;
            (!is_staged || mutant::is(Mutant::StagedMembersJoin))
                && (!is_recorded || mutant::is(Mutant::RecordedMembersJoin))
        })
    }

    /// Whether the outcome of this number depends on that of a staged batch.
    fn is_claimed(&self, id: TxnId) -> bool {
        !mutant::is(Mutant::ClaimsIgnored) && self.claims.contains(id)
    }

    /// Removes a staged attempt. If it is committed, so are its members. Otherwise they can join another batch.
    fn unstage(&mut self, txn: TxnId, decision: &Decision) {
        self.staged.remove(&txn);
        let members = self.claims.release(txn);
        let Decision::Commit {
            attempt,
            participants,
            deadline,
        } = decision
        else {
            return;
        };
        for member in members.iter().filter(|_| !mutant::is(Mutant::MembersUnrecorded)) {
            if self.outcomes.look_up(member.id, 0, self.time, self.rules) != NumberState::Finished {
                let own = Decision::Commit {
                    attempt: *attempt,
                    participants: member.replies(participants),
                    deadline: *deadline,
                };
                self.outcomes.record(member.id, own);
            }
        }
    }

    /// Records a decision, unless there is one. Returns the final decision, or the staged attempt that a participant would have to refuse
    /// first. No later entry changes an answer that is given without a record.
    fn decide(&mut self, decide: Decide, below: u64) -> Response {
        let Decide {
            txn,
            deadline,
            decision,
            refused,
            acknowledged,
        } = decide;
        if let Some(decision) = self.unacknowledged(txn) {
            return Response::Decision(decision.clone());
        }
        if self.is_claimed(txn) {
            return Response::Refused(Refusal::Claimed);
        }
        let known = self.outcomes.look_up(txn, below, self.time, self.rules);
        if let Some(staged) = staged_attempt(&self.staged, txn) {
            let commits = matches!(&decision, Decision::Commit { attempt, .. } if *attempt == staged.attempt);
            // Without a refusal, all participants may have prepared, and the client may have been told of a commit.
            if !commits && !covers(refused, staged, self.rules) {
                return Response::Staged(staged.clone());
            }
            let finished = matches!(known, NumberState::Finished);
            let decision = if commits { decision } else { Decision::Abort };
            if !finished {
                self.outcomes.record(txn, decision.clone());
            }
            self.unstage(txn, &decision);
            return self.queue(txn, decision, acknowledged);
        }
        if let Some(response) = unrecorded(&known, &decision, acknowledged) {
            return response;
        }
        // After the deadline, an earlier abort may have been forgotten, so a commit could contradict it.
        let late = self.is_past(deadline);
        self.record(txn, if late { Decision::Abort } else { decision })
    }

    /// The commit of the transaction, if some participant has not acknowledged it. No later decision replaces it.
    fn unacknowledged(&self, txn: TxnId) -> Option<&Decision> {
        if mutant::is(Mutant::DecidedTwice) {
            return None;
        }
        self.unretired.get(&txn)
    }

    /// Aborts a transaction unless it is staged or decided, for a caller that knows only its id. In contrast to [`Coordinator::decide`],
    /// a finished number gives no outcome here: the transaction may have been committed.
    fn withdraw(&mut self, id: Option<TxnId>) -> Response {
        let Some(txn) = id else {
            return Response::Refused(Refusal::Misdirected);
        };
        if let Some(decision) = self.unretired.get(&txn) {
            return Response::Decision(decision.clone());
        }
        if let Some(staged) = self.staged.get(&txn) {
            return Response::Staged(staged.clone());
        }
        if self.is_claimed(txn) {
            return Response::Refused(Refusal::Claimed);
        }
        // If the session may have been forgotten, so may a commit, and an abort now would prove nothing. Checked before `look_up`, which
        // creates the session.
        if self.outcomes.may_have_dropped(txn.session, self.rules) {
            return Response::Refused(Refusal::Finished);
        }
        match self.outcomes.look_up(txn, 0, self.time, self.rules) {
            NumberState::Seen(decision) => Response::Decision(decision.clone()),
            NumberState::Finished => Response::Refused(Refusal::Finished),
            NumberState::Full => Response::Refused(Refusal::Full),
            NumberState::New => self.record(txn, Decision::Abort),
        }
    }

    fn record(&mut self, txn: TxnId, decision: Decision) -> Response {
        self.outcomes.record(txn, decision.clone());
        self.queue(txn, decision, false)
    }

    /// Keeps a commit until all participants have acknowledged it. `acknowledged`: they have.
    fn queue(&mut self, txn: TxnId, decision: Decision, acknowledged: bool) -> Response {
        if let (Decision::Commit { .. }, false) = (&decision, acknowledged) {
            self.unretired.insert(txn, decision.clone());
        }
        Response::Decision(decision)
    }

    pub(super) fn read(&self, read: &Read) -> ReadOutcome {
        ReadOutcome::Ready(match read {
            Read::Status(id) => self
                .decision(*id)
                .map_or(Seen::Nothing, |d| Seen::Decision(d.clone())),
            Read::Session(id) => Seen::Session(self.report(*id)),
            Read::Staged(attempts) => Seen::Staged(self.still_staged(attempts)),
            Read::Map(epoch) => Seen::Map(self.map.clone().filter(|map| map.epoch != *epoch)),
            Read::Users(version) => {
                let is_news = self.users.version() != *version;
                Seen::Users(is_news.then(|| Arc::clone(&self.users)))
            }
            Read::Settings => Seen::Settings(Arc::clone(&self.settings)),
            Read::Run { .. }
            | Read::Pipeline { .. }
            | Read::Values { .. }
            | Read::Functions(_)
            | Read::Captured { .. } => Seen::Nothing,
        })
    }

    fn report(&self, id: TxnId) -> SessionReport {
        let mut report = self.outcomes.report(id);
        report.is_used |=
            self.unretired.contains_key(&id) || self.staged.contains_key(&id) || self.claims.contains(id);
        report
    }

    /// Those of the attempts that are still staged.
    fn still_staged(&self, attempts: &[AttemptId]) -> Vec<AttemptId> {
        if mutant::is(Mutant::VoteForgottenWhileStaged) {
            return Vec::new();
        }
        let is_staged = |attempt: &&AttemptId| {
            let staged = self.staged.get(&attempt.txn);
            staged.is_some_and(|staged| staged.attempt == **attempt)
        };
        attempts.iter().filter(is_staged).copied().collect()
    }
}

/// The staged attempt that a decision is about. It is checked before the session's state: the client is answered before the commit is
/// recorded, so its session may have moved on already.
fn staged_attempt(staged: &BTreeMap<TxnId, Staged>, txn: TxnId) -> Option<&Staged> {
    if mutant::is(Mutant::FinishedSessionsUnstage) {
        return None;
    }
    staged.get(&txn)
}

/// The answer to a decision about a transaction that isn't staged. `None`: the decision has to be recorded first.
fn unrecorded(
    known: &NumberState<'_, Decision>,
    decision: &Decision,
    acknowledged: bool,
) -> Option<Response> {
    if mutant::is(Mutant::DecidedTwice) && matches!(known, NumberState::Seen(_)) {
        return None;
    }
    match known {
        NumberState::Seen(first) => Some(Response::Decision((*first).clone())),
        // The participants have committed it, but it isn't staged: another leader has recorded it, and the session has moved on.
        _ if acknowledged => Some(Response::Decision(decision.clone())),
        // The answer is final: a later commit with a finished number is answered in the same way.
        NumberState::Finished => Some(Response::Decision(Decision::Abort)),
        NumberState::Full => Some(Response::Refused(Refusal::Full)),
        NumberState::New => None,
    }
}

/// Whether a participant's refusal of `refused` proves that `staged` can't commit. A refusal covers all earlier attempts of the same
/// term, because a leader begins an attempt only after the one before has failed.
fn covers(refused: Option<AttemptId>, staged: &Staged, rules: Rules) -> bool {
    if mutant::is(Mutant::StagedAbortedUnasked) {
        return true;
    }
    let attempt = staged.attempt;
    let is_earlier = |number| {
        if rules < Rules::WRAPPING_ATTEMPTS || mutant::is(Mutant::WrapIgnored) {
            return number < attempt.number;
        }
        AttemptId::precedes(number, attempt.number)
    };
    refused.is_some_and(|r| r.txn == attempt.txn && r.term == attempt.term && !is_earlier(r.number))
}
