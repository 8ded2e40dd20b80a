//! What the server at an address really is, and what an import may do to it.

use std::fs;

use quorate::host::system_clock;
use quorate::host::tls::Authority;

use super::rig::{Redis, Target, free_port};

#[test]
fn what_an_interrupted_import_has_received_is_not_taken_for_another_server() {
    if !Redis::is_installed() {
        return;
    }
    let (mut first, mut second, mut target) = (Redis::start(""), Redis::start(""), Target::start(1, 1));
    // The import stops at the key that has the name of its own.
    first.run(&[
        "SET quorate:import 1",
        "SET of-first 1",
        "SELECT 3",
        "SET of-first 1",
    ]);
    second.run(&["SET of-second 1"]);
    target
        .import(&first.url(), &[])
        .ends(1, "the import uses this name");
    target.ask("SELECT 3");
    target.ask("SET of-first 1");
    target.ask("SELECT 0");
    let other = target.import(&second.url(), &["--skip"]);
    other.ends(1, "was of another server");
    target
        .import(&second.url(), &["--replace"])
        .ends(0, "all are equal");
    assert_eq!(target.ask("KEYS *"), r#"["of-second"]"#);
    target.ask("SELECT 3");
    assert_eq!(target.ask("KEYS *"), "[]");
}

#[test]
fn changes_from_a_replica_go_to_their_database_and_one_without_its_master_is_refused() {
    if !Redis::is_installed() {
        return;
    }
    let (mut master, mut target) = (Redis::start(""), Target::start(1, 1));
    let mut replica = Redis::start(&format!("replicaof 127.0.0.1 {}", master.addr.port()));
    replica.wait_for("INFO replication", "master_link_status:up");
    master.run(&["SELECT 3", "SET before 1"]);
    replica.wait_for("INFO keyspace", "db3:keys=1");
    let mut import = target.follow(&replica.url(), &[]);
    master.run(&["SET after 2"]);
    replica.wait_for("INFO keyspace", "db3:keys=2");
    import.prepare();
    import.switch().ends(0, "database 3: 2 keys in the cluster");
    assert_eq!(target.ask("DBSIZE"), "(integer) 0");

    drop(master);
    replica.wait_for("INFO replication", "master_link_status:down");
    let import = target.import(&replica.url(), &["--scan", "--replace"]);
    import.ends(1, "without a connection to its master");
}

#[test]
fn no_dump_stays_at_a_server_that_saves_nothing() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, target) = (Redis::start(""), Target::start(1, 1));
    redis.run(&["SET k v"]);
    let dump = redis.folder.path().join("dump.rdb");
    target.import(&redis.url(), &[]).ends(0, "all are equal");
    assert!(!dump.exists());

    redis.run(&["CONFIG SET repl-diskless-sync no"]);
    let from = redis.url();
    let again = || target.import(&from, &["--replace"]);
    again().ends(1, "CONFIG SET repl-diskless-sync yes");
    assert!(!dump.exists());
    redis.run(&["CONFIG SET appendonly yes"]);
    again().ends(0, "all are equal");
}

#[test]
fn a_server_that_wants_a_certificate_gets_one() {
    if !Redis::is_installed() {
        return;
    }
    let (mut target, now, port) = (Target::start(1, 1), system_clock()(), free_port());
    let authority = Authority::new("test", now).expect("an authority");
    let own = authority.for_node("old", &[], "old", now).expect("a certificate");
    let file = |name: &str, text: &str| {
        let path = target.folder.path().join(name);
        fs::write(&path, text).expect("there is room");
        path.display().to_string()
    };
    let (ca, cert) = (
        file("ca.pem", authority.certificate()),
        file("own.pem", &own.certificate),
    );
    let key = file("own.key", &own.key);
    let config = format!("tls-port {port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {ca}");
    let mut redis = Redis::start(&config);
    redis.run(&["SET k v"]);
    let from = format!("rediss://127.0.0.1:{port}");
    let flags = ["--from-cacert", &ca, "--from-cert", &cert, "--from-key", &key];
    target.import(&from, &flags[..2]).ends(1, "--from-cert");
    target.import(&from, &flags).ends(0, "all are equal");
    assert_eq!(target.ask("GET k"), "\"v\"");
}

#[test]
fn a_sentinel_leads_to_its_master() {
    if !Redis::is_installed() {
        return;
    }
    let (mut master, mut target) = (Redis::start(""), Target::start(1, 1));
    master.run(&["SET k v", "CONFIG SET requirepass secret"]);
    let watch = format!("sentinel monitor main 127.0.0.1 {} 1", master.addr.port());
    let mut sentinel = Redis::sentinel(&format!("{watch}\nsentinel auth-pass main secret"));
    let from = format!("redis://default:secret@{}", sentinel.addr);
    target
        .import(&from, &["--until-caught-up"])
        .ends(0, "master main");
    assert_eq!(target.ask("GET k"), "\"v\"");

    let other = Redis::start("");
    sentinel.run(&[&format!(
        "SENTINEL MONITOR other 127.0.0.1 {} 1",
        other.addr.port()
    )]);
    target
        .import(&from, &["--replace"])
        .ends(1, "watches main, other");
    let import = target.import(&from, &["--replace", "--from-master", "main"]);
    import.ends(0, "all are equal");
}

#[test]
fn functions_that_may_not_be_read_are_not_left_out_silently() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, target) = (Redis::start(""), Target::start(1, 1));
    redis.run(&["SET k v", "ACL SETUSER default -function"]);
    target
        .import(&redis.url(), &["--scan"])
        .ends(1, "libraries of functions: NOPERM");
}

#[test]
fn an_import_of_the_last_release_is_begun_again() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target) = (Redis::start(""), Target::start(1, 1));
    redis.run(&["SET k v"]);
    drop(target.follow(&redis.url(), &[]));
    let from = r#""from":"a\u0020dump","held":9,"releasing":false"#;
    target.tamper(&[&format!(
        r#"SET quorate:import {{{from},"place":{{"Changes":{{"offset":0,"database":0}}}}}}"#
    )]);
    target
        .import(&redis.url(), &["--until-caught-up"])
        .ends(1, "by an earlier release");
    let import = target.import(&redis.url(), &["--until-caught-up", "--replace"]);
    import.ends(0, "database 0: 1 keys in the cluster");
}
