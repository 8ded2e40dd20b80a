//! `quorate import` follows another Quorate cluster.

use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};

use quorate::resp::Protocol;
use quorate::testing::Cluster;

use super::load::{assert_balanced, assert_copied, mixed_load, settle};
use super::rig::{Target, ask, call, until};
use test_support::elections::allow_elections;
use test_support::redis::Connection;
use test_support::resp::read_reply;
use test_support::wire::Client;

use crate::in_process;

fn start(nodes: u16, shards: u16) -> (Cluster, Connection, Target) {
    let standby = Target::start(1, 3);
    let cluster = in_process::start(nodes, shards);
    let source = Connection::open(cluster.addrs()[0], Protocol::Resp3);
    (cluster, source, standby)
}

fn url(cluster: &Cluster, node: usize) -> String {
    format!("redis://{}", cluster.addrs()[node])
}

/// Whether the proxy and the packages would go on from the source to the standby.
fn has_replaced(standby: &Target, source: &mut Connection) -> bool {
    let id = ask(source, "HELLO CLUSTER-ID");
    let mut client = Client::open(standby.cluster.addrs()[0]).expect("it is up");
    client.call(&["HELLO", "RESUMABLE"]).expect("it answers");
    client
        .call(&["REPLACES", &id[1..33]])
        .expect("it answers")
        .is_ok()
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_standby_follows_through_broken_connections_and_the_death_of_its_node() {
    allow_elections();
    let (mut cluster, mut source, mut standby) = start(3, 4);
    assert_eq!(
        ask(&mut source, "FEED CREATE feed PREFIX account"),
        ask(&mut source, "SELECT 0")
    );
    let load = mixed_load(cluster.addrs()[0]);
    load.go_on();
    let mut import = standby.follow(&url(&cluster, 1), &["--compare", "all"]);
    let mut followed = Connection::open(cluster.addrs()[1], Protocol::Resp3);
    assert_eq!(ask(&mut followed, "CLIENT KILL TYPE replica"), "(integer) 1");
    load.go_on();
    assert_balanced(&mut standby.connection);
    cluster.kill_node(2);
    load.go_on();
    call(&mut source, "SET after 1");
    until("the standby goes on at another node", || {
        assert_balanced(&mut standby.connection);
        standby.ask("GET after") == "\"1\""
    });
    // An import that is started again may name any node.
    drop(import);
    import = standby.follow(&url(&cluster, 2), &["--compare", "all"]);
    import.prepare();
    drop(load);
    call(&mut source, "MSET last 1 after 2");
    import.switch().ends(0, "all are equal");
    settle(&mut source);
    settle(&mut standby.connection);
    // An import takes over the time that is left, so expiries differ by milliseconds.
    let has_expiry = |time: String| (!time.contains("-1")).to_string();
    assert_copied(&mut source, &mut standby.connection, has_expiry);
}

#[test]
fn without_the_native_form_delayed_entries_move_at_the_switch() {
    let (cluster, mut source, mut standby) = start(1, 2);
    for line in [
        "ACL SETUSER default -standbydump",
        "ACL SETUSER shop on",
        "CONFIG SET redeliver-pops jobs",
        "XADD plain 1-1 n 1",
        "XDELAY before AFTER 9000000 n 2",
        "XGROUP CREATE before g 0",
        "XDEADLETTER before g TO dead MAXDELIVERIES 1",
    ] {
        call(&mut source, line);
    }
    let mut import = standby.follow(&url(&cluster, 0), &[]);
    import.wait_for("only at a planned switch");
    import.wait_for("here, too: shop");
    import.wait_for("here, too: redeliver-pops");
    // Otherwise both clusters would deliver them.
    assert_eq!(
        standby.ask("XQUEUEINFO before"),
        ask(&mut source, "XQUEUEINFO plain")
    );
    call(&mut source, "XDELAY before AFTER 1 n 1");
    standby.wait_for("XLEN before", "(integer) 1");
    call(&mut source, "XREADGROUP GROUP g ann STREAMS before >");
    call(&mut source, "XAUTOCLAIM before g bob 0 0");
    standby.wait_for("XLEN dead", "(integer) 1");
    call(&mut source, "XDELAY later AFTER 9000000 n 3");
    import.prepare();
    call(&mut source, "XDELAY plain AFTER 9000000 n 4");
    assert!(!has_replaced(&standby, &mut source));
    import.switch().ends(0, "copied 3 keys again");
    assert!(has_replaced(&standby, &mut source));
    for key in ["before", "later", "plain"] {
        for line in [format!("XQUEUEINFO {key}"), format!("XRANGE {key} - +")] {
            assert_eq!(standby.ask(&line), ask(&mut source, &line), "{line}");
        }
    }
}

#[test]
fn only_an_import_that_follows_makes_the_source_record_its_changes() {
    let (cluster, mut source, mut standby) = start(1, 2);
    call(&mut source, "SET key 1");
    standby.import(&url(&cluster, 0), &[]).ends(0, "all are equal");
    assert!(ask(&mut source, "INFO replication").contains("repl_backlog_active:0"));
    call(&mut source, "SET key 2");
    let import = standby.import(&url(&cluster, 0), &["--until-caught-up", "--replace"]);
    import.ends(0, "database 0: 1 keys in the cluster, 1 at the old server");
    assert_eq!(standby.ask("GET key"), "\"2\"");
}

#[test]
fn a_cluster_that_sends_no_changes_is_not_followed() {
    /// What 0.1.0 says, and a later release until its upgrade is final.
    const INFO: &str = "quorate_version:0.1.0\r\nrole:master\r\nrepl_backlog_size:0\r\n";
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let url = format!("redis://{}", listener.local_addr().expect("its address"));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut requests = BufReader::new(&stream);
                while read_reply(&mut requests).is_ok() {
                    drop(write!(&stream, "${}\r\n{INFO}\r\n", INFO.len()));
                }
            });
        }
    });
    let standby = Target::start(1, 1);
    standby
        .import(&url, &["--follow"])
        .ends(1, "sends no changes to follow");
}

#[test]
fn a_promoted_standby_has_the_true_expiries_without_its_source() {
    let (cluster, mut source, mut standby) = start(1, 2);
    standby.import("--promote", &[]).ends(1, "no standby");
    call(&mut source, "SET dumped 1 PXAT 4000000000001");
    let import = standby.follow(&url(&cluster, 0), &[]);
    for line in [
        "SET set 1 PXAT 4000000000002",
        "SADD changed 1",
        "PEXPIREAT changed 4000000000003",
        "SET kept 1",
    ] {
        call(&mut source, line);
    }
    until("the standby has all writes", || {
        standby.ask("DBSIZE") == "(integer) 5" && standby.ask("PEXPIRETIME changed") != "(integer) -1"
    });
    drop((import, cluster));
    standby.import("--promote", &[]).ends(0, "promoted");
    for (key, at) in ["dumped", "set", "changed"]
        .into_iter()
        .zip(4_000_000_000_001_u64..)
    {
        standby.wait_for(&format!("PEXPIRETIME {key}"), &format!("(integer) {at}"));
    }
    assert_eq!(standby.ask("PEXPIRETIME kept"), "(integer) -1");
    assert_eq!(standby.ask("DBSIZE"), "(integer) 4");
}

fn token(connection: &mut Connection, key: &str) -> u64 {
    let reply = ask(connection, &format!("LOCK {key} ann 9000000"));
    reply.trim_start_matches("(integer) ").parse().expect("a token")
}

/// Writes what Redis has no place for. Returns the token of a lock that stays held.
fn write_native(source: &mut Connection, name: &str) -> u64 {
    for line in [
        "XGROUP CREATE @ g 0 MKSTREAM",
        "XDEADLETTER @ g TO dead MAXDELIVERIES 1",
        "XCFGSET @ IDMP-DURATION 9000",
        "XADD @ IDMP p m * n 1",
        "XDELAY @ AFTER 9000000 n 2",
    ] {
        let reply = ask(source, &line.replace('@', name));
        assert!(!reply.starts_with("(error)"), "{line}: {reply}");
    }
    token(source, &format!("lock:{name}"))
}

#[test]
fn locks_and_queues_go_on_after_a_copy_a_switch_and_a_promotion() {
    for way in ["copy", "switch", "promotion"] {
        let (cluster, mut source, mut standby) = start(1, 2);
        call(&mut source, "QUORATE BACKUP RAISE 5000000000");
        let dumped = write_native(&mut source, "dumped");
        let import = (way != "copy").then(|| standby.follow(&url(&cluster, 0), &[]));
        let followed = write_native(&mut source, "followed");
        match import {
            None => standby.import(&url(&cluster, 0), &[]).ends(0, "all are equal"),
            Some(mut import) => {
                call(&mut source, "XDELAY dumped AFTER 1 n 3");
                standby.wait_for("XLEN dumped", "(integer) 2");
                standby.wait_for("EXISTS followed lock:followed", "(integer) 2");
                standby.wait_for("XQUEUEINFO followed", &ask(&mut source, "XQUEUEINFO followed"));
                if way == "switch" {
                    import.prepare();
                    import.switch().ends(0, "all are equal");
                } else {
                    drop(import);
                    standby.import("--promote", &[]).ends(0, "promoted");
                }
            }
        }
        // The standby has never heard of this grant.
        assert!(
            token(&mut source, "new") < token(&mut standby.connection, "new"),
            "{way}"
        );
        for (name, held) in [("dumped", dumped), ("followed", followed)] {
            assert_eq!(
                token(&mut standby.connection, &format!("lock:{name}")),
                held,
                "{way}"
            );
            for line in [
                "XQUEUEINFO @",
                "XADD @ IDMP p m * n 1",
                "XRANGE @ - +",
                "XINFO GROUPS @",
            ] {
                let line = line.replace('@', name);
                assert_eq!(standby.ask(&line), ask(&mut source, &line), "{way}: {line}");
            }
        }
        standby.ask("XDELAY followed AFTER 1 n 4");
        standby.wait_for("XLEN followed", "(integer) 2");
    }
}

#[test]
fn the_comparison_notices_a_missing_delayed_entry() {
    allow_elections();
    let (cluster, mut source, mut standby) = start(1, 2);
    call(&mut source, "XDELAY jobs AT 4000000000000 n 1");
    let import = standby.follow(&url(&cluster, 0), &[]);
    standby.tamper(&["STANDBYEDIT jobs DELAYED 4000000000000 0"]);
    import.signal("-INT");
    import.ends(1, "compared keys differ");
}

/// Backs up a standby that has got this write and no later one, and restores it elsewhere.
fn restored_from_standby(write: &str, before_restore: impl FnOnce(&mut Connection)) -> Target {
    let (cluster, mut source, mut standby) = start(1, 2);
    // The restore is busy with this while the cluster looks for due entries.
    call(&mut source, "SETRANGE large 20000000 x");
    let import = standby.follow(&url(&cluster, 0), &[]);
    call(&mut source, write);
    standby.wait_for("EXISTS k", "(integer) 1");
    drop(import);
    let (backups, restored) = (tempfile::tempdir().expect("a folder"), Target::start(1, 1));
    standby.with_backups("backup", &backups, 0);
    before_restore(&mut source);
    restored.with_backups("restore", &backups, 0);
    restored
}

#[test]
fn the_backup_of_a_standby_is_restored_with_true_expiries() {
    let mut restored = restored_from_standby("SET k v PXAT 9000000000000", |_| {});
    assert_eq!(restored.ask("PEXPIRETIME k"), "(integer) 9000000000000");
}

#[test]
fn the_export_of_a_standby_is_imported_with_true_expiries() {
    let (cluster, mut source, standby) = start(1, 1);
    call(&mut source, "SET k v PXAT 9000000000000");
    drop(standby.follow(&url(&cluster, 0), &[]));
    let (folder, mut copy) = (tempfile::tempdir().expect("a folder"), Target::start(1, 1));
    let file = folder.path().join("standby.rdb");
    standby.with_backups("export", &file, 0);
    copy.import(&file.to_string_lossy(), &[]).ends(0, "all are equal");
    assert_eq!(copy.ask("PEXPIRETIME k"), "(integer) 9000000000000");
}

#[test]
fn a_backup_is_restored_after_its_delayed_entries_have_become_due() {
    let mut restored = restored_from_standby("XDELAY k AFTER 2000 n 1", |source| {
        until("the entry is due", || ask(source, "XLEN k") == "(integer) 1");
    });
    restored.wait_for("XLEN k", "(integer) 1");
}

#[test]
fn the_empty_backup_of_a_new_cluster_is_not_restored_unasked() {
    let (mut old, new, backups) = (
        Target::start(1, 1),
        Target::start(1, 1),
        tempfile::tempdir().expect("a folder"),
    );
    old.ask("SET k v");
    old.with_backups("backup", &backups, 0);
    new.with_backups("backup", &backups, 0);
    new.with_backups("restore", &backups, 2);
}
