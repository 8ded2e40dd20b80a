//! Backups, replayed archives and exports give back what clients of both protocols can observe, and fencing tokens rise after each.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quorate::base::date;
use quorate::host::system_clock;
use quorate::resp::Protocol;
use quorate::testing::Cluster;

use crate::dump::backup::{ask, memcached, quorate, succeed};
use crate::in_process;
use test_support::redis::{Connection, Server};

const TIMEOUT: Duration = Duration::from_secs(60);

const WRITES: [&str; 21] = [
    "QUORATE BACKUP RAISE 5000000000",
    "LOCK lock ann 90000000",
    "SET number 7",
    "HSET fields z 1 a 2",
    "HPEXPIREAT fields 4000000000000 FIELDS 1 a",
    r#"JSON.SET document $ {"z":0.1,"a":[9007199254740993,1.0]}"#,
    "ZADD scores inf a 0.1 b",
    "PFADD visitors a b c",
    "XADD jobs 1-1 n 1",
    "XADD jobs 2-1 n 2",
    "XADD jobs 3-1 n 3",
    "XDEL jobs 3-1",
    "XGROUP CREATE jobs g 0",
    "XDEADLETTER jobs g TO dead MAXDELIVERIES 5",
    "XDELAY jobs AT 4000000000000 n 4",
    "XREADGROUP GROUP g ann STREAMS jobs >",
    "XGROUP CREATECONSUMER jobs g bob",
    "XREADGROUP GROUP g ann STREAMS jobs >",
    "COPY jobs released",
    "XNACK released g FAIL IDS 1 2-1",
    "XADD released IDMP producer message * n 5",
];

const READS: [&str; 12] = [
    "PEXPIRETIME lock",
    "OBJECT ENCODING number",
    "HKEYS fields",
    "HPEXPIRETIME fields FIELDS 2 z a",
    "JSON.GET document",
    "ZRANGE scores 0 -1 WITHSCORES",
    "GET visitors",
    "XINFO STREAM jobs FULL",
    "XINFO STREAM released FULL",
    "XQUEUEINFO jobs",
    "XQUEUEINFO released",
    "EVAL return(redis.call('lockinfo','lock')[4]) 0",
];

fn say(cluster: &Cluster, line: &str) -> String {
    let mut connection = Connection::open(cluster.addrs()[0], Protocol::Resp3);
    let reply = ask(&mut connection, &line.split(' ').collect::<Vec<_>>());
    assert!(!reply.starts_with("(error)"), "{line}: {reply}");
    reply
}

fn observed(cluster: &Cluster) -> Vec<String> {
    let flags = memcached(cluster.memcached_addrs()[0], &["get flagged", "mg stale f v"]);
    READS
        .iter()
        .map(|line| say(cluster, line))
        .chain([flags])
        .collect()
}

/// A new token, and the CAS number of a key.
fn numbers(cluster: &Cluster) -> [u64; 2] {
    let cas = memcached(cluster.memcached_addrs()[0], &["mg flagged c"]);
    [say(cluster, "LOCK later ann 1000"), cas].map(|text| {
        let digits = text.trim_matches(|c: char| !c.is_ascii_digit());
        digits.parse().expect("a number")
    })
}

fn replay(archive: &Path, until: u64, to: &Path) {
    let (archive, until, begun) = (archive.display().to_string(), date::text(until), Instant::now());
    // The node writes to its archive a little later.
    loop {
        let ran = quorate(
            &["backup", "replay", "--archive", &archive, "--until", &until],
            to,
            None,
        );
        if ran.status.success() {
            return;
        }
        assert!(begun.elapsed() < TIMEOUT, "{ran:?}");
        thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn every_kind_of_copy_gives_back_what_clients_can_observe() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name| folder.path().join(name);
    let old = in_process::start_with(1, 2, |config| config.nodes[0].archive = Some(path("archive")));
    for line in WRITES {
        say(&old, line);
    }
    let lines = [
        "set flagged 4294967295 0 2",
        "17",
        "ms stale 1 F5",
        "x",
        "md stale I",
        "mg stale",
    ];
    let said = memcached(old.memcached_addrs()[0], &lines);
    assert!(
        said.starts_with("STORED\r\nHD\r\nHD\r\n") && said.contains(" W"),
        "{said}"
    );
    let expected = observed(&old);
    succeed(&["backup"], &path("backup"), Some(old.addrs()[0]));
    succeed(&["export"], &path("export"), Some(old.addrs()[0]));
    replay(&path("archive"), system_clock()(), &path("replayed"));
    let [token, cas] = numbers(&old);
    for (tool, from) in [
        ("restore", "backup"),
        ("restore", "replayed"),
        ("import", "export"),
    ] {
        let new = in_process::start(1, 3);
        succeed(&[tool], &path(from), Some(new.addrs()[0]));
        assert_eq!(observed(&new), expected, "{from}");
        let [new_token, new_cas] = numbers(&new);
        assert!(
            new_token > token && new_cas > cas,
            "{from}: {new_token} after {token}, {new_cas} after {cas}"
        );
    }
}

#[test]
fn redis_loads_a_file_with_what_only_quorate_has() {
    let (folder, cluster) = (tempfile::tempdir().expect("a folder"), in_process::start(1, 1));
    for line in [
        "LOCK lock ann 90000000",
        "XGROUP CREATE jobs g 0 MKSTREAM",
        "XGROUP CREATECONSUMER jobs g bob",
    ] {
        say(&cluster, line);
    }
    let file = folder.path().join("dump.rdb");
    succeed(&["export"], &file, Some(cluster.addrs()[0]));
    let Some(redis) = Server::start_with(Some(&file)) else {
        return;
    };
    let redis = &mut Connection::open(redis.addr, Protocol::Resp3);
    assert_eq!(ask(redis, &["GET", "lock"]), "\"ann\"");
    assert_eq!(
        ask(redis, &["PEXPIRETIME", "lock"]),
        say(&cluster, "PEXPIRETIME lock")
    );
    assert!(ask(redis, &["XINFO", "CONSUMERS", "jobs", "g"]).contains("bob"));
}
