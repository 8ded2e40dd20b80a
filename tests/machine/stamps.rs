//! A transaction learns at its prepare which version its writes get. The next one can rely on that before the commit is applied.

use bytes::Bytes;
use quorate_base::AttemptId;
use quorate_machine::{Body, Command, Condition, Machine, No, Request, Response, Rules, Stamp, Vote};

use test_support::talk::{
    SHARD, Talk, at_version, attempt, commands_of, finish, first_phase, no, prepare, prepare_of, run,
};

fn stamped(attempt: AttemptId, text: &str, conditions: &[Condition]) -> Request {
    let mut commands = commands_of(text);
    commands.push(Command::Stamp { key: "a".into() });
    first_phase(prepare_of(attempt, commands, conditions))
}

fn stamp_of(response: &Response) -> Stamp {
    let Response::Vote(Vote::Yes(replies)) = response else {
        panic!("the vote is {response:?}");
    };
    replies.last().and_then(Stamp::from_reply).expect("a stamp")
}

#[test]
fn the_next_transaction_prepares_in_the_entry_that_commits_the_last_one() {
    let mut talk = Talk::shard();
    let mut version = stamp_of(&talk.ask(stamped(attempt(1, 0), "INCR a", &[]))).version;
    for seq in 2..5 {
        let next = stamped(attempt(seq, 0), "INCR a", &[at_version("a", version)]);
        let responses = talk.entry(vec![finish(attempt(seq - 1, 0), true), next]);
        version = stamp_of(&responses[1].1).version;
    }
    talk.ask(finish(attempt(4, 0), true));
    assert_eq!((talk.get("a"), talk.version("a")), (Some("4".into()), version));
}

#[test]
fn a_write_between_two_transactions_fails_the_condition_on_a_stamp() {
    let mut talk = Talk::shard();
    let version = stamp_of(&talk.ask(stamped(attempt(1, 0), "INCR a", &[]))).version;
    talk.parks(run("SET a 7"));
    let next = stamped(attempt(2, 0), "INCR a", &[at_version("a", version)]);
    let responses = talk.entry(vec![finish(attempt(1, 0), true), next]);
    assert_eq!(responses.last().map(|(_, vote)| vote), Some(&no(No::Condition)));
}

#[test]
fn a_commit_never_gives_a_key_the_version_of_another_value() {
    for text in ["SET a 2", "SWAPDB 0 1"] {
        let mut talk = Talk::shard();
        talk.run("SET a 0; MOVE a 1");
        talk.entry(vec![run("SET a 1"), first_phase(prepare(attempt(1, 0), text))]);
        let before = talk.version("a");
        talk.ask(finish(attempt(1, 0), true));
        assert!(talk.version("a") > before, "{text}");
    }
}

#[test]
fn a_stamp_covers_only_the_value_and_expiry_that_the_shard_has_come_to() {
    let mut talk = Talk::shard();
    let stamp = stamp_of(&talk.ask(stamped(attempt(1, 0), "RPUSH a x; PEXPIRE a 50000; SET b y", &[])));
    talk.ask(finish(attempt(1, 0), true));
    let held = |key: &str| {
        let object = talk
            .state()
            .keyspace()
            .get(key.as_bytes())
            .expect("it was written");
        (object.value().to_value(), object.expires())
    };
    let (list, expires) = held("a");
    assert!(stamp.covers(b"a", &held("a")) && stamp.covers(b"b", &held("b")));
    assert!(!stamp.covers(b"a", &(list, expires.map(|at| at + 1))));
    assert!(!stamp.covers(b"a", &held("b")));
}

#[test]
fn under_older_rules_a_commit_has_the_version_of_its_own_entry_and_no_stamp_is_logged() {
    let mut talk = Talk::shard();
    talk.machine = Machine::at_start_of_log(SHARD);
    talk.ask(Request::anonymous(Body::Rules(Rules::REDIS_8)));
    talk.ask(first_phase(prepare(attempt(1, 0), "SET a 1")));
    talk.ask(finish(attempt(1, 0), true));
    assert_eq!(talk.version("a"), talk.ticket().index);
    let given = [Condition::Given(1), at_version("a", 1)];
    assert_eq!(stamped(attempt(2, 0), "SET a 2", &given).since(), Rules::STAMPS);
}

#[test]
fn a_replica_tells_of_a_change_only_when_it_has_applied_the_commit() {
    let mut talk = Talk::shard();
    talk.run("SET a 0");
    let version = stamp_of(&talk.ask(stamped(attempt(1, 0), "SET a 1", &[]))).version;
    let has_changed = |talk: &Talk| talk.state().has_changed(&Bytes::from("a"), version, version);
    talk.run("SET other 1");
    assert!(!has_changed(&talk), "it still has the value from before");
    talk.ask(finish(attempt(1, 0), true));
    assert!(!has_changed(&talk));
    talk.run("DEL a");
    assert!(has_changed(&talk));
}
