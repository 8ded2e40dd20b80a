//! The examples of Redis's documentation, and what its source says about the rest.

use super::*;
use crate::commands::parsed;
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;

fn shown(reply: &Reply) -> String {
    let joined = |all: Vec<String>| all.join(" ");
    match reply {
        Reply::Int(number) => number.to_string(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => text.clone(),
        Reply::Nil => "nil".into(),
        Reply::Array(all) => joined(all.iter().map(shown).collect()),
        Reply::Map(pairs) => joined(pairs.iter().flat_map(|(k, v)| [shown(k), shown(v)]).collect()),
        other => format!("{other:?}"),
    }
}

/// Runs commands, each at a time in milliseconds, and compares their replies.
fn check(steps: &[(Millis, &str, &str)]) {
    let mut keyspace = Keyspace::default();
    for (now, command, expected) in steps {
        for key in [&b"h"[..], b"to"] {
            keyspace.edit(key, 1, |value| ((), value.drop_expired(*now) > 0));
        }
        let reply = parsed(command).run(&mut Overlay::direct(&mut keyspace, 1, *now, 1));
        assert_eq!(shown(&reply), *expected, "{command}");
        assert_eq!(keyspace.digest(), keyspace.digest_by_walk(), "{command}");
        assert_eq!(keyspace.bytes(), keyspace.bytes_by_walk(), "{command}");
    }
}

#[test]
fn documented_examples() {
    check(&[
        (0, "HEXPIRE h 20 NX FIELDS 2 a b", "-2 -2"),
        (0, "HSET h a hello b world", "2"),
        (0, "HEXPIRE h 10 FIELDS 3 a b c", "1 1 -2"),
        (9_999, "HGETALL h", "a hello b world"),
        (10_000, "HGETALL h", ""),
        (10_000, "EXISTS h", "0"),
        (10_000, "HSET h a hello b world", "2"),
        (10_000, "HEXPIREAT h 600 FIELDS 2 a b", "1 1"),
        (33_000, "HTTL h FIELDS 2 a b", "567 567"),
        (33_001, "HTTL h FIELDS 2 a b", "567 567"),
        (33_001, "HPTTL h FIELDS 3 a b c", "566999 566999 -2"),
        (33_001, "HEXPIRETIME h FIELDS 2 a b", "600 600"),
        (33_001, "HPERSIST h FIELDS 1 b", "1"),
        (33_001, "HPERSIST h FIELDS 2 b c", "-1 -2"),
        (33_001, "HTTL h FIELDS 2 a b", "567 -1"),
        (33_001, "HPEXPIRE h 2000 FIELDS 2 a b", "1 1"),
        (33_001, "HPEXPIRETIME h FIELDS 2 a b", "35001 35001"),
        (35_001, "HTTL h FIELDS 1 a", "-2"),
        (35_001, "HSET h a Hello b World c !", "3"),
        (35_001, "HGETDEL h FIELDS 2 c d", "! nil"),
        (35_001, "HGETDEL h FIELDS 2 a b", "Hello World"),
        (35_001, "EXISTS h", "0"),
        (35_001, "HSET h a Hello b World", "2"),
        (35_001, "HGETEX h EX 120 FIELDS 1 a", "Hello"),
        (40_001, "HGETEX h EX 100 FIELDS 1 b", "World"),
        (64_001, "HTTL h FIELDS 3 a b c", "91 76 -2"),
        (155_001, "HGETALL h", ""),
        (200_000, "HSETEX h EXAT 260 FIELDS 2 a Hello b World", "1"),
        (200_000, "HTTL h FIELDS 2 a b", "60 60"),
        (200_000, "HSETEX h FNX EX 60 FIELDS 2 a Hello b World", "0"),
        (200_000, "HSETEX h FXX KEEPTTL FIELDS 2 a hello b world", "1"),
        (210_000, "HTTL h FIELDS 2 a b", "50 50"),
        (210_000, "HGETEX h FIELDS 2 a none", "hello nil"),
    ]);
}

#[test]
fn conditions_and_times_in_the_past() {
    check(&[
        (1_000, "HSET h a 1 b 2 c 3", "3"),
        (1_000, "HPEXPIRE h 500 XX FIELDS 1 a", "0"),
        (1_000, "HPEXPIRE h 500 GT FIELDS 1 a", "0"),
        (1_000, "HPEXPIRE h 500 LT FIELDS 1 a", "1"),
        (1_000, "HPEXPIRE h 600 nx fields 2 a b", "0 1"),
        (1_000, "HPEXPIRE h 500 GT FIELDS 2 a b", "0 0"),
        (1_000, "HPEXPIRE h 500 LT FIELDS 2 a b", "0 1"),
        (1_000, "HPEXPIRE h 501 GT FIELDS 2 a a", "1 0"),
        (1_000, "HPEXPIREAT h 1000 FIELDS 3 a a c", "2 -2 2"),
        (1_000, "HGETEX h PX 0 FIELDS 1 b", "2"),
        (1_000, "EXISTS h", "0"),
        (1_000, "HSETEX h PXAT 5 FIELDS 1 a 1", "1"),
        (1_000, "EXISTS h", "0"),
        (1_000, "HSETEX h FXX FIELDS 1 a 1", "0"),
        (1_000, "HSETEX h FNX PX 5 FIELDS 2 a 1 b 2", "1"),
        (1_000, "HSETEX h FXX FIELDS 2 a 1 c 2", "0"),
        (1_000, "HGETEX h PERSIST FIELDS 1 a", "1"),
        (1_005, "HGETALL h", "a 1"),
    ]);
}

#[test]
fn other_commands_keep_or_drop_the_time() {
    check(&[
        (0, "HSETEX h PX 50 FIELDS 4 a 1 b 2 c 3 d 4", "1"),
        (0, "HSET h a 5", "0"),
        (0, "HINCRBY h b 5", "7"),
        (0, "HINCRBYFLOAT h c 0.5", "3.5"),
        (0, "HSETNX h d 5", "0"),
        (0, "HPTTL h FIELDS 4 a b c d", "-1 50 50 50"),
        (0, "OBJECT ENCODING h", "listpackex"),
        (0, "COPY h to", "1"),
        (0, "HDEL h b", "1"),
        (0, "RENAME h to", "OK"),
        (49, "HPTTL to FIELDS 4 a b c d", "-1 -2 1 1"),
        (50, "HGETALL to", "a 5"),
        (50, "OBJECT ENCODING to", "listpack"),
    ]);
}

#[test]
fn errors_are_those_of_redis() {
    let missing = "ERR Mandatory argument FIELDS is missing or not at the right position";
    let unequal = "ERR The `numfields` parameter must match the number of arguments";
    let one_time = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
    let arity = "ERR wrong number of arguments for 'hsetex' command";
    check(&[
        (1, "SET h 1", "OK"),
        (1, "HEXPIRE h x FIELDS 1 a", &shown(&Reply::wrong_type())),
        (1, "HSETEX h FIELDS 1 a 1", &shown(&Reply::wrong_type())),
        (1, "DEL h", "1"),
        (1, "HEXPIRE h x FIELDS 1 a", &shown(&Reply::not_an_integer())),
        (
            1,
            "HEXPIRE h -1 FIELDS 1 a",
            "ERR invalid expire time, must be >= 0",
        ),
        (1, "HPEXPIREAT h 70368744177663 FIELDS 1 a", "-2"),
        (
            1,
            "HPEXPIRE h 70368744177663 FIELDS 1 a",
            "ERR invalid expire time in 'hpexpire' command",
        ),
        (1, "HEXPIRE h 1 GT 1 a", missing),
        (
            1,
            "HEXPIRE h 1 FIELDS 0 a",
            "ERR Parameter `numFields` should be greater than 0",
        ),
        (1, "HEXPIRE h 1 FIELDS 2 a", unequal),
        (
            1,
            "HTTL h FIELDS x a",
            "ERR Number of fields must be a positive integer",
        ),
        (1, "HPERSIST h FIELD 1 a", missing),
        (1, "HGETDEL h FIELDS 1 a b", unequal),
        (1, "HGETEX h KEEPTTL FIELDS 1 a", missing),
        (1, "HSETEX h FXX EX 60 KEEPTTL FIELDS 1 a 1", one_time),
        (
            1,
            "HSETEX h FXX FNX FIELDS 1 a 1",
            "ERR Only one of FXX or FNX arguments can be specified",
        ),
        (
            1,
            "HSETEX h PERSIST FIELDS 1 a 1",
            "ERR unknown argument: PERSIST",
        ),
        (1, "HSETEX h FIELDS x a 1", "ERR invalid number of fields"),
        (1, "HSETEX h FIELDS 2 a 1", arity),
        (1, "HSETEX h FNX FIELDS 1 a", arity),
    ]);
}
