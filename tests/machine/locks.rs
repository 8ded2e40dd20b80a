//! Fencing tokens of locks: they rise with every grant, and a request that requires an older one has no effect.

use quorate_base::{GroupId, Reply};
use quorate_machine::{Condition, No, ReadOutcome, Response, Seen, SlotStep, Vote};

use crate::machine::digest::thawed;
use crate::machine::slots::{hand_over, step};
use test_support::talk::*;

fn token(response: &Response) -> u64 {
    let (Response::Replies(replies) | Response::Vote(Vote::Yes(replies))) = response else {
        panic!("the lock is not granted: {response:?}");
    };
    match &replies[..] {
        [Reply::Int(token), ..] => u64::try_from(*token).expect("a token is positive"),
        other => panic!("the lock is not granted: {other:?}"),
    }
}

fn held(token: u64) -> Condition {
    let key = "l".into();
    Condition::Held { key, token }
}

#[test]
fn tokens_rise_however_the_lock_has_become_free() {
    let mut talk = Talk::shard();
    let mut last = token(&talk.run("LOCK l ann 100"));
    for free in [
        "UNLOCK l ann",
        "DEL l",
        "FLUSHALL",
        "SET l x; DEL l",
        "PEXPIRE l 0",
    ] {
        talk.run(free);
        let next = token(&talk.run("LOCK l ann 100"));
        assert!(next > last, "after {free}");
        last = next;
    }
    talk.now += 100;
    let next = token(&talk.run("LOCK l bob 100"));
    assert!(next > last, "after its expiry");
    talk.machine = thawed(&talk.machine);
    assert_eq!(token(&talk.run("LOCKRENEW l bob 100")), next, "a snapshot has it");
    talk.run("UNLOCK l bob");
    talk.machine = thawed(&talk.machine);
    assert!(token(&talk.run("LOCK l ann 100")) > next, "after a restart");
}

/// Fails if a shard whose log is shorter gives a lower token than the one that the lock had elsewhere.
#[test]
fn tokens_rise_when_a_lock_has_moved_to_another_shard_or_comes_from_a_backup() {
    let (mut from, mut to) = (Talk::shard(), Talk::new(GroupId::Shard(1)));
    for _ in 0..20 {
        from.run("SET other 1");
    }
    let first = token(&from.run("LOCK l ann 100"));
    hand_over(1, &mut from, &mut to, &["l"]);
    assert_eq!(to.ask(run_if("SET a 1", &[held(first)])), ok());
    assert_eq!(token(&to.run("LOCKRENEW l ann 100")), first);
    to.run("UNLOCK l ann");
    let second = token(&to.run("LOCK l bob 100"));
    assert!(second > first, "{second} after {first}");
    to.run("UNLOCK l bob");
    let third = token(&to.ask(first_phase(prepare(
        attempt(5, 1),
        "LOCK l ann 100; UNLOCK l ann",
    ))));
    assert!(third > second, "{third} after {second}");
    to.ask(finish(attempt(5, 1), true));
    // A restored backup raises the versions first.
    let version = 1 << 30;
    to.ask(step(SlotStep::Raise { version }));
    let fourth = token(&to.run("LOCK l bob 100"));
    assert!(fourth >> 13 > version, "{fourth} after {version}");
}

/// Fails if clients that get a lock one after another in the same log entry get the same token.
#[test]
fn clients_that_share_a_log_entry_get_different_tokens() {
    let mut talk = Talk::shard();
    let requests = ["ann", "bob", "cid"].map(|who| run(&format!("LOCK l {who} 100; UNLOCK l {who}")));
    let answers = talk.entry(requests.into());
    let tokens: Vec<u64> = answers.iter().map(|(_, response)| token(response)).collect();
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[test]
fn a_lock_that_is_taken_over_several_shards_has_the_token_that_was_replied() {
    let mut talk = Talk::shard();
    let first = token(&talk.run("LOCK l ann 100; UNLOCK l ann"));
    let replied = token(&talk.ask(first_phase(prepare(attempt(5, 1), "LOCK l bob 100"))));
    assert!(replied > first);
    let other = talk.parks(run("LOCK l ann 100"));
    let answers = talk.entry(vec![finish(attempt(5, 1), true)]);
    let refused = Response::Replies(vec![Reply::Nil]);
    assert!(answers.contains(&(other, refused)), "{answers:?}");
    assert_eq!(token(&talk.run("LOCK l bob 100")), replied);
    // An aborted one leaves a gap in the tokens, no more.
    talk.run("UNLOCK l bob");
    let aborted = token(&talk.ask(first_phase(prepare(attempt(6, 1), "LOCK l cid 100"))));
    talk.ask(finish(attempt(6, 1), false));
    assert!(token(&talk.run("LOCK l bob 100")) > aborted);
}

#[test]
fn what_requires_a_lost_lock_has_no_effect() {
    let mut talk = Talk::shard();
    let old = token(&talk.run("LOCK l ann 100"));
    assert_eq!(talk.ask(run_if("SET a 1", &[held(old)])), ok());
    talk.now += 100;
    assert_eq!(
        talk.ask(run_if("SET a 2", &[held(old)])),
        Response::Conflict,
        "it has expired"
    );
    let new = token(&talk.run("LOCK l bob 100"));
    assert_eq!(talk.ask(run_if("SET a 2", &[held(old)])), Response::Conflict);
    let vote = talk.ask(first_phase(prepare_if(attempt(5, 1), "SET a 2", &[held(old)])));
    assert_eq!(vote, no(No::Condition));
    assert_eq!(
        talk.read("GET a", &[held(old)]),
        ReadOutcome::Ready(Seen::Conflict)
    );
    assert_eq!(talk.get("a"), Some("1".into()));
    assert_eq!(talk.ask(run_if("SET a 3", &[held(new)])), ok());
    // A plain string has no token, whoever its owner is.
    talk.run("SET l bob PX 100");
    assert_eq!(talk.ask(run_if("SET a 4", &[held(new)])), Response::Conflict);
}

/// Otherwise somebody could get the lock after the vote and before the commit, whose writes would then come too late.
#[test]
fn a_lock_stays_with_a_prepared_transaction_that_requires_it() {
    let mut talk = Talk::shard();
    let token = token(&talk.run("LOCK l ann 100"));
    let vote = talk.ask(first_phase(prepare_if(attempt(5, 1), "SET a 1", &[held(token)])));
    assert_eq!(vote, yes(&[Reply::ok()]));
    talk.now += 100;
    let other = talk.parks(run("LOCK l bob 100"));
    let answers = talk.entry(vec![finish(attempt(5, 1), true)]);
    let granted = answers.iter().find(|(ticket, _)| *ticket == other);
    assert!(
        granted.is_some_and(|(_, response)| self::token(response) > token),
        "{answers:?}"
    );
    assert_eq!(talk.get("a"), Some("1".into()));
}
