//! A first password takes effect, however it is given and whatever the cluster has been through. One that is ignored gets a warning.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::{Command, Stdio};

use quorate::config::Config;

use super::{call, logged_in, ok, refused, status};
use test_support::admin_port::get;
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes, READY, free_base_port};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

use crate::in_process;

const PASSWORD: (&str, &str) = ("QUORATE_REQUIREPASS", "sesame");

pub(super) fn give(nodes: &mut Nodes, node: u64, variables: &[(&str, &str)]) {
    let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
    nodes.launches.entry(node).or_default().env = variables.collect();
}

/// Restarts node 2 with these variables.
fn restart(nodes: &mut Nodes, variables: &[(&str, &str)]) {
    nodes.kill(2);
    give(nodes, 2, variables);
    nodes.start_node(2);
}

fn acl_file(nodes: &Nodes, text: &str) -> String {
    let file = nodes.dir.path().join("users.acl");
    fs::write(&file, text).expect("it can be written");
    file.display().to_string()
}

#[track_caller]
fn assert_closed(nodes: &Nodes, login: &str) {
    for node in NODES {
        refused(&call(&mut nodes.client(node), "GET k"), "NOAUTH");
        logged_in(nodes, node, login);
    }
}

#[test]
fn one_nodes_config_closes_a_cluster_that_has_run_open() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let mut admin = nodes.client(1);
    for past in [
        "FEED CREATE changes",
        "ACL SETUSER default nopass -keys",
        "ACL SETUSER ann on >secret",
    ] {
        ok(&mut admin, past);
        restart(&mut nodes, &[PASSWORD]);
        assert_closed(&nodes, "AUTH sesame");
        ok(&mut admin, "CONFIG SET requirepass ");
    }
    refused(&call(&mut admin, "KEYS *"), "NOPERM");
    let file = acl_file(
        &nodes,
        "user default off\nuser ops on >sesame\nuser ann on >other\n",
    );
    restart(&mut nodes, &[("QUORATE_ACL_FILE", &file)]);
    assert_closed(&nodes, "AUTH ops sesame");
    assert_closed(&nodes, "AUTH ann other");
}

#[test]
fn a_node_that_joins_brings_its_password() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let new = nodes.prepare_newcomer(Ipv4Addr::LOCALHOST.into());
    give(&mut nodes, new, &[PASSWORD]);
    nodes.start_node(new);
    assert_closed(&nodes, "AUTH sesame");
}

#[test]
fn a_password_that_is_ignored_gets_a_warning() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    restart(&mut nodes, &[PASSWORD]);
    let mut admin = logged_in(&nodes, 1, "AUTH sesame");
    ok(&mut admin, "CONFIG SET requirepass other");
    restart(&mut nodes, &[PASSWORD]);
    assert_closed(&nodes, "AUTH other");
    for (password, warns) in [("other", true), ("sesame", false), ("next", false), ("", true)] {
        ok(&mut admin, &format!("CONFIG SET requirepass {password}"));
        eventually(&format!("status with {password:?} warns: {warns}"), READY, || {
            let said = status(&nodes, password);
            let has_warning = said.contains("in the config of node 2 is ignored");
            (said.contains("shard-0") && has_warning == warns).then_some(())
        });
    }
    let log = nodes.said(2);
    assert!(
        log.contains("config of this node is ignored") && !log.contains("sesame"),
        "{log}"
    );
}

#[test]
fn acl_load_removes_no_password_by_accident() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let file = acl_file(&nodes, "user ann on >secret\n");
    let file = ("QUORATE_ACL_FILE", file.as_str());
    restart(&mut nodes, &[file]);
    ok(&mut nodes.client(1), "CONFIG SET requirepass sesame");
    ok(&mut logged_in(&nodes, 2, "AUTH sesame"), "ACL LOAD");
    assert_closed(&nodes, "AUTH sesame");
    acl_file(&nodes, "user default on nopass ~* +@all\n");
    ok(&mut logged_in(&nodes, 2, "AUTH sesame"), "ACL LOAD");
    ok(&mut nodes.client(1), "SET k v");
    restart(&mut nodes, &[file, PASSWORD]);
    ok(&mut logged_in(&nodes, 2, "AUTH sesame"), "ACL LOAD");
    assert_closed(&nodes, "AUTH sesame");
}

#[test]
fn the_admin_port_is_closed_while_the_password_waits_for_a_quorum() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    nodes.kill_all();
    give(&mut nodes, 1, &[PASSWORD]);
    nodes.launch(1, None);
    let address = nodes.config.nodes[0].admin;
    eventually("the node has read its data", READY, || {
        get(address, "/health/ready").filter(|(_, why)| why.contains("No quorum"))
    });
    for route in ["/status", "/metrics", "/console/data"] {
        assert_eq!(get(address, route).expect("it answers").0, 503, "{route}");
    }
}

#[test]
fn a_node_that_is_cut_off_admits_nobody_by_what_it_knew() {
    allow_elections();
    let cluster = in_process::start(3, 1);
    let open = |node: usize| Client::open(cluster.addrs()[node - 1]).expect("it takes connections");
    let (mut admin, mut repeats, mut early) = (open(1), open(2), open(3));
    ok(&mut early, "SET k v");
    cluster.cut_off(3, true);
    eventually("the first coordinator has a leader", READY, || {
        call(&mut admin, "CONFIG SET timeout 1000").is_ok().then_some(())
    });
    admin.send(b"CONFIG SET requirepass sesame\r\n").expect("sent");
    eventually("the password is stored", READY, || {
        call(&mut open(2), "AUTH sesame").is_ok().then_some(())
    });
    // This changes nothing, but its `OK` promises as much as that of the first.
    ok(&mut repeats, "CONFIG SET requirepass sesame");
    let (mut late, mut guesses) = (open(3), open(3));
    for request in ["SUBSCRIBE news", "MONITOR", "SLOWLOG GET", "SET k w"] {
        refused(&call(&mut late, request), "CLUSTERDOWN this node is cut off");
    }
    refused(&call(&mut open(3), "PSYNC ? -1"), "NOMASTERLINK");
    for request in ["PING", "INFO", "SELECT 0", "QUORATE STATUS", "AUTH default guess"] {
        let reply = call(&mut guesses, request);
        assert!(!matches!(reply, Reply::Error(_)), "{request}: {reply:?}");
    }
    let stream = TcpStream::connect(cluster.memcached_addrs()[2]).expect("it takes connections");
    stream.set_read_timeout(Some(READY)).expect("it can be set");
    let memcached = || {
        (&stream).write_all(b"get k\r\n").expect("sent");
        BufReader::new(&stream)
            .lines()
            .next()
            .expect("a reply")
            .expect("a line")
    };
    assert!(memcached().contains("this node is cut off"));
    cluster.cut_off(3, false);
    eventually("an earlier connection goes on, as in Redis", READY, || {
        call(&mut early, "SET k v").is_ok().then_some(())
    });
    refused(&call(&mut guesses, "GET k"), "NOAUTH");
    refused(&call(&mut late, "GET k"), "NOAUTH");
    ok(&mut late, "AUTH sesame");
    assert_eq!(memcached(), "CLIENT_ERROR unauthenticated");
}

#[test]
fn init_closes_a_converted_cluster_or_says_who_has_no_password() {
    // The lines of redis.conf and of its ACL file, the length of `requirepass`, and what is said.
    for (conf, acl, length, said) in [
        ("user default on nopass ~* +@all", "", 32, "--askpass"),
        ("user default on >a NOPASS", "", 32, "--askpass"),
        ("user default on nopass >a", "", 0, ""),
        ("requirepass abc\nuser default on nopass", "", 3, ""),
        (
            "user default off nopass\nuser ann on nopass",
            "",
            0,
            "No password is set for: ann.",
        ),
        ("aclfile FILE", "user default on nopass", 32, "--askpass"),
        ("aclfile FILE", "user ann on >a", 32, "--askpass"),
        ("aclfile FILE", "\u{feff}user default on >a", 0, ""),
        ("aclfile FILE.gone", "", 32, "can't be read"),
    ] {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = |name: &str| dir.path().join(name).display().to_string();
        fs::write(path("old.acl"), acl).expect("it can be written");
        fs::write(path("redis.conf"), conf.replace("FILE", &path("old.acl"))).expect("it can be written");
        // Only files are written: nothing connects to this address.
        let ran = quorate(&["init", "--from", &path("redis.conf"), "192.0.2.1", &path("")]);
        assert!(ran.out.contains(said), "{conf}, {acl}: {ran:?}");
        let config = Config::load(path("quorate.toml").as_ref()).expect("it is valid");
        assert_eq!(config.access.requirepass.reveal().len(), length, "{conf}, {acl}");
    }
}

#[test]
fn init_turns_protected_mode_off_only_if_it_is_told_to() {
    for (conf, flag, is_protected) in [
        ("", "--tls", true),
        ("protected-mode no", "--tls", false),
        ("", "--plain", false),
        ("protected-mode yes", "--plain", true),
        ("requirepass sesame", "--plain", true),
    ] {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = |name: &str| dir.path().join(name).display().to_string();
        fs::write(path("redis.conf"), conf).expect("it can be written");
        // Only files are written: nothing connects to this address.
        let ran = quorate(&[
            "init",
            flag,
            "--from",
            &path("redis.conf"),
            "192.0.2.1",
            &path(""),
        ]);
        assert_eq!(ran.code, Some(0), "{ran:?}");
        let config = Config::load(path("quorate.toml").as_ref()).expect("it is valid");
        assert_eq!(config.access.protected_mode, is_protected, "{conf} {flag}");
    }
}

#[test]
fn an_empty_password_in_a_flag_gets_a_warning() {
    let nodes = Nodes::prepare(|text| text);
    let file = nodes.config_file().display().to_string();
    let ran = quorate(&[
        "server",
        "--config",
        &file,
        "--node=1",
        "--check",
        "--set=requirepass=",
    ]);
    assert!(ran.err.contains("protects nothing"), "{ran:?}");
}

#[test]
fn dev_takes_the_password_from_its_variable() {
    let dir = tempfile::tempdir().expect("a directory can be made");
    let port = free_base_port();
    let mut dev = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["dev", "--nodes=1", &format!("--base-port={port}"), "--data-dir"])
        .arg(dir.path())
        .envs([PASSWORD])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("quorate can be run");
    let mut lines = BufReader::new(dev.stdout.take().expect("it is piped"))
        .lines()
        .map_while(Result::ok);
    let ready = lines.find(|line| line.starts_with("ready"));
    let reply = ready.map(|_| Client::open((Ipv4Addr::LOCALHOST, port).into())?.call(&["GET", "k"]));
    dev.kill().and_then(|()| dev.wait()).expect("it ends");
    refused(&reply.expect("it starts").expect("it answers"), "NOAUTH");
}

#[test]
fn a_backup_of_an_open_cluster_opens_no_closed_one() {
    let nodes = Nodes::start(|text| text);
    let path = |name: &str| nodes.dir.path().join(name).display().to_string();
    let (folder, password) = (path("backups"), path("password"));
    fs::write(&password, "sesame").expect("it can be written");
    assert_eq!(nodes.command(&["backup", &folder]).code, Some(0));
    ok(&mut nodes.client(1), "CONFIG SET requirepass sesame");
    let ran = nodes.command(&["restore", &folder, "--password-file", &password]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_closed(&nodes, "AUTH sesame");
}
