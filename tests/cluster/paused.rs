//! `CLIENT PAUSE`: delayed writes aren't executed if their client disconnects, and reads aren't delayed. Also, passwords don't appear in
//! `SLOWLOG` and `MONITOR`.

use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, TIMEOUT, encode};

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.call(request).expect("the node is up")
}

fn ok(client: &mut Client, request: &[&str]) {
    let reply = call(client, request);
    assert!(reply.is_ok(), "{request:?}: {reply:?}");
}

fn text(client: &mut Client, request: &[&str]) -> String {
    call(client, request).text().expect("a text")
}

#[test]
fn client_pause_delays_writes_until_it_ends() {
    let nodes = Nodes::start(|text| text);
    let (mut me, mut writer, mut reader) = (nodes.client(1), nodes.client(1), nodes.client(1));
    ok(&mut me, &["SET", "k", "1"]);
    ok(&mut me, &["CLIENT", "PAUSE", "600000", "WRITE"]);
    writer.send(&encode(&["SET", "k", "2"])).expect("sent");
    eventually("the writer counts as blocked", TIMEOUT, || {
        text(&mut me, &["INFO", "clients"])
            .contains("blocked_clients:1")
            .then_some(())
    });
    // These reads reach the node after the write. They are answered, and don't see it.
    for _ in 0..20 {
        assert_eq!(call(&mut reader, &["GET", "k"]).text().as_deref(), Some("1"));
    }
    ok(&mut me, &["CLIENT", "UNPAUSE"]);
    assert!(writer.receive().expect("answered").is_ok());
    assert_eq!(call(&mut reader, &["GET", "k"]).text().as_deref(), Some("2"));
    // A pause ends by itself.
    ok(&mut me, &["CLIENT", "PAUSE", "50"]);
    assert_eq!(call(&mut reader, &["GET", "k"]).text().as_deref(), Some("2"));
}

#[test]
fn paused_writes_of_disconnected_clients_are_not_executed() {
    let nodes = Nodes::start(|text| text);
    let mut me = nodes.client(1);
    ok(&mut me, &["MSET", "killed", "old", "gone", "old"]);
    let (mut killed, mut gone) = (nodes.client(1), nodes.client(1));
    let id = call(&mut killed, &["CLIENT", "ID"])
        .number()
        .expect("a number")
        .to_string();
    let other = call(&mut gone, &["CLIENT", "ID"])
        .number()
        .expect("a number")
        .to_string();
    ok(&mut me, &["CLIENT", "PAUSE", "600000", "WRITE"]);
    for (client, key) in [(&mut killed, "killed"), (&mut gone, "gone")] {
        // The read before the writes is answered during the pause.
        client
            .send(
                &[
                    encode(&["GET", key]),
                    encode(&["SET", key, "new"]),
                    encode(&["SET", key, "newer"]),
                ]
                .concat(),
            )
            .expect("sent");
        assert_eq!(
            client.receive().expect("it is answered").text().as_deref(),
            Some("old")
        );
    }
    let is_there = |me: &mut Client, id: &str| text(me, &["CLIENT", "LIST", "ID", id]).contains(id);
    assert_eq!(call(&mut me, &["CLIENT", "KILL", "ID", &id]).number(), Some(1));
    drop(gone);
    eventually("both clients are gone", TIMEOUT, || {
        (!is_there(&mut me, &id) && !is_there(&mut me, &other)).then_some(())
    });
    ok(&mut me, &["CLIENT", "UNPAUSE"]);
    ok(&mut me, &["SET", "behind", "1"]);
    for key in ["killed", "gone"] {
        assert_eq!(text(&mut me, &["GET", key]), "old");
    }
}

#[test]
fn client_pause_is_answered_after_all_running_writes_have_ended() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (mut me, mut other, mut writer) = (nodes.client(1), nodes.client(1), nodes.client(1));
    ok(&mut me, &["SET", "k", "1"]);
    let id = call(&mut writer, &["CLIENT", "ID"])
        .number()
        .expect("a number")
        .to_string();
    // Without a majority, the write can't end.
    nodes.signal(2, "STOP");
    nodes.signal(3, "STOP");
    writer.send(&encode(&["SET", "k", "2"])).expect("sent");
    eventually("the write has begun", TIMEOUT, || {
        text(&mut me, &["CLIENT", "LIST", "ID", &id])
            .contains("cmd=set")
            .then_some(())
    });
    // Both PAUSE commands wait for the write, and not for each other.
    for asks in [&mut me, &mut other] {
        asks.send(&encode(&["CLIENT", "PAUSE", "600000", "WRITE"]))
            .expect("sent");
        asks.wait_for(Duration::from_millis(200))
            .expect("a time-out can be set");
        assert!(
            asks.receive().is_err(),
            "PAUSE is answered before the write has ended"
        );
        asks.wait_for(TIMEOUT).expect("a time-out can be set");
    }
    nodes.signal(2, "CONT");
    nodes.signal(3, "CONT");
    writer.receive().expect("answered");
    for asks in [&mut me, &mut other] {
        assert!(asks.receive().expect("answered").is_ok());
    }
    // PAUSE doesn't wait for a client in WAIT either.
    let mut waits = nodes.client(1);
    waits.send(&encode(&["WAIT", "9", "0"])).expect("sent");
    eventually("the client is in WAIT", TIMEOUT, || {
        text(&mut me, &["CLIENT", "LIST"])
            .contains("cmd=wait")
            .then_some(())
    });
    ok(&mut me, &["CLIENT", "PAUSE", "600000", "WRITE"]);
    ok(&mut me, &["CLIENT", "UNPAUSE"]);
}

#[test]
fn client_pause_write_delays_whatever_may_write_and_no_reads() {
    let nodes = Nodes::start(|text| text);
    let (mut me, mut other) = (nodes.client(1), nodes.client(1));
    ok(&mut me, &["SET", "k", "1"]);
    let library = "#!lua name=a\nredis.register_function('a', function() return 1 end)";
    let mut queued = nodes.client(1);
    ok(&mut queued, &["MULTI"]);
    call(&mut queued, &["FUNCTION", "LOAD", library]);
    ok(&mut me, &["CLIENT", "PAUSE", "600000", "WRITE"]);
    queued.send(&encode(&["EXEC"])).expect("sent");
    queued
        .wait_for(Duration::from_millis(200))
        .expect("a time-out can be set");
    assert!(queued.receive().is_err(), "EXEC with FUNCTION LOAD must wait");
    ok(&mut other, &["MULTI"]);
    call(&mut other, &["GET", "k"]);
    let read = call(&mut other, &["EXEC"]);
    assert!(matches!(read, Reply::Array(values) if values[0].text().as_deref() == Some("1")));
    assert!(matches!(call(&mut other, &["FUNCTION", "LIST"]), Reply::Array(_)));
    let script = "#!lua flags=no-writes\nreturn redis.call('get', KEYS[1])";
    let sha = text(&mut other, &["SCRIPT", "LOAD", script]);
    for request in [["EVAL", script, "1", "k"], ["EVALSHA", sha.as_str(), "1", "k"]] {
        assert_eq!(text(&mut other, &request), "1");
        ok(&mut other, &["MULTI"]);
        call(&mut other, &request);
        assert_eq!(
            call(&mut other, &["EXEC"]),
            Reply::Array(vec![Reply::Bulk("1".into())])
        );
    }
    assert!(matches!(call(&mut other, &["SET", "k"]), Reply::Error(_)));
    for request in [
        &["FUNCTION", "LOAD", library][..],
        &["PUBLISH", "c", "m"],
        &["EVAL", "return 1", "0"],
        &["FCALL", "a", "0"],
    ] {
        let mut waits = nodes.client(1);
        waits.send(&encode(request)).expect("sent");
        waits
            .wait_for(Duration::from_millis(200))
            .expect("a time-out can be set");
        assert!(waits.receive().is_err(), "{request:?} must wait");
    }
    ok(&mut me, &["CLIENT", "UNPAUSE"]);
}

#[test]
fn passwords_are_redacted_and_long_error_codes_are_not_counted() {
    let nodes = Nodes::start(|text| text);
    let (mut me, mut other) = (nodes.client(1), nodes.client(1));
    ok(&mut me, &["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    let mut watches = nodes.client(1);
    ok(&mut watches, &["MONITOR"]);
    call(&mut other, &["AUTH", "default", "hunter2"]);
    call(
        &mut other,
        &["HELLO", "2", "AUTH", "default", "hunter2", "SETNAME", "me"],
    );
    call(
        &mut other,
        &["MIGRATE", "h", "1", "k", "0", "10", "AUTH", "hunter2"],
    );
    call(&mut other, &["SET", "seen", "1"]);
    let slow = format!("{:?}", call(&mut me, &["SLOWLOG", "GET", "-1"]));
    let hunter = format!("{:?}", Reply::Bulk("hunter2".into()));
    let redacted = format!("{:?}", Reply::Bulk("(redacted)".into()));
    assert!(!slow.contains(&hunter) && slow.contains(&redacted), "{slow}");
    loop {
        let Ok(Reply::Simple(line)) = watches.receive() else {
            panic!("no line")
        };
        assert!(!line.contains("hunter2"), "{line}");
        if line.contains("seen") {
            break;
        }
    }
    let long = format!("return redis.error_reply('{}')", "x".repeat(5000));
    call(&mut other, &["EVAL", &long, "0"]);
    let errors = text(&mut me, &["INFO", "errorstats"]);
    assert!(
        errors.contains("errorstat_ERR:") && errors.len() < 1000,
        "{errors}"
    );
}
