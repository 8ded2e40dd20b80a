//! Log entries that kill their replicas, and logs that take long to replay (promise P20).

mod agreement;

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorate::storage::archive::files_in;
use quorate_base::GroupId;
use test_support::admin_port::{admin, metric};
use test_support::elections::allow_elections;
use test_support::nodes::failing::{preferred, wait_leading};
use test_support::nodes::{NODES, Nodes, READY, group_of, one_coordinator};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

use super::digests::assert_equal;

/// Time for several restarts and elections.
const CRASH_LOOP: Duration = Duration::from_secs(90);

fn set_failpoints(nodes: &mut Nodes, node: u64, points: &str) {
    nodes.launches.entry(node).or_default().env = vec![("FAILPOINTS".into(), points.into())];
}

fn call(nodes: &Nodes, node: u64, line: &str) -> Option<Reply> {
    let words: Vec<&str> = line.split(' ').collect();
    Client::open(nodes.address(node)).ok()?.call(&words).ok()
}

#[track_caller]
fn assert_refused(nodes: &Nodes, node: u64, line: &str, part: &str) {
    let reply = call(nodes, node, line);
    assert!(
        matches!(&reply, Some(Reply::Error(why)) if why.contains(part)),
        "{line}: {reply:?}"
    );
}

fn until_ok(nodes: &Nodes, node: u64, line: &str) {
    eventually(line, READY, || call(nodes, node, line).filter(Reply::is_ok));
}

fn get(nodes: &Nodes, node: u64, key: &str) -> Option<String> {
    let read = || call(nodes, node, &format!("GET {key}")).filter(|reply| !matches!(reply, Reply::Error(_)));
    eventually("a read", READY, read).text()
}

/// Runs the program against node 1, and returns its exit code and output.
fn quorate(nodes: &Nodes, line: &str) -> (Option<i32>, String) {
    let mut command = Command::new(test_support::program());
    command
        .args(line.split(' '))
        .arg(format!("--addr={}", nodes.address(1)));
    let output = command.output().expect("quorate can be run");
    (
        output.status.code(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
    )
}

/// Restarts nodes as a service manager does, until all know of so many halted replicas. Returns the entry's index.
fn restart_until_halted(nodes: &mut Nodes, replicas: usize) -> i64 {
    let all: Vec<u64> = nodes.config.nodes.iter().map(|node| node.id).collect();
    eventually("replicas are halted", CRASH_LOOP, || {
        for &node in &all {
            if nodes.try_end(node).is_some() {
                nodes.launch(node, None);
            }
        }
        let index_at = |&node: &u64| {
            let Reply::Array(rows) = call(nodes, node, "QUORATE HALTED")? else {
                return None;
            };
            let Reply::Array(row) = rows.get(replicas - 1)? else {
                return None;
            };
            row[3].number()
        };
        all.iter().map(index_at).collect::<Option<Vec<_>>>()?.pop()
    })
}

#[test]
fn an_entry_that_kills_all_replicas_is_named_and_skipped() {
    allow_elections();
    let mut nodes = Nodes::prepare(one_coordinator);
    let leader = preferred(&nodes, GroupId::Shard(0));
    set_failpoints(&mut nodes, 1, "apply-panics=return(fatal)");
    set_failpoints(&mut nodes, 2, "apply-aborts=return(fatal)");
    set_failpoints(&mut nodes, 3, "apply-aborts=return(fatal);entry-held=return");
    nodes.start_all();
    let (keys, fatal) = (nodes.key_per_shard("k"), nodes.key_per_shard("fatal").remove(0));
    until_ok(&nodes, 1, &format!("SET {} before", keys[0]));
    wait_leading(&nodes, leader, GroupId::Shard(0));
    let request = format!("QUORATE CALL abc 1 1 SET {fatal} secret");
    assert!(!call(&nodes, leader, &request).is_some_and(|reply| reply.is_ok()));
    let index = restart_until_halted(&mut nodes, 2);

    let named = format!("at log entry {index}");
    for node in NODES {
        nodes.wait_ready(node);
        until_ok(&nodes, node, &format!("MSET {} 1 {} 2", keys[1], keys[2]));
        assert_refused(&nodes, node, &format!("GET {}", keys[0]), &named);
        assert_refused(&nodes, node, &format!("MSET {} 7 {} 7", keys[0], keys[1]), &named);
        assert_eq!(
            get(&nodes, node, &keys[1]).as_deref(),
            Some("1"),
            "it isn't locked"
        );
        let (_, health) = admin(&nodes, node, "/health/ready");
        assert!(health.contains(&named) && !health.contains(&fatal), "{health}");
    }
    let (code, list) = quorate(&nodes, "halted");
    assert_eq!(code, Some(3), "{list}");
    for text in [list, NODES.map(|node| nodes.said(node)).concat()] {
        assert!(
            text.contains(&format!("SET {fatal}")) && !text.contains(&format!("{fatal} secret")),
            "{text}"
        );
    }
    let (code, status) = quorate(&nodes, "status");
    assert!(code == Some(1) && status.contains(&named), "{status}");

    let skip = format!("QUORATE SKIP shard-0 {index}");
    assert_refused(&nodes, 1, &format!("{skip}0"), "no replica of shard-0 is halted");
    assert_refused(&nodes, 3, &skip, "unfinished");
    nodes.kill(3);
    assert_refused(&nodes, 1, &skip, "node 3 doesn't answer");
    nodes.start_node(3);
    assert_eq!(restart_until_halted(&mut nodes, 3), index, "holds are durable");
    let (code, said) = quorate(&nodes, &format!("halted skip shard-0 {index}"));
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(get(&nodes, 1, &keys[0]).as_deref(), Some("before"));
    // A copy of the request reaches the log, and is refused by its number.
    assert_refused(&nodes, 1, &request, "this request number was given up");
    assert_eq!(get(&nodes, 1, &fatal), None);
    assert_refused(
        &nodes,
        2,
        &format!("QUORATE RETRY shard-0 {index}"),
        "has skipped",
    );
    assert_equal(&nodes);

    // The failpoints remain, so a node that met the entry again would die.
    nodes.kill_all();
    fs::remove_dir_all(nodes.node_dir(2)).expect("it can be emptied");
    nodes.start_all();
    assert_eq!(get(&nodes, 2, &keys[0]).as_deref(), Some("before"));
    assert_equal(&nodes);
}

#[test]
fn an_entry_that_others_have_applied_can_only_be_retried() {
    allow_elections();
    let mut nodes = Nodes::prepare(one_coordinator);
    let weak = preferred(&nodes, GroupId::Shard(0)) % 3 + 1;
    set_failpoints(&mut nodes, weak, "apply-aborts=return(fatal)");
    nodes.start_all();
    let key = nodes.key_per_shard("fatal").remove(0);
    until_ok(&nodes, weak % 3 + 1, &format!("SET {key} kept"));
    let index = restart_until_halted(&mut nodes, 1);
    assert_refused(
        &nodes,
        weak,
        &format!("QUORATE SKIP shard-0 {index}"),
        "has applied the entry",
    );

    nodes.kill(weak);
    nodes.launches.clear();
    nodes.launch(weak, None);
    assert_eq!(get(&nodes, weak, &key).as_deref(), Some("kept"));
    eventually("the halted replica is counted", READY, || {
        metric(&nodes, weak, "quorate_halted_replicas").filter(|&count| count == 1)
    });
    assert_eq!(admin(&nodes, weak, "/health/caught-up").0, 503);
    until_ok(&nodes, weak, &format!("QUORATE RETRY shard-0 {index}"));
    nodes.wait_ready(weak);
    assert_equal(&nodes);
}

#[test]
fn a_single_node_skips_entries_of_its_only_shard_and_coordinator_and_archives_none_of_their_commands() {
    allow_elections();
    let archive = tempfile::tempdir().expect("a directory can be made");
    let mut nodes = Nodes::prepare(|config| {
        let first = config
            .split("\n[[node]]")
            .take(2)
            .collect::<Vec<_>>()
            .join("\n[[node]]");
        let alone = one_coordinator(first)
            .replace("\nshards = 4", "\nshards = 1")
            .replace("\nreplication = 3", "\nreplication = 1");
        alone.replace(
            "# dir = \"/mnt/archive",
            &format!("dir = \"{}", archive.path().display()),
        )
    });
    // After a panic, the gateway may log a copy of the request, which is archived although it has no effect.
    set_failpoints(&mut nodes, 1, "apply-aborts=return(users)");
    nodes.start_node(1);
    for (group, line) in [
        ("shard-0", "SET users dropped"),
        ("coordinator-0", "ACL SETUSER dropped"),
    ] {
        assert!(!call(&nodes, 1, line).is_some_and(|reply| reply.is_ok()));
        let index = restart_until_halted(&mut nodes, 1);
        until_ok(&nodes, 1, &format!("QUORATE SKIP {group} {index}"));
        until_ok(&nodes, 1, &format!("SET after-{group} 1"));
    }
    let archived = eventually("the last write is archived", READY, || {
        let cluster = fs::read_dir(archive.path()).ok()?.next()?.ok()?.path();
        let logs = files_in(&cluster.join("node-1")).ok()?.logs;
        let bytes: Vec<u8> = logs
            .iter()
            .flat_map(|log| fs::read(&log.path).unwrap_or_default())
            .collect();
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|all| all.contains("after-coordinator-0"))
    });
    assert!(!archived.contains("dropped"));
}

/// Node 2 has one thread. The failpoint holds the replay for good.
#[test]
fn a_restarted_node_serves_while_a_shard_replays_a_long_entry() {
    allow_elections();
    let mut nodes = Nodes::start(one_coordinator);
    let keys = nodes.key_per_shard("k");
    let members: Vec<String> = (0..3000).map(|n| n.to_string()).collect();
    for line in [
        format!("SADD {} {}", keys[0], members.join(" ")),
        format!("SUNIONSTORE {0} {0}", keys[0]),
    ] {
        assert_eq!(call(&nodes, 2, &line), Some(Reply::Int(3000)));
    }
    // A later write takes the commit index to the disk.
    assert_equal(&nodes);
    until_ok(&nodes, 2, &format!("SET {} small", keys[0]));
    assert_equal(&nodes);
    nodes.signal(2, "TERM");
    nodes.wait_end(2, READY);
    set_failpoints(&mut nodes, 2, "long-entry=pause");
    nodes.launch(2, None);

    until_ok(&nodes, 2, &format!("MSET {} 1 {} 2", keys[0], keys[1]));
    assert_eq!(get(&nodes, 2, &keys[0]).as_deref(), Some("1"));
    let status = eventually("its status", READY, || nodes.status(2));
    assert!(
        group_of(&status, "shard-0").is_none() && group_of(&status, "shard-1").is_some(),
        "{status}"
    );
    let (_, health) = admin(&nodes, 2, "/health/ready");
    assert!(
        health.contains("shard-0 is replaying its log on node 2"),
        "{health}"
    );
    assert_eq!(admin(&nodes, 2, "/health/caught-up").0, 503);

    // The kernel ends a process without memory in the same way.
    nodes.kill(2);
    nodes.launch(2, None);
    until_ok(&nodes, 2, &format!("SET {} 3", keys[1]));
    nodes.kill(2);
    nodes.launch(2, None);
    restart_until_halted(&mut nodes, 1);
}
