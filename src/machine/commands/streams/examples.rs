//! Examples from the documentation of Redis 8, with ids and times that the tests choose.

use bytes::Bytes;

use crate::commands::{find, parse_plain, parsed};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::{Rules, Writes};
use quorate_base::{Millis, Reply};

/// A keyspace at a time that the test sets.
pub(super) struct Talk {
    pub nothing: Keyspace,
    pub writes: Writes,
    pub now: Millis,
}

impl Talk {
    pub(super) fn at(now: Millis) -> Talk {
        Talk {
            nothing: Keyspace::default(),
            writes: Writes::default(),
            now,
        }
    }

    pub(super) fn say(&mut self, text: &str) -> String {
        let words: Vec<Bytes> = text.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let spec = find(&words[0]).expect("a command");
        let command = match parse_plain(spec, &words[1..]) {
            Ok(command) => command,
            Err(error) => return shown(&error),
        };
        let mut view = Overlay::new(&self.nothing, self.now, 1);
        view.writes = std::mem::take(&mut self.writes);
        let reply = command.run(&mut view);
        self.writes = std::mem::take(&mut view.writes);
        shown(&reply)
    }

    /// Runs commands, each of which must get the reply that follows it.
    pub(super) fn check(&mut self, steps: &[(&str, &str)]) {
        for (command, reply) in steps {
            assert_eq!(self.say(command), *reply, "{command}");
        }
    }
}

pub(super) fn shown(reply: &Reply) -> String {
    let all = |items: &[Reply]| items.iter().map(shown).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Simple(text) => text.to_string(),
        Reply::Error(text) => text.clone(),
        Reply::Int(number) => number.to_string(),
        Reply::Nil | Reply::NilArray => "nil".to_owned(),
        Reply::Array(items) => format!("[{}]", all(items)),
        Reply::Map(pairs) | Reply::Keyed(pairs) => {
            let pairs = pairs
                .iter()
                .map(|(key, value)| format!("{}: {}", shown(key), shown(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn xackdel_acknowledges_and_deletes() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 field1 value1", "1-0"),
        ("XADD s 2-0 field2 value2", "2-0"),
        ("XGROUP CREATE s g 0", "OK"),
        (
            "XREADGROUP GROUP g consumer1 COUNT 2 STREAMS s >",
            "{s: [[1-0 [field1 value1]] [2-0 [field2 value2]]]}",
        ),
        ("XPENDING s g", "[2 1-0 2-0 [[consumer1 2]]]"),
        ("XACKDEL s g KEEPREF IDS 2 1-0 2-0", "[1 1]"),
        ("XPENDING s g", "[0 nil nil nil]"),
        ("XRANGE s - +", "[]"),
        ("XACKDEL s g IDS 1 1-0", "[-1]"),
        ("XACKDEL s none IDS 2 1-0 2-0", "[-1 -1]"),
        ("XACKDEL none g IDS 1 1-0", "[-1]"),
    ]);
}

#[test]
fn xackdel_and_xdelex_keep_what_other_groups_need() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 f v", "1-0"),
        ("XADD s 2-0 f v", "2-0"),
        ("XADD s 3-0 f v", "3-0"),
        ("XDELEX s ACKED IDS 1 3-0", "[1]"),
        ("XGROUP CREATE s a 0", "OK"),
        ("XGROUP CREATE s b 0", "OK"),
        (
            "XREADGROUP GROUP a c STREAMS s >",
            "{s: [[1-0 [f v]] [2-0 [f v]]]}",
        ),
        ("XACKDEL s a ACKED IDS 1 1-0", "[2]"),
        (
            "XREADGROUP GROUP b c STREAMS s >",
            "{s: [[1-0 [f v]] [2-0 [f v]]]}",
        ),
        ("XACKDEL s b ACKED IDS 2 1-0 2-0", "[1 2]"),
        ("XDELEX s ACKED IDS 2 1-0 2-0", "[-1 2]"),
        ("XDELEX s IDS 1 2-0 KEEPREF", "[1]"),
        ("XPENDING s a", "[1 2-0 2-0 [[c 1]]]"),
        ("XDELEX s DELREF IDS 1 2-0", "[-1]"),
        ("XPENDING s a", "[0 nil nil nil]"),
    ]);
}

#[test]
fn xdelex_replies_for_each_id() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 field1 value1", "1-0"),
        ("XADD s 2-0 field2 value2", "2-0"),
        (
            "XDELEX s KEEPREF IDS 2 1526919030474-55 1526919030474-56",
            "[-1 -1]",
        ),
        ("XLEN s", "2"),
        ("XDELEX none IDS 2 1 2", "[-1 -1]"),
        ("XDELEX s IDS 0 1", "ERR Number of IDs must be a positive integer"),
        ("XDELEX s IDS x 1", "ERR Number of IDs must be a positive integer"),
        (
            "XDELEX s IDS 2 1",
            "ERR The `numids` parameter must match the number of arguments",
        ),
        ("XDELEX s KEEPREF DELREF IDS 1 1", "ERR syntax error"),
        ("XDELEX s IDS 1 1 2", "ERR syntax error"),
        ("XDELEX s KEEPREF 1 1", "ERR syntax error"),
        (
            "XDELEX s IDS 2 1 x",
            "ERR Invalid stream ID specified as stream command argument",
        ),
        ("XLEN s", "2"),
    ]);
}

#[test]
fn xnack_releases_entries_for_any_consumer() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 field value1", "1-0"),
        ("XADD s 2-0 field value2", "2-0"),
        ("XADD s 3-0 field value3", "3-0"),
        ("XGROUP CREATE s g 0", "OK"),
        (
            "XREADGROUP GROUP g consumer1 COUNT 2 STREAMS s >",
            "{s: [[1-0 [field value1]] [2-0 [field value2]]]}",
        ),
        ("XNACK s g FAIL IDS 2 1-0 2-0", "2"),
        ("XPENDING s g - + 10", "[[1-0  -1 1] [2-0  -1 1]]"),
        ("XPENDING s g IDLE 5000 - + 10", "[[1-0  -1 1] [2-0  -1 1]]"),
        ("XPENDING s g", "[2 1-0 2-0 []]"),
        ("XNACK s g SILENT IDS 1 1-0", "1"),
        ("XPENDING s g - + 1", "[[1-0  -1 0]]"),
        ("XNACK s g FATAL IDS 1 1-0", "1"),
        ("XPENDING s g - + 1", "[[1-0  -1 9223372036854775807]]"),
        ("XNACK s g FAIL IDS 1 1-0 RETRYCOUNT 7", "1"),
        ("XNACK s g FAIL IDS 1 3-0", "0"),
        ("XNACK s g FAIL IDS 2 3-0 4-0 FORCE", "1"),
        ("XPENDING s g - + 9", "[[1-0  -1 7] [2-0  -1 1] [3-0  -1 0]]"),
        ("XAUTOCLAIM s g other 100000 0 COUNT 1 JUSTID", "[2-0 [1-0] []]"),
        (
            "XREADGROUP GROUP g other COUNT 2 CLAIM 100000 STREAMS s >",
            "{s: [[2-0 [field value2] 1000 1] [3-0 [field value3] 1000 0]]}",
        ),
        ("XPENDING s g", "[3 1-0 3-0 [[other 3]]]"),
        ("XACK s g 1 2 3", "3"),
        (
            "XNACK s none FAIL IDS 1 1",
            "NOGROUP No such key 's' or consumer group 'none'",
        ),
        (
            "XNACK s g MAYBE IDS 1 1",
            "ERR mode must be SILENT, FAIL, or FATAL",
        ),
        ("XNACK s g FAIL IDS 0 1", "ERR numids must be a positive integer"),
        ("XNACK s g FAIL IDS 2 1", "ERR number of IDs doesn't match numids"),
        (
            "XNACK s g FAIL FORCE FORCE FORCE",
            "ERR syntax error, expected IDS keyword",
        ),
        (
            "XNACK s g FAIL IDS 1 1 now",
            "ERR Unrecognized XNACK option 'now'",
        ),
        (
            "XNACK s g FAIL IDS 1 1 RETRYCOUNT -1",
            "ERR Invalid RETRYCOUNT value, must be >= 0",
        ),
    ]);
}

#[test]
fn idempotent_messages_are_added_once() {
    let mut talk = Talk::at(1_000_000);
    talk.check(&[
        ("XADD s IDMP producer1 msg1 * field value", "1000000-0"),
        ("XADD s IDMP producer1 msg1 * field different_value", "1000000-0"),
        ("XADD s IDMP producer2 msg1 * field value", "1000000-1"),
        ("XADD s IDMPAUTO producer2 * a 1 b 2", "1000000-2"),
        ("XADD s IDMPAUTO producer2 * b 2 a 1", "1000000-2"),
        ("XADD s IDMPAUTO producer2 * a 2 b 1", "1000000-3"),
        ("XADD none NOMKSTREAM IDMP p m * f v", "nil"),
        ("XLEN s", "4"),
    ]);
    talk.now += 99_999;
    talk.check(&[("XADD s IDMP producer1 msg1 * f v", "1000000-0")]);
    talk.now += 1;
    talk.check(&[
        ("XADD s IDMP producer1 msg1 * f v", "1100000-0"),
        (
            "XADD s IDMP p 1 * f",
            "ERR wrong number of arguments for 'xadd' command",
        ),
        (
            "XADD s IDMP p1 * f v",
            "ERR Invalid stream ID specified as stream command argument",
        ),
        (
            "XADD s IDMP p 1 5-0 f v",
            "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
        ),
        (
            "XADD s IDMP p 1 IDMPAUTO p * f v",
            "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
        ),
        (
            "XADD s IDMPAUTO  * f v",
            "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
        ),
        (
            "XADD s IDMP p  * f v",
            "ERR syntax error, IDMP requires a non-empty idempotent ID",
        ),
    ]);
}

#[test]
fn xcfgset_and_xinfo_show_what_is_remembered() {
    let mut talk = Talk::at(1_000_000);
    let start = "{length: 2, radix-tree-keys: 1, radix-tree-nodes: 2, last-generated-id: 1000000-1, max-deleted-entry-id: 0-0, \
                 entries-added: 2, recorded-first-entry-id: 1000000-0, ";
    let end = "groups: 0, first-entry: [1000000-0 [f apple]], last-entry: [1000000-1 [f v]]}";
    talk.check(&[("XADD s * f apple", "1000000-0")]);
    assert!(!talk.say("XINFO STREAM s").contains("idmp"));
    talk.check(&[
        ("XCFGSET s IDMP-DURATION 300", "OK"),
        ("XCFGSET s IDMP-MAXSIZE 1000", "OK"),
        ("XADD s IDMP producer1 msg1 * f v", "1000000-1"),
        ("XADD s IDMP producer1 msg1 * f v", "1000000-1"),
        ("XCFGSET s IDMP-DURATION 300 IDMP-MAXSIZE 1000", "OK"),
    ]);
    let idmp = "idmp-duration: 300, idmp-maxsize: 1000, pids-tracked: 1, iids-tracked: 1, iids-added: 1, iids-duplicates: 1, ";
    assert_eq!(talk.say("XINFO STREAM s"), [start, idmp, end].concat());
    talk.check(&[("XCFGSET s IDMP-DURATION 600 IDMP-MAXSIZE 500", "OK")]);
    let idmp = "idmp-duration: 600, idmp-maxsize: 500, pids-tracked: 0, iids-tracked: 0, iids-added: 1, iids-duplicates: 1, ";
    assert_eq!(talk.say("XINFO STREAM s"), [start, idmp, end].concat());
    talk.check(&[
        ("XIDMPRECORD s p m 1000000-0", "OK"),
        ("XADD s IDMP p m * f v", "1000000-0"),
        ("XIDMPRECORD s p m 1000000-0", "OK"),
        (
            "XIDMPRECORD s p m 1000000-1",
            "ERR IID already exists for this producer with a different stream ID",
        ),
        ("XIDMPRECORD s p m 9-9", "ERR No such message in stream"),
        ("XCFGSET none IDMP-DURATION 1", "ERR no such key"),
        ("XCFGSET s", "ERR At least one parameter must be specified"),
        (
            "XCFGSET s IDMP-DURATION 86401",
            "ERR IDMP-DURATION must be between 1 and 86400 seconds",
        ),
        (
            "XCFGSET s IDMP-MAXSIZE 0",
            "ERR IDMP-MAXSIZE must be between 1 and 10000 entries",
        ),
        ("XCFGSET s DURATION 100", "ERR syntax error"),
    ]);
}

#[test]
fn xreadgroup_claims_what_is_idle_before_it_delivers() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 f 1", "1-0"),
        ("XADD s 2-0 f 2", "2-0"),
        ("XGROUP CREATE s g 0", "OK"),
        ("XREADGROUP GROUP g a COUNT 1 STREAMS s >", "{s: [[1-0 [f 1]]]}"),
    ]);
    talk.now = 1500;
    talk.check(&[
        (
            "XREADGROUP GROUP g b CLAIM 501 STREAMS s >",
            "{s: [[2-0 [f 2] 0 0]]}",
        ),
        ("XREADGROUP GROUP g c CLAIM 501 STREAMS s >", "nil"),
        ("XADD s 3-0 f 3", "3-0"),
        ("XADD s 4-0 f 4", "4-0"),
        (
            "XREADGROUP GROUP g c COUNT 2 CLAIM 500 STREAMS s >",
            "{s: [[1-0 [f 1] 500 1] [3-0 [f 3] 0 0]]}",
        ),
    ]);
    talk.now = 1600;
    talk.check(&[
        ("XDEL s 2", "1"),
        (
            "XREADGROUP GROUP g a NOACK CLAIM 100 STREAMS s >",
            "{s: [[1-0 [f 1] 100 2] [3-0 [f 3] 100 1] [4-0 [f 4] 0 0]]}",
        ),
        ("XPENDING s g - + 9", "[[1-0 a 0 3] [2-0 b 100 1] [3-0 a 0 2]]"),
        ("XREADGROUP GROUP g a CLAIM 0 STREAMS s 1", "{s: [[3-0 [f 3]]]}"),
        (
            "XREADGROUP GROUP g a CLAIM x STREAMS s >",
            "ERR min-idle-time is not an integer or out of range",
        ),
        (
            "XREADGROUP GROUP g a CLAIM -1 STREAMS s >",
            "ERR min-idle-time must be a positive integer",
        ),
        (
            "XREAD CLAIM 1 STREAMS s 0",
            "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
        ),
    ]);
}

#[test]
fn a_blocked_claim_waits_for_new_released_and_idle_entries() {
    let blocked = parsed("XREADGROUP GROUP g b BLOCK 0 CLAIM 100 STREAMS s >");
    let waits = blocked.waits().expect("it blocks");
    let need = &waits.keys[0].1;
    let served = |talk: &Talk, now| {
        let written = talk.writes.keys.get(&b"s"[..]);
        let value = written.and_then(Option::as_ref).map(|(value, _)| value);
        need.served_by(value.map(crate::values::Value::view), now)
    };
    let mut talk = Talk::at(1000);
    talk.say("XADD s 1-0 f v");
    talk.say("XGROUP CREATE s g 0");
    assert_eq!(served(&talk, 1000), 1);
    talk.say("XREADGROUP GROUP g a STREAMS s >");
    assert_eq!((served(&talk, 1099), served(&talk, 1100)), (0, 1));
    talk.say("XNACK s g FAIL IDS 1 1-0");
    assert_eq!(served(&talk, 1000), 1);
    talk.say("XDEL s 1-0");
    assert_eq!(served(&talk, 9999), 0, "there is nothing to claim");
    talk.say("XGROUP DESTROY s g");
    assert!(served(&talk, 1000) > 0, "it gets an error");
}

#[test]
fn maxcount_and_maxsize_limit_all_streams_together() {
    let mut talk = Talk::at(1000);
    for (stream, id) in [("a", 1), ("a", 2), ("b", 1), ("b", 2), ("c", 1)] {
        talk.say(&format!("XADD {stream} {id}-0 f v"));
    }
    talk.check(&[
        (
            "XREAD COUNT 2 MAXCOUNT 3 STREAMS a b c 0 0 0",
            "{a: [[1-0 [f v]] [2-0 [f v]]], b: [[1-0 [f v]]]}",
        ),
        (
            "XREAD MAXCOUNT 1 MAXSIZE 100000 STREAMS a b 0 0",
            "{a: [[1-0 [f v]]]}",
        ),
        ("XREAD MAXSIZE 1 STREAMS a b 0 0", "{a: [[1-0 [f v]]]}"),
        // An entry is sent in 31 bytes.
        ("XREAD MAXSIZE 31 STREAMS a 0", "{a: [[1-0 [f v]]]}"),
        ("XREAD MAXSIZE 32 STREAMS a 0", "{a: [[1-0 [f v]] [2-0 [f v]]]}"),
        (
            "XREAD COUNT 50 MAXCOUNT 10 STREAMS a 0",
            "ERR MAXCOUNT must be greater than or equal to COUNT",
        ),
        (
            "XREAD MAXCOUNT 0 STREAMS a 0",
            "ERR MAXCOUNT must be a positive integer",
        ),
        (
            "XREAD MAXSIZE -5 STREAMS a 0",
            "ERR MAXSIZE must be a positive integer",
        ),
        (
            "XREAD MAXCOUNT foo STREAMS a 0",
            "ERR value is not an integer or out of range",
        ),
        ("XGROUP CREATE a g 0", "OK"),
        ("XGROUP CREATE b g 0", "OK"),
        (
            "XREADGROUP GROUP g x MAXCOUNT 3 STREAMS a b > >",
            "{a: [[1-0 [f v]] [2-0 [f v]]], b: [[1-0 [f v]]]}",
        ),
        ("XPENDING b g", "[1 1-0 1-0 [[x 1]]]"),
        ("XREAD COUNT 3 STREAMS a none + +", "{a: [[2-0 [f v]]]}"),
    ]);
}

#[test]
fn trimming_respects_references() {
    let mut talk = Talk::at(1000);
    talk.check(&[
        ("XADD s 1-0 field1 A field2 B field3 C field4 D", "1-0"),
        ("XTRIM s MAXLEN 2", "0"),
        ("XADD s 2-0 f v", "2-0"),
        ("XGROUP CREATE s g 0", "OK"),
        ("XTRIM s MAXLEN 1 ACKED", "0"),
        (
            "XREADGROUP GROUP g c COUNT 1 NOACK STREAMS s >",
            "{s: [[1-0 [field1 A field2 B field3 C field4 D]]]}",
        ),
        ("XADD s ACKED MAXLEN 1 3-0 f v", "3-0"),
        ("XLEN s", "2"),
        (
            "XREADGROUP GROUP g c STREAMS s >",
            "{s: [[2-0 [f v]] [3-0 [f v]]]}",
        ),
        ("XTRIM s KEEPREF MINID 3", "1"),
        ("XPENDING s g", "[2 2-0 3-0 [[c 2]]]"),
        ("XTRIM s MAXLEN = 0 DELREF", "1"),
        ("XPENDING s g", "[1 2-0 2-0 [[c 1]]]"),
        ("XTRIM s MAXLEN 0 ACKED DELREF", "ERR syntax error"),
    ]);
}

#[test]
fn streams_with_producers_and_released_entries_survive_dump_and_restore() {
    let mut talk = Talk::at(1_000_000);
    for command in [
        "XADD s IDMP p m * f v",
        "XADD s * f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "XNACK s g FATAL IDS 1 1000000-1",
        "XNACK s g FAIL IDS 1 1000000-0",
    ] {
        talk.say(command);
    }
    let mut view = Overlay::new(&talk.nothing, talk.now, 1);
    view.writes = talk.writes;
    let (value, _) = view.get(b"s").expect("the stream");
    let dumped = crate::rdb::dump(value).expect("it can be dumped");
    assert_eq!(dumped[0], 27);
    assert_eq!(crate::rdb::load(&dumped), Ok(value.to_value()));
}

#[test]
fn older_rules_refuse_the_new_options() {
    let mut talk = Talk::at(1000);
    talk.nothing.rules = Rules::SETID_AND_LATER_DUMPS;
    let invalid = "ERR Invalid stream ID specified as stream command argument";
    talk.check(&[
        ("XADD s 1-0 f v", "1-0"),
        ("XADD s IDMP p m * f v", invalid),
        ("XADD s DELREF MAXLEN 0 * f v", invalid),
        ("XTRIM s MAXLEN 0 DELREF", "ERR syntax error"),
        ("XREAD STREAMS s +", invalid),
    ]);
}
