//! Options that came after Redis 7.0. The replies are those of Redis 8.8, or of Valkey 9.1 if only that has the option.

use quorate_base::Reply;
use quorate_machine::{Response, Rules};

use test_support::talk::{SHARD, Talk};

const DATA: &str = "HSET h f v; ZADD z 1 m; SADD s m; MSET a abc b abdxy c q; \
                    GEOADD g 13.361389 38.115556 Palermo 15.087269 37.502669 Catania 12.758489 38.788135 west 17.24151 38.788135 east";

/// Commands, and the reply to the last one.
#[rustfmt::skip]
const CASES: &[(&str, &str)] = &[
    ("HSCAN h 0 NOVALUES MATCH f", "0 f"),
    ("ZSCAN z 0 noscores", "0 m"),
    ("SSCAN s 0 NOVALUES", "ERR NOVALUES option can only be used in HSCAN"),
    ("HSCAN h 0 NOSCORES", "ERR NOSCORES option can only be used in ZSCAN"),
    ("BITOP DIFF d a b c; GET d", "\0\0\x03\0\0"),
    ("BITOP DIFF1 d a b c; GET d", "\x10\0\x04xy"),
    ("BITOP ANDOR d a b c; GET d", "ab`\0\0"),
    ("BITOP ONE d a b c; GET d", "\x10\0\x07xy"),
    ("BITOP DIFF d a", "ERR BITOP DIFF must be called with at least two source keys."),
    ("BITCOUNT a 1", "7"),
    ("BITCOUNT a -1", "4"),
    ("HSETEX h NX FIELDS 1 n 1", "0"),
    ("HSETEX h XX FIELDS 1 n 1; HGET h n", "1"),
    ("HSETEX new XX FIELDS 1 n 1", "0"),
    ("HSETEX new NX FNX FIELDS 1 n 1", "1"),
    ("HSETEX h NX XX FIELDS 1 n 1", "ERR syntax error"),
    ("GEOSEARCH g BYPOLYGON 4 12 37 16 37 16 39 12 39 ASC WITHDIST", "Palermo 56987.4933 Catania 111411.0839 west 138085.5878"),
    ("GEOSEARCHSTORE d g BYPOLYGON 3 12 37 16 37 14 40; ZRANGE d 0 -1", "Palermo Catania"),
    ("GEOSEARCH g BYPOLYGON 4 12 37 16 37 1 1", "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"),
];

fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Error(text) => text.clone(),
        other => format!("{other:?}"),
    }
}

fn replies(mut talk: Talk, commands: &str) -> Vec<String> {
    talk.run(DATA);
    match talk.run(commands) {
        Response::Replies(replies) => replies.iter().map(flat).collect(),
        other => panic!("{commands}: {other:?}"),
    }
}

#[test]
fn newer_options_reply_as_in_redis_and_valkey() {
    for (commands, expected) in CASES {
        let reply = replies(Talk::shard(), commands).pop();
        assert_eq!(reply.as_deref(), Some(*expected), "{commands}");
    }
}

#[test]
fn newer_options_are_refused_as_by_the_last_release_until_an_upgrade_is_final() {
    for (commands, _) in CASES {
        let reply = replies(Talk::under(SHARD, Rules::STAMPS), commands).remove(0);
        let is_refused = reply == "ERR syntax error" || reply.starts_with("ERR unknown argument");
        assert!(is_refused, "{commands}: {reply}");
    }
}

#[test]
fn options_of_hash_commands_may_follow_the_fields() {
    for (given, meant) in [
        ("HEXPIRE h 9 FIELDS 2 nx f NX", "HEXPIRE h 9 NX FIELDS 2 nx f"),
        (
            "HGETEX fields FIELDS 1 f PERSIST",
            "HGETEX fields PERSIST FIELDS 1 f",
        ),
        (
            "HSETEX h FNX FIELDS 1 fields ex EX 9",
            "HSETEX h FNX EX 9 FIELDS 1 fields ex",
        ),
    ] {
        let [given, meant] = [given, meant].map(test_support::talk::commands_of);
        assert_eq!(given, meant);
    }
}
