//! Keys expire only by replicated time: an expired key never comes back, and no read sees an expiry before it is in the log.

use quorate_base::Reply;
use quorate_base::bounds::EXPIRE_KEYS_MAX;
use quorate_machine::{Condition, No, ReadOutcome, Response, Rules, Seen};

use crate::machine::digest::thawed;
use test_support::mutants::mutate;
use test_support::talk::*;

#[test]
fn a_key_expires_by_the_time_of_entries_and_stays_expired() {
    let mut talk = Talk::shard();
    talk.run("SET a 1 PX 100");
    talk.now = 1099;
    assert_eq!(talk.run("EXISTS a"), int(1));
    talk.now = 1100;
    assert_eq!(talk.run("EXISTS a"), int(0));
    talk.now = 500;
    assert_eq!(
        talk.run("EXISTS a"),
        int(0),
        "still expired, although another leader's clock is behind"
    );
    assert_eq!(talk.get("a"), None);
    assert_eq!((talk.machine.time(), talk.version("a")), (1100, 0));
}

#[test]
fn a_relative_expiry_counts_from_replicated_time() {
    let mut talk = Talk::shard();
    talk.now = 5000;
    talk.run("SET z 1");
    talk.now = 1000;
    talk.run("SET a 1 PX 100");
    talk.now = 5099;
    assert_eq!(talk.run("PTTL a"), int(1));
}

#[test]
fn a_read_does_not_see_an_expiry_before_it_is_logged() {
    let mut talk = Talk::shard();
    talk.run("MSET a 1 b 1");
    talk.run("PEXPIRE a 100");
    talk.now = 1100;
    assert_eq!(talk.read("GET a", &[]), ReadOutcome::Expired);
    assert_eq!(talk.read("DBSIZE", &[]), ReadOutcome::Expired);
    assert!(
        matches!(talk.read("GET b", &[]), ReadOutcome::Ready(_)),
        "other keys are not affected"
    );
    assert_eq!(talk.ask(sweep()), Response::Done);
    assert_eq!(talk.get("a"), None);
    let ReadOutcome::Ready(Seen::Run { replies, .. }) = talk.read("DBSIZE", &[]) else {
        panic!("the expiry is logged");
    };
    assert_eq!(replies, [Reply::Int(1)]);
}

#[test]
fn a_read_does_not_see_a_field_expire_before_that_is_logged() {
    let mut talk = Talk::shard();
    talk.run("HSET h a 1 b 2 c 3");
    talk.run("HPEXPIRE h 100 FIELDS 1 a");
    talk.run("HPEXPIRE h 200 FIELDS 1 b");
    talk.now = 1100;
    assert_eq!(talk.read("HGET h b", &[]), ReadOutcome::Expired);
    // This entry logs that `a` has expired, and doesn't remove it.
    talk.run("SET other 1");
    talk.now = 1199;
    assert!(matches!(talk.read("HGET h b", &[]), ReadOutcome::Ready(_)));
    talk.now = 1200;
    assert_eq!(talk.read("HGET h b", &[]), ReadOutcome::Expired);
}

#[test]
fn an_expired_key_has_version_zero_before_and_after_it_is_removed() {
    let mut talk = Talk::shard();
    talk.run("SET a 1 PX 100");
    let set_at = talk.version("a");
    assert_eq!(set_at, talk.index);
    talk.now = 1100;
    talk.run("SET z 1");
    assert!(talk.state().keyspace().get(b"a").is_some(), "it is still stored");
    assert_eq!(talk.version("a"), 0);
    assert_eq!(
        talk.ask(run_if("SET x 1", &[at_version("a", set_at)])),
        Response::Conflict
    );
    assert_eq!(talk.ask(run_if("SET x 1", &[at_version("a", 0)])), ok());
    talk.ask(sweep());
    assert!(talk.state().keyspace().get(b"a").is_none());
    assert_eq!(talk.ask(run_if("SET x 1", &[at_version("a", 0)])), ok());
    let absent = [at_version("a", 0)];
    assert_eq!(
        talk.ask(first_phase(prepare_if(attempt(1, 1), "SET x 1", &absent))),
        yes(&[Reply::ok()])
    );
}

/// Otherwise a script that has read the field could be committed after others have seen that it is gone.
#[test]
fn a_hash_counts_as_changed_when_a_field_has_expired() {
    for in_transaction in [false, true] {
        let mut talk = Talk::shard();
        talk.run("HSET h a 1 b 2");
        talk.run("HPEXPIRE h 100 FIELDS 1 a");
        let unchanged = [at_version("h", talk.version("h"))];
        assert_eq!(talk.ask(run_if("SET x 1", &unchanged)), ok());
        talk.now = 1100;
        // This entry moves replicated time on, but does not remove the field.
        talk.run("SET other 1");
        assert_eq!(talk.read("GET x", &unchanged), ReadOutcome::Ready(Seen::Conflict));
        if in_transaction {
            let request = first_phase(prepare_if(attempt(1, 1), "SET x 2", &unchanged));
            assert_eq!(talk.ask(request), no(No::Condition));
        } else {
            assert_eq!(talk.ask(run_if("SET x 2", &unchanged)), Response::Conflict);
        }
        let now = [at_version("h", talk.version("h"))];
        assert_eq!(talk.ask(run_if("SET x 3", &now)), ok(), "the field is removed");
    }
}

#[test]
fn a_hash_whose_fields_have_all_expired_is_absent_for_every_command() {
    let mut talk = Talk::shard();
    talk.run("HSETEX h PX 100 FIELDS 2 a 1 b 2");
    talk.now = 1100;
    for text in ["KEYS *", "EXISTS h", "KEYS *"] {
        let none = if text == "EXISTS h" {
            Reply::Int(0)
        } else {
            Reply::Array(Vec::new())
        };
        assert_eq!(talk.run(text), Response::Replies(vec![none]));
    }
    assert!(talk.state().keyspace().is_empty());
}

#[test]
fn a_sweep_leaves_locked_keys_alone_until_their_decision() {
    for committed in [true, false] {
        let mut talk = Talk::shard();
        talk.run("SET a 1 PX 100; SET b 1 PX 100");
        let holder = attempt(1, 1);
        assert_eq!(
            talk.ask(first_phase(prepare(holder, "PERSIST a"))),
            yes(&[Reply::Int(1)])
        );
        talk.now = 1200;
        talk.ask(sweep());
        assert!(
            talk.state().keyspace().get(b"a").is_some(),
            "a prepared transaction holds it"
        );
        assert!(talk.state().keyspace().get(b"b").is_none());
        talk.ask(finish(holder, committed));
        talk.ask(sweep());
        assert_eq!(
            talk.get("a").is_some(),
            committed,
            "the prepared PERSIST takes effect if it is committed"
        );
    }
}

#[test]
fn a_sweep_is_bounded_and_removes_the_earliest_expiries_first() {
    let mut talk = Talk::shard();
    let keys = EXPIRE_KEYS_MAX.get() + 10;
    for key in 0..keys {
        talk.run(&format!("SET k{key} 1 PXAT {}", 2000 + keys - key));
    }
    talk.now = 10_000;
    talk.ask(sweep());
    assert_eq!(talk.state().keyspace().len(), 10);
    assert!(
        talk.state().keyspace().get(b"k0").is_some(),
        "the key that expires last is still there"
    );
    talk.ask(sweep());
    assert!(talk.state().keyspace().is_empty());
}

#[test]
fn a_sweep_that_removes_nothing_does_not_count_as_a_write() {
    let mut talk = Talk::shard();
    talk.run("SET a 1");
    let before = talk.state().last_write();
    talk.ask(sweep());
    assert_eq!(talk.state().last_write(), before);
}

/// Each transaction is prepared right behind the commit of the one before, so every sweep finds the key locked.
#[test]
fn transactions_without_a_pause_dont_keep_an_expired_key() {
    for text in ["DBSIZE; SET w 1", "GET x; SET w 1"] {
        let mut talk = Talk::under(SHARD, Rules::NEWEST);
        talk.run("SET x 1 PX 10");
        talk.ask(first_phase(prepare(attempt(1, 0), text)));
        talk.now += 10;
        let next = first_phase(prepare(attempt(2, 0), text));
        talk.entry(vec![finish(attempt(1, 0), true), next, sweep()]);
        assert!(talk.state().keyspace().get(b"x").is_none(), "{text}");
    }
}

#[test]
fn a_timed_commit_holds_only_at_its_time() {
    mutate();
    let mut talk = Talk::under(SHARD, Rules::NEWEST);
    for (now, response) in [
        (1099, Response::Conflict),
        (1100, ok()),
        (1101, Response::Conflict),
    ] {
        talk.now = now;
        assert_eq!(talk.ask(run_if("SET a 1", &[Condition::At(1100)])), response);
    }
}

#[test]
fn a_timed_commit_on_the_whole_shard_ignores_expiries_but_no_write() {
    mutate();
    for between in [None, Some("SET b 1"), Some("DEL kept")] {
        let mut talk = Talk::under(SHARD, Rules::NEWEST);
        talk.run("SET kept 1; SET x 1 PX 10; SET y 1 PX 20; SET z 1 PX 30");
        talk.run("HSET h kept 1; HSETEX h PX 10 FIELDS 1 x 1; HSETEX h PX 30 FIELDS 1 z 1");
        let version = talk.state().last_write();
        talk.now += 10;
        talk.entry([sweep()].into_iter().chain(between.map(run)).collect());
        talk.now += 10;
        talk.ask(sweep());
        talk.now += 10;
        talk.machine = thawed(&talk.machine);
        let whole = Condition::Whole { version };
        assert_eq!(
            talk.ask(run_if("SET a 1", std::slice::from_ref(&whole))),
            Response::Conflict
        );
        let timed = talk.ask(run_if("SET a 1", &[whole, Condition::At(talk.now)]));
        assert_eq!(
            timed,
            between.map_or_else(ok, |_| Response::Conflict),
            "{between:?}"
        );
    }
}

#[test]
fn a_timed_commit_on_a_hash_ignores_expired_fields_but_no_write() {
    mutate();
    let writes = [
        "HSET h kept 2",
        "HPERSIST h FIELDS 1 z",
        "HPEXPIRE h 900 FIELDS 1 later",
        "PEXPIRE h 900",
        "DEL h",
    ];
    for fields in [1, 1000] {
        for between in writes.map(Some).into_iter().chain([None]) {
            let mut talk = Talk::under(SHARD, Rules::NEWEST);
            let more: Vec<String> = (0..fields).map(|field| format!("{field} 1")).collect();
            talk.run(&format!("HSET h kept 1 {}", more.join(" ")));
            for (field, ms) in [("x", 10), ("z", 30), ("later", 500)] {
                talk.run(&format!("HSETEX h PX {ms} FIELDS 1 {field} 1"));
            }
            let (mut left, at) = (
                talk.state().keyspace().get(b"h").unwrap().value().to_value(),
                talk.now + 30,
            );
            assert_eq!(left.drop_expired(at), 2);
            talk.now += 10;
            talk.entry([sweep()].into_iter().chain(between.map(run)).collect());
            talk.machine = thawed(&talk.machine);
            talk.now = at;
            let conditions = [
                Condition::digest("h".into(), left.view(), None),
                Condition::At(at),
            ];
            assert_eq!(
                talk.ask(run_if("SET a 1", &conditions)),
                between.map_or_else(ok, |_| Response::Conflict),
                "{between:?} on {fields} fields"
            );
        }
    }
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn the_faults_of_timed_commits_are_found() {
    test_support::mutants::assert_found(
        quorate_base::mutant::Hunt::Expiries,
        &["expiry::a_timed", "shared_time::"],
    );
}
