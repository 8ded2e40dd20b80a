//! Requests that arrive more than once are executed once, and every copy gets the same reply.

use quorate_base::RequestId;
use quorate_base::bounds::SESSION_IDLE_MS;
use quorate_machine::{Fate, Read, ReadOutcome, Refusal, Response, Seen};

use test_support::talk::*;

fn status(talk: &Talk, seq: u64) -> Seen {
    let read = Read::Status(RequestId { session: 7, seq });
    match talk.machine.read(&read, talk.now, u64::MAX) {
        ReadOutcome::Ready(seen) => seen,
        other => panic!("a status is always ready, not {other:?}"),
    }
}

#[test]
fn a_repeated_request_gets_its_first_reply_and_is_not_executed_again() {
    let mut talk = Talk::shard();
    let request = run("INCR n").numbered(1, 1);
    assert_eq!(talk.ask(request.clone()), int(1));
    assert_eq!(talk.run("INCR n"), int(2));
    assert_eq!(
        talk.ask(request.clone()),
        int(1),
        "the first reply, not the present value"
    );
    let twice = talk.entry(vec![request.clone(), request]);
    assert_eq!(
        twice
            .into_iter()
            .map(|(_, response)| response)
            .collect::<Vec<_>>(),
        [int(1), int(1)]
    );
    assert_eq!(talk.get("n"), Some("2".into()));
    assert_eq!(status(&talk, 1), Seen::Request(Fate::Executed));
}

#[test]
fn two_copies_in_one_entry_are_executed_once() {
    let mut talk = Talk::shard();
    let request = run("INCR n").numbered(1, 1);
    let answers = talk.entry(vec![request.clone(), request]);
    assert!(
        answers.iter().all(|(_, response)| *response == int(1)),
        "{answers:?}"
    );
    assert_eq!(talk.get("n"), Some("1".into()));
}

#[test]
fn copies_of_a_waiting_request_get_the_same_answer() {
    let mut talk = Talk::shard();
    let holder = attempt(1, 1);
    talk.ask(first_phase(prepare(holder, "SET n 5")));
    let request = run("INCR n").numbered(1, 1);
    let tickets = [(); 3].map(|()| talk.parks(request.clone()));
    assert_eq!(
        (talk.state().parked(), status(&talk, 1)),
        (1, Seen::Request(Fate::Waits))
    );
    let answers = talk.entry(vec![finish(holder, true)]);
    assert_eq!(answers[..3], tickets.map(|ticket| (ticket, int(6))));
    assert_eq!(talk.ask(request), int(6));
    assert_eq!(talk.get("n"), Some("6".into()));
    talk.assert_idle();
}

#[test]
fn a_conflict_is_remembered_as_well() {
    let mut talk = Talk::shard();
    let request = run_if("SET b 1", &[at_version("a", 1)]).numbered(1, 1);
    assert_eq!(talk.ask(request.clone()), Response::Conflict);
    assert_eq!(talk.run("SET a 1"), ok());
    assert_eq!(
        talk.ask(request),
        Response::Conflict,
        "although the condition would hold now"
    );
    assert_eq!(talk.get("b"), None);
    assert_eq!(status(&talk, 1), Seen::Request(Fate::Refused));
}

#[test]
fn requests_below_the_watermark_are_refused_and_their_replies_forgotten() {
    let mut talk = Talk::shard();
    talk.ask(run("INCR n").numbered(1, 1));
    talk.ask(run("INCR n").numbered(2, 1));
    assert_eq!(talk.ask(run("INCR n").numbered(3, 3)), int(3));
    for seq in [1, 2] {
        assert_eq!(
            talk.ask(run("INCR n").numbered(seq, 1)),
            refused(Refusal::Finished)
        );
        assert_eq!(status(&talk, seq), Seen::Request(Fate::Unknown));
    }
    assert_eq!(
        talk.ask(run("INCR n").numbered(3, 1)),
        int(3),
        "an older watermark does not lower the present one"
    );
    assert_eq!(talk.get("n"), Some("3".into()));
}

#[test]
fn an_unused_number_is_accepted_only_above_the_watermark() {
    let mut talk = Talk::shard();
    assert_eq!(talk.ask(run("INCR n").numbered(10, 5)), int(1));
    assert_eq!(talk.ask(run("INCR n").numbered(7, 5)), int(2));
    assert_eq!(talk.ask(run("INCR n").numbered(4, 4)), refused(Refusal::Finished));
}

/// The bug (seed 238 of `tests/txn_sim`): a session was forgotten after ten idle minutes, and a copy of a request that the
/// network had delayed for longer was executed as a new one. So when an idle session's replies are dropped, its watermark stays.
///
/// Refusing requests that are long past their deadline is no solution. It compares a gateway's clock with replicated
/// time: after clocks have been minutes ahead, all writes would be refused for minutes (`tests/client`).
#[test]
fn a_copy_that_arrives_after_its_reply_was_forgotten_is_not_executed() {
    let mut talk = Talk::shard();
    let request = run("INCR n").numbered(1, 1);
    assert_eq!(talk.ask(request.clone()), int(1));
    talk.now += SESSION_IDLE_MS.get_u64() * 2;
    let mut other = run("INCR other").numbered(1, 1);
    other.id = Some(RequestId { session: 8, seq: 1 });
    assert_eq!(
        talk.ask(other),
        int(1),
        "this request makes the shard forget the first session's replies"
    );
    assert_eq!(status(&talk, 1), Seen::Request(Fate::Unknown));
    assert_eq!(talk.ask(request), refused(Refusal::Finished));
    assert_eq!(
        talk.ask(run("INCR n").numbered(2, 2)),
        int(2),
        "the session can still be used"
    );
}

#[test]
fn requests_for_another_kind_of_group_are_refused() {
    let mut shard = Talk::shard();
    for request in [decide(1, commit(attempt(1, 1)), 0), retire(1)] {
        assert_eq!(shard.ask(request), refused(Refusal::Misdirected));
    }
    let mut coordinator = Talk::new(COORDINATOR);
    let misdirected = [
        run("SET a 1"),
        first_phase(prepare(attempt(1, 1), "SET a 1")),
        finish(attempt(1, 1), false),
    ];
    for request in misdirected {
        assert_eq!(coordinator.ask(request), refused(Refusal::Misdirected));
    }
}
