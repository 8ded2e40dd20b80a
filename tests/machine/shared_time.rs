//! A `MULTI` renewed two keys with the same expiry on different shards. One shard prepared it just before that time, and the other just
//! after, so half of a session lived on. Now the shards run at one time, and their votes say how long they are valid.

use std::collections::BTreeMap;

use quorate_base::limits::TIMED_WAIT_MS;
use quorate_base::{GroupId, Millis, Reply};
use quorate_machine::{
    Decision, Prepare, RequestOption, Response, SharedTime, Staged, Terms, Validity, Vote, scope_of,
};
use quorate_txn::{Answer, Coordinator, Effect, Part, Txn, do_votes_commit};
use test_support::mutants::mutate;
use test_support::talk::{
    COORDINATOR, FAR, Talk, attempt, commands_of, finish, first_phase, prepare, sweep, txn,
};

const SHARDS: [GroupId; 2] = [GroupId::Shard(0), GroupId::Shard(1)];

fn at(time: Millis) -> Terms {
    let is_awaited = false;
    RequestOption::SharedTime(SharedTime { time, is_awaited }).into()
}

fn vote(talk: &mut Talk, prepare: Prepare) -> Vec<Reply> {
    match talk.ask(first_phase(prepare)) {
        Response::Vote(Vote::Yes(replies)) => replies,
        other => panic!("{other:?} is no yes"),
    }
}

/// The replies and the validity of `text`, at a shard whose time is 1500 and where `before` has run at 1000.
fn vote_on(before: &str, text: &str, shared: Millis) -> (Vec<Reply>, Validity) {
    let mut talk = Talk::shard();
    talk.run(before);
    talk.now = 1500;
    let terms = at(shared);
    let mut replies = vote(
        &mut talk,
        Prepare {
            terms,
            ..prepare(attempt(1, 1), text)
        },
    );
    let validity = Validity::of_votes([&replies[..]]);
    replies.truncate(commands_of(text).len());
    (replies, validity)
}

#[test]
fn commands_run_at_the_shared_time_until_one_of_their_keys_expires() {
    let never = Millis::MAX;
    for (before, text, shared, reply, from, until) in [
        ("SET k v PXAT 2000", "PTTL k", 1400, 600, 1500, 2000),
        ("SET k v PXAT 2000", "PTTL k", 1600, 400, 1600, 2000),
        (
            "SET other v PXAT 2000",
            "SET k v PX 700; PEXPIRETIME k",
            1400,
            2100,
            1500,
            never,
        ),
        (
            "HSETEX h PXAT 1700 FIELDS 1 f v; HSET h g v",
            "HLEN h",
            1400,
            2,
            1500,
            1700,
        ),
        ("SET other v PXAT 2000", "DBSIZE", 1400, 1, 1500, 2000),
        // The shared time revives nothing, and ends nothing early.
        ("SET k v PXAT 1450", "EXISTS k", 1400, 0, 1500, never),
        (
            "HSETEX h PXAT 1450 FIELDS 1 f v; HSET h g v",
            "HLEN h",
            1400,
            1,
            1500,
            1450,
        ),
        ("SET k v PXAT 1550", "EXISTS k", 1600, 1, 1600, 1550),
        // No leader would wait for this time.
        ("SET k v PXAT 2000", "PTTL k", 1501 + TIMED_WAIT_MS, 500, 0, never),
    ] {
        let (mut replies, validity) = vote_on(before, text, shared);
        assert_eq!(
            (replies.pop(), validity),
            (Some(Reply::Int(reply)), Validity { from, until }),
            "{before}, then {text} at {shared}"
        );
    }
}

fn prepares(effects: Vec<Effect>) -> Vec<Prepare> {
    let prepare = |effect| match effect {
        Effect::Prepare { prepare, .. } => Some(*prepare),
        _ => None,
    };
    effects.into_iter().filter_map(prepare).collect()
}

/// Stages the attempt, and lets each shard vote at its time. Returns the votes, and what the coordinator does after the last one.
fn run_attempt(
    coordinator: &mut Coordinator,
    talks: &mut [Talk; 2],
    prepares: Vec<Prepare>,
) -> (Staged, BTreeMap<GroupId, Vec<Reply>>, Vec<Effect>) {
    let staged = Staged {
        attempt: prepares[0].attempt,
        participants: SHARDS.to_vec(),
        deadline: FAR,
    };
    let (mut votes, mut effects) = (BTreeMap::new(), coordinator.staged(staged.attempt, &staged, 0));
    for ((shard, talk), prepare) in SHARDS.into_iter().zip(talks).zip(prepares) {
        let replies = vote(talk, prepare);
        effects = coordinator.vote(staged.attempt, shard, Vote::Yes(replies.clone()), 0);
        votes.insert(shard, replies);
    }
    (staged, votes, effects)
}

#[test]
fn no_leader_commits_an_attempt_whose_keys_expire_between_its_prepares() {
    mutate();
    let text = "PEXPIRE k 60000";
    let mut talks = [1999, 2000].map(|now| {
        let mut talk = Talk::shard();
        talk.run("SET k v PXAT 2000");
        talk.now = now;
        talk.ask(sweep());
        talk
    });
    let part = |shard| Part {
        shard,
        scope: scope_of(&commands_of(text), &[]),
        terms: at(1998),
        commands: commands_of(text).into(),
    };
    let begun = Txn {
        members: Vec::new(),
        id: txn(1),
        below: 0,
        started: 0,
        deadline: FAR,
        parts: SHARDS.map(part).to_vec(),
        strict: false,
    };
    let mut first = Coordinator::new(COORDINATOR, 1);
    let begun = prepares(first.begin(begun, 0));
    let (staged, votes, effects) = run_attempt(&mut first, &mut talks, begun);
    assert!(
        !effects
            .iter()
            .any(|effect| matches!(effect, Effect::Answer { .. })),
        "{effects:?}"
    );
    assert!(!do_votes_commit(votes.clone()), "a replay would commit it");

    let mut next = Coordinator::new(COORDINATOR, 2);
    next.recover(&BTreeMap::new(), &BTreeMap::from([(txn(1), staged.clone())]), 0);
    let [_, decided] =
        SHARDS.map(|shard| next.inquired(staged.attempt, shard, Vote::Yes(votes[&shard].clone())));
    assert!(matches!(&decided[..], [Effect::Decide { decide, .. }] if decide.decision == Decision::Abort));

    let again = prepares(effects);
    for (talk, prepare) in talks.iter_mut().zip(&again) {
        let awaited = first_phase(prepare.clone()).at();
        assert!(awaited > Some(2000), "the leaders wait for {awaited:?}");
        talk.now = awaited.expect("it is a time");
        talk.ask(finish(staged.attempt, false));
    }
    let (_, _, effects) = run_attempt(&mut first, &mut talks, again);
    let answer = Answer::Committed(SHARDS.map(|shard| (shard, vec![Reply::Int(0)])).to_vec());
    assert!(
        effects.contains(&Effect::Answer { txn: txn(1), answer }),
        "{effects:?}"
    );
}
