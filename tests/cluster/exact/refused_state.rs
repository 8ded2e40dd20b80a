//! After a command that sets the state of a connection was refused, later commands don't run as if it had not been sent.

use super::{assert_error, pipe, say, with_short_timeouts};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY, group_of};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

#[test]
fn a_connection_whose_select_was_refused_during_the_start_is_closed() {
    let mut nodes = Nodes::prepare(|config| config);
    nodes.launch(1, None);
    let mut client = eventually("the port is open", READY, || Client::open(nodes.address(1)).ok());
    assert_error(&say(&mut client, "SELECT 3"), "LOADING");
    let mut subscriber = nodes.client(1);
    subscriber.send(b"SUBSCRIBE news\r\n").expect("it is sent");
    nodes.launch(2, None);
    nodes.launch(3, None);
    for node in NODES {
        nodes.wait_ready(node);
    }
    assert!(client.call(&["SET", "mine", "1"]).is_err());
    assert!(
        subscriber.receive().is_err(),
        "it gets no reply, so it subscribes again"
    );
    assert_eq!(say(&mut nodes.client(1), "DBSIZE"), Reply::Int(0));
}

#[test]
fn exec_runs_nothing_after_a_watch_that_found_no_quorum() {
    allow_elections();
    let mut nodes = with_short_timeouts();
    let mut client = nodes.client(1);
    for node in [2, 3] {
        nodes.kill(node);
    }
    assert_error(&say(&mut client, "WATCH n"), "CLUSTERDOWN");
    for node in [2, 3] {
        nodes.launch(node, None);
    }
    let serves = || say(&mut client, "SET n 100").is_ok().then_some(());
    eventually("the cluster serves", READY, serves);
    assert_eq!(pipe(&mut client, "MULTI; SET n 1; EXEC")[2], Reply::NilArray);
    assert_eq!(
        pipe(&mut client, "MULTI; GET n; EXEC")[2],
        Reply::Array(vec![Reply::Bulk("100".into())])
    );
}

#[test]
fn whatever_refuses_such_a_command_the_write_behind_it_does_not_run() {
    let nodes = Nodes::start(|config| config);
    let mut admin = nodes.client(1);
    assert!(say(&mut admin, "ACL SETUSER app on >pw ~k* &* +@all -select -multi").is_ok());
    assert!(say(&mut admin, "ACL SETUSER narrow on >pw ~k* +@all").is_ok());
    // The lines, an error among their replies, and what lets the connection write again.
    for (lines, error, remedy) in [
        ("AUTH app pw; SELECT 3; SET k 1", "no database", "RESET"),
        ("SELECT 3 4; SET k 1", "no database", "SELECT 0"),
        (
            "SELECT 3 4; QUORATE CALL abc 1 1 SET k 1",
            "no database",
            "SELECT 0",
        ),
        (
            "AUTH app pw; MULTI; SET k 1",
            "MULTI before this command",
            "DISCARD",
        ),
        ("MULTI STRIKT; SET k 1; EXEC", "MULTI before this command", "PING"),
        (
            "AUTH narrow pw; WATCH other; MULTI; SET k 1; EXEC",
            "its WATCH was refused",
            "PING",
        ),
        ("AUTH app wrong; SET k 1", "NOAUTH", "AUTH app pw"),
        ("HELLO 4 AUTH app pw; SET k 1", "NOAUTH", "AUTH app pw"),
        (
            "QUORATE ONCE abc 1 2; SET k 1",
            "ONCE before this command",
            "PING",
        ),
        (
            "QUORATE ONCE abc 1; MULTI; SET k 1; EXEC",
            "ONCE before this command",
            "PING",
        ),
    ] {
        let mut client = nodes.client(1);
        let replies = pipe(&mut client, lines);
        let has_error = |reply: &Reply| matches!(reply, Reply::Error(why) if why.contains(error));
        assert!(replies.iter().any(has_error), "{lines}: {replies:?}");
        assert_eq!(say(&mut admin, "EXISTS k"), Reply::Int(0), "{lines}");
        say(&mut client, remedy);
        assert!(say(&mut client, "SET k2 1").is_ok(), "{lines}; {remedy}");
    }
    // These ask for the state that the connection has anyway.
    for lines in [
        "AUTH pw; SET k 1",
        "HELLO 4; SET k 1",
        "AUTH app pw; SELECT 0; SET k 1",
    ] {
        let replies = pipe(&mut nodes.client(1), lines);
        assert!(replies.last().is_some_and(Reply::is_ok), "{lines}: {replies:?}");
    }
}

#[test]
fn watch_notices_a_key_that_has_come_and_gone_but_not_its_neighbours() {
    let nodes = Nodes::start(|config| config);
    let (mut watcher, mut other) = (nodes.client(1), nodes.client(2));
    let shard = format!("shard-{}", nodes.config.ring().shard_of(b"{app}lock"));
    let terms = || NODES.map(|node| group_of(&nodes.status(node)?, &shard)?["term"].as_u64());
    for (key, fails) in [("{app}lock", true), ("{app}job", false)] {
        // A new leader doesn't know the watches of absent keys.
        let replies = eventually("the shard keeps its leader during a watch", READY, || {
            let before = terms();
            assert!(say(&mut watcher, "WATCH {app}lock").is_ok());
            pipe(&mut other, &format!("SET {key} 1; DEL {key}"));
            let replies = pipe(&mut watcher, "MULTI; SET data 1; EXEC");
            (terms() == before).then_some(replies)
        });
        assert_eq!(replies[2] == Reply::NilArray, fails, "{key}: {replies:?}");
    }
}
