//! JSON documents are values like any other, also across shards.

use super::{assert_error, pipe, say};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wire::{Client, Reply};

fn texts(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => items.iter().map(texts).collect::<Vec<_>>().join(" "),
        other => other.text().unwrap_or_else(|| format!("{other:?}")),
    }
}

fn last(client: &mut Client, lines: &str) -> Reply {
    pipe(client, lines).pop().expect("a reply")
}

#[test]
fn documents_change_atomically_across_shards_and_survive_a_restart() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (client, keys) = (&mut nodes.client(1), nodes.key_per_shard("doc"));
    let [a, b, absent, ..] = &keys[..] else {
        panic!("too few shards")
    };
    let (long, both) = ("x".repeat(5000), format!("JSON.MGET {a} {b} .n"));
    assert!(
        say(
            client,
            &format!(r#"JSON.MSET {a} $ {{"n":1}} {b} $ {{"n":2,"s":"{long}"}}"#)
        )
        .is_ok()
    );

    // The second path selects by the value that the first one replaces.
    let there_and_back = format!("JSON.MSET {a} $.n 5 {b} $.n 2 {a} $[?(@==1)] 1");
    assert_eq!(texts(&last(client, &format!("{there_and_back}; {both}"))), "1 2");

    let failing = format!("JSON.MSET {a} $.n 9 {absent} $.n 9 {b} $.n 9");
    assert_error(&say(client, &failing), "at the root");
    for others in ["", "GET x; "] {
        let Reply::Array(replies) = last(client, &format!("MULTI; {failing}; {others}EXEC")) else {
            panic!("EXEC replies with an array")
        };
        assert_error(&replies[0], "at the root");
    }
    let raise = format!("JSON.NUMINCRBY {a} .n 10; JSON.NUMINCRBY {b} .n 10");
    assert_error(
        &last(
            client,
            &format!("MULTI STRICT; {raise}; JSON.TOGGLE {b} .n; EXEC"),
        ),
        "not a bool",
    );
    let too_deep = format!("JSON.DEL {a} $[?{}", "(".repeat(40));
    assert_error(
        &last(client, &format!("MULTI; {raise}; {too_deep}; EXEC")),
        "JSON limit",
    );
    let client = &mut nodes.client(2);
    assert_eq!(texts(&say(client, &both)), "1 2");

    assert!(say(client, "SAVE").is_ok());
    assert_eq!(texts(&last(client, &format!("MULTI; {raise}; EXEC"))), "11 12");
    let script = "redis.setresp(3);return(redis.call('JSON.NUMINCRBY',KEYS[1],'.n',1)[1])";
    assert_eq!(
        last(client, &format!("WATCH {b}; EVAL {script} 1 {b}")),
        Reply::Int(13)
    );
    pipe(client, &format!("MULTI; {raise}; EXEC"));
    nodes.kill_all();
    nodes.start_all();
    assert_eq!(texts(&say(&mut nodes.client(2), &both)), "11 13");
}

#[test]
fn documents_have_the_type_the_events_and_the_category_that_libraries_expect() {
    let nodes = Nodes::start(|text| text);
    let (client, listener) = (&mut nodes.client(1), &mut nodes.client(2));
    assert!(texts(&say(client, "MODULE LIST")).starts_with("name ReJSON ver"));
    assert_error(&say(client, "FT.SEARCH index *"), "not supported");
    say(client, "CONFIG SET notify-keyspace-events Kd");
    say(listener, "SUBSCRIBE __keyspace@0__:doc");
    pipe(
        client,
        "SET other 1; JSON.SET doc $ [1]; EXPIRE doc 900; JSON.SET doc $ [2]",
    );
    let (mut cursor, mut found) = ("0".to_string(), String::new());
    loop {
        let page = texts(&say(client, &format!("SCAN {cursor} TYPE ReJSON-RL")));
        let (next, keys) = page.split_once(' ').expect("a cursor and keys");
        found += keys;
        if next == "0" {
            break;
        }
        cursor = next.into();
    }
    assert_eq!(found, "doc");
    assert!(say(client, "TTL doc").number() > Some(0));

    assert!(texts(&say(client, "ACL CAT")).ends_with("scripting json"));
    pipe(client, "ACL SETUSER ann on nopass ~doc +@json; AUTH ann any");
    for refused in [
        "GET doc",
        "JSON.MGET doc other $",
        "JSON.MSET doc $ 1 other $ 1",
        "JSON.DEBUG MEMORY other",
    ] {
        assert_error(&say(client, refused), "NOPERM");
    }
    assert_eq!(
        last(
            client,
            "JSON.ARRAPPEND doc $ 3; JSON.DEL doc $.none; JSON.FORGET doc"
        ),
        Reply::Int(1)
    );
    for event in ["set", "set", "arrappend", "del"] {
        let heard = texts(&listener.receive().expect("an event"));
        assert_eq!(heard, format!("message __keyspace@0__:doc json.{event}"));
    }
}
