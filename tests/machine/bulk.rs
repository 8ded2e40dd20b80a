//! Commands on many elements give the same results as simple ones, stop before they allocate too much, and are estimated by what they use.

use bytes::Bytes;
use quorate_base::Reply;
use quorate_base::limits::REPLIES_BYTES_MAX;
use quorate_machine::Room;
use quorate_machine::commands::{find, parse_plain};
use quorate_machine::keyspace::Keyspace;
use quorate_machine::overlay::Overlay;
use quorate_machine::values::members::Buckets;
use quorate_machine::values::{Blob, Members};
use test_support::rng::Rng;
use test_support::talk::{Talk, batch, commands_of, run, sweep};

/// The text for each number, which replaces `#`.
fn each(text: &str, numbers: impl Iterator<Item = usize>, separator: &str) -> String {
    let all: Vec<String> = numbers.map(|n| text.replace('#', &n.to_string())).collect();
    all.join(separator)
}

/// Runs commands, and returns the last reply.
fn say(view: &mut Overlay<'_>, text: &str) -> Reply {
    let mut reply = Reply::Nil;
    for command in commands_of(text) {
        reply = command.run(view);
    }
    reply
}

fn numbers(all: impl Iterator<Item = usize>) -> Reply {
    Reply::Array(all.map(|n| Reply::bulk(n.to_string())).collect())
}

#[test]
fn one_command_leaves_the_same_value_as_one_for_each_element() {
    let nothing = Keyspace::default();
    for len in [20, 700] {
        let half = len / 2;
        for (add, element, at_once, single) in [
            (
                "SADD k",
                "m#",
                format!("SREM k {}", each("m#", 0..half, " ")),
                "SREM k m#",
            ),
            (
                "HSET k",
                "f# v",
                format!("HDEL k {}", each("f#", 0..half, " ")),
                "HDEL k f#",
            ),
            ("LPUSH k", "e#", format!("LTRIM k {half} -1"), "LPOP k"),
            ("RPUSH k", "e# e#", format!("LTRIM k {} -1", 3 * half), "LPOP k 3"),
            ("ZADD k", "# m#", format!("ZPOPMIN k {half}"), "ZREM k m#"),
        ] {
            let [mut one, mut other] = [0, 1].map(|seed| Overlay::new(&nothing, 0, seed));
            say(
                &mut one,
                &format!("{add} {}; {at_once}", each(element, 0..len, " ")),
            );
            say(&mut other, &each(&format!("{add} {element}"), 0..len, ";"));
            say(&mut other, &each(single, 0..half, ";"));
            assert!(one.contains(b"k"));
            assert_eq!(one.writes, other.writes, "{single} of {len}");
        }
    }
}

#[test]
fn trimming_whole_blocks_equals_trimming_single_entries() {
    let (nothing, fill) = (Keyspace::default(), each("XADD k #-1 field v#", 0..700, ";"));
    let [mut one, mut other] = [0, 1].map(|seed| Overlay::new(&nothing, 0, seed));
    say(&mut one, &fill);
    say(&mut other, &fill);
    for kept in [445, 188, 0] {
        say(&mut one, &format!("XTRIM k MAXLEN {kept}"));
        say(&mut other, &each("XTRIM k MAXLEN #", (kept..700).rev(), ";"));
        assert_eq!(say(&mut one, "XLEN k"), Reply::count(kept));
        assert_eq!(one.writes, other.writes);
        assert_eq!(say(&mut one, "MEMORY|USAGE k"), say(&mut other, "MEMORY|USAGE k"));
    }
}

#[test]
fn packed_and_large_sets_are_combined_and_sorted() {
    let nothing = Keyspace::default();
    for len in [12_usize, 120, 3000] {
        let view = &mut Overlay::new(&nothing, 0, 0);
        for (key, step) in [("a", 2), ("b", 3), ("c", 20)] {
            say(
                view,
                &format!("SADD {key} {}", each("#", (0..len).step_by(step), " ")),
            );
        }
        for name in ["UNION", "INTER", "DIFF"] {
            let is_in = |n: &usize| {
                let sets = [2, 3, 20].map(|step| n.is_multiple_of(step));
                match name {
                    "UNION" => sets.contains(&true),
                    "INTER" => sets == [true; 3],
                    _ => sets == [true, false, false],
                }
            };
            let all = || (0..len).filter(is_in);
            assert_eq!(
                say(view, &format!("S{name}STORE to a b c; SORT to")),
                numbers(all())
            );
            let page = format!("Z{name}STORE to 3 a b c; SORT to DESC LIMIT 1 5");
            assert_eq!(say(view, &page), numbers(all().rev().skip(1).take(5)));
            let limited = say(view, &format!("S{name}CARD 3 a b c LIMIT 7"));
            assert_eq!(limited, Reply::count(all().count().min(7)));
        }
    }
}

#[test]
fn counted_buckets_do_not_change_what_is_drawn() {
    let mut members: Members<()> = (0..1000_u32)
        .map(|n| (Blob::from(&n.to_le_bytes()[..]), ()))
        .collect();
    let (mut counted, mut one, mut other) = (Buckets::default(), Rng::new(1), Rng::new(1));

    while !members.is_empty() {
        let drawn = members.random(&mut counted, &mut || one.next());
        assert_eq!(
            drawn,
            members.random(&mut Buckets::default(), &mut || other.next())
        );
        let name = drawn.expect("there are some").0.clone();
        assert!(members.remove(&name).is_some());
    }
}

#[test]
fn a_command_stops_when_its_reply_is_too_large() {
    let (nothing, long) = (Keyspace::default(), "x".repeat(1 << 20));
    let view = &mut Overlay::new(&nothing, 0, 0);
    say(
        view,
        &format!("SETRANGE k 1048576 x; HSET h k {long}; RPUSH l {long}; XADD s 1 f {long}"),
    );
    say(view, "XGROUP CREATE s g 0");
    let (before, many) = (view.writes.clone(), |words: &str| words.repeat(200));
    for text in [
        format!("MGET{}", many(" k")),
        format!("HMGET h{}", many(" k")),
        format!("HGETEX h EX 9 FIELDS 200{}", many(" k")),
        format!("SORT l ALPHA{}", many(" GET #")),
        format!("XREAD STREAMS{}{}", many(" s"), many(" 0")),
        format!("XCLAIM s g c 0{} FORCE", many(" 1")),
    ] {
        let is_refused = say(view, &text) == Reply::too_large(REPLIES_BYTES_MAX);
        assert!(is_refused && view.writes == before, "{text}");
    }
}

#[test]
fn a_result_that_outgrows_the_room_has_no_effect() {
    let nothing = Keyspace::default();
    let view = &mut Overlay::new(&nothing, 0, 0);
    say(view, &format!("SADD s {}", each("#", 0..5000, " ")));
    let Reply::Bulk(payload) = say(view, "SETRANGE k 500000 x; DUMP k") else {
        panic!("no payload")
    };
    let mut commands = commands_of(&format!(
        "SUNIONSTORE to s s; SORT s{} STORE to",
        " GET #".repeat(100)
    ));
    let args: [Bytes; 3] = ["to".into(), "0".into(), payload];
    commands.push(parse_plain(find(b"restore").expect("a command"), &args).expect("valid arguments"));
    view.room = Room {
        soft: u64::MAX,
        hard: 100_000,
        later: 100_000,
    };
    for command in commands {
        assert!(matches!(command.run(view), Reply::Error(why) if why.starts_with("OOM")));
        assert!(!view.contains(b"to"));
    }
}

#[test]
fn repeated_arguments_stop_at_a_limit() {
    let (nothing, long) = (Keyspace::default(), "x".repeat(1 << 20));
    let view = &mut Overlay::new(&nothing, 0, 0);
    say(
        view,
        &format!("XADD x 1-1 f {long}; XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >"),
    );
    let again = format!(
        "XREADGROUP GROUP g c STREAMS{}{}",
        " x".repeat(300),
        " 0".repeat(300)
    );
    assert!(say(view, &again).weight() < 150 << 20);
    say(view, &format!("RPUSH l {}", each("#", 0..300, " ")));
    let sort = quorate_machine::commands::parsed(&format!("SORT l BY {long}*"));
    assert!(sort.found_keys(view).is_none());
}

#[test]
fn estimates_follow_the_part_of_a_value_that_is_used() {
    let mut talk = Talk::shard();
    talk.run(&format!("RPUSH l {}", each("e#", 0..20_000, " ")));
    talk.run(&format!("GEOADD g {}", each("10.# 10 m#", 0..5000, " ")));
    talk.run(&format!("HSET h stays v {}", each("f# v", 0..3000, " ")));
    talk.run(&format!(
        "HPEXPIREAT h 5000 FIELDS 3000 {}",
        each("f#", 0..3000, " ")
    ));
    talk.run("SETBIT b 100000000 1; SADD few m1");
    let is_long = |time, request| talk.machine.work_of(&batch(0, time, vec![request])).is_none();
    for (short, long) in [
        ("LREM l 1 e3", "LREM l 0 e3"),
        ("LPOS l e3", "LPOS l e3 RANK -1"),
        ("BITCOUNT b 0 99", "BITCOUNT b"),
        ("ZDIFF 2 few g", "ZDIFF 2 g few"),
        ("SORT l BY no LIMIT 0 9", "SORT l ALPHA LIMIT 0 9"),
        ("GEORADIUS g 10.2 10 50 m", "GEORADIUS g 10.2 10 500 km"),
    ] {
        assert_eq!(
            [short, long].map(|text| is_long(0, run(text))),
            [false, true],
            "{short}"
        );
    }
    for request in [sweep(), run("HLEN h")] {
        assert_eq!(
            [4999, 5000].map(|time| is_long(time, request.clone())),
            [false, true]
        );
    }
}
