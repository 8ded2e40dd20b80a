use std::time::Duration;

use bytes::Bytes;

use super::changes::{Cause, FeedItem};
use super::reader::{Cursor, FeedStart};
use super::{FeedInfo, FeedOptions, FeedState};
use crate::error::Result;
use crate::request::Kind;
use crate::{FromReply, Request, Value};

fn text(text: &str) -> Value {
    Value::Text(Bytes::from(text.to_owned()))
}

fn entry(id: &str, fields: &[&str]) -> Value {
    let fields = fields.iter().copied().map(text).collect();
    Value::Array(vec![text(id), Value::Array(fields)])
}

fn mark(id: &str) -> Value {
    entry(id, &["changes", "[]", "mark", "1"])
}

/// One of the three parts of a transaction, which is cut inside a string.
fn part(id: &str, part: usize) -> Value {
    let texts = [r#"[{"db":0,"op":"SET","#, r#""key":"a","args":["x"#, r#"y"]}]"#];
    let number = part.to_string();
    entry(id, &["changes", texts[part - 1], "part", &number, "parts", "3"])
}

/// Gives a cursor a reply of `XREAD`, and returns the next item.
fn read(cursor: &mut Cursor, entries: Vec<Value>) -> Result<Option<FeedItem>> {
    cursor.take(Value::Map(vec![(text("feed"), Value::Array(entries))]))?;
    cursor.next()
}

fn after(id: &str) -> Cursor {
    Cursor::after(id.into(), false)
}

fn parse(changes: &str) -> Result<Option<FeedItem>> {
    read(&mut after("5-1"), vec![entry("5-2", &["changes", changes])])
}

#[test]
fn changes_are_binary_safe_and_are_written_as_they_were_read() {
    let changes = concat!(
        r#"[{"db":0,"op":"SET","key":{"base64":"/wA="},"args":["é\n"]},"#,
        r#"{"db":1,"op":"DEL","key":"","args":[],"cause":"expired"},"#,
        r#"{"db":2,"op":"XGROUP CREATE","key":"s","args":["g","0-0"]},"#,
        r#"{"db":3,"op":"FLUSHDB","args":[]}]"#,
    );
    let item = parse(changes).unwrap().unwrap();
    assert_eq!(
        item.changes[0].command(),
        [&b"SET"[..], b"\xff\0", "é\n".as_bytes()]
    );
    assert_eq!(item.changes[1].command(), ["DEL", ""]);
    assert_eq!(item.changes[1].cause, Some(Cause::Expired));
    assert_eq!(item.changes[2].command(), ["XGROUP", "CREATE", "s", "g", "0-0"]);
    assert_eq!((item.changes[3].db, &item.changes[3].key), (3, &None));
    let line = serde_json::to_string(&item).unwrap();
    assert_eq!(line, format!(r#"{{"id":"5-2","changes":{changes}}}"#));
}

#[test]
fn a_mark_has_no_changes() {
    let item = read(&mut after("0-0"), vec![mark("5-1")]).unwrap().unwrap();
    let line = serde_json::to_string(&item).unwrap();
    assert_eq!(line, r#"{"id":"5-1","mark":true,"changes":[]}"#);
}

#[test]
fn fields_and_causes_of_later_releases_are_accepted() {
    let item = parse(r#"[{"db":0,"op":"DEL","key":"a","args":[],"cause":"new","more":1}]"#);
    assert_eq!(item.unwrap().unwrap().changes[0].cause, Some(Cause::Other));
}

#[test]
fn parts_are_joined_across_replies() {
    let mut cursor = after("5-1");
    assert_eq!(read(&mut cursor, vec![part("5-2", 1), part("5-3", 2)]), Ok(None));
    assert_eq!(cursor.take(Value::Nil), Ok(false));
    let item = read(&mut cursor, vec![part("6-4", 3), mark("6-5")]);
    let item = item.unwrap().unwrap();
    assert_eq!(item.id, "6-4");
    assert_eq!(item.entry_ids().collect::<Vec<_>>(), ["5-2", "5-3", "6-4"]);
    assert_eq!(item.changes[0].command(), ["SET", "a", "xy"]);
    assert_eq!(cursor.next().unwrap().unwrap().entry_ids().count(), 1);
}

#[test]
fn only_a_reader_that_seeks_skips_the_rest_of_a_transaction() {
    let rest = || vec![part("5-3", 2), part("5-4", 3), mark("5-5")];
    let mut seeking = Cursor::after("5-2".into(), true);
    assert_eq!(read(&mut seeking, rest()).unwrap().unwrap().id, "5-5");
    assert!(
        read(&mut seeking, vec![part("5-6", 2)])
            .unwrap_err()
            .is_feed_gap()
    );
    assert!(read(&mut after("5-2"), rest()).unwrap_err().is_feed_gap());
}

#[test]
fn a_transaction_that_breaks_off_is_a_gap() {
    let entries = vec![part("5-2", 1), mark("5-3")];
    assert!(read(&mut after("5-1"), entries).unwrap_err().is_feed_gap());
}

#[test]
fn an_id_of_another_feed_is_a_gap_and_a_time_is_not() {
    let mut cursor = after("5-70");
    assert!(read(&mut cursor, vec![mark("9-1")]).unwrap_err().is_feed_gap());
    assert!(cursor.next().unwrap_err().is_feed_gap());
    assert!(read(&mut after("5"), vec![mark("9-70")]).unwrap().is_some());
}

#[test]
fn a_malformed_entry_is_an_error_each_time() {
    for fields in [
        &["other", "[]"][..],
        &["changes", "["],
        &["changes", r#"[{"op":"SET"}]"#],
        &["changes", r#"[{"db":0,"op":"DEL","key":{"base64":"?"}}]"#],
        &["changes", r#"[{"db":0,"op":"DEL","key":{"hex":"00"}}]"#],
        &["changes", "[]", "part", "0", "parts", "2"],
        &["changes", "[]", "part", "3", "parts", "2"],
        &["changes", "[]", "part", "1", "parts", "x"],
    ] {
        let mut cursor = after("5-1");
        let error = read(&mut cursor, vec![entry("5-2", fields), mark("5-3")]).unwrap_err();
        assert!(error.to_string().contains("5-2 is no entry"), "{error}");
        assert_eq!(cursor.next(), Err(error));
    }
}

#[test]
fn a_start_is_a_word_or_an_id() {
    assert_eq!("oldest".parse(), Ok(FeedStart::Oldest));
    assert_eq!("newest".parse(), Ok(FeedStart::Newest));
    assert_eq!("5-1".parse(), Ok(FeedStart::After("5-1".into())));
    for wrong in ["", "$", "+", "+5", "5-", "5-1-2", "first"] {
        assert!(wrong.parse::<FeedStart>().is_err(), "{wrong}");
    }
}

#[test]
fn options_become_arguments() {
    let all = FeedOptions::default().prefix("a").prefix("b").db(2);
    let all = all.max_age(Duration::from_secs(1)).max_bytes(9);
    for (options, words) in [
        (FeedOptions::default(), "FEED CREATE f"),
        (all, "FEED CREATE f PREFIX a PREFIX b DB 2 MAXAGE 1000 MAXBYTES 9"),
    ] {
        let expected = Request::of_words(&words.split(' ').collect::<Vec<_>>(), Kind::Write);
        assert_eq!(options.request(b"f").encoded(), expected.encoded());
    }
}

#[test]
fn a_description_is_read_from_a_map() {
    let fields = [
        ("key", text("f")),
        ("key-db", Value::Int(1)),
        ("prefixes", Value::Array(vec![text("a"), text("b")])),
        ("db", Value::Nil),
        ("state", text("ended")),
        ("error", text("why")),
        ("max-age-ms", Value::Int(1000)),
        ("max-bytes", Value::Int(9)),
        ("length", Value::Int(2)),
        ("bytes", Value::Int(8)),
        ("last-id", text("5-3")),
        ("trimmed-id", text("5-1")),
    ];
    let reply = Value::Map(fields.map(|(name, value)| (text(name), value)).into());
    let expected = FeedInfo {
        key: "f".into(),
        key_db: 1,
        prefixes: vec!["a".into(), "b".into()],
        db: None,
        state: FeedState::Ended,
        error: Some("why".into()),
        max_age: Duration::from_secs(1),
        max_bytes: 9,
        length: 2,
        bytes: 8,
        last_id: "5-3".into(),
        trimmed_id: "5-1".into(),
    };
    assert_eq!(FeedInfo::from_reply(reply), Ok(expected));
}
