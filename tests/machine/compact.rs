//! Long strings change in place, small hashes keep their order, and keys count for what they take. Older rules store values as their
//! release did, so that digests agree during an upgrade.

use proptest::prelude::*;
use quorate_base::Reply;
use quorate_machine::values::{Kind, Packed, Value};
use quorate_machine::{Response, Rules, Thaw};

use test_support::talk::*;

/// The rules of release 0.1.0.
fn released() -> Talk {
    Talk::under(SHARD, Rules::STAMPS)
}

fn value(talk: &Talk, key: &str) -> Value {
    let stored = talk.state().keyspace().get(key.as_bytes());
    stored.expect("the key exists").value().to_value()
}

fn string_command() -> impl Strategy<Value = String> {
    // Around the first borders of chunks, and around the length from which there are chunks.
    let byte = || {
        (0..7_u64, 0..24_u64)
            .prop_map(|(n, near)| (if n == 6 { 16_384 } else { n * 4072 } + near).saturating_sub(12))
    };
    let bit = move || (byte(), 0..8_u64).prop_map(|(byte, bit)| byte * 8 + bit);
    prop_oneof![
        (bit(), 0..2).prop_map(|(at, on)| format!("SETBIT s {at} {on}; GETBIT s {at}")),
        (byte(), 1..5000_usize).prop_map(|(at, len)| format!("SETRANGE s {at} {}", "r".repeat(len))),
        (1..5000_usize).prop_map(|len| format!("APPEND s {}; STRLEN s", "a".repeat(len))),
        (bit(), any::<i64>()).prop_map(|(at, n)| format!("BITFIELD s SET i64 {at} {n} INCRBY u13 {} 77 GET u63 {at}", at + 60)),
        (bit(), bit()).prop_map(|(a, b)| format!("BITCOUNT s {a} {b} BIT; BITPOS s 1 {a} {b} BIT; BITFIELD_RO s GET i33 {a}")),
        (byte(), byte()).prop_map(|(a, b)| format!("GETRANGE s {a} {b}; BITPOS s 0 {a}; BITPOS s 1 {a}; BITCOUNT s")),
        Just("COPY s t REPLACE; BITOP NOT u t; GET u; DIGEST s; DUMP s; INCR s; OBJECT ENCODING s; PEXPIRE s 90000".into()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn strings_in_chunks_reply_like_strings_in_one_piece(commands in prop::collection::vec(string_command(), 1..25)) {
        let (mut new, mut old) = (Talk::shard(), released());
        for text in commands.iter().map(String::as_str).chain(["SETBIT s 300000 1; GET s; PTTL s"]) {
            prop_assert!(new.run(text) == old.run(text), "{}", &text[..text.len().min(100)]);
        }
        prop_assert!(matches!((value(&new, "s"), value(&old, "s")), (Value::Chunked(_), Value::Str(_))));
        let keyspace = new.state().keyspace();
        prop_assert_eq!(keyspace.digest(), keyspace.digest_by_walk());
        let mut thaw = Thaw::default();
        new.machine.freeze().sections(|bytes| {
            thaw.take(bytes).expect("a section is read");
            Ok::<(), quorate_base::codec::CodecError>(())
        }).expect("a snapshot is written");
        prop_assert_eq!(thaw.finish().expect("it is complete").running_digest().ok(), new.machine.running_digest().ok());
    }
}

#[test]
fn a_change_of_a_long_string_shares_the_rest_with_its_predecessor() {
    let mut talk = Talk::shard();
    talk.run("SETBIT b 480000000 1");
    // Copies of 60 MB each would not fit into memory.
    let mut versions = Vec::new();
    for n in 0..2000 {
        talk.ask(first_phase(prepare(
            attempt(n + 1, 1),
            &format!("SETBIT b {} 1; APPEND b x", n * 99_991),
        )));
        talk.ask(finish(attempt(n + 1, 1), true));
        versions.push(value(&talk, "b"));
        assert!(matches!(versions.last(), Some(Value::Chunked(_))));
    }
    let lengths = versions
        .iter()
        .map(|value| value.as_str().expect("a string").len());
    assert!(lengths.eq(60_000_002..60_002_002));
}

#[test]
fn a_hash_keeps_the_order_of_its_fields_as_long_as_in_redis() {
    let fields: Vec<String> = (0..512).map(|n| format!("{:064}", n * 7919 % 1000)).collect();
    let in_order = |fields: &[String]| {
        let fields = fields.iter().map(|field| Reply::bulk(field.clone()));
        Response::Replies(vec![Reply::Array(fields.collect())])
    };
    let (mut talk, mut old) = (Talk::shard(), released());
    for field in &fields {
        talk.run(&format!("HSET h {field} {field}"));
        old.run(&format!("HSET h {field} {field}"));
    }
    assert!(talk.run("HKEYS h") == in_order(&fields));
    assert!(matches!(value(&old, "h"), Value::Large(_)));
    let (first, second) = (&fields[0], &fields[1]);
    talk.run(&format!(
        "HSET h {second} 7; HINCRBY h {second} 1; HDEL h {first}; HSETNX h {first} 1"
    ));
    let moved = [&fields[1..], &fields[..1]].concat();
    assert!(talk.run("HKEYS h") == in_order(&moved));
    let dump = quorate_machine::rdb::dump(value(&talk, "h").view()).expect("it is small");
    assert!(quorate_machine::rdb::load(&dump) == Ok(value(&talk, "h")));
    talk.run(&format!("HEXPIRE h 100 FIELDS 1 {second}; HSET h {first} 2"));
    assert!(talk.run("HKEYS h") == in_order(&moved));
    talk.run(&format!(
        "HPERSIST h FIELDS 1 {second}; COPY h long; HSET h more 1; HSET long {first} x{first}"
    ));
    assert!(matches!(
        (value(&talk, "h"), value(&talk, "long")),
        (Value::Large(_), Value::Large(_))
    ));
}

#[test]
fn memory_usage_is_that_of_compact_keys_but_stays_as_released_under_older_rules() {
    let usage = "SET 0123456789abcdef 0123456789abcdef; memory|usage 0123456789abcdef";
    let replies = |bytes| Response::Replies(vec![Reply::ok(), Reply::Int(bytes)]);
    for (mut talk, bytes) in [(Talk::shard(), 64), (released(), 128)] {
        assert_eq!(talk.run(usage), replies(bytes));
        assert_eq!(
            talk.state().bytes(),
            bytes.unsigned_abs(),
            "what maxmemory counts"
        );
    }
}

#[test]
fn a_small_set_of_integers_takes_few_bytes_and_replies_like_any_set() {
    let (mut talk, mut old) = (Talk::shard(), released());
    let add = "SADD s 1000009 1000001 1000002 1000003 1000004 1000005 1000006 1000007 1000008 0";
    assert_eq!(talk.run(add), old.run(add));
    assert_eq!(talk.state().bytes(), 60);
    let members = Value::Packed(Kind::Set, Packed::of(&add.split(' ').skip(2).collect::<Vec<_>>()));
    assert_eq!(value(&talk, "s"), members);
    let ints = |all: &[i64]| Response::Replies(all.iter().copied().map(Reply::Int).collect());
    let asked = "SISMEMBER s 0; SISMEMBER s 00; SISMEMBER s 1000009; SISMEMBER s 9; SCARD s; SINTERCARD 2 s s; ZUNIONSTORE z 1 s";
    assert_eq!(talk.run(asked), ints(&[1, 0, 1, 0, 10, 10, 10]));
    let changes = "DEL z; SADD s x; SADD s 0; SREM s x; SREM s 0; SADD s 0; SUNIONSTORE t s; DEL t";
    assert_eq!(talk.run(changes), ints(&[1, 1, 0, 1, 1, 1, 10, 1]));
    assert_eq!((value(&talk, "s"), talk.state().bytes()), (members, 60));
}

#[test]
fn a_snapshot_lets_go_of_the_keys_that_it_has_written() {
    let mut talk = Talk::shard();
    let keys: Vec<String> = (0..100).map(|n| format!("SET k{n} v")).collect();
    talk.run(&keys.join("; "));
    let slots = talk.state().keyspace().freeze().remove(0).slots;
    let holders = || slots.iter().map(std::sync::Arc::strong_count).sum::<usize>();
    let (before, mut during) = (holders(), Vec::new());
    let written = talk.machine.freeze().sections(|_| {
        during.push(holders() - before);
        Ok::<(), quorate_base::codec::CodecError>(())
    });
    written.expect("a snapshot is written");
    assert_eq!((during.first(), during.last()), (Some(&slots.len()), Some(&1)));
}
