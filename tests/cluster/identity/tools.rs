//! The tools behind a port forward.

use std::fs;

use super::forward::{Forward, To};
use super::{SOON, announcing, another, assert_only_asked, bulk, redis, say};
use test_support::nodes::members::{Ran, quorate};
use test_support::wait::eventually;
use test_support::wire::encode;

fn run(line: &str) -> Ran {
    quorate(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn all_tools_work_through_one_port_forward() {
    let (_cluster, other) = another();
    let announced = [To::Silence, To::Node(other), redis()].map(Forward::new);
    let nodes = announcing(&announced.each_ref().map(|forward| forward.address));
    let tunnel = Forward::new(To::Node(nodes.address(1)));
    let (at, dir) = (tunnel.address, nodes.dir.path().display());
    for node in [at, other] {
        assert!(say(node, "ACL SETUSER ann on >secret ~* &* +@all").is_ok());
    }
    fs::write(format!("{dir}/password"), "secret").expect("it can be written");
    let pairs: Vec<String> = (0..200).map(|key| format!("k{key} v")).collect();
    assert!(say(at, &format!("MSET {}", pairs.join(" "))).is_ok());
    let tool = |line: &str| {
        run(&format!(
            "{line} --addr {at} --user ann --password-file {dir}/password"
        ))
    };
    let succeeds = |line: &str| {
        let ran = tool(line);
        assert_eq!(ran.code, Some(0), "{line}: {ran:?}");
    };
    for list in [
        "status", "nodes", "plan", "replicas", "shards", "upgrade", "txn list",
    ] {
        eventually(list, SOON, || (tool(list).code == Some(0)).then_some(()));
    }
    for (save, load) in [("backup", "restore"), ("export", "import")] {
        succeeds(&format!("{save} {dir}/{save}"));
        assert!(say(at, "FLUSHALL").is_ok());
        succeeds(&format!("{load} {dir}/{save}"));
        assert_eq!(say(at, "DBSIZE").number(), Some(200), "{load}");
    }
    assert_eq!(say(other, "DBSIZE").number(), Some(0));
    let ran = run(&format!(
        "import redis://ann:secret@{at} --until-caught-up --dir {dir}/spool --addr {other}"
    ));
    assert_eq!(say(other, "DBSIZE").number(), Some(200), "{ran:?}");
    succeeds("feed create changes");
    succeeds("bench -t set -c 1 -s 1");
    succeeds("feed tail changes --from oldest --count 1");
    announced.iter().for_each(assert_only_asked);
}

#[test]
fn tools_refuse_addresses_of_two_clusters_and_status_shows_both() {
    let [(_first, one), (_second, two)] = [another(), another()];
    for tool in ["feed create changes", "nodes", "bench -t set -c 2 -s 1"] {
        let ran = run(&format!("{tool} --addr {one},{two}"));
        assert!(
            ran.code == Some(1) && ran.err.contains("another cluster"),
            "{tool}: {ran:?}"
        );
    }
    let ran = run(&format!("status --json --addr {one},{two}"));
    assert_eq!(ran.out.lines().count(), 2, "{ran:?}");
}

#[test]
fn a_wrong_port_is_named_as_such() {
    let (cluster, _) = another();
    let node = &cluster.config().nodes[0];
    for address in [node.peer, node.admin] {
        let ran = run(&format!("nodes --addr {address}"));
        assert!(ran.err.contains("is this the client port?"), "{ran:?}");
    }
}

/// Imports from a played server, which names a master that isn't its own.
fn assert_import_refuses(named: Vec<(&'static str, String)>, why: &str) {
    let (named, (_cluster, target)) = (Forward::new(To::Played(named)), another());
    let dir = tempfile::tempdir().expect("a directory can be made");
    let (from, dir) = (named.address, dir.path().display());
    let ran = run(&format!(
        "import redis://{from} --dir {dir}/spool --addr {target}"
    ));
    assert!(ran.code == Some(1) && ran.err.contains(why), "{ran:?}");
}

#[test]
fn an_import_refuses_a_master_of_another_redis_cluster() {
    let foreign = "x :1@2 myself,master - 0 0 1 connected 0-16383";
    let foreign = Forward::new(To::Played(vec![("NODES", bulk(foreign))]));
    let at = foreign.address;
    let nodes = format!("a :1@2 myself,slave b 0 0 1 connected\nb {at}@2 master - 0 0 1 connected 0-16383");
    let named = vec![("INFO", bulk("redis_mode:cluster")), ("NODES", bulk(&nodes))];
    assert_import_refuses(named, "another Redis Cluster");
}

#[test]
fn an_import_refuses_a_master_that_the_sentinel_does_not_watch() {
    let foreign = Forward::new(To::Played(vec![("server", bulk("run_id:x"))]));
    let list = |words: &[&str]| String::from_utf8_lossy(&encode(words)).into_owned();
    let named = vec![
        ("INFO", bulk("redis_mode:sentinel")),
        ("MASTERS", format!("*1\r\n{}", list(&["name", "m", "runid", "a"]))),
        ("ADDR", list(&["127.0.0.1", &foreign.address.port().to_string()])),
    ];
    assert_import_refuses(named, "another server");
}
