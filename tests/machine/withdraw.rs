//! `Withdraw` asks for the outcome of a request, and has it refused for good if it was not executed. The answer
//! "refused" must be certain.

use quorate_base::bounds::{RELEASED_SESSIONS_MAX, SESSION_IDLE_MS, SESSION_REPLIES_MAX};
use quorate_base::{GroupId, Reply, RequestId};
use quorate_machine::users::UsersChange;
use quorate_machine::{Body, Decision, Fate, Refusal, Request, Response, Rules, Stage, Staged, State, Wait};

use test_support::talk::*;

fn withdraw(seq: u64) -> Request {
    Request::anonymous(Body::Withdraw).numbered(seq, 0)
}

/// The same for a transaction, at its coordinator.
fn withdraw_txn(seq: u64) -> Request {
    let mut request = Request::anonymous(Body::Withdraw);
    request.id = Some(txn(seq));
    request
}

fn stage(seq: u64) -> (Staged, Request) {
    let staged = Staged {
        attempt: attempt(seq, 1),
        participants: vec![SHARD, GroupId::Shard(1)],
        deadline: FAR,
    };
    let stage = Stage {
        staged: staged.clone(),
        refused: None,
    };
    (staged, Request::anonymous(Body::Stage(Box::new(stage))))
}

#[test]
fn withdrawing_an_unknown_id_refuses_it_forever() {
    let mut talk = Talk::shard();
    assert_eq!(talk.ask(withdraw(5)), refused(Refusal::Deadline));
    assert_eq!(talk.ask(withdraw(5)), refused(Refusal::Deadline), "repeated");
    for late in [run("SET k late").numbered(5, 0), run("SET k late").numbered(5, 5)] {
        assert_eq!(talk.ask(late), refused(Refusal::Deadline));
    }
    assert_eq!(
        talk.ask(run("SET other 1").numbered(6, 0)),
        ok(),
        "the next number is not affected"
    );
    // The number stays refused when the session goes on, and after the session has been forgotten.
    assert_eq!(talk.ask(run("SET other 2").numbered(7, 7)), ok());
    assert_eq!(
        talk.ask(run("SET k late").numbered(5, 0)),
        refused(Refusal::Finished)
    );
    talk.now += 2 * SESSION_IDLE_MS.get_u64();
    assert_eq!(
        talk.ask(run("SET k late").numbered(5, 0)),
        refused(Refusal::Finished)
    );
    assert_eq!(talk.get("k"), None);
}

#[test]
fn withdrawing_an_executed_request_returns_its_reply() {
    let mut talk = Talk::shard();
    assert_eq!(talk.ask(run("INCR n").numbered(1, 0)), int(1));
    assert_eq!(talk.ask(withdraw(1)), int(1));
    assert_eq!(
        talk.state().fate(RequestId { session: 7, seq: 1 }),
        Fate::Executed
    );
    let conflict = run_if("INCR n", &[at_version("n", 99)]).numbered(2, 0);
    assert_eq!(talk.ask(conflict), Response::Conflict);
    assert_eq!(talk.ask(withdraw(2)), Response::Conflict);
    assert_eq!(talk.get("n"), Some("1".into()));
}

/// The request may have been executed, so the answer can't be "refused".
#[test]
fn the_outcome_of_a_finished_number_is_unknown() {
    let mut talk = Talk::shard();
    assert_eq!(talk.ask(run("INCR n").numbered(1, 0)), int(1));
    assert_eq!(
        talk.ask(run("GET n").numbered(2, 2)),
        Response::Replies(vec![Reply::bulk("1")])
    );
    assert_eq!(talk.ask(withdraw(1)), refused(Refusal::Finished));
    // After a long idle time all replies are forgotten.
    talk.now += 2 * SESSION_IDLE_MS.get_u64();
    assert_eq!(talk.run("GET n"), Response::Replies(vec![Reply::bulk("1")]));
    let mut other = withdraw(1);
    other.id = Some(RequestId { session: 8, seq: 1 });
    assert_eq!(
        talk.ask(other),
        refused(Refusal::Deadline),
        "the first number of another session"
    );
    assert_eq!(talk.ask(withdraw(2)), refused(Refusal::Finished));
}

#[test]
fn a_withdrawn_request_stops_waiting_and_overwrites_no_later_write() {
    let mut talk = Talk::under(SHARD, Rules::NEWEST);
    let holder = attempt(1, 1);
    talk.ask(first_phase(prepare(holder, "SET a 1")));
    let parked = talk.parks(run("MSET a 2 n 2").numbered(1, 0));
    let (answers, late) = (talk.entry(vec![withdraw(1)]), refused(Refusal::Deadline));
    assert_eq!(answers, [(parked, late.clone()), (talk.ticket(), late)]);
    talk.run("SET n 10");
    talk.entry(vec![finish(holder, true)]);
    assert_eq!(talk.ask(run("INCR n")), int(11));
}

#[test]
fn under_older_rules_withdrawing_a_waiting_request_waits_for_its_reply() {
    for (committed, seen) in [(true, 11), (false, 1)] {
        let mut talk = Talk::under(SHARD, Rules::WHOLE_REPLIES);
        let holder = attempt(1, 1);
        talk.ask(first_phase(prepare(holder, "SET n 10")));
        let parked = talk.parks(run("INCR n").numbered(1, 0));
        let asked = talk.parks(withdraw(1));
        assert_eq!(talk.state().fate(RequestId { session: 7, seq: 1 }), Fate::Waits);
        let answers = talk.entry(vec![finish(holder, committed)]);
        assert_eq!(
            answers,
            [
                (parked, int(seen)),
                (asked, int(seen)),
                (talk.ticket(), Response::Done)
            ]
        );
        assert_eq!(talk.ask(withdraw(1)), int(seen));
    }
}

#[test]
fn a_waiting_request_past_its_deadline_is_refused_to_everybody_who_asked() {
    let mut talk = Talk::shard();
    let deadline = talk.now + 10;
    talk.ask(first_phase(prepare(attempt(1, 1), "SET n 10")));
    let parked = talk.parks(run("INCR n").numbered(1, 0).until(deadline));
    let asked = talk.parks(run("INCR n").numbered(1, 0));
    talk.now = deadline + 1;
    let late = refused(Refusal::Deadline);
    assert_eq!(
        talk.entry(vec![sweep()]),
        [
            (parked, late.clone()),
            (asked, late),
            (talk.ticket(), Response::Done)
        ]
    );
}

/// The refusal could not be stored, so the request may still be executed.
#[test]
fn a_withdrawal_fails_if_its_session_has_too_many_replies() {
    let mut talk = Talk::shard();
    let requests = (1..=SESSION_REPLIES_MAX.get_u64()).map(|seq| run("GET n").numbered(seq, 0));
    talk.entry(requests.collect());
    let next = SESSION_REPLIES_MAX.get_u64() + 1;
    assert_eq!(talk.ask(withdraw(next)), refused(Refusal::Full));
    assert_eq!(
        talk.ask(run("INCR n").numbered(next, 2)),
        int(1),
        "the request was not refused"
    );
}

/// A full table may have dropped a session together with the replies of executed requests.
#[test]
fn under_released_rules_a_full_table_drops_sessions() {
    RELEASED_SESSIONS_MAX.set(48);
    for group in [SHARD, COORDINATOR] {
        let mut talk = Talk::under(group, Rules::RELEASE_0_3);
        let other = |session: u128, body: Body| {
            let mut request = Request::anonymous(body);
            request.id = Some(RequestId { session, seq: 1 });
            request
        };
        let write = |session: u128| {
            let mut request = if group == SHARD {
                run("SET a 1")
            } else {
                decide(1, Decision::Abort, 0)
            };
            if let Body::Decide(decide) = &mut request.body {
                decide.txn.session = session;
            }
            other(session, request.body)
        };
        talk.entry((1000..1049).map(write).collect());
        for gone in [1, 1, 1000] {
            assert_eq!(
                talk.ask(other(gone, Body::Withdraw)),
                refused(Refusal::Finished),
                "{group}"
            );
        }
        assert_ne!(
            talk.ask(other(1048, Body::Withdraw)),
            refused(Refusal::Finished),
            "{group}"
        );
    }
    RELEASED_SESSIONS_MAX.assert_reached();
}

#[test]
fn withdrawing_an_unknown_transaction_aborts_it() {
    let mut talk = Talk::new(COORDINATOR);
    let aborted = Response::Decision(Decision::Abort);
    assert_eq!(talk.ask(withdraw_txn(1)), aborted);
    assert_eq!(
        talk.ask(stage(1).1),
        aborted,
        "an attempt that arrives later is not staged"
    );
    assert_eq!(talk.ask(decide(1, commit(attempt(1, 1)), 0)), aborted);
}

#[test]
fn withdrawing_a_known_transaction_returns_its_decision_or_its_staged_attempt() {
    let mut talk = Talk::new(COORDINATOR);
    let committed = commit(attempt(1, 1));
    talk.ask(decide(1, committed.clone(), 0));
    assert_eq!(talk.ask(withdraw_txn(1)), Response::Decision(committed.clone()));
    talk.ask(retire(1));
    assert_eq!(talk.ask(withdraw_txn(1)), Response::Decision(committed));

    let (staged, request) = stage(2);
    talk.ask(request);
    assert_eq!(
        talk.ask(withdraw_txn(2)),
        Response::Staged(staged.clone()),
        "it may still be committed"
    );
    assert_eq!(talk.ask(withdraw_txn(2)), Response::Staged(staged));
    // Below the session's watermark nothing is remembered, and the transaction may have been committed.
    talk.ask(decide(3, Decision::Abort, 3));
    assert_eq!(talk.ask(withdraw_txn(1)), refused(Refusal::Finished));
}

#[test]
fn a_listing_shows_the_state_of_each_transaction_and_what_it_waits_for() {
    let mut talk = Talk::shard();
    let holder = attempt(2, 1);
    talk.ask(first_phase(prepare(holder, "SET a 1")));
    // It is older than the holder of the lock, so it waits.
    talk.parks(first_phase(prepare(attempt(1, 1), "SET a 2; SET b 2")));
    talk.parks(run("INCR a").numbered(4, 0).until(5000));
    let listing = talk.state().listed(SHARD, None);
    assert_eq!(listing.left_out, 0);
    let shown: Vec<_> = listing
        .rows
        .iter()
        .map(|row| {
            (
                row.txn,
                row.state,
                row.deadline,
                row.coordinator,
                row.waits.clone(),
            )
        })
        .collect();
    let behind = vec![Wait::Lock {
        holder,
        key: Some("a".into()),
    }];
    let single = RequestId { session: 7, seq: 4 };
    assert_eq!(
        shown,
        [
            (
                txn(1),
                State::Parked,
                Some(FAR),
                Some(COORDINATOR),
                behind.clone()
            ),
            (
                txn(2),
                State::Prepared,
                Some(FAR),
                Some(COORDINATOR),
                vec![Wait::Decision(COORDINATOR)]
            ),
            (single, State::Parked, Some(5000), None, behind),
        ]
    );
    assert!(listing.rows.iter().all(|row| row.participants == [SHARD]));
    talk.entry(vec![finish(holder, true)]);
    let states = |talk: &Talk, txn| -> Vec<State> {
        let listing = talk.state().listed(SHARD, Some(txn));
        listing.rows.iter().map(|row| row.state).collect()
    };
    assert_eq!(states(&talk, txn(2)), [State::Committed]);
    assert_eq!(states(&talk, txn(1)), [State::Prepared]);
    assert_eq!(
        states(&talk, single),
        [State::Parked],
        "it waits for the lock's next holder"
    );
    talk.entry(vec![finish(attempt(1, 1), false)]);
    assert_eq!(states(&talk, single), [State::Executed]);
}

#[test]
fn a_numbered_change_of_the_users_is_made_once_or_refused_for_good() {
    let mut talk = Talk::new(COORDINATOR);
    let users = UsersChange {
        number: 1,
        from: 0,
        removed: Vec::new(),
        put: [].into(),
    };
    let change = |seq| Request::anonymous(Body::Users(Box::new(users.clone()))).numbered(seq, 1);
    assert_eq!(
        [talk.ask(change(1)), talk.ask(change(1))],
        [Response::Done, Response::Done]
    );
    assert!(matches!(
        talk.ask(withdraw(1)),
        Response::Decision(Decision::Commit { .. })
    ));
    assert_eq!(talk.ask(withdraw(2)), Response::Decision(Decision::Abort));
    assert_eq!(talk.ask(change(2)), refused(Refusal::Deadline));
}
