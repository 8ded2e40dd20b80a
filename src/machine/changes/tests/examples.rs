//! The exact commands for typical changes.

use super::*;

/// Runs transactions one after another. Each comes with its change, without the key.
fn check(pair: &mut Pair, examples: &[(&str, &str)]) {
    for (commands, expected) in examples {
        let change: Vec<_> = pair
            .step(commands)
            .iter()
            .map(|line| line.replacen(" k", "", 1))
            .collect();
        assert_eq!(change.join("; "), *expected, "{commands}");
    }
}

/// A key with 3000 elements, in which `#` stands for their number.
fn large(command: &str, element: &str) -> Pair {
    let elements: Vec<_> = (0..3000).map(|n| element.replace('#', &n.to_string())).collect();
    let mut pair = Pair::default();
    assert_eq!(pair.step(&format!("{command} k {}", elements.join(" "))).len(), 3);
    pair
}

#[test]
fn strings_and_expiries() {
    #[rustfmt::skip]
    check(&mut Pair::default(), &[
        ("SET k 1 PX 1000", "SET 1 PXAT 1001001"), ("INCR k", "SET 2 PXAT 1001001"), ("SET k 2 KEEPTTL", ""), ("PERSIST k", "PERSIST"),
        ("PEXPIREAT k 2000000", "PEXPIREAT 2000000"), ("SETRANGE k 900000 abc", "SETRANGE 900000 abc"), ("APPEND k d", "SETRANGE 900003 d"),
        ("SETBIT k 40001 1", "SETRANGE 5000 @"), ("SETBIT k 8000000 0", "SETRANGE 1000000 \0"), ("SETRANGE k 4071 xy", "SETRANGE 4071 xy"),
        ("DEL k; SADD k a; PEXPIREAT k 2000000", "DEL; SADD a; PEXPIREAT 2000000"), ("SET k v", "DEL; SET v"), ("DEL k", "DEL"), ("DEL k", ""),
    ]);
}

#[test]
fn hashes() {
    #[rustfmt::skip]
    let examples = [
        ("HSET k a 1 b 2", "HSET a 1 b 2"), ("HINCRBY k a 2", "HSET a 3"), ("HSET k a 3", ""),
        ("HPEXPIREAT k 2000000 FIELDS 1 a", "HSET a 3; HPEXPIREAT 2000000 FIELDS 1 a"),
        ("HINCRBY k a 1", "HSET a 4; HPEXPIREAT 2000000 FIELDS 1 a"), ("HPERSIST k FIELDS 1 a", "HSET a 4"),
        ("HSET k c 1; HDEL k b", "HDEL b; HSET c 1"),
    ];
    let mut small = Pair::default();
    check(&mut small, &examples);
    check(
        &mut small,
        &[
            ("HDEL k a; HSET k a 4", "HDEL a; HSET a 4"),
            ("HSET k d 1; HDEL k a c", "DEL; HSET d 1"),
        ],
    );
    let mut pair = large("HSET", "f# v");
    pair.step(examples[0].0);
    check(&mut pair, &examples[1..]);
}

#[test]
fn sets_and_sorted_sets() {
    for mut pair in [Pair::default(), large("SADD", "m#")] {
        pair.step("SADD k 1 2");
        check(
            &mut pair,
            &[
                ("SADD k 2 3", "SADD 3"),
                ("SREM k 1 9; SADD k x", "SREM 1; SADD x"),
            ],
        );
    }
    for mut pair in [Pair::default(), large("ZADD", "# m#")] {
        #[rustfmt::skip]
        check(&mut pair, &[
            ("ZADD k 0.1 a", "ZADD 0.1 a"), ("ZINCRBY k 0.2 a", "ZADD 0.30000000000000004 a"), ("ZADD k -inf b", "ZADD -inf b"),
            ("ZADD k 1e300 a", "ZADD 1e300 a"), ("ZADD k 1700000000000 a", "ZADD 1700000000000 a"), ("ZPOPMIN k", "ZREM b"),
        ]);
    }
}

#[test]
fn lists() {
    let mut small = Pair::default();
    small.step("RPUSH k e0 e1 e2 e3 e4 e5 e6 e7 e8 e9");
    // Of a large list, only the ends are aligned, so no command can search from the other end.
    for (mut pair, at_right, at_left) in [
        (small, "LREM 1 v", "LREM -1 g"),
        (
            large("RPUSH", "e#"),
            "LREM -1 v",
            "LPOP 9; LPUSH e7 e5 g e3 e2 e1 e0 f",
        ),
    ] {
        #[rustfmt::skip]
        check(&mut pair, &[
            ("LPUSH k a b", "LPUSH a b"), ("RPUSH k v w x y z", "RPUSH v w x y z"), ("LPOP k 2", "LPOP 2"), ("RPOP k", "RPOP 1"),
            ("LPUSH k c; LTRIM k 0 -2", "LPUSH c; RPOP 1"), ("RPOPLPUSH k k", "LPUSH x; RPOP 1"), ("RPUSH k d; LPOP k", "LPOP 1; RPUSH d"),
            ("LSET k 0 f", "LSET 0 f"), ("LSET k 5 g", "LSET 5 g"), ("LREM k 1 e6", "LREM 1 e6"), ("LREM k -1 v", at_right),
            ("LINSERT k BEFORE e8 g", "LINSERT AFTER e7 g"), ("LREM k -1 g", at_left), ("LSET k 8 g", "LSET 8 g"),
            ("LREM k 0 g", "LREM 2 g"), ("LPUSH k h; LREM k 1 e5", "LPUSH h; LREM 1 e5"), ("LPUSH k i; LPOP k", ""),
        ]);
    }
    check(
        &mut Pair::default(),
        &[("RPUSH k a", "RPUSH a"), ("RPUSH k b; LPOP k", "RPUSH b; LPOP 1")],
    );
}

#[test]
fn streams() {
    #[rustfmt::skip]
    check(&mut Pair::default(), &[
        ("XGROUP CREATE k g $ MKSTREAM", "XGROUP CREATE g 0-0 ENTRIESREAD -1 MKSTREAM"),
        ("XADD k 1 f v; XADD k 2 f w; XADD k 3 f x", "XADD 1-0 f v; XADD 2-0 f w; XADD 3-0 f x"),
        ("XREADGROUP GROUP g c COUNT 2 STREAMS k >",
         "XGROUP CREATECONSUMER g c; XCLAIM g c 0 1-0 2-0 TIME 1000003 RETRYCOUNT 1 FORCE JUSTID; XGROUP SETID g 2-0 ENTRIESREAD 2"),
        ("XREADGROUP GROUP g c STREAMS k 9", ""), ("XACK k g 1; XDEL k 1", "XACK g 1-0; XDEL 1-0"),
        ("XADD k MAXLEN 2 4 f y", "XADD 4-0 f y; XTRIM MINID 3-0"), ("XNACK k g FAIL IDS 1 2", "XNACK g FAIL IDS 1 2-0 RETRYCOUNT 1 FORCE"),
        ("XADD k 5 f z; XCLAIM k g c 0 5 FORCE JUSTID; XDEL k 5",
         "XADD 5-0  ; XCLAIM g c 0 5-0 TIME 1000008 RETRYCOUNT 1 FORCE JUSTID; XDEL 5-0"),
        ("XGROUP DELCONSUMER k g c", "XGROUP DELCONSUMER g c"), ("XGROUP DESTROY k g", "XGROUP DESTROY g"),
        ("XSETID k 9", "XSETID 9-0 ENTRIESADDED 5 MAXDELETEDID 5-0"), ("XTRIM k MAXLEN 0", "XTRIM MAXLEN 0"),
        ("DEL k; XADD k MAXLEN 0 7 f v", "DEL; XADD 7-0  ; XTRIM MAXLEN 0"),
    ]);
}

#[test]
fn long_streams() {
    let mut pair = Pair::default();
    let entries: Vec<_> = (1..=3000).map(|n| format!("XADD k {n} f v")).collect();
    pair.step(&(entries.join("; ") + "; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >"));
    #[rustfmt::skip]
    check(&mut pair, &[
        ("XADD k 3001 f v", "XADD 3001-0 f v"), ("XACK k g 1500", "XACK g 1500-0"), ("XDEL k 129 1500", "XDEL 129-0 1500-0"),
        ("XTRIM k MINID 2000", "XTRIM MINID 2000-0"), ("XDEL k 2049; XADD k 3002 f v", "XADD 3002-0 f v; XDEL 2049-0"),
    ]);
}

#[test]
fn a_delayed_entry_that_is_due_leaves_the_group_that_a_dump_has_given_to_the_copy() {
    let mut pair = Pair::default();
    pair.step("XADD k 1 f v; XDELAY k AT 1 f w");
    assert!(
        pair.step("XPROMOTE k")
            .contains(&"XGROUP DESTROY k \0quorate:delayed".into())
    );
}

#[test]
fn a_removal_near_an_end_of_a_large_list_is_found_there() {
    let numbers: Vec<String> = (0..5000).map(|number| number.to_string()).collect();
    for (commands, expected) in [
        ("LREM k 0 7", Some(["1", "7"])),
        ("LREM k 0 4990", Some(["-1", "4990"])),
        ("LREM k 0 7; LSET k 3 x", None),
        ("LREM k 0 7; LSET k 3000 x", None),
        ("LPOP k", None),
    ] {
        let mut keyspace = Keyspace::default();
        keyspace.follow(crate::Rules::NEWEST);
        run(&mut keyspace, &format!("RPUSH k {}", numbers.join(" ")), NOW);
        let before = state(&keyspace);
        for line in commands.split("; ") {
            run(&mut keyspace, line, NOW);
        }
        let found = removal_near_end(borrowed(&before), borrowed(&state(&keyspace)));
        assert_eq!(
            found,
            expected.map(|args| args.map(Bytes::from).to_vec()),
            "{commands}"
        );
    }
}
