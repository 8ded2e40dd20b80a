//! A standby refuses writes and locks, by every way in, until it is promoted.

use std::io::{Read, Write};
use std::net::SocketAddr;

use quorate::machine::commands::COMMANDS;
use quorate::resp::Protocol;

use super::rig::{Import, Target, ask, until};
use crate::dump::backup::memcached;
use test_support::elections::allow_elections;
use test_support::redis::Connection;
use test_support::resumable::{Frame, Resumable, pipeline};
use test_support::wire::Client;

fn follow(standby: &Target, flags: &[&str]) -> (Target, Import) {
    let mut source = Target::start(1, 1);
    source.ask("SET k 100");
    let import = standby.follow(&format!("redis://{}", source.cluster.addrs()[0]), flags);
    (source, import)
}

fn open(address: SocketAddr) -> Connection {
    Connection::open(address, Protocol::Resp3)
}

/// The replies to requests, which semicolons separate.
fn replies(connection: &mut Connection, lines: &str) -> String {
    let all: Vec<String> = lines.split("; ").map(|line| ask(connection, line)).collect();
    all.join("; ")
}

/// As [`replies`], on a resumable connection.
fn resumable_replies(address: SocketAddr, lines: &str) -> String {
    let mut client = Client::open(address).expect("it is up");
    client.call(&["HELLO", "RESUMABLE"]).expect("it answers");
    let mut stream = client.sender().expect("a descriptor");
    let (mut session, mut input) = (Resumable::new(quorate::host::random_u64()), Vec::new());
    session.step(&pipeline(lines));
    stream.write_all(&session.resume()).expect("it reads");
    loop {
        while let Some(frame) = Frame::take(&mut input) {
            session.accept(&frame);
            if frame.is_done() && frame.more {
                stream.write_all(&session.step(b"")).expect("it reads");
            } else if frame.ends_step() {
                return session.replies();
            }
        }
        let mut buffer = [0; 4096];
        let read = stream.read(&mut buffer).expect("it answers");
        assert!(read > 0, "the connection has ended");
        input.extend(&buffer[..read]);
    }
}

const WAYS: [&str; 11] = [
    "DECRBY k 30",
    "MULTI; DECRBY k 30; EXEC",
    "BEGIN PINNED; DECRBY k 30; COMMIT",
    "EVAL return(redis.call('decr',KEYS[1])) 1 k",
    "MULTI; EVAL return(redis.call('decr','k')) 0; EXEC",
    "BEGIN PINNED; EVAL return(redis.call('decr','k')) 0; COMMIT",
    "BLPOP queue 0",
    "LOCK lock me 60000 WAIT 0",
    "XGROUP CREATE stream group 0 MKSTREAM",
    "FUNCTION FLUSH",
    "FLUSHALL",
];

fn assert_read_only(standby: &Target) {
    for (address, other) in standby
        .cluster
        .addrs()
        .into_iter()
        .zip(standby.cluster.memcached_addrs())
    {
        for lines in WAYS {
            for said in [
                replies(&mut open(address), lines),
                resumable_replies(address, lines),
            ] {
                assert!(said.contains("READONLY"), "{address}: {lines}: {said}");
            }
        }
        for lines in [
            &["set k 0 0 1", "x"][..],
            &["incr k 1"],
            &["gat 9 k"],
            &["mg new N30"],
            &["flush_all"],
        ] {
            let said = memcached(other, lines);
            assert!(said.starts_with("SERVER_ERROR READONLY"), "{lines:?}: {said}");
        }
        assert_eq!(memcached(other, &["mg k v"]), "VA 3\r\n100\r\n");
        let reads = "GET k; EVAL return(redis.call('get','k')) 0; BEGIN PINNED; GET k; COMMIT; PUBLISH news 1; EXISTS lock stream new";
        assert_eq!(
            replies(&mut open(address), reads),
            r#""100"; "100"; OK; "100"; OK; (integer) 0; (integer) 0"#
        );
    }
}

#[test]
fn every_node_refuses_every_way_to_write_until_the_promotion() {
    allow_elections();
    // One node has no replica of the shard.
    let mut standby = Target::start(4, 1);
    let (source, import) = follow(&standby, &[]);
    assert_read_only(&standby);
    drop((import, source));
    (1..=4).for_each(|node| standby.cluster.kill_node(node));
    for node in 1..=4 {
        standby.cluster.start_node(node).expect("it starts");
    }
    standby.cluster.wait_ready().expect("it gets ready");
    assert_eq!(
        ask(&mut open(standby.cluster.addrs()[0]), "ACL SETUSER ann on"),
        "OK"
    );
    assert_read_only(&standby);
    standby.import("--promote", &[]).ends(0, "promoted");
    for (address, left) in standby.cluster.addrs().into_iter().zip([99, 98, 97, 96]) {
        assert_eq!(ask(&mut open(address), "DECR k"), format!("(integer) {left}"));
    }
}

#[test]
fn every_command_that_may_write_is_refused() {
    let mut standby = Target::start(1, 1);
    let _following = follow(&standby, &[]);
    let writes = COMMANDS
        .iter()
        .filter(|spec| spec.may_write() && spec.group != "scripting");
    for spec in writes.filter(|spec| spec.subcommands().is_empty()) {
        let args = " 1".repeat(spec.arity.unsigned_abs() as usize - 1);
        let said = standby.ask(&format!("{}{args}", spec.name));
        assert!(said.starts_with("(error) READONLY"), "{}: {said}", spec.name);
    }
}

#[test]
fn what_clients_began_before_the_import_writes_nothing_either() {
    let mut standby = Target::start(1, 1);
    let address = standby.cluster.addrs()[0];
    let mut begun = [
        ("MULTI; SET early 1", "EXEC"),
        ("MULTI; EVAL return(redis.call('set','early',1)) 0", "EXEC"),
        ("BEGIN PINNED; SET early 1", "COMMIT"),
    ]
    .map(|(begin, end)| {
        let mut connection = open(address);
        replies(&mut connection, begin);
        (connection, end)
    });
    let mut blocked = Client::open(address).expect("it is up");
    blocked.send(b"BLPOP queue 0\r\n").expect("it reads");
    until("the client blocks", || {
        standby.ask("INFO clients").contains("blocked_clients:1")
    });
    let (mut source, _import) = follow(&standby, &[]);
    for (connection, end) in &mut begun {
        let said = ask(connection, end);
        assert!(said.contains("READONLY"), "{end}: {said}");
    }
    source.ask("RPUSH queue job");
    let said = format!("{:?}", blocked.receive().expect("it answers"));
    assert!(said.contains("has become a standby"), "{said}");
    standby.wait_for("EXISTS early queue", "(integer) 1");
}

#[test]
fn a_cluster_takes_writes_after_a_refused_import_a_merge_and_a_restore() {
    let (mut target, backups) = (Target::start(1, 1), tempfile::tempdir().expect("a folder"));
    target.ask("SET own 1");
    target.with_backups("backup", &backups, 0);
    let own = format!("redis://{}", target.cluster.addrs()[0]);
    target
        .import(&own, &["--follow", "--replace"])
        .ends(1, "is a node of the cluster");
    let (source, mut import) = follow(&target, &["--merge"]);
    assert_eq!(target.ask("INCR own"), "(integer) 2");
    import.prepare();
    import.switch().ends(0, "database 0");
    let other = format!("redis://{}", source.cluster.addrs()[0]);
    target.import(&other, &["--follow"]).ends(1, "isn't empty");
    assert_eq!(target.ask("INCR own"), "(integer) 3");

    drop(target.follow(&other, &["--replace"]));
    assert!(target.ask("INCR own").contains("READONLY"));
    let address = Some(target.cluster.addrs()[0]);
    crate::dump::backup::succeed(&["restore", "--replace"], backups.path(), address);
    assert_eq!(target.ask("INCR own"), "(integer) 2");
}
