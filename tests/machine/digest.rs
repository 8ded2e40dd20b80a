//! The running digest is updated with every write. It must depend on the state alone, and differ between different states.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_machine::keyspace::{Blob, Keyspace, Object, Value};
use quorate_machine::users::{UserRules, UsersChange};
use quorate_machine::{Body, Digest, Machine, Request, Response, Thaw, Vote};

use test_support::talk::*;

fn digest(machine: &Machine) -> Digest {
    machine.running_digest().expect("a state is encoded")
}

pub fn thawed(machine: &Machine) -> Machine {
    let mut thaw = Thaw::default();
    let taken = machine.freeze().sections(|section| {
        thaw.take(section).expect("a section is taken");
        Ok::<(), quorate_base::codec::CodecError>(())
    });
    taken.expect("a state is encoded");
    thaw.finish().expect("the snapshot is complete")
}

fn assert_right(machine: &Machine) {
    let keyspace = machine.as_shard().expect("a shard").keyspace();
    assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
    assert_eq!(
        digest(&thawed(machine)),
        digest(machine),
        "a snapshot keeps the digest"
    );
}

fn object(value: &'static str, expires: Option<u64>, version: u64) -> Object {
    Object::new(Value::Str(Blob::from(value.as_bytes())), expires, version)
}

#[test]
fn any_difference_in_keys_values_versions_or_expiries_changes_the_digest() {
    let of = |keys: &[(&'static str, Object)]| {
        let mut keyspace = Keyspace::default();
        for (key, object) in keys {
            keyspace.set(&Bytes::from(*key), Some(object.clone()));
        }
        keyspace.digest()
    };
    let same = [("a", object("1", None, 5)), ("b", object("22", Some(9), 6))];
    let different = [
        of(&same),
        of(&[("a", object("2", None, 5)), same[1].clone()]),
        of(&[("a", object("1", None, 6)), same[1].clone()]),
        of(&[("a", object("1", Some(0), 5)), same[1].clone()]),
        of(&[same[0].clone(), ("b", object("22", Some(10), 6))]),
        of(&[same[0].clone(), ("b", object("22", None, 6))]),
        of(&[same[0].clone(), ("b2", object("2", Some(9), 6))]),
        of(&same[..1]),
        of(&[]),
    ];
    for (n, one) in different.iter().enumerate() {
        assert!(!different[n + 1..].contains(one), "{n}: {different:x?}");
    }
    let [first, second] = same;
    assert_eq!(
        of(&[second, first]),
        different[0],
        "the order of writes does not matter"
    );
    assert_eq!(of(&[]), 0);
}

#[test]
fn locks_replies_and_time_are_part_of_the_digest() {
    let mut talk = Talk::shard();
    let mut seen = vec![digest(&talk.machine)];
    let mut next = |talk: &Talk, what: &str| {
        let now = digest(&talk.machine);
        assert!(!seen.contains(&now), "{what}");
        seen.push(now);
    };
    talk.ask(first_phase(prepare(attempt(5, 1), "SET a 1")));
    next(&talk, "a lock and an intent");
    talk.parks(run("GET a").numbered(1, 1));
    next(&talk, "a parked request");
    talk.entry(vec![finish(attempt(5, 1), false)]);
    next(&talk, "a finished attempt and a reply");
    talk.now += 1;
    talk.ask(sweep());
    next(&talk, "time");
    let mut log = Talk::new(COORDINATOR);
    let before = digest(&log.machine);
    log.ask(decide(1, commit(attempt(1, 1)), 0));
    assert_ne!(digest(&log.machine), before);
    assert_eq!(digest(&thawed(&log.machine)), digest(&log.machine));
}

#[test]
fn users_are_part_of_the_digest() {
    let mut talk = Talk::new(COORDINATOR);
    talk.ask(sweep());
    let before = digest(&talk.machine);
    let change = UsersChange {
        number: 1,
        from: 0,
        removed: Vec::new(),
        put: BTreeMap::from([(Bytes::from("ann"), UserRules::default())]),
    };
    let change = Request::anonymous(Body::Users(Box::new(change)));
    assert_eq!(talk.ask(change), Response::Done);
    assert_ne!(digest(&talk.machine), before);
    assert_eq!(digest(&thawed(&talk.machine)), digest(&talk.machine));
}

/// A replica that has started from a snapshot doesn't know that there were keys in a database.
#[test]
fn a_database_that_has_lost_its_keys_is_like_one_that_never_had_any() {
    let mut talk = Talk::shard();
    talk.run("SET a 1 PX 100; MOVE a 1");
    talk.now = 1100;
    talk.ask(sweep());
    assert!(talk.state().keyspace().is_empty());
    let mut restarted = Talk {
        machine: thawed(&thawed(&talk.machine)),
        index: talk.index,
        now: talk.now,
    };
    assert_eq!(restarted.digest(), talk.digest());
    for replica in [&mut talk, &mut restarted] {
        replica.run("SET b 1; SWAPDB 0 1");
    }
    assert_eq!(digest(&restarted.machine), digest(&talk.machine));
    assert_eq!(restarted.digest(), talk.digest());
}

#[test]
fn a_digest_entry_does_not_change_the_digest() {
    for group in [SHARD, COORDINATOR] {
        let mut talk = Talk::new(group);
        talk.ask(sweep());
        let before = digest(&talk.machine);
        assert_eq!(talk.ask(Request::anonymous(Body::Digest)), Response::Done);
        assert_eq!(digest(&talk.machine), before);
    }
}

fn some_command() -> impl Strategy<Value = String> {
    let key = prop::sample::select(vec!["a", "b", "c", "{a}d", "e"]);
    let template = prop::sample::select(vec![
        "SET K 1",
        "SET K text",
        "SET K 5 PX 30",
        "APPEND K x",
        "INCR K",
        "DEL K",
        "PEXPIRE K 20",
        "PERSIST K",
        "GETDEL K",
        "MSET K 1 z 2",
        "RENAME K z",
        "COPY z K",
        "FLUSHALL",
        "SETRANGE K 3 abc",
        "GETEX K PX 15",
    ]);
    (key, template).prop_map(|(key, template)| template.replace('K', key))
}

proptest! {
    #[test]
    #[ignore = "extended suite"]
    fn after_any_commands_the_running_digest_equals_one_computed_from_all_keys(
        steps in prop::collection::vec((some_command(), 0..8u8, 0..12u64), 1..120)
    ) {
        let mut talk = Talk::shard();
        let mut open = Vec::new();
        for (n, (text, how, later)) in (1..).zip(steps) {
            talk.now += later;
            match how {
                0 => {
                    let told = talk.entry(vec![first_phase(prepare(attempt(n, 1), &text))]);
                    let yes = |(_, response): &(_, Response)| matches!(response, Response::Vote(Vote::Yes(_)));
                    open.extend(told.iter().any(yes).then(|| attempt(n, 1)));
                }
                1 | 2 => drop(open.pop().map(|attempt| talk.entry(vec![finish(attempt, how == 1)]))),
                3 => drop(talk.entry(vec![sweep()])),
                4 => drop(talk.entry(vec![run(&text).numbered(n, n.saturating_sub(3))])),
                _ => drop(talk.entry(vec![run(&text)])),
            }
            let keyspace = talk.state().keyspace();
            prop_assert_eq!(keyspace.digest(), keyspace.digest_by_walk(), "after {}", text);
        }
        assert_right(&talk.machine);
    }
}
