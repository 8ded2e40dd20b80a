//! A running node reports an obstacle exactly if it would not start again with all its data.

use std::fs::{self, File, Permissions};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::PathBuf;
use std::thread;

use quorate::host::system_clock;
use quorate::host::tls::Authority;
use serde_json::Value;

use super::lone::{Lone, PATIENCE};
use test_support::nodes::{Nodes, free_port};
use test_support::wait::eventually;
use test_support::wire::Client;

const DATA: &str = "data/node-1";
const SEGMENT: &str = "data/node-1/journal/0001.seg";

/// What happens to a running node, and a part of the obstacle that it then reports. `None`: it is harmless.
type Case = (&'static str, fn(&Lone), Option<&'static str>);

fn obstacles(status: &Value) -> Vec<String> {
    serde_json::from_value(status["start_obstacles"].clone()).expect("the status has a list of obstacles")
}

fn remove(node: &Lone, name: &str) {
    rename(node, name, &format!("{}.gone", name.replace('/', "-")));
}

fn rename(node: &Lone, from: &str, to: &str) {
    fs::rename(node.path(from), node.path(to)).expect("it is there");
}

fn open(file: PathBuf) -> File {
    File::options().write(true).open(file).expect("it is there")
}

fn snapshot(node: &Lone) -> PathBuf {
    let all = fs::read_dir(node.path("data/node-1/snapshots")).expect("it is there");
    all.flatten()
        .map(|entry| entry.path())
        .max()
        .expect("there is a snapshot")
}

/// Returns once both the configuration and the data were checked after this call began, and nothing was found.
fn assert_no_obstacle(node: &Lone) {
    let moved = [
        ("quorate", "quorate.away"),
        ("data/node-1/snapshots", "snapshots.away"),
    ];
    for (name, away) in moved {
        rename(node, name, away);
    }
    let found = eventually("both checks have run", PATIENCE, || {
        let found = obstacles(&node.status());
        let has = |text| found.iter().any(|one| one.contains(text));
        (has("the program") && has("snapshot")).then_some(found.clone())
    });
    assert_eq!(found.len(), 2, "{found:?}");
    for (name, away) in moved {
        rename(node, away, name);
    }
}

fn assert_obstacle(node: &Lone, text: &str) {
    let status = eventually("an obstacle is reported", PATIENCE, || {
        // Without its directory, a node ends as soon as it has to open a file there, which may be before it looks.
        if node.said().contains("a replica has stopped") && text.contains("node-1 was deleted") {
            return Some(None);
        }
        node.try_status()
            .filter(|status| !obstacles(status).is_empty())
            .map(Some)
    });
    let Some(status) = status else { return };
    let found = obstacles(&status).pop().expect("there is one");
    assert!(found.contains(text) && !found.contains("sesame"), "{found}");
    assert_eq!(
        status["verdict"]["nodes"]["1"]["why_keep"],
        "node 1 would not come back"
    );
    eventually("it is logged", PATIENCE, || {
        node.said().contains(&found).then_some(())
    });
}

fn check(prepare: fn(&Lone), (_, change, expected): Case) {
    let mut node = Lone::prepare();
    prepare(&node);
    let mut client = node.start().expect("it starts");
    for request in [&["SET", "saved", "1"][..], &["SAVE"], &["SET", "logged", "1"]] {
        assert!(
            client.call(request).is_ok_and(|reply| reply.is_ok()),
            "{request:?}"
        );
    }
    change(&node);
    match expected {
        None => assert_no_obstacle(&node),
        Some(text) => assert_obstacle(&node, text),
    }
    let keys = node.start().map(|mut client| {
        client
            .call(&["EXISTS", "saved", "logged"])
            .expect("it is up")
            .number()
    });
    assert_eq!(
        keys == Ok(Some(2)),
        expected.is_none(),
        "after the restart: {keys:?}"
    );
}

/// The nodes mostly wait, so all run at the same time.
fn check_all(cases: &[Case]) {
    let begin = |&case: &Case| {
        let thread = thread::Builder::new().name(case.0.into());
        (
            case.0,
            thread
                .spawn(move || check(|_| {}, case))
                .expect("a thread can be started"),
        )
    };
    let running: Vec<_> = cases.iter().map(begin).collect();
    let failed = running
        .into_iter()
        .filter_map(|(name, thread)| thread.join().err().map(|_| name));
    assert_eq!(failed.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn changes_of_the_configuration_are_obstacles_exactly_if_a_restart_fails() {
    fn take_admin_port(node: &Lone) {
        let taken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let address = taken.local_addr().expect("it has one");
        node.edit("admin = ", &format!("admin = '{address}' # "));
        // It stays open for the restart.
        std::mem::forget(taken);
    }
    fn harmless(node: &Lone) {
        node.edit("admin = ", &format!("admin = 'localhost:{}' # ", free_port()));
        node.edit("peer = '127.0.0.1", "peer = 'localhost");
        node.edit("'data'", "'mount/../data'");
        node.edit("mount/archive", "unmounted/archive");
        node.certify(&Authority::new("another", system_clock()()).expect("it is made"));
    }
    #[rustfmt::skip]
    let cases: &[Case] = &[
        ("syntax", |node| node.edit("[access]", "[access]\nrequirepass = sesame"), Some("quorate.toml: line")),
        ("variable", |node| remove(node, "password"), Some("QUORATE_REQUIREPASS_FILE: cannot read")),
        ("data_dir", |node| node.edit("'data'", "'other'"), Some("would use the data directory")),
        ("id", |node| node.edit("id = 1", "id = 2"), Some("quorate.toml")),
        ("layout", |node| node.edit("shards = 1", "shards = 2"), Some("the config says 'lone: 2 shards")),
        ("name", |node| node.edit("admin = '127.0.0.1", "admin = 'no..name"), Some("cannot find the IP address")),
        ("port", take_admin_port, Some("cannot listen on admin address")),
        ("key", |node| node.write("node.key", "torn"), Some("node.key: has no private key")),
        ("authority", |node| node.write("authority.pem", Authority::new("other", 0).expect("it is made").certificate()), Some("not issued")),
        ("secret", |node| node.write("secret", "sesame"), Some("secret: ")),
        ("users", |node| node.write("users.acl", "user ann >sesame wrong"), Some("users.acl:1")),
        ("program", |node| remove(node, "quorate"), Some("quorate can't be run")),
        ("harmless", harmless, None),
    ];
    check_all(cases);
}

#[test]
fn changes_of_the_data_directory_are_obstacles_exactly_if_a_restart_fails() {
    fn replace(node: &Lone) {
        rename(node, DATA, "before");
        fs::create_dir(node.path(DATA)).expect("a directory can be made");
    }
    fn restore_older_segment(node: &Lone) {
        fs::copy(node.path(SEGMENT), node.path("older")).expect("it is there");
        let mut client = Client::open_for(node.client, PATIENCE).expect("it is up");
        for request in [&["AUTH", super::lone::PASSWORD][..], &["SET", "logged", "2"]] {
            assert!(client.call(request).is_ok_and(|reply| reply.is_ok()));
        }
        rename(node, "older", SEGMENT);
    }
    fn lose_store_and_copy(node: &Lone) {
        remove(node, "data/node-1/store-copy");
        open(node.path("data/node-1/store/db"))
            .set_len(0)
            .expect("it can be cut");
        // As the node's next write to its store does.
        open(node.path("data/node-1/store/db"))
            .set_len(16 << 20)
            .expect("it can grow");
    }
    fn protect(node: &Lone) {
        fs::set_permissions(node.path(SEGMENT), Permissions::from_mode(0o400)).expect("it is ours");
    }
    fn hide_copy(node: &Lone) {
        fs::set_permissions(
            node.path("data/node-1/store-copy/map"),
            Permissions::from_mode(0o000),
        )
        .expect("it is ours");
    }
    let binds_us = !rustix::process::geteuid().is_root();
    #[rustfmt::skip]
    let cases: &[Case] = &[
        ("deleted", |node| remove(node, DATA), Some("node-1 was deleted")),
        ("replaced", replace, Some("node-1 was deleted, moved, replaced")),
        ("unwritable", protect, binds_us.then_some("0001.seg can't be read and written")),
        ("unreadable copy", hide_copy, binds_us.then_some("store-copy/map can't be read")),
        ("no segment", |node| remove(node, SEGMENT), Some("0001.seg is missing")),
        ("short segment", |node| open(node.path(SEGMENT)).set_len(1 << 20).expect("it can be cut"), Some("0001.seg was truncated")),
        ("older segment", restore_older_segment, Some("0001.seg lacks frames")),
        ("no watermark", |node| remove(node, "data/node-1/watermark"), Some("watermark is missing")),
        ("no snapshot", |node| fs::remove_dir_all(snapshot(node)).expect("it is there"), Some("is missing")),
        ("short snapshot", |node| open(snapshot(node).join("db")).set_len(50).expect("it can be cut"), Some("snapshot data/node-1/")),
        ("copy", |node| node.write("data/node-1/is-copy", ""), Some("it is a copy")),
        ("no store", |node| remove(node, "data/node-1/store"), None),
        ("no copy of the store", |node| remove(node, "data/node-1/store-copy"), None),
        ("neither", lose_store_and_copy, Some("can't be rebuilt")),
    ];
    check_all(cases);
}

#[test]
fn scrubbing_finds_a_damaged_segment() {
    let scrub = |node: &Lone| node.edit("[timeouts]", "[timeouts]\nscrub_ms = 500");
    let rot = |node: &Lone| {
        open(node.path(SEGMENT))
            .write_all_at(b"rot", 30)
            .expect("it can be written");
    };
    check(scrub, ("rot", rot, Some("0001.seg has a corrupt frame")));
}

/// Gives each of the first `count` nodes a file of its own with this secret. Returns a function that changes a node's secret.
fn with_own_secrets(nodes: &mut Nodes, count: u64, secret: &str) -> impl Fn(u64, &str) + use<> {
    let dir = nodes.dir.path().to_owned();
    let file = move |node: u64| dir.join(format!("{node}.secret"));
    for node in 1..=count {
        fs::write(file(node), secret).expect("it can be written");
        nodes.launches.entry(node).or_default().args =
            vec![format!("--set=peers_secret_file={}", file(node).display())];
    }
    move |node, text| fs::write(file(node), text).expect("it can be written")
}

#[test]
fn a_secret_that_the_peers_refuse_is_an_obstacle_until_it_is_put_right() {
    let mut nodes = Nodes::prepare(|text| text);
    let (right, wrong) = ("r".repeat(32), "w".repeat(32));
    let set_secret = with_own_secrets(&mut nodes, 4, &right);
    nodes.start_all();
    let joined = nodes.prepare_newcomer(Ipv4Addr::LOCALHOST.into());
    nodes.start_node(joined);
    let of = |node| nodes.status(node).map(|status| obstacles(&status));
    set_secret(joined, &wrong);
    let found = eventually("an obstacle is reported", PATIENCE, || {
        of(joined).filter(|all| !all.is_empty())
    });
    assert!(
        matches!(&found[..], [one] if one.contains("its secret differs")),
        "{found:?}"
    );
    set_secret(joined, &format!("{right}\n{wrong}\n"));
    eventually("it is gone", PATIENCE, || {
        nodes.said(joined).contains("no longer an obstacle").then_some(())
    });
    assert_eq!(eventually("the node answers", PATIENCE, || of(joined)), [""; 0]);
    assert_eq!(nodes.said(joined).matches("would not start again").count(), 1);
}

#[test]
fn check_reads_the_files_that_a_start_reads() {
    let node = Lone::prepare();
    let check = || {
        let ran = node.server().arg("--check").output().expect("it can be run");
        (
            ran.status.code(),
            String::from_utf8_lossy(&ran.stderr).into_owned(),
        )
    };
    assert_eq!(check().0, Some(0), "{}", check().1);
    for file in ["node.pem", "node.key", "authority.pem", "secret", "users.acl"] {
        rename(&node, file, "away");
        let (code, said) = check();
        assert!(code == Some(2) && said.contains(file), "{file}: {code:?}, {said}");
        rename(&node, "away", file);
    }
    assert!(!node.path("data").exists());
}

/// The bug: Kubernetes would have killed all pods for a mistake in their secret, with which none could start again.
#[test]
fn probes_pass_while_the_files_for_the_next_start_are_wrong() {
    let mut node = Lone::prepare();
    node.edit("ports = ['peer']", "ports = ['peer', 'admin']");
    node.start().expect("it starts");
    for file in ["password", "authority.pem", "node.key"] {
        remove(&node, file);
        for check in ["live", "ready"] {
            let mut probe = node.command(node.path("quorate"));
            probe.args(["health", check, "--config=quorate.toml", "--node=1"]);
            let ran = probe.env("QUORATE_REQUIREPASS_FILE", "password").output();
            assert!(
                ran.as_ref().is_ok_and(|ran| ran.status.success()),
                "{check} without {file}: {ran:?}"
            );
        }
    }
}

/// The bug: a node never asked its peers again while its own files stayed the same.
#[test]
fn a_node_notices_that_a_peer_has_begun_to_refuse_it() {
    let mut nodes = Nodes::prepare(|text| text);
    let set_secret = with_own_secrets(&mut nodes, 3, &"r".repeat(32));
    nodes.start_all();
    set_secret(1, &"w".repeat(32));
    eventually("node 2 would get no link to node 1", PATIENCE, || {
        let found = obstacles(&nodes.status(2)?);
        found
            .iter()
            .any(|one| one.contains("no link to node 1"))
            .then_some(())
    });
}
