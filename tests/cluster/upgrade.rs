//! Upgrades without downtime: the nodes of a cluster are restarted one after another with the next release, go back, go forth again, and
//! the upgrade is made final. Meanwhile a client writes, and sees no error. For this, `--next-release` lets this program pretend.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate::client::{Client, Error};
use serde_json::Value;

use crate::cluster::bank::StopAtEnd;
use test_support::elections::allow_elections;
use test_support::nodes::{Launch, NODES, Nodes, REFUSAL};
use test_support::wait::eventually;

const SOON: Duration = Duration::from_secs(20);
const NEXT: &str = "--next-release";

// Exit codes of `quorate upgrade`.
const FINAL: Option<i32> = Some(0);
const REFUSED: Option<i32> = Some(1);
const READY: Option<i32> = Some(3);
const WAITING: Option<i32> = Some(4);

/// Runs `quorate upgrade --json`. Returns its exit code, the JSON if there is any, and what it wrote to standard error.
fn upgrade(nodes: &Nodes, more: &[&str]) -> (Option<i32>, Value, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(["upgrade", "--json", "--config"])
        .arg(nodes.config_file())
        .args(more)
        .output()
        .expect("quorate can be run");
    let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code(), json, said)
}

/// Waits until `quorate upgrade` ends with this code, and returns the rules that the cluster follows.
fn reaches(nodes: &Nodes, code: Option<i32>) -> u64 {
    eventually(&format!("quorate upgrade exits with {code:?}"), SOON, || {
        let (exit, json, _) = upgrade(nodes, &[]);
        (exit == code).then(|| json["rules"].as_u64())?
    })
}

fn stop(nodes: &mut Nodes, node: u64) {
    nodes.signal(node, "TERM");
    nodes.wait_end(node, SOON);
}

/// Starts a node again with these arguments, and waits until it has caught up.
fn restart(nodes: &mut Nodes, node: u64, args: &[&str]) {
    stop(nodes, node);
    start(nodes, node, args);
}

fn start(nodes: &mut Nodes, node: u64, args: &[&str]) {
    launch_with(nodes, node, args);
    nodes.start_node(node);
    nodes.wait_member(node);
}

fn launch_with(nodes: &mut Nodes, node: u64, args: &[&str]) {
    let args = args.iter().map(ToString::to_string).collect();
    let launch = Launch {
        args,
        ..Launch::default()
    };
    nodes.launches.insert(node, launch);
}

/// Writes to one shard and to all in turn until `over`. Returns how often. Each write must be executed once.
fn write(addresses: &[SocketAddr], keys: &[String], over: &AtomicBool) -> i64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be built").block_on(async {
        let client = Client::connect(addresses).await.expect("the cluster is up");
        let mut written = 0;
        while !over.load(Ordering::Relaxed) {
            written += 1;
            let counted = client.incr_by("writes", 1).await;
            assert_eq!(counted, Ok(written), "an upgrade causes no error");
            let mut all = vec!["MSET".to_string()];
            for key in keys {
                all.extend([key.clone(), written.to_string()]);
            }
            // A change of leaders may abort a transaction. Nothing has happened then.
            let mut set = client.command(&all, true).await;
            while matches!(set, Err(Error::Aborted(_))) {
                set = client.command(&all, true).await;
            }
            assert!(set.is_ok(), "an upgrade causes no error: {set:?}");
        }
        written
    })
}

fn go_forth_and_back_and_finalize(nodes: &mut Nodes) {
    let rules = reaches(nodes, FINAL);
    restart(nodes, 1, &[NEXT]);
    assert_eq!(reaches(nodes, WAITING), rules);
    let (code, _, said) = upgrade(nodes, &["--finalize"]);
    assert_eq!(code, REFUSED, "{said}");
    assert!(said.contains("node 2 runs an older release"), "{said}");
    restart(nodes, 2, &[NEXT]);
    restart(nodes, 3, &[NEXT]);
    assert_eq!(reaches(nodes, READY), rules);
    for node in NODES {
        restart(nodes, node, &[]);
    }
    assert_eq!(reaches(nodes, FINAL), rules);
    for node in NODES {
        restart(nodes, node, &[NEXT]);
    }
    assert_eq!(reaches(nodes, READY), rules);
    let (code, json, said) = upgrade(nodes, &["--finalize"]);
    assert_eq!((code, json["rules"].as_u64()), (FINAL, Some(rules + 1)), "{said}");
    // Now the release before can't read the log any more, and says so.
    stop(nodes, 3);
    launch_with(nodes, 3, &[]);
    nodes.launch(3, None);
    nodes.wait_end(3, REFUSAL);
    assert!(nodes.said(3).contains("start a later version"));
    start(nodes, 3, &[NEXT]);
    assert_eq!(reaches(nodes, FINAL), rules + 1);
}

#[test]
fn a_cluster_is_upgraded_node_by_node_and_back_while_a_client_writes() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let (addresses, keys) = (nodes.addresses(), nodes.key_per_shard("spread"));
    let over = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let writing = scope.spawn(|| write(&addresses, &keys, &over));
        {
            let _end = StopAtEnd(&over);
            go_forth_and_back_and_finalize(&mut nodes);
        }
        writing.join().expect("every write was answered")
    });
    let mut client = nodes.client(3);
    for key in keys.iter().map(String::as_str).chain(["writes"]) {
        let found = client.call(&["GET", key]).expect("the node is up").text();
        assert_eq!(found, Some(written.to_string()), "{key}");
    }
}

#[test]
fn a_new_cluster_begins_with_the_newest_rules() {
    let mut nodes = Nodes::prepare(|text| text);
    for node in NODES {
        launch_with(&mut nodes, node, &[NEXT]);
    }
    nodes.start_all();
    reaches(&nodes, FINAL);
}

/// A backup's steps have deadlines of 200 ms, and it gives up if one is refused for good.
#[test]
fn a_group_that_is_about_to_follow_the_rules_does_not_ask_for_an_upgrade() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| {
        let text = text.replace("# request_ms = 10000", "request_ms = 1000");
        text.replace("# txn_ms = 5000", "txn_ms = 1000")
    });
    nodes.failpoint_of_all = Some("rules-unlogged");
    nodes.start_all();
    let said = format!("{:?}", nodes.client(1).call(&["XPROMOTE", "stream"]));
    assert!(said.contains("TRYAGAIN"), "{said}");
}
