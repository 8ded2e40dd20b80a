//! Exports a cluster's data, and lets a real Redis load it: from a file, and as a replica.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate::resp::Protocol;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::dump::machine::words;
use crate::dump::values::{KINDS, assert_same, make, whole};
use crate::in_process;
use test_support::redis::{Connection, Server};
use test_support::resp::{Reply, render};

const DATABASES: [&str; 3] = ["0", "3", "15"];
const LIBRARY: &str = "#!lua name=l\nredis.register_function('answer', function() return 42 end)";
const TIMEOUT: Duration = Duration::from_secs(20);
/// In the year 2100.
const EXPIRES: &str = "4102444800123";

fn ok(connection: &mut Connection, command: &[&str]) {
    let reply = render(&connection.call(&words(command)));
    assert!(!reply.starts_with("(error)"), "{command:?}: {reply}");
}

/// Keys of all types in each database. Every second one expires.
fn fill(quorate: &mut Connection) {
    let rng = &mut StdRng::seed_from_u64(3);
    for database in DATABASES {
        ok(quorate, &["SELECT", database]);
        for n in 0..24 {
            let key = format!("key:{n}");
            for command in make(rng, KINDS[n % 6], &key) {
                quorate.call(&command);
            }
            if n % 2 == 0 {
                quorate.call(&words(&["PEXPIREAT", &key, EXPIRES]));
            }
        }
    }
    let mut load = words(&["FUNCTION", "LOAD", ""]);
    load[2] = LIBRARY.into();
    assert_eq!(render(&quorate.call(&load)), "\"l\"");
}

fn assert_equal(quorate: &mut Connection, redis: &mut Connection) {
    for database in DATABASES {
        let mut both = |command: &[&str]| {
            let ours = render(&quorate.call(&words(command)));
            assert_eq!(
                ours,
                render(&redis.call(&words(command))),
                "{command:?} in {database}"
            );
        };
        both(&["SELECT", database]);
        both(&["DBSIZE"]);
        for n in 0..24 {
            both(&["PEXPIRETIME", &format!("key:{n}")]);
        }
        for n in 0..24 {
            let (kind, key) = (KINDS[n % 6], format!("key:{n}"));
            let ours = whole(kind, &key, &mut |args| quorate.call(args));
            let theirs = whole(kind, &key, &mut |args| redis.call(args));
            assert_same(&ours, &theirs, &format!("{key} in {database}"));
        }
    }
    assert_eq!(
        render(&redis.call(&words(&["FCALL", "answer", "0"]))),
        "(integer) 42"
    );
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < TIMEOUT, "{what}");
        std::thread::yield_now();
    }
}

fn export(from: SocketAddr, file: &Path) {
    let ran = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["export", "--addr", &from.to_string()])
        .arg(file)
        .output()
        .expect("the program runs");
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_redis_loads_an_export_and_replicates_a_node() {
    let Some(replica) = Server::start() else {
        return;
    };
    let cluster = in_process::start(3, 4);
    let node = cluster.addrs()[1];
    let mut quorate = Connection::open(node, Protocol::Resp3);
    fill(&mut quorate);

    let folder = tempfile::TempDir::new().expect("a temporary folder");
    let file = folder.path().join("all.rdb");
    export(node, &file);
    let loaded = Server::start_with(Some(&file)).expect("there is a Redis");
    let mut redis = Connection::open(loaded.addr, Protocol::Resp3);
    wait_until("the file is not loaded", || {
        matches!(redis.call(&words(&["DBSIZE"])), Reply::Integer(1..))
    });
    assert_equal(&mut quorate, &mut redis);

    let mut redis = Connection::open(replica.addr, Protocol::Resp3);
    let (host, port) = (node.ip().to_string(), node.port().to_string());
    ok(&mut redis, &["REPLICAOF", &host, &port]);
    wait_until("Redis does not replicate the node", || {
        render(&redis.call(&words(&["INFO", "replication"]))).contains("master_link_status:up")
    });
    ok(&mut redis, &["REPLICAOF", "NO", "ONE"]);
    assert_equal(&mut quorate, &mut redis);
}
