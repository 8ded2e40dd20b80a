//! Clusters as `quorate init` protects them, failed logins, passwords that nobody sees, and limits of users.

use std::fmt::Write;
use std::fs;
use std::time::Duration;

use quorate::config::Config;
use redis::{Commands, Connection, RedisResult, TlsCertificates};

use crate::cluster::users::{call, ok};
use crate::in_process;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::now;
use test_support::wire::{Client, Reply};

const SECRET: &str = "open-sesame";
/// Wrong passwords that a client tries. The last ones have to wait.
const GUESSES: usize = 14;
/// How long they wait together, at least.
const SLOWED: Duration = Duration::from_millis(100);

#[track_caller]
fn refused(reply: &Reply, with: &str) {
    assert!(
        matches!(reply, Reply::Error(why) if why.contains(with)),
        "{reply:?} is no {with}"
    );
}

fn ran(args: &[&str]) -> String {
    let ran = quorate(args);
    assert_eq!(ran.code, Some(0), "{args:?}: {ran:?}");
    ran.out
}

#[test]
fn a_cluster_that_init_sets_up_for_other_machines_needs_a_password_and_tls() {
    let mut nodes = Nodes::prepare(|text| text);
    let dir = nodes.dir.path().to_path_buf();
    let (folder, tls) = (format!("{}/", dir.display()), dir.join("tls"));
    let said = ran(&["init", "192.0.2.1", "192.0.2.2", "192.0.2.3", &folder]);
    assert!(said.starts_with("Wrote ") && said.contains("--askpass"), "{said}");
    let mut text = fs::read_to_string(dir.join("quorate.toml")).expect("it was written");
    // Here, the nodes run on this machine.
    for node in &nodes.config.nodes {
        for (port, here) in [(7001, node.client), (7101, node.peer), (7201, node.admin)] {
            let written = format!("\"192.0.2.{}:{port}\"", node.id);
            assert!(text.contains(&written), "{written}");
            text = text.replace(&written, &format!("\"{here}\""));
        }
        let (name, tls) = (format!("node-{}", node.id), tls.display().to_string());
        ran(&["certificate", &name, "--hosts", "127.0.0.1", "--dir", &tls]);
    }
    let data = dir.join("data").display().to_string();
    fs::write(nodes.config_file(), text.replace("./quorate-data", &data)).expect("it can be written");
    for node in NODES {
        nodes.launch(node, None);
    }
    for node in NODES {
        nodes.wait_ready(node);
    }
    let config = Config::load(nodes.config_file()).expect("it is valid");
    let authority = fs::read(tls.join("authority.pem")).expect("it was written");
    let connect = |node: u64, password: &str| -> RedisResult<Connection> {
        let certificates = TlsCertificates {
            client_tls: None,
            root_cert: Some(authority.clone()),
        };
        let url = format!("rediss://:{password}@{}", nodes.address(node));
        redis::Client::build_with_tls(url, certificates)?.get_connection()
    };
    for node in NODES {
        refused(&call(&mut nodes.client(node), "PING"), "takes only TLS");
        assert!(connect(node, "wrong").is_err());
        let mut client = connect(node, config.access.requirepass.reveal()).expect("it is the right one");
        let () = client.set("k", "v").expect("it is served");
        assert!(
            !nodes
                .said(node)
                .contains("anyone who can reach this node's ports")
        );
    }
    let file = nodes.config_file().display().to_string();
    assert!(ran(&["status", "--config", &file]).contains("shard-0"));
}

#[test]
fn failed_logins_are_logged_counted_and_slowed_down() {
    let nodes = Nodes::start(|text| text);
    let (mut admin, mut guesses) = (nodes.client(1), nodes.client(1));
    ok(&mut admin, &format!("ACL SETUSER ann on >{SECRET}"));
    // A name that nobody has may be a password.
    refused(&call(&mut guesses, &format!("AUTH {SECRET} ann")), "WRONGPASS");
    let begun = now();
    for guess in 0..GUESSES {
        let request = if guess % 2 == 0 { "AUTH" } else { "HELLO 3 AUTH" };
        let reply = call(&mut guesses, &format!("{request} ann {SECRET}{guess}"));
        refused(&reply, "WRONGPASS");
    }
    assert!(begun.elapsed() >= SLOWED, "{:?}", begun.elapsed());
    let info = call(&mut admin, "INFO stats").text().expect("text");
    let counted = format!("acl_access_denied_auth:{}\r\n", GUESSES + 1);
    assert!(info.contains(&counted), "{info}");
    let log = nodes.said(1);
    assert!(
        log.contains("authentication failed for the user \"ann\""),
        "{log}"
    );
    assert!(log.contains("127.0.0.1:") && !log.contains(SECRET), "{log}");
}

#[test]
fn passwords_are_shown_nowhere() {
    let nodes = Nodes::start(|text| text);
    let (mut admin, mut watches) = (nodes.client(1), nodes.client(1));
    ok(&mut admin, "CONFIG SET slowlog-log-slower-than 0");
    ok(&mut watches, "MONITOR");
    for request in [
        "ACL SETUSER ann on >SECRET ~* +@all",
        "ACL SETUSER ann <SECRET-2",
        "AUTH ann SECRET",
        "AUTH SECRET",
        "HELLO 2 AUTH ann SECRET SETNAME x",
        "HELLO 2 AUTH ann SECRET-3",
        "CONFIG SET masterauth SECRET",
        "MIGRATE 127.0.0.1 1 k 0 1 AUTH SECRET",
        "MIGRATE 127.0.0.1 1 k 0 1 AUTH2 ann SECRET",
        "CONFIG SET requirepass SECRET",
    ] {
        let mut client = nodes.client(1);
        let reply = call(&mut client, &request.replace("SECRET", SECRET));
        assert!(!format!("{reply:?}").contains(SECRET), "{request}: {reply:?}");
    }
    ok(&mut admin, &format!("AUTH {SECRET}"));
    let mut shown = String::new();
    for request in [
        "SLOWLOG GET 128",
        "CLIENT LIST",
        "ACL LIST",
        "ACL LOG",
        "INFO",
        "CONFIG GET *",
    ] {
        // Writing to a string does not fail.
        let _ = writeln!(shown, "{}", readable(&call(&mut admin, request)));
    }
    assert!(shown.contains("(redacted)"), "{shown}");
    call(&mut admin, "ECHO the-end");
    while !shown.contains("the-end") {
        let line = watches.receive().expect("a line");
        let _ = writeln!(shown, "{}", readable(&line));
    }
    assert!(!shown.contains(SECRET), "{shown}");
    assert!(!nodes.said(1).contains(SECRET), "{}", nodes.said(1));
}

/// All text in a reply.
fn readable(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) => text.clone(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(all) | Reply::Push(all) => {
            let all: Vec<String> = all.iter().map(readable).collect();
            all.join(" ")
        }
        other => format!("{other:?}"),
    }
}

#[test]
fn users_can_have_limits() {
    let cluster = in_process::start(1, 1);
    let open = || Client::open(cluster.addrs()[0]).expect("it takes connections");
    let mut admin = open();
    let limits = "limit:connections=1 limit:requests=3";
    ok(
        &mut admin,
        &format!("ACL SETUSER bob on nopass +@all ~* {limits}"),
    );
    let list = readable(&call(&mut admin, "ACL LIST"));
    assert!(list.contains(limits), "{list}");
    refused(&call(&mut admin, "ACL SETUSER bob limit:keys=1"), "Limits are");
    let (mut first, mut second) = (open(), open());
    ok(&mut first, "AUTH bob x");
    ok(&mut first, "SET k v");
    ok(&mut second, "AUTH bob x");
    refused(&call(&mut second, "PING"), "limit:connections");
    assert!(second.receive().is_err(), "it is closed");
    let request = b"*1\r\n$4\r\nPING\r\n".repeat(20);
    first.send(&request).expect("it is connected");
    let replies: Vec<Reply> = (0..20).map(|_| first.receive().expect("a reply")).collect();
    refused(&replies[19], "TRYAGAIN");
    ok(&mut admin, "ACL SETUSER bob limit:connections=0 limit:requests=0");
    ok(&mut first, "SET k v");
    assert!(!readable(&call(&mut admin, "ACL LIST")).contains("limit:"));
}
