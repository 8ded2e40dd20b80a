//! Small and large collections in snapshots, in prepared transactions, and when they are deleted.

use quorate_base::limits::SNAPSHOT_SECTION_BYTES;
use quorate_machine::keyspace::{Keyspace, Stored};
use quorate_machine::{Frozen, Rules};

use crate::machine::snapshot::{bytes_of, thaw};
use test_support::talk::*;

/// With 25,000 elements, a collection needs more than two sections of a snapshot.
const MANY: usize = 25_000;

fn filled(many: usize) -> Talk {
    let mut talk = Talk::shard();
    for from in (0..many).step_by(500) {
        let numbers = from..many.min(from + 500);
        let all = |one: &dyn Fn(usize) -> String| numbers.clone().map(one).collect::<Vec<_>>().join(" ");
        let long = |n: usize| format!("{n}-{}", "x".repeat(100));
        talk.run(&format!("HSET hash {}", all(&|n| format!("{n} {}", long(n)))));
        talk.run(&format!("SADD set {}", all(&long)));
        talk.run(&format!(
            "ZADD zset {}",
            all(&|n| format!("{} {}", n % 77, long(n)))
        ));
        talk.run(&format!("RPUSH list {}", all(&long)));
        talk.run(&format!("LPUSH list {}", all(&|n| format!("left{n}"))));
    }
    talk.run("PEXPIRE zset 100000");
    talk
}

/// Commands that read the collections and change them further.
const FURTHER: &str = "HLEN hash; HGET hash 7; HDEL hash 7; HSET hash 8 eight; SCARD set; SREM set 9; ZRANK zset none; \
    ZRANGE zset 0 3 WITHSCORES; ZREMRANGEBYRANK zset 0 9; ZADD zset 5 new; ZCOUNT zset 5 5; LLEN list; LINDEX list 100; \
    LPOP list 3; RPOP list 2; LSET list 5 five; LRANGE list 0 9; SPOP set 3; HRANDFIELD hash 4; SRANDMEMBER set; PTTL zset";

fn other_of(talk: &Talk, frozen: &Frozen) -> Talk {
    Talk {
        machine: thaw(&bytes_of(frozen)),
        index: talk.index,
        now: talk.now,
    }
}

fn keyspace(talk: &Talk) -> &Keyspace {
    talk.state().keyspace()
}

#[test]
#[ignore = "extended suite"]
fn small_and_large_collections_are_restored_from_a_snapshot() {
    for many in [3, MANY] {
        let mut talk = filled(many);
        let frozen = talk.machine.freeze();
        let mut other = other_of(&talk, &frozen);
        assert_eq!(other.digest(), talk.digest());
        assert_eq!(keyspace(&other).digest(), keyspace(&talk).digest());
        assert_eq!(talk.run(FURTHER), other.run(FURTHER), "{many} elements");
        assert_eq!(other.digest(), talk.digest());
        for talk in [&talk, &other] {
            assert_eq!(keyspace(talk).digest(), keyspace(talk).digest_by_walk());
        }
        assert_ne!(
            thaw(&bytes_of(&frozen)).digest().ok(),
            Some(talk.digest()),
            "a frozen state does not change"
        );
    }
}

#[test]
fn a_large_collection_is_split_into_several_sections() {
    let talk = filled(MANY);
    let (mut sections, mut longest) = (0, 0);
    let put = |section: &[u8]| {
        sections += 1;
        longest = longest.max(section.len());
        Ok::<(), quorate_base::codec::CodecError>(())
    };
    talk.machine.freeze().sections(put).expect("a state is encoded");
    assert!(
        longest < 2 * SNAPSHOT_SECTION_BYTES,
        "a section of {longest} bytes"
    );
    assert!(sections > 4 * 2, "{sections} sections");
}

#[test]
fn deleted_large_values_are_left_for_another_thread_to_free() {
    let mut talk = filled(MANY);
    drop(talk.machine.take_garbage());
    talk.run("HSET small a 1; DEL small; HSET small a 1; HDEL small a; SET text 1; DEL text");
    assert!(
        talk.machine.take_garbage().is_empty(),
        "small values are freed at once"
    );
    for gone in ["DEL hash", "SET set 1", "RENAME zset list", "FLUSHALL"] {
        talk.run(gone);
        assert!(!talk.machine.take_garbage().is_empty(), "{gone}");
    }
}

#[test]
#[ignore = "extended suite"]
fn changes_of_a_prepare_become_visible_at_the_commit() {
    for many in [3, MANY] {
        for commit in [true, false] {
            let mut talk = filled(many);
            let before = talk.run("HLEN hash; LLEN list; ZCARD zset; SCARD set");
            let changes =
                "HSET hash more 1; LPUSH list more; ZADD zset 1 more; SREM set 0; SADD set more; DEL none";
            talk.ask(first_phase(prepare(attempt(5, 1), changes)));
            let digest = keyspace(&talk).digest();
            let mut other = other_of(&talk, &talk.machine.freeze());
            assert_eq!(keyspace(&other).digest(), digest);
            for talk in [&mut talk, &mut other] {
                talk.ask(finish(attempt(5, 1), commit));
                let after = talk.run("HLEN hash; LLEN list; ZCARD zset; SCARD set");
                assert_eq!(after == before, !commit, "{after:?}");
                assert_eq!(keyspace(talk).digest(), keyspace(talk).digest_by_walk());
            }
            assert_eq!(other.digest(), talk.digest());
        }
    }
}

/// The log index of the entry that last changed a key.
fn version(talk: &Talk, key: &str) -> Option<u64> {
    keyspace(talk).get(key.as_bytes()).map(Stored::version)
}

#[test]
#[ignore = "extended suite"]
fn the_version_of_a_key_changes_with_every_change_and_only_then() {
    // As in Redis, an LTRIM that trims nothing counts as a change, and so does setting a field to its present value.
    let changes = "HSET hash 1 one; HDEL hash 1; HSETNX hash fresh 1; HINCRBY hash count 1; SADD set fresh; SREM set fresh; \
        SPOP set; ZADD zset 3 fresh; ZADD zset XX 4 fresh; ZINCRBY zset 1 fresh; ZREM zset fresh; ZPOPMIN zset; LPUSH list fresh; \
        LPOP list; LSET list 0 fresh; LINSERT list BEFORE fresh fresher; LREM list 1 fresh; LTRIM list 0 -1; RPOP list";
    let none = "HDEL hash none; HSETNX hash 2 two; HGET hash 2; HINCRBY hash 2 x; SADD set kept; SREM set none; SPOP set 0; \
        SRANDMEMBER set 2; ZADD zset NX 9 kept; ZADD zset 1 kept; ZADD zset XX 1 none; ZREM zset none; ZPOPMIN zset 0; \
        ZREMRANGEBYSCORE zset (1e9 inf; LPUSHX none 1; LPOP list 0; LINSERT list BEFORE none x; LREM list 0 none; LSET list 99999999 x; \
        SADD hash 1; LPUSH set 1; ZADD list 1 1; HSET zset 1 1";
    for (many, buffered) in [(3, false), (3, true), (MANY, false), (MANY, true)] {
        let mut talk = filled(many);
        for (commands, moves) in [(changes, true), (none, false)] {
            talk.run("SADD set kept; ZADD zset 1 kept; HSET hash 2 two");
            for command in commands.split(';').map(str::trim) {
                let key = command.split(' ').nth(1).expect("a key");
                let versions = |talk: &Talk| ["hash", "set", "zset", "list"].map(|key| version(talk, key));
                let (before, mine) = (versions(&talk), version(&talk, key));
                if buffered {
                    let attempt = attempt(talk.index + 1000, 1);
                    talk.ask(first_phase(prepare(attempt, command)));
                    talk.ask(finish(attempt, true));
                } else {
                    talk.run(command);
                }
                let what = format!("{command}, buffered {buffered}, of {many}");
                assert_eq!(version(&talk, key) != mine, moves, "{what}");
                assert_eq!(versions(&talk) != before, moves, "{what}: another key");
            }
        }
    }
}

/// The digest covers the number of each element, so it shows which ones a command had to renumber.
#[test]
fn changes_near_the_head_of_a_large_list_leave_the_rest_alone_unless_the_rules_are_older() {
    let hash_after = |rules, from: usize, texts: &[&str]| {
        let mut talk = Talk::under(SHARD, rules);
        let elements: Vec<String> = (from..2000).map(|n| n.to_string()).collect();
        talk.run(&format!("RPUSH l {}", elements.join(" ")));
        for text in texts {
            talk.run(text);
        }
        keyspace(&talk)
            .get(b"l")
            .expect("a list")
            .value()
            .to_value()
            .hash()
    };
    let new = |texts| hash_after(Rules::NEWEST, 0, texts);
    assert_eq!(new(&["LREM l 1 2"]), new(&["LPOP l 3", "LPUSH l 1 0"]));
    assert_eq!(new(&["LINSERT l AFTER 1 x"]), new(&["LPOP l 2", "LPUSH l x 1 0"]));
    assert_eq!(new(&["LREM l -1 1997"]), new(&["RPOP l 3", "RPUSH l 1998 1999"]));
    let old = |from, texts| hash_after(Rules::STAMPS, from, texts);
    assert_eq!(old(0, &["LREM l 1 0"]), old(1, &[]));
    assert_eq!(old(1, &["LINSERT l BEFORE 1 0"]), old(0, &[]));
}

/// A snapshot divides a large sorted set into other runs. With different scores the names aren't in order, so a search that follows the
/// runs ends elsewhere.
#[test]
fn ranges_of_names_among_different_scores_are_the_same_after_a_snapshot() {
    let mut talk = Talk::shard();
    let members: Vec<String> = (0..1500).map(|n| format!("{} m{n}", n * 7919 % 1500)).collect();
    talk.run(&format!("ZADD z {}", members.join(" ")));
    let mut other = Talk {
        machine: super::digest::thawed(&talk.machine),
        ..talk
    };
    for n in 1..10 {
        let text = format!(
            "ZLEXCOUNT z - [m{n}; ZRANGEBYLEX z [m{n} + LIMIT 0 1; ZRANGESTORE y z [m{n} + BYLEX LIMIT 0 1"
        );
        assert_eq!(talk.run(&text), other.run(&text));
    }
    assert_eq!(
        talk.run("ZREMRANGEBYLEX z - [m3"),
        other.run("ZREMRANGEBYLEX z - [m3")
    );
    assert_eq!(talk.digest(), other.digest());
}
