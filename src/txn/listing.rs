//! Rows of `TXN LIST` for a coordinator: the transactions that its leader runs, and those in its log.

use super::committing::Committing;
use super::coordinator::{Active, Coordinator, Phase};
use quorate_base::{AttemptId, Millis, TxnId};
use quorate_machine::{Decision, Listing, Row, Staged, State, Wait};

#[derive(Clone, Copy)]
enum CoordinatorTxn<'a> {
    Active(TxnId, &'a Active),
    /// Staged in the log. This leader may or may not have asked the participants yet.
    Staged(&'a Staged),
    /// Committed. According to the log, not all participants have acknowledged it.
    Committing(TxnId, &'a Decision),
    /// Finished.
    Decided(TxnId, &'a Decision),
}

impl Coordinator {
    /// All running transactions; or only `only`, which may also be finished.
    #[must_use]
    pub fn listed(&self, log: &quorate_machine::Coordinator, only: Option<TxnId>) -> Listing {
        let wanted = |txn: &TxnId| only.is_none_or(|only| only == *txn);
        let mut found: Vec<(Millis, CoordinatorTxn<'_>)> = Vec::new();
        let active = self.active.iter().filter(|(txn, _)| wanted(txn));
        found.extend(active.map(|(&txn, active)| (active.txn.started, CoordinatorTxn::Active(txn, active))));
        // Start times are not in the log, so these count as the oldest.
        let staged = log.staged().iter().filter(|(txn, _)| wanted(txn));
        let staged = staged.filter(|(txn, _)| !self.active.contains_key(txn));
        found.extend(staged.map(|(_, staged)| (0, CoordinatorTxn::Staged(staged))));
        let commits = log.unretired().iter().filter(|(txn, _)| wanted(txn));
        found.extend(commits.map(|(&txn, decision)| (0, CoordinatorTxn::Committing(txn, decision))));
        if let Some(txn) = only
            && !log.unretired().contains_key(&txn)
            && let Some(decision) = log.decision(txn)
        {
            found.push((0, CoordinatorTxn::Decided(txn, decision)));
        }
        let row = |found| match found {
            CoordinatorTxn::Active(txn, active) => self.active_row(txn, active),
            CoordinatorTxn::Staged(staged) => self.staged_row(staged),
            CoordinatorTxn::Committing(txn, decision) => self.decided_row(txn, decision, true),
            CoordinatorTxn::Decided(txn, decision) => self.decided_row(txn, decision, false),
        };
        Listing::oldest(found, |found| Row {
            coordinator: Some(self.group),
            ..row(found)
        })
    }

    fn active_row(&self, txn: TxnId, active: &Active) -> Row {
        let (state, waits) = match &active.phase {
            Phase::Queued => {
                let keys = active.keys_by_lane();
                let lanes: Vec<_> = keys.keys().copied().collect();
                let ahead = self.admission.ahead_of(txn, &lanes).into_iter();
                let turn = |(behind, lane): (_, Option<_>)| Wait::Turn {
                    behind,
                    lane: lane.and_then(|lane| keys.get(&lane).cloned()),
                };
                (State::Queued, ahead.map(turn).collect())
            }
            Phase::Preparing { votes, staged } => {
                let silent = active
                    .txn
                    .parts
                    .iter()
                    .filter(|part| !votes.contains_key(&part.shard));
                let votes = silent.map(|part| Wait::Vote(part.shard));
                let log = (!staged).then_some(Wait::Log(self.group));
                let state = if *staged { State::Staged } else { State::Preparing };
                (state, votes.chain(log).collect())
            }
            Phase::Waiting { about, .. } => (State::Waiting, vec![Wait::Retry(*about)]),
            Phase::Deciding => (State::Deciding, self.unsettled(txn)),
        };
        let attempt = AttemptId {
            txn,
            term: self.term,
            number: active.number,
        };
        Row {
            attempt: (active.number > 0).then_some(attempt),
            started: Some(active.txn.started),
            deadline: Some(active.txn.deadline),
            participants: active.txn.parts.iter().map(|part| part.shard).collect(),
            ..Row::new(txn, state).waiting_for(waits)
        }
    }

    /// The participants that have not answered the inquiry; the log if all have.
    fn unsettled(&self, txn: TxnId) -> Vec<Wait> {
        let silent = self.resolving.silent(txn);
        if silent.is_empty() {
            return vec![Wait::Log(self.group)];
        }
        silent.into_iter().map(Wait::Vote).collect()
    }

    fn staged_row(&self, staged: &Staged) -> Row {
        let txn = staged.attempt.txn;
        let (state, waits) = match self.committing.get(&txn) {
            // Committed, but still staged in the log.
            Some(committing) => (State::Committing, self.untold(Some(committing))),
            None if self.resolving.contains(txn) => (State::Staged, self.unsettled(txn)),
            None => {
                let votes = staged.participants.iter().copied().map(Wait::Vote);
                (State::Staged, votes.collect())
            }
        };
        Row {
            attempt: Some(staged.attempt),
            deadline: Some(staged.deadline),
            participants: staged.participants.clone(),
            ..Row::new(txn, state).waiting_for(waits)
        }
    }

    /// The participants that have not acknowledged a commit. If there are none, the log: the record is
    /// missing, or this leader hasn't taken the commit over yet.
    fn untold(&self, committing: Option<&Committing>) -> Vec<Wait> {
        let left = committing.into_iter().flat_map(|committing| &committing.left);
        let left: Vec<Wait> = left.copied().map(Wait::Acknowledgement).collect();
        if left.is_empty() {
            return vec![Wait::Log(self.group)];
        }
        left
    }

    fn decided_row(&self, txn: TxnId, decision: &Decision, committing: bool) -> Row {
        let Decision::Commit {
            attempt,
            participants,
            deadline,
        } = decision
        else {
            return Row::new(txn, State::Aborted);
        };
        let (state, waits) = if committing {
            (State::Committing, self.untold(self.committing.get(&txn)))
        } else {
            (State::Committed, Vec::new())
        };
        Row {
            attempt: Some(*attempt),
            deadline: Some(*deadline),
            participants: participants.iter().map(|(shard, _)| *shard).collect(),
            ..Row::new(txn, state).waiting_for(waits)
        }
    }

    /// True if this leader runs the transaction or will run it. False if it only asks the participants about
    /// it.
    #[must_use]
    pub fn is_running(&self, txn: TxnId) -> bool {
        self.active.contains_key(&txn) && !self.resolving.contains(txn)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;
    use crate::{Effect, Part, Txn};
    use quorate_base::GroupId;
    use quorate_base::limits::{LISTED_ROWS_MAX, LISTED_WAITS_MAX};
    use quorate_machine::{Batch, Body, Machine, No, Origin, Request, Response, Scope, Stage, Terms, Vote};

    const GROUP: GroupId = GroupId::Coordinator(0);

    fn id(seq: u64) -> TxnId {
        TxnId { session: 1, seq }
    }

    fn attempt(seq: u64, number: u32) -> AttemptId {
        AttemptId {
            txn: id(seq),
            term: 3,
            number,
        }
    }

    fn txn_on(seq: u64, keys: &[&'static str]) -> Txn {
        let part = |(shard, key): (u16, &&'static str)| Part {
            shard: GroupId::Shard(shard),
            scope: Scope::Keys(vec![Bytes::from(*key)]),
            terms: Terms::default(),
            commands: Vec::new().into(),
        };
        Txn {
            id: id(seq),
            below: 0,
            started: 100 + seq,
            strict: false,
            members: Vec::new(),
            deadline: 1000,
            parts: (0..).zip(keys).map(part).collect(),
        }
    }

    struct World {
        coordinator: Coordinator,
        log: Machine,
        index: u64,
    }

    impl World {
        fn new() -> World {
            World {
                coordinator: Coordinator::new(GROUP, 3),
                log: Machine::new(GROUP),
                index: 0,
            }
        }

        fn write(&mut self, body: Body) -> Response {
            self.index += 1;
            let batch = Batch {
                origin: Origin { node: 1, nonce: 0 },
                time: 0,
                seed: 0,
                requests: vec![Request::anonymous(body)],
            };
            let mut answers = self.log.apply(self.index, batch);
            answers.pop().expect("every request has a response").1
        }

        fn stage(&mut self, seq: u64, number: u32, shards: u16) -> Staged {
            let staged = Staged {
                attempt: attempt(seq, number),
                participants: (0..shards).map(GroupId::Shard).collect(),
                deadline: 1000,
            };
            let stage = Stage {
                staged: staged.clone(),
                refused: None,
            };
            self.write(Body::Stage(Box::new(stage)));
            staged
        }

        fn rows(&self, only: Option<TxnId>) -> Vec<Row> {
            let log = self.log.as_coordinator().expect("a coordinator");
            self.coordinator.listed(log, only).rows
        }

        fn shown(&self, seq: u64) -> (State, Vec<Wait>) {
            let mut rows = self.rows(Some(id(seq)));
            assert_eq!(rows.len(), 1, "{rows:?}");
            let row = rows.remove(0);
            assert_eq!(row.coordinator, Some(GROUP));
            (row.state, row.waits)
        }

        fn yes(&mut self, seq: u64, number: u32, shard: u16) {
            let yes = Vote::Yes(Vec::new());
            self.coordinator
                .vote(attempt(seq, number), GroupId::Shard(shard), yes, 0);
        }
    }

    fn votes(shards: &[u16]) -> Vec<Wait> {
        shards
            .iter()
            .map(|&shard| Wait::Vote(GroupId::Shard(shard)))
            .collect()
    }

    #[test]
    fn each_state_lists_what_it_waits_for() {
        let mut world = World::new();
        world.coordinator.begin(txn_on(1, &["a", "b"]), 100);
        let log = Wait::Log(GROUP);
        let (state, waits) = world.shown(1);
        assert_eq!(
            (state, waits),
            (State::Preparing, [votes(&[0, 1]), vec![log.clone()]].concat())
        );
        world.yes(1, 1, 0);
        assert_eq!(world.shown(1).1, [votes(&[1]), vec![log.clone()]].concat());
        let staged = world.stage(1, 1, 2);
        world.coordinator.staged(attempt(1, 1), &staged, 100);
        assert_eq!(world.shown(1), (State::Staged, votes(&[1])));
        world.yes(1, 1, 1);
        let untold = |shards: &[u16]| -> Vec<Wait> {
            let wait = |&shard| Wait::Acknowledgement(GroupId::Shard(shard));
            shards.iter().map(wait).collect()
        };
        assert_eq!(world.shown(1), (State::Committing, untold(&[0, 1])));
        world.coordinator.acknowledged(attempt(1, 1), GroupId::Shard(0));
        assert_eq!(world.shown(1), (State::Committing, untold(&[1])));
        world.coordinator.acknowledged(attempt(1, 1), GroupId::Shard(1));
        assert_eq!(
            world.shown(1),
            (State::Committing, vec![log.clone()]),
            "acknowledged, but not recorded"
        );
        let [Effect::Decide { decide, .. }] = &world.coordinator.tick(1000)[..] else {
            panic!("it must be recorded now");
        };
        let commit = decide.decision.clone();
        assert!(decide.acknowledged, "{decide:?}");
        world.write(Body::Decide(decide.clone()));
        assert_eq!(
            world.coordinator.decided(id(1), &commit, 1000).len(),
            1,
            "an answer"
        );
        assert_eq!(world.rows(None), [], "recorded as acknowledged");
        assert_eq!(world.shown(1), (State::Committed, Vec::new()));
    }

    #[test]
    fn a_queued_transaction_lists_those_ahead_and_the_shared_key() {
        let mut world = World::new();
        world.coordinator.begin(txn_on(1, &["a", "b"]), 100);
        world.coordinator.begin(txn_on(2, &["c", "b"]), 100);
        let lane = Some((GroupId::Shard(1), Bytes::from("b")));
        let behind = Wait::Turn { behind: id(1), lane };
        assert_eq!(world.shown(2), (State::Queued, vec![behind]));
        let mut alone = txn_on(3, &["a", "b"]);
        alone.parts[0].scope = Scope::All;
        world.coordinator.begin(alone, 100);
        let turn = |behind| Wait::Turn { behind, lane: None };
        assert_eq!(world.shown(3), (State::Queued, vec![turn(id(1)), turn(id(2))]));
        world.coordinator.begin(txn_on(4, &["z", "y"]), 100);
        assert_eq!(world.shown(4), (State::Queued, vec![turn(id(3))]));
        let all: Vec<TxnId> = world.rows(None).iter().map(|row| row.txn).collect();
        assert_eq!(all, [id(1), id(2), id(3), id(4)], "the oldest first");
    }

    #[test]
    fn rows_of_waiting_and_of_staged_transactions() {
        let mut world = World::new();
        world.coordinator.begin(txn_on(1, &["a", "b"]), 100);
        world
            .coordinator
            .vote(attempt(1, 1), GroupId::Shard(0), Vote::No(No::Locked), 100);
        let (state, waits) = world.shown(1);
        assert_eq!(state, State::Waiting);
        assert!(matches!(waits[..], [Wait::Retry(at)] if at > 100), "{waits:?}");

        // Staged by an earlier leader: first without an inquiry, then with one.
        let staged = world.stage(2, 7, 3);
        assert_eq!(world.shown(2), (State::Staged, votes(&[0, 1, 2])));
        world.coordinator.undecided(&staged);
        assert!(!world.coordinator.is_running(id(2)));
        world
            .coordinator
            .inquired(attempt(2, 7), GroupId::Shard(1), Vote::Yes(Vec::new()));
        assert_eq!(world.shown(2), (State::Staged, votes(&[0, 2])));
        world
            .coordinator
            .inquired(attempt(2, 7), GroupId::Shard(0), Vote::No(No::Late));
        assert_eq!(world.shown(2), (State::Staged, vec![Wait::Log(GROUP)]));
    }

    #[test]
    fn a_listing_is_bounded_and_keeps_the_oldest() {
        let mut world = World::new();
        let more = 10;
        for seq in 0..(LISTED_ROWS_MAX + more) as u64 {
            world.coordinator.begin(txn_on(seq, &["a"]), 100);
        }
        let log = world.log.as_coordinator().expect("a coordinator");
        let listing = world.coordinator.listed(log, None);
        assert_eq!((listing.rows.len(), listing.left_out), (LISTED_ROWS_MAX, more));
        let kept: BTreeSet<TxnId> = listing.rows.iter().map(|row| row.txn).collect();
        assert_eq!(kept.last(), Some(&id(LISTED_ROWS_MAX as u64 - 1)));

        let shards = 3 * LISTED_WAITS_MAX;
        let row = Row::new(id(1), State::Staged);
        let row = row.waiting_for((0..shards).map(|_| Wait::Log(GROUP)));
        assert_eq!(
            (row.waits.len(), row.more_waits),
            (LISTED_WAITS_MAX, 2 * LISTED_WAITS_MAX)
        );
    }
}
