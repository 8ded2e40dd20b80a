//! What is edited in a config or ACL file takes effect on all nodes when one of them restarts. Nothing else in the files does.

use std::fs;
use std::time::Duration;

use super::first_password::give;
use super::{call, logged_in, ok, refused};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::Reply;

const ANN: &str = "user ann on >hers ~* +@all\n";
const REPORT: &str = "user report on >its ~* +@all\n";
const READER: &str = "user report on >its ~* +@read\n";
const LOGINS: [&str; 7] = [
    "old",
    "new",
    "set",
    "ann hers",
    "report its",
    "report set",
    "bob his",
];

/// Gives a node this password and ACL file for its next start.
fn configure(nodes: &mut Nodes, node: u64, password: &str, users: &str) {
    let file = nodes.dir.path().join(format!("users-{node}.acl"));
    fs::write(&file, users).expect("it can be written");
    let file = file.display().to_string();
    give(
        nodes,
        node,
        &[("QUORATE_REQUIREPASS", password), ("QUORATE_ACL_FILE", &file)],
    );
}

fn start(password: &str, users: &str) -> Nodes {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text);
    for node in NODES {
        configure(&mut nodes, node, password, users);
        nodes.launch(node, None);
    }
    for node in NODES {
        nodes.wait_ready(node);
    }
    nodes
}

fn restart(nodes: &mut Nodes, node: u64) {
    nodes.kill(node);
    nodes.start_node(node);
}

#[track_caller]
fn assert_writers(nodes: &Nodes, expected: &[&str]) {
    for node in NODES {
        let writes = |login: &&str| {
            let mut client = nodes.client(node);
            call(&mut client, &format!("AUTH {login}")).is_ok() && call(&mut client, "SET k v").is_ok()
        };
        let writers: Vec<&str> = LOGINS.into_iter().filter(writes).collect();
        assert_eq!(writers, expected, "at node {node}");
    }
}

#[test]
fn edited_users_take_effect_and_unchanged_files_undo_nothing() {
    let mut nodes = start("old", &format!("{ANN}{REPORT}"));
    let mut admin = logged_in(&nodes, 3, "AUTH old");
    ok(&mut admin, "ACL SETUSER bob on >his ~* +@all");
    ok(&mut admin, "ACL SETUSER report resetpass >set");
    configure(&mut nodes, 1, "new", READER);
    restart(&mut nodes, 1);
    assert_writers(&nodes, &["new", "bob his"]);
    // An edit of a user's rights brings back no password.
    refused(&call(&mut nodes.client(1), "AUTH report its"), "WRONGPASS");
    logged_in(&nodes, 1, "AUTH report set");
    restart(&mut nodes, 2);
    assert_writers(&nodes, &["new", "bob his"]);

    // The same edit counts once, and a password that has come out empty opens nothing.
    ok(&mut admin, "CONFIG SET requirepass set");
    configure(&mut nodes, 2, "new", READER);
    restart(&mut nodes, 2);
    configure(&mut nodes, 2, "", READER);
    restart(&mut nodes, 2);
    assert_writers(&nodes, &["set", "bob his"]);
    refused(&call(&mut nodes.client(2), "GET k"), "NOAUTH");

    configure(&mut nodes, 1, "old", &format!("{ANN}{REPORT}"));
    restart(&mut nodes, 1);
    assert_writers(&nodes, &["old", "ann hers", "report set", "bob his"]);
}

#[test]
fn a_password_that_was_revoked_after_it_went_into_the_config_stays_revoked() {
    let mut nodes = start("old", "");
    let mut admin = logged_in(&nodes, 1, "AUTH old");
    configure(&mut nodes, 1, "new", "");
    for (before, password) in ["new", "set"].into_iter().enumerate() {
        ok(&mut admin, &format!("CONFIG SET requirepass {password}"));
        eventually("the node has recorded it", Duration::from_secs(30), || {
            (nodes.said(1).matches("configured user has changed").count() > before).then_some(())
        });
    }
    for _ in 0..2 {
        restart(&mut nodes, 1);
        assert_writers(&nodes, &["set"]);
    }
}

#[test]
fn a_file_that_was_saved_or_loaded_counts_as_unchanged() {
    let mut nodes = start("old", "");
    let (mut saves, mut loads) = (logged_in(&nodes, 1, "AUTH old"), logged_in(&nodes, 2, "AUTH old"));
    configure(
        &mut nodes,
        2,
        "old",
        &format!("user default on >old ~* &* +@all\n{ANN}"),
    );
    ok(&mut loads, "ACL LOAD");
    ok(&mut saves, "ACL SETUSER bob on >his ~* +@all");
    ok(&mut saves, "ACL SAVE");
    assert_eq!(call(&mut saves, "ACL DELUSER ann bob"), Reply::Int(2));
    restart(&mut nodes, 1);
    restart(&mut nodes, 2);
    assert_writers(&nodes, &["old"]);
}

#[test]
fn an_edited_setting_replaces_the_stored_one() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("# maxmemory = 0", "maxmemory = 50000000"));
    let assert_stored = |nodes: &Nodes, maxmemory: &str| {
        for node in NODES {
            for (name, value) in [("maxmemory", maxmemory), ("timeout", "700")] {
                let reply = call(&mut nodes.client(node), &format!("CONFIG GET {name}"));
                let Reply::Array(pair) = reply else {
                    panic!("{reply:?}")
                };
                assert_eq!(pair[1].text().as_deref(), Some(value), "{name} at node {node}");
            }
        }
    };
    ok(&mut nodes.client(3), "CONFIG SET maxmemory 70000000 timeout 700");
    restart(&mut nodes, 1);
    assert_stored(&nodes, "70000000");
    // The default counts like any other value.
    give(&mut nodes, 1, &[("QUORATE_MAXMEMORY", "0")]);
    restart(&mut nodes, 1);
    restart(&mut nodes, 2);
    assert_stored(&nodes, "0");
    ok(&mut nodes.client(3), "CONFIG SET maxmemory 80000000");
    give(&mut nodes, 2, &[("QUORATE_MAXMEMORY", "0")]);
    restart(&mut nodes, 2);
    assert_stored(&nodes, "80000000");
}
