use std::fmt::Write as _;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::commands::{find, parse_plain, parsed};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::{Command, Rules, changes, rdb};
use quorate_base::limits::{JSON_DEPTH_MAX, JSON_FILTER_DEPTH_MAX, JSON_PATH_BYTES_MAX};
use quorate_base::{Reply, codec};

fn document(json: &str) -> Value {
    Parsed::of(json.as_bytes()).expect("it is valid").value()
}

/// The reply to a command, and what the key `k` holds afterwards.
fn run(before: &Value, command: &Command) -> (Reply, Option<Value>) {
    let mut keyspace = Keyspace::default();
    let view = &mut Overlay::direct(&mut keyspace, 1, 0, 0);
    view.put(&"k".into(), before.clone(), None);
    (
        command.run(view),
        view.get(b"k").map(|(value, _)| value.to_value()),
    )
}

/// What a feed has for a change.
fn change(before: &Value, after: &Value) -> Vec<Command> {
    let mut all = Vec::new();
    changes::between(
        Some((before.view(), None)),
        Some((after.view(), None)),
        crate::Rules::NEWEST,
        &mut |name, rest| {
            let args = [vec![Bytes::from("k")], rest].concat();
            all.push(parse_plain(find(name.as_bytes()).unwrap(), &args).unwrap());
        },
    );
    all
}

fn reloaded(value: &Value) -> Value {
    codec::decode(&codec::encode(value).unwrap()).unwrap()
}

fn texts() -> impl Strategy<Value = String> {
    r#"null|true|-?[1-9](\.5)?|"([a,:{\]é]|\\"|\\\\){0,30}""#.prop_recursive(4, 48, 6, |inner| {
        let member = (r#"[a-e]|\\"\]"#, inner.clone()).prop_map(|(key, value)| format!("\"{key}\":{value}"));
        prop_oneof![
            prop::collection::vec(inner, 0..7).prop_map(|all| format!("[{}]", all.join(","))),
            prop::collection::vec(member, 0..7).prop_map(|all| format!("{{{}}}", all.join(","))),
        ]
    })
}

fn lines() -> impl Strategy<Value = String> {
    let path = r"\$(\.[ab]|\.\.[a-e])(\.[a-f]|\.\*|\[-?[0-5]\]|\[1:4\]|\[2,0,2\]|\[\?\(@\.a>0\)\]){0,2}";
    let form = "(GET|DEL|CLEAR|TOGGLE|ARRLEN|OBJKEYS|RESP) k P|(SET|MERGE|ARRAPPEND|ARRINDEX) k P V|(NUMINCRBY|ARRPOP) k P -?[12]|\
                ARRINSERT k P 1 V|ARRTRIM k P 1 -2|STRAPPEND k P \"x\"";
    (form, path, texts()).prop_map(|(form, path, value)| {
        format!(
            "JSON.{}",
            form.replace(" P", &format!(" {path}"))
                .replace(" V", &format!(" {value}"))
        )
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A replica that has loaded a snapshot has other pieces than one that has applied all edits.
    #[test]
    fn nothing_depends_on_how_a_document_is_divided(
        values in prop::collection::vec(texts(), 8..30),
        lines in prop::collection::vec(lines(), 1..30),
    ) {
        let (long, first) = ("x".repeat(SHORT_BYTES_MAX - 500), &values[0]);
        let mut value = document(&format!(r#"{{"a":[{}],"long":"{long}","b":{first}}}"#, values.join(",")));
        for line in lines {
            let flat = Value::Json(Short(Blob::from(&text(value.view()).unwrap()[..])));
            let ((reply, next), (expected, flat)) = (run(&value, &parsed(&line)), run(&flat, &parsed(&line)));
            let next = next.unwrap();
            prop_assert_eq!((reply, text(next.view())), (expected, text(flat.unwrap().view())), "{}", line);
            let loaded = reloaded(&next);
            prop_assert_eq!((&loaded, loaded.hash(), next.hash()), (&next, next.hash(), next.hash_by_bytes()));
            let commands = change(&value, &next);
            prop_assert_eq!(&commands, &change(&reloaded(&value), &loaded));
            let followed = commands.iter().fold(loaded_dump(&value), |copy, command| run(&copy, command).1.unwrap());
            prop_assert_eq!(&followed, &next, "{}", line);
            value = next;
        }
    }
}

fn loaded_dump(value: &Value) -> Value {
    rdb::load(&rdb::dump(value.view()).unwrap()).unwrap()
}

/// If an update of a crate fails this test, it needs new rules.
#[test]
fn the_canonical_text_keeps_the_order_of_keys_and_the_types_of_numbers() {
    let given = r#" {"z": 0, "a": [1, 1.0, 1e2, -0, 1e21, 5e-324, 0.30000000000000004, 18446744073709551616], "z": "\u00e9\/\u001f"} "#;
    let stored =
        r#"{"z":"é/\u001f","a":[1,1.0,100.0,-0.0,1e21,5e-324,0.30000000000000004,1.8446744073709552e19]}"#;
    assert_eq!(
        String::from_utf8(text(document(given).view()).unwrap()).unwrap(),
        stored
    );
}

#[test]
fn a_small_change_of_a_large_document_is_small_in_a_feed() {
    let mut json = format!(r#"{{"list":{:?}"#, (0..2000).collect::<Vec<_>>());
    for n in 0..2000 {
        write!(json, r#","k{n}":{{"n":{n}}}"#).unwrap();
    }
    let before = document(&(json + "}"));
    let trimmed = run(&before, &parsed("JSON.ARRTRIM k $.list 1 -2")).1.unwrap();
    let ends = [
        r#"JSON.DEL k $["list"][0:1]"#,
        r#"JSON.DEL k $["list"][1998:1999]"#,
    ];
    assert_eq!(change(&before, &trimmed), ends.map(parsed));
    for (line, expected) in [
        ("JSON.NUMINCRBY k $.k999.n 1", r#"JSON.SET k $["k999"]["n"] 1000"#),
        ("JSON.DEL k $.k7", r#"JSON.DEL k $["k7"]"#),
        ("JSON.ARRPOP k $.list 0", r#"JSON.DEL k $["list"][0:1]"#),
        (
            "JSON.ARRINSERT k $.list 9 true",
            r#"JSON.ARRINSERT k $["list"] 9 true"#,
        ),
    ] {
        assert_eq!(
            change(&before, &run(&before, &parsed(line)).1.unwrap()),
            [parsed(expected)]
        );
    }
}

#[test]
fn a_command_beyond_a_limit_changes_nothing() {
    let nested =
        |open: &str, inner: &str, close: &str, depth| open.repeat(depth) + inner + &close.repeat(depth);
    let before = document(&format!(
        r#"{{"a":{:?},"s":["{}"]}}"#,
        [0; 100],
        "x".repeat(1 << 20)
    ));
    for (line, why) in [
        (
            format!("JSON.SET k $.a[*] \"{}\"", "x".repeat(1 << 20)),
            "bytes, so nothing",
        ),
        (
            format!("JSON.SET k $.b {}", nested("[", "", "]", JSON_DEPTH_MAX)),
            "recursion limit",
        ),
        (
            format!("JSON.SET k $ {}", nested("[", "", "]", JSON_DEPTH_MAX + 1)),
            "recursion limit",
        ),
        (
            format!("JSON.DEL k ${}", ".a".repeat(JSON_PATH_BYTES_MAX)),
            "a path may have",
        ),
        (
            format!("JSON.DEL k $[?{}]", nested("(", "@", ")", JSON_FILTER_DEPTH_MAX)),
            "may be nested",
        ),
        ("JSON.DEL k $.s[?(@=~'.{500}')]".into(), "steps"),
        ("JSON.MSET k $.b 1 absent $.b 1".into(), "at the root"),
    ] {
        let (reply, after) = run(&before, &parsed(&line));
        assert!(
            matches!(&reply, Reply::Error(error) if error.contains(why)),
            "{why}: {reply:?}"
        );
        assert!(after.as_ref() == Some(&before), "{why}");
    }
}

#[test]
fn no_document_is_stored_before_an_upgrade_is_final() {
    let dump = rdb::dump(document("1").view()).unwrap();
    assert!(rdb::load_all([&dump[..]].into_iter(), 100, Rules::STAMPS).is_err());
    assert!(
        parsed("JSON.GET k")
            .spec()
            .is_some_and(|spec| spec.since > Rules::STAMPS)
    );
}

#[test]
fn paths_with_many_results_are_long_work() {
    let mut keyspace = crate::keyspace::Keyspace::default();
    let fill = parsed(&format!("JSON.SET k $ [{}0]", "1234567,".repeat(10_000)));
    fill.run(&mut crate::overlay::Overlay::direct(&mut keyspace, 1, 1, 1));
    let is_long = |line| {
        crate::commands::Estimate::new(&keyspace).of(&[parsed(line)]) > quorate_base::limits::LONG_WORK_ITEMS
    };
    assert!(
        [
            "JSON.GET k $.a $..b",
            "JSON.MSET k $ 1 k $[1:] 1",
            "JSON.MGET k l *"
        ]
        .into_iter()
        .all(is_long)
    );
    assert!(
        !["JSON.GET a:b $.a[1].b", "JSON.SET k $.a [1,2]"]
            .into_iter()
            .any(is_long)
    );
}

/// The expected documents are those of Redis 8.8.
#[test]
fn commands_leave_the_documents_that_redis_leaves() {
    let before = document(r#"{"a":[{"s":0},{"s":1,"t":0}]}"#);
    for (line, expected) in [
        (
            "JSON.MSET k $.a[?(@.s==1)].s 22 k $.a[?(@.s==1)].t 3",
            r#"{"a":[{"s":0},{"s":22,"t":3}]}"#,
        ),
        (
            "JSON.MSET k $.a {} k $.a[1] 5 k $.b 1 k $.b 2",
            r#"{"a":{},"b":1}"#,
        ),
        (
            "JSON.SET k $ [[1,0.12345,8192],[null,1]] FPHA FP16",
            "[[1.0,0.1235,8192.0],[null,1]]",
        ),
        (
            "JSON.SET k $ [70000] FPHA FP16",
            r#"{"a":[{"s":0},{"s":1,"t":0}]}"#,
        ),
    ] {
        assert_eq!(run(&before, &parsed(line)).1, Some(document(expected)), "{line}");
    }
}
