//! Snapshots and replicas: the same entries lead to the same state, and a state that is restored from a snapshot is the same.

use quorate_base::Millis;
use quorate_base::limits::{BULK_BYTES_MAX, FRAME_BYTES_MAX, SNAPSHOT_SECTION_BYTES};
use quorate_machine::{Decision, Frozen, Machine, Read, ReadOutcome, Request, Response, Rules, Thaw, Ticket};

use test_support::talk::*;

pub fn bytes_of(frozen: &Frozen) -> Vec<u8> {
    let mut bytes = Vec::new();
    let put = |section: &[u8]| {
        bytes.extend_from_slice(section);
        Ok::<(), quorate_base::codec::CodecError>(())
    };
    frozen.clone().sections(put).expect("a state is encoded");
    bytes
}

/// Restores a state from pieces of uneven sizes.
pub fn thaw(bytes: &[u8]) -> Machine {
    let mut thaw = Thaw::default();
    let (mut rest, mut piece) = (bytes, 1);
    while !rest.is_empty() {
        let (head, tail) = rest.split_at(piece.min(rest.len()));
        thaw.take(head).expect("a piece is taken");
        (rest, piece) = (tail, piece * 7 % 61 + 1);
    }
    thaw.finish().expect("the snapshot is complete")
}

/// A shard with everything that a state can contain: prepared, waiting (with copies), refused and finished
/// transactions, replies, expiring keys.
fn busy_shard() -> Talk {
    let mut talk = Talk::shard();
    for n in 0..300 {
        talk.run(&format!("SET key{n} {n}"));
    }
    talk.run("SET soon 1 PX 50; SET later 1 PX 5000");
    talk.ask(run("INCR n").numbered(1, 1));
    talk.ask(run("INCR n").numbered(2, 1));
    talk.ask(first_phase(prepare(attempt(5, 1), "SET key1 five; INCR n")));
    talk.ask(first_phase(prepare(attempt(6, 1), "DEL key2; SET brand new")));
    talk.ask(first_phase(prepare(attempt(7, 1), "SET key1 seven")));
    talk.ask(finish(attempt(8, 1), false));
    talk.parks(run("INCR n").numbered(3, 1).until(1300));
    talk.parks(run("INCR n").numbered(3, 1).until(1300));
    talk.parks(run("SET key2 parked").numbered(4, 1).until(1100));
    talk.parks(first_phase(prepare(attempt(2, 1), "GET key1; SET key3 two")));
    talk.parks(run("DBSIZE"));
    talk
}

/// Entries that continue everything that [`busy_shard`] left open.
fn further_entries() -> Vec<(Millis, Vec<Request>)> {
    vec![
        (1010, vec![run("INCR n").numbered(1, 1), run("SET key9 x")]),
        (1060, vec![sweep()]),
        (
            1070,
            vec![first_phase(prepare(attempt(5, 1), "SET key1 five; INCR n"))],
        ),
        (1080, vec![first_phase(prepare(attempt(7, 1), "SET key1 seven"))]),
        (1081, vec![first_phase(prepare(attempt(8, 1), "SET free 1"))]),
        (
            1090,
            vec![first_phase(prepare(attempt(2, 1), "GET key1; SET key3 two"))],
        ),
        (1101, vec![sweep(), run("GET key2").numbered(4, 1)]),
        (
            1000,
            vec![finish(attempt(5, 1), true), run("INCR n").numbered(3, 1)],
        ),
        (1110, vec![finish(attempt(6, 1), false)]),
        (
            1120,
            vec![
                run_if("SET key4 if", &[at_version("key4", 5)]),
                finish(attempt(2, 1), true),
            ],
        ),
        (
            6000,
            vec![run("DBSIZE"), sweep(), run("DBSIZE"), run("RANDOMKEY")],
        ),
        (
            6010,
            vec![
                finish(attempt(5, 1), true),
                run("INCR n").numbered(9, 9),
                run("INCR n").numbered(2, 1),
            ],
        ),
    ]
}

type Answers = Vec<(Ticket, Response)>;

fn go_on(talk: &mut Talk) -> Vec<(Answers, u32)> {
    let step = |(now, requests)| {
        talk.now = now;
        (talk.entry(requests), talk.digest())
    };
    further_entries().into_iter().map(step).collect()
}

#[test]
fn a_state_restored_from_a_snapshot_gives_the_same_answers() {
    let mut talk = busy_shard();
    assert!(talk.state().prepared().count() == 2 && talk.state().parked() == 4);
    let bytes = bytes_of(&talk.machine.freeze());
    let mut other = Talk {
        machine: thaw(&bytes),
        index: talk.index,
        now: talk.now,
    };
    assert_eq!(other.digest(), talk.digest());
    assert_eq!(other.state().keyspace().len(), talk.state().keyspace().len());
    let (one, two) = (go_on(&mut talk), go_on(&mut other));
    for (at, (one, two)) in one.iter().zip(&two).enumerate() {
        assert_eq!(one, two, "further entry {at}");
    }
    talk.assert_idle();
}

#[test]
fn replicas_are_equal_after_every_entry_even_if_one_restarts_from_snapshots() {
    let (mut one, mut two) = (busy_shard(), busy_shard());
    assert_eq!(one.digest(), two.digest());
    for (now, requests) in further_entries() {
        (one.now, two.now) = (now, now);
        assert_eq!(one.entry(requests.clone()), two.entry(requests));
        assert_eq!(one.digest(), two.digest(), "after index {}", one.index);
        two.machine = thaw(&bytes_of(&two.machine.freeze()));
        assert_eq!(
            one.digest(),
            two.digest(),
            "after the snapshot at index {}",
            one.index
        );
    }
}

#[test]
fn a_digest_shows_every_difference() {
    let talk = busy_shard();
    let changes = [
        run("SET key1x 1"),
        run("SET key7 8"),
        run("PEXPIRE key7 10000"),
        run("GET key7").numbered(11, 1),
        first_phase(prepare(attempt(20, 1), "GET key7")),
        finish(attempt(21, 1), false),
        run("GET key1"),
        run("SET key7 7"),
    ];
    for change in changes {
        let mut other = busy_shard();
        other.entry(vec![change.clone()]);
        assert_ne!(talk.digest(), other.digest(), "{change:?}");
    }
}

#[test]
fn later_entries_do_not_change_a_frozen_state() {
    let mut talk = busy_shard();
    let (frozen, before) = (talk.machine.freeze(), bytes_of(&talk.machine.freeze()));
    let digest = talk.digest();
    go_on(&mut talk);
    talk.run("FLUSHALL");
    talk.run("SET key1 after");
    assert_eq!(bytes_of(&frozen), before);
    let old = thaw(&before);
    assert_eq!(old.digest().expect("a state is encoded"), digest);
    assert_ne!(talk.digest(), digest);
}

#[test]
fn the_state_of_a_coordinator_can_be_restored_from_a_snapshot() {
    let mut talk = Talk::new(COORDINATOR);
    talk.ask(decide(1, commit(attempt(1, 1)), 0));
    talk.ask(decide(2, Decision::Abort, 0));
    talk.ask(decide(3, commit(attempt(3, 1)), 2));
    talk.ask(retire(3));
    let mut other = Talk {
        machine: thaw(&bytes_of(&talk.machine.freeze())),
        index: talk.index,
        now: talk.now,
    };
    assert_eq!(other.digest(), talk.digest());
    let further = [
        decide(1, Decision::Abort, 0),
        decide(2, commit(attempt(2, 1)), 0),
        decide(3, Decision::Abort, 0),
        retire(1),
        decide(4, commit(attempt(4, 1)), 4),
        decide(2, commit(attempt(2, 9)), 0),
    ];
    for request in further {
        assert_eq!(talk.ask(request.clone()), other.ask(request));
        assert_eq!(talk.digest(), other.digest());
    }
}

#[test]
fn a_truncated_snapshot_or_one_of_an_unknown_format_is_refused() {
    let bytes = bytes_of(&busy_shard().machine.freeze());
    let mut cut = Thaw::default();
    cut.take(&bytes[..bytes.len() - 1]).expect("a piece is taken");
    assert!(cut.finish().is_err());
    assert!(Thaw::default().finish().is_err());
    let mut wrong = Thaw::default();
    let mut other = bytes.clone();
    // The first section begins with eight bytes of length, its kind, and the number of the format.
    other[9] ^= 0x7f;
    assert!(wrong.take(&other).is_err());
}

fn sections_of(machine: &Machine) -> Vec<Vec<u8>> {
    let mut sections = Vec::new();
    let put = |section: &[u8]| {
        sections.push(section.to_vec());
        Ok::<(), quorate_base::codec::CodecError>(())
    };
    machine.freeze().sections(put).expect("a state is encoded");
    sections
}

pub fn thaw_sections(sections: &[Vec<u8>]) -> Machine {
    let mut thaw = Thaw::default();
    for section in sections {
        thaw.take(section).expect("a section is taken");
    }
    thaw.finish().expect("the snapshot is complete")
}

/// All keys with the same hash tag are in one slot, which can hold millions of them.
#[test]
fn a_large_slot_is_split_into_several_sections() {
    let mut talk = Talk::shard();
    let value = "x".repeat(10_000);
    for n in 0..500 {
        talk.run(&format!("SET {{tag}}{n} {value}"));
    }
    let sections = sections_of(&talk.machine);
    let largest = sections.iter().map(Vec::len).max();
    assert!(
        sections.len() > 5 && largest.is_some_and(|bytes| bytes < SNAPSHOT_SECTION_BYTES + 20_000),
        "{} sections, of {largest:?} bytes",
        sections.len()
    );
    let other = thaw_sections(&sections);
    assert_eq!(other.digest().ok(), talk.machine.digest().ok());
    assert_eq!(other.running_digest().ok(), talk.machine.running_digest().ok());
}

/// A reply table can be larger than any message between nodes.
#[test]
#[ignore = "extended suite"]
fn a_reply_table_larger_than_any_message_can_be_restored() {
    restore_a_large_reply_table(Rules::NEWEST);
    restore_a_large_reply_table(Rules::RELEASE_0_3);
}

fn restore_a_large_reply_table(rules: Rules) {
    let mut talk = Talk::under(SHARD, rules);
    let value = "x".repeat(BULK_BYTES_MAX);
    talk.run(&format!("SET big {value}"));
    for session in 1..=4 {
        talk.ask(run("GET big").numbered(session, 1));
    }
    let sections = sections_of(&talk.machine);
    let sizes: Vec<usize> = sections.iter().map(Vec::len).collect();
    assert!(
        sizes.iter().sum::<usize>() > BULK_BYTES_MAX + FRAME_BYTES_MAX,
        "{sizes:?}"
    );
    let is_split = sizes.iter().all(|size| *size < FRAME_BYTES_MAX);
    assert!(is_split, "{sizes:?}");
    let other = thaw_sections(&sections);
    assert_eq!(other.digest().ok(), talk.machine.digest().ok());
    assert_eq!(other.running_digest().ok(), talk.machine.running_digest().ok());
}

/// Its keys aren't absent, only missing until the snapshot is loaded.
#[test]
fn an_unloaded_shard_holds_no_keys_and_answers_no_read() {
    test_support::mutants::mutate();
    let mut talk = Talk::shard();
    talk.run("SET a 1; HSET h f 1; SET soon 1 PX 5000; SWAPDB 0 3; SET a 2");
    let (time, last_write) = (talk.machine.time(), talk.state().last_write());
    assert!(!talk.machine.unload().is_empty());
    assert_eq!(talk.state().bytes(), 0);
    assert_eq!(
        (talk.machine.time(), talk.state().last_write()),
        (time, last_write)
    );
    for text in ["GET a", "GET never", "DBSIZE"] {
        assert_eq!(talk.read(text, &[]), ReadOutcome::Locked, "{text}");
    }
    let values = Read::Values {
        keys: vec!["a".into()],
        most: u64::MAX,
    };
    assert_eq!(talk.machine.read(&values, time, u64::MAX), ReadOutcome::Locked);
    assert_eq!(talk.machine.read_committed(&values, time), None);
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
fn the_mutants_of_snapshots_are_found() {
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Snapshots, &["snapshot::an_unloaded"]);
}

#[test]
fn a_check_keeps_no_keys_but_finds_a_section_of_them_that_is_damaged() {
    let mut talk = Talk::shard();
    talk.run("SET a some-value");
    let check = |bytes: &[u8]| {
        let mut thaw = Thaw::without_keys();
        thaw.take(bytes).and_then(|()| thaw.finish())
    };
    let mut bytes = bytes_of(&talk.machine.freeze());
    let checked = check(&bytes).expect("it is whole");
    assert!(
        checked
            .as_shard()
            .is_some_and(|shard| shard.keyspace().is_empty())
    );
    let value = bytes.windows(10).position(|text| text == b"some-value");
    bytes[value.expect("the value is there") - 1] += 100;
    assert!(check(&bytes).is_err(), "the value is longer than its section");
}
