//! A real Redis follows a cluster by `REPLICAOF`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate::cluster::Env;
use quorate::gateway::{Server, ServerOptions};
use quorate::resp::Protocol;
use quorate::testing::Cluster;

use super::load::{assert_balanced, assert_copied, mixed_load, settle};
use super::rig::{Redis, ask, call, until};
use crate::dump::machine::words;
use crate::in_process;
use test_support::elections::allow_elections;
use test_support::redis::Connection;
use test_support::resp::{Reply, render};

fn start(nodes: u16, shards: u16) -> (Cluster, Connection, Redis) {
    test_support::deadline::arm();
    let cluster = in_process::start(nodes, shards);
    let quorate = Connection::open(cluster.addrs()[0], Protocol::Resp3);
    (cluster, quorate, Redis::start("logfile log"))
}

fn point(redis: &mut Redis, node: SocketAddr) {
    redis.run(&[&format!("REPLICAOF {} {}", node.ip(), node.port())]);
    redis.wait_for("INFO replication", "master_link_status:up");
}

fn log(redis: &Redis) -> String {
    std::fs::read_to_string(redis.folder.path().join("log")).expect("it has a log")
}

fn field(server: &mut Connection, name: &str) -> String {
    let info = ask(server, "INFO replication");
    let (_, rest) = info.split_once(&format!("{name}:")).expect("it has the field");
    rest.chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Waits until the replica has all committed writes, and returns their offset.
fn catch_up(quorate: &mut Connection, redis: &mut Redis) -> i64 {
    let mut end = 0;
    until("the cluster tells its offset", || {
        if let Reply::List(_, items) = call(quorate, "REPLCONF quorate-offset")
            && let [_, Reply::Integer(offset)] = items[..]
        {
            end = offset;
        }
        end > 0
    });
    until("the replica catches up", || {
        assert_balanced(&mut redis.connection);
        field(&mut redis.connection, "slave_repl_offset")
            .parse::<i64>()
            .is_ok_and(|at| at >= end)
    });
    end
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_redis_follows_a_cluster_through_failovers() {
    allow_elections();
    if !Redis::is_installed() {
        return;
    }
    let (mut cluster, mut quorate, mut redis) = start(3, 4);
    let nodes = cluster.addrs();
    let load = mixed_load(nodes[0]);
    load.go_on();
    point(&mut redis, nodes[1]);
    load.go_on();
    for (killed, next) in [(3, nodes[1]), (2, nodes[2])] {
        cluster.kill_node(killed);
        load.go_on();
        point(&mut redis, next);
        catch_up(&mut quorate, &mut redis);
        cluster.start_node(killed).expect("it starts");
        cluster.wait_ready().expect("it catches up");
    }
    let mut master = Connection::open(nodes[2], Protocol::Resp3);
    assert_eq!(ask(&mut master, "CLIENT KILL TYPE replica"), "(integer) 1");
    load.go_on();
    drop(load);
    settle(&mut quorate);
    catch_up(&mut quorate, &mut redis);
    assert_copied(&mut quorate, &mut redis.connection, |exact| exact);
    let log = log(&redis);
    assert_eq!(log.matches("Full resync from").count(), 1, "{log}");
    assert!(log.matches("Successful partial resync").count() >= 2, "{log}");
    assert!(!log.contains("CRITICAL"), "{log}");
}

#[test]
fn a_replica_gets_later_changes_of_libraries() {
    if !Redis::is_installed() {
        return;
    }
    let (cluster, mut quorate, mut redis) = start(1, 2);
    let load = |quorate: &mut Connection, name: &str, answer: u8| {
        let code =
            format!("#!lua name={name}\nredis.register_function('{name}', function() return {answer} end)");
        quorate.call(&words(&["FUNCTION", "LOAD", "REPLACE", &code]));
    };
    load(&mut quorate, "gone", 1);
    load(&mut quorate, "changed", 1);
    point(&mut redis, cluster.addrs()[0]);
    call(&mut quorate, "FEED CREATE feed");
    load(&mut quorate, "changed", 2);
    load(&mut quorate, "new", 3);
    call(&mut quorate, "FUNCTION DELETE gone");
    catch_up(&mut quorate, &mut redis);
    let listed = redis.ask("FUNCTION LIST WITHCODE");
    let has = ["return 1", "return 2", "return 3"].map(|code| listed.contains(code));
    assert_eq!(has, [false, true, true], "{listed}");
    assert!(!log(&redis).contains("CRITICAL"));
    // Libraries are no business of those who read a feed.
    call(&mut quorate, "SET last 1");
    until("the feed has the key", || {
        let entries = ask(&mut quorate, "XRANGE feed - +");
        assert!(!entries.contains("FUNCTION"), "{entries}");
        entries.contains("last")
    });
}

#[test]
fn subscribers_at_a_replica_get_each_message_once_and_in_order() {
    use test_support::wire::{Client, Reply, words};

    if !Redis::is_installed() {
        return;
    }
    let (cluster, mut quorate, mut redis) = start(3, 4);
    point(&mut redis, cluster.addrs()[0]);
    call(&mut quorate, "CONFIG SET notify-keyspace-events KEA");
    let send = |client: &mut Client, lines: &str| {
        let request = |line: &str| words(&line.split(' ').collect::<Vec<_>>());
        let requests: Vec<_> = lines.split("; ").map(request).collect();
        client.pipeline(&requests).expect("it answers")
    };
    let open = |address| Client::open(address).expect("it listens");
    let (mut publisher, mut here, mut there) = (
        open(cluster.addrs()[1]),
        open(cluster.addrs()[2]),
        open(redis.addr),
    );
    send(&mut here, "SUBSCRIBE c; SSUBSCRIBE c");
    send(&mut there, "PSUBSCRIBE *; SSUBSCRIBE c");
    let (mut sent, large) = (Vec::new(), "x".repeat(2 << 20));
    for lines in [
        "PUBLISH c #",
        "SPUBLISH c #",
        &format!("PUBLISH c #{large}"),
        "PUBLISH c #; PUBLISH c #; SPUBLISH c #; PUBLISH c #",
        "SET a 1; PUBLISH c #; SET b 1; PUBLISH c #; SET c 1; PUBLISH c #; SET d 1; PUBLISH c #",
        "MULTI; PUBLISH c #; SPUBLISH c #; EXEC",
        "MULTI; MSET a 2 b 2 c 2 d 2; PUBLISH c #; EXEC",
        "PUBLISH c #",
        "EVAL redis.call('INCR','a');redis.call('PUBLISH','c','#');redis.call('SPUBLISH','c','#') 0",
        "MULTI; FLUSHDB; SET last 1; PUBLISH c #; EXEC",
        "PUBLISH c #",
    ] {
        let mut lines = lines.to_owned();
        while lines.contains('#') {
            sent.push(format!("m{}.", sent.len()));
            lines = lines.replacen('#', &sent[sent.len() - 1], 1);
        }
        let replies = send(&mut publisher, &lines);
        let is_plain = lines.starts_with("PUBLISH");
        assert!(
            !is_plain || replies.iter().all(|it| *it == Reply::Int(1)),
            "{replies:?}"
        );
    }
    for subscriber in [&mut here, &mut there] {
        let next = |_| match subscriber.receive().expect("a message comes") {
            Reply::Array(parts) => parts.last().and_then(Reply::text).expect("a text"),
            other => panic!("{other:?}"),
        };
        let heard: Vec<String> = sent.iter().map(next).map(|it| it.replace(&large, "")).collect();
        assert_eq!(heard, sent);
    }
    assert_eq!(redis.ask("KEYS *"), ask(&mut quorate, "KEYS *"));
    assert!(!log(&redis).contains("CRITICAL"));
}

#[test]
fn info_and_role_show_how_far_a_replica_is() {
    if !Redis::is_installed() {
        return;
    }
    let (cluster, mut quorate, mut redis) = start(1, 2);
    assert_eq!(field(&mut quorate, "repl_backlog_active"), "0");
    assert!(ask(&mut quorate, "INFO stats").contains("keyspace_misses:0"));
    assert_eq!(
        render(&call(&mut quorate, "REPLCONF quorate-offset")),
        ask(&mut quorate, "GET none")
    );
    point(&mut redis, cluster.addrs()[0]);
    call(&mut quorate, "SET key 1");
    let end = catch_up(&mut quorate, &mut redis);
    assert_eq!(redis.ask("GET key"), "\"1\"");
    assert_eq!(
        field(&mut quorate, "master_replid"),
        field(&mut redis.connection, "master_replid")
    );
    let port = redis.addr.port();
    until("the replica has acknowledged everything", || {
        let offset = field(&mut quorate, "master_repl_offset");
        assert!(offset.parse::<i64>().is_ok_and(|offset| offset >= end));
        let line = format!("slave0:ip=127.0.0.1,port={port},state=online,offset={offset},lag=");
        ask(&mut quorate, "INFO replication").contains(&line)
    });
    assert!(ask(&mut quorate, "ROLE").contains(&format!("\"{port}\"")));
    redis.run(&["REPLICAOF NO ONE"]);
    until("the replica is gone", || {
        field(&mut quorate, "connected_slaves") == "0"
    });
}

#[test]
fn a_node_that_stops_does_not_wait_for_its_replicas() {
    /// How long a node waits for connections that don't end.
    const PATIENCE: Duration = Duration::from_secs(8);
    allow_elections();
    if !Redis::is_installed() {
        return;
    }
    let (mut cluster, _, mut redis) = start(1, 1);
    cluster.stop_node(1).expect("it stops");
    let options = ServerOptions {
        config: Arc::new(cluster.config().clone()),
        node: 1,
        env: Env::real(&cluster.node_dir(1)),
    };
    let server = Server::start(options).expect("it starts");
    point(&mut redis, cluster.addrs()[0]);
    let begun = Instant::now();
    server.leave().expect("it stops");
    assert!(begun.elapsed() < PATIENCE);
}
