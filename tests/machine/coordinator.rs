//! The coordinator's log: the first decision for a transaction is final, and a forgotten transaction can't be committed.

use quorate_base::bounds::SESSION_IDLE_MS;
use quorate_machine::users::{UserRules, UsersChange};
use quorate_machine::{Body, Decision, Read, ReadOutcome, Request, Response, Rules, Seen, Stage, Staged};

use crate::machine::snapshot::{bytes_of, thaw};
use test_support::talk::*;

fn decided(decision: Decision) -> Response {
    Response::Decision(decision)
}

fn log(talk: &Talk) -> &quorate_machine::Coordinator {
    talk.machine.as_coordinator().expect("a coordinator")
}

#[test]
fn the_first_decision_is_final_whatever_is_asked_later() {
    let mut talk = Talk::new(COORDINATOR);
    let first = commit(attempt(1, 1));
    assert_eq!(talk.ask(decide(1, first.clone(), 0)), decided(first.clone()));
    for other in [Decision::Abort, commit(attempt(1, 2)), first.clone()] {
        assert_eq!(talk.ask(decide(1, other, 0)), decided(first.clone()));
    }
    assert_eq!(talk.ask(decide(2, Decision::Abort, 0)), decided(Decision::Abort));
    assert_eq!(
        talk.ask(decide(2, commit(attempt(2, 1)), 0)),
        decided(Decision::Abort)
    );
    assert_eq!(
        log(&talk).unretired().keys().copied().collect::<Vec<_>>(),
        [txn(1)]
    );
}

#[test]
fn the_first_decision_is_final_within_one_entry() {
    let mut talk = Talk::new(COORDINATOR);
    let answers = talk.entry(vec![
        decide(1, Decision::Abort, 0),
        decide(1, commit(attempt(1, 1)), 0),
    ]);
    assert!(
        answers
            .iter()
            .all(|(_, response)| *response == decided(Decision::Abort)),
        "{answers:?}"
    );
}

#[test]
fn a_commit_after_its_deadline_in_replicated_time_becomes_an_abort() {
    let mut talk = Talk::new(COORDINATOR);
    talk.now = FAR;
    assert_eq!(
        talk.ask(decide(1, commit(attempt(1, 1)), 0)),
        decided(commit(attempt(1, 1)))
    );
    talk.now = FAR + 1;
    assert_eq!(
        talk.ask(decide(2, commit(attempt(2, 1)), 0)),
        decided(Decision::Abort)
    );
    talk.now = 1000;
    assert_eq!(
        talk.ask(decide(3, commit(attempt(3, 1)), 0)),
        decided(Decision::Abort),
        "replicated time does not go back"
    );
    assert_eq!(
        talk.ask(decide(1, Decision::Abort, 0)),
        decided(commit(attempt(1, 1))),
        "a decision is final"
    );
}

#[test]
fn a_commit_is_still_remembered_after_it_was_retired() {
    let mut talk = Talk::new(COORDINATOR);
    let record = commit(attempt(1, 1));
    talk.ask(decide(1, record.clone(), 0));
    assert_eq!(talk.ask(retire(1)), Response::Done);
    assert_eq!(talk.ask(retire(1)), Response::Done);
    assert!(log(&talk).unretired().is_empty());
    assert_eq!(log(&talk).decision(txn(1)), Some(&record));
    assert_eq!(talk.ask(decide(1, Decision::Abort, 0)), decided(record));
}

#[test]
fn below_the_watermark_only_commits_that_are_not_retired_are_remembered() {
    let mut talk = Talk::new(COORDINATOR);
    let record = commit(attempt(1, 1));
    talk.ask(decide(1, record.clone(), 0));
    talk.ask(decide(2, Decision::Abort, 0));
    talk.ask(decide(5, Decision::Abort, 5));
    assert_eq!(talk.ask(decide(1, Decision::Abort, 0)), decided(record.clone()));
    assert_eq!(
        talk.ask(decide(2, commit(attempt(2, 1)), 0)),
        decided(Decision::Abort)
    );
    assert_eq!(
        talk.ask(decide(3, commit(attempt(3, 1)), 0)),
        decided(Decision::Abort),
        "below the watermark, although it was never seen"
    );
    talk.ask(retire(1));
    assert_eq!(log(&talk).decision(txn(1)), None);
    assert_eq!(
        talk.ask(decide(1, commit(attempt(1, 2)), 0)),
        decided(Decision::Abort),
        "it must not be committed again"
    );
    assert_eq!(
        talk.ask(decide(6, commit(attempt(6, 1)), 5)),
        decided(commit(attempt(6, 1)))
    );
}

#[test]
fn forgetting_an_idle_session_never_allows_a_late_commit() {
    let mut talk = Talk::new(COORDINATOR);
    talk.ask(decide(1, Decision::Abort, 0));
    let record = commit(attempt(2, 1));
    talk.ask(decide(2, record.clone(), 0));
    talk.now = FAR + 2 * SESSION_IDLE_MS.get_u64();
    let mut other = decide(1, Decision::Abort, 0);
    if let quorate_machine::Body::Decide(decide) = &mut other.body {
        decide.txn.session = 10;
    }
    talk.ask(other);
    assert_eq!(log(&talk).decision(txn(1)), None, "forgotten");
    assert_eq!(
        talk.ask(decide(1, commit(attempt(1, 1)), 0)),
        decided(Decision::Abort),
        "its deadline has passed"
    );
    assert_eq!(
        talk.ask(decide(2, Decision::Abort, 0)),
        decided(record),
        "a commit that is not retired is never forgotten"
    );
}

#[test]
fn a_status_is_the_logged_decision_if_there_is_one() {
    let mut talk = Talk::new(COORDINATOR);
    talk.ask(decide(1, Decision::Abort, 0));
    talk.ask(decide(2, commit(attempt(2, 1)), 0));
    let status = |seq| talk.machine.read(&Read::Status(txn(seq)), 0, u64::MAX);
    assert_eq!(status(1), ReadOutcome::Ready(Seen::Decision(Decision::Abort)));
    assert_eq!(
        status(2),
        ReadOutcome::Ready(Seen::Decision(commit(attempt(2, 1))))
    );
    assert_eq!(status(3), ReadOutcome::Ready(Seen::Nothing));
}

#[test]
fn users_are_changed_once_and_kept_in_snapshots() {
    let mut talk = Talk::new(COORDINATOR);
    let change = |number: u64, from: u64| {
        let rules = UserRules(vec!["on".into(), "nopass".into()]);
        Request::anonymous(Body::Users(Box::new(UsersChange {
            number,
            from,
            removed: Vec::new(),
            put: [("ann".into(), rules)].into(),
        })))
    };
    assert_eq!(talk.ask(change(1, 0)), Response::Done);
    assert_eq!(talk.ask(change(1, 0)), Response::Done, "it is logged again");
    assert_eq!(talk.ask(change(2, 0)), Response::Conflict);
    let users = log(&talk).users().clone();
    assert_eq!(users.version(), 1);
    let restored = thaw(&bytes_of(&talk.machine.freeze()));
    let restored = restored.as_coordinator().expect("a coordinator");
    assert_eq!(restored.users(), &users);
}

/// The bug: after 2^32 attempts in one term, the refusal of an attempt also counted for the next one, which may have been committed.
#[test]
fn a_refusal_does_not_cover_a_later_attempt_whose_number_has_wrapped() {
    test_support::mutants::mutate();
    let stage = |number, refused: Option<u32>| {
        let staged = Staged {
            attempt: attempt(1, number),
            participants: vec![SHARD],
            deadline: FAR,
        };
        let refused = refused.map(|number| attempt(1, number));
        Request::anonymous(Body::Stage(Box::new(Stage { staged, refused })))
    };
    for (rules, staying) in [(Rules::RELEASE_0_4, 1), (Rules::RELEASE_0_3, u32::MAX)] {
        let mut talk = Talk::under(COORDINATOR, rules);
        talk.ask(stage(1, Some(u32::MAX)));
        // The attempt before it is staged late.
        talk.ask(stage(u32::MAX, Some(u32::MAX - 1)));
        assert_eq!(log(&talk).staged()[&txn(1)].attempt.number, staying, "{rules:?}");
    }
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn the_mutant_of_attempt_numbers_is_found() {
    test_support::mutants::assert_found(
        quorate_base::mutant::Hunt::Attempts,
        &["coordinator::a_refusal_does_not"],
    );
}
