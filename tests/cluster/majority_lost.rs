//! Two of three nodes are lost for good. `quorate recover` lets the third one go on, and new disks make the cluster whole again.

use std::fs;
use std::time::Duration;

use serde_json::Value;

use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::nodes::members::{Ran, quorate};
use test_support::proxy::Proxy;
use test_support::wait::eventually;
use test_support::wire::Reply;

const SOON: Duration = Duration::from_secs(40);

fn recover(nodes: &Nodes, more: &[&str]) -> Ran {
    let config = nodes.config_file().to_str().expect("a plain name");
    quorate(&[&["recover", "--config", config, "--node", "1"][..], more].concat())
}

/// Whether the cluster's map has so many replicas on nodes 1, 2 and 3.
fn has(nodes: &Nodes, wanted: [usize; 3]) -> bool {
    let config = nodes.config_file().to_str().expect("a plain name");
    let listed = quorate(&["nodes", "--json", "--config", config]);
    let rows: Value = serde_json::from_str(&listed.out).unwrap_or_default();
    let replicas = |row: &Value| row["replicas"].as_u64();
    let found: Vec<_> = rows.as_array().into_iter().flatten().map(replicas).collect();
    found == wanted.map(|count| Some(count as u64))
}

/// `recover` needs the map in the store of node 1, which gets it a moment after the node.
fn has_kept_map(nodes: &Nodes) -> bool {
    let store = fs::read(nodes.node_dir(1).join("store/db")).unwrap_or_default();
    store.windows(4).any(|name| name == b"map/")
}

/// Whether all groups have all their voters. A replica counts in the list of nodes as soon as it runs, and for its group only later.
fn is_settled(nodes: &Nodes) -> bool {
    let config = nodes.config_file().to_str().expect("a plain name");
    let plan = quorate(&["plan", "--config", config]);
    plan.code == Some(0) && plan.out == "nothing is planned\n"
}

#[test]
fn one_node_of_three_goes_on_alone_and_refills_the_others() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let keys = nodes.key_per_shard("kept");
    let groups = nodes.config.groups().len();
    let mut client = nodes.client(1);
    for key in &keys {
        assert!(client.call(&["SET", key, "v"]).expect("the node is up").is_ok());
    }
    assert_eq!(
        client.call(&["WAIT", "2", "20000"]).expect("it is up"),
        Reply::Int(2)
    );
    eventually("the node has kept the cluster's map", SOON, || {
        (has(&nodes, [groups; 3]) && has_kept_map(&nodes)).then_some(())
    });
    let proxy = Proxy::start(&nodes.addresses(), &[]);
    assert!(
        proxy
            .client()
            .call(&["SET", "by-proxy", "1"])
            .expect("it is up")
            .is_ok()
    );
    let ran = recover(&nodes, &["--lost", "2,3"]);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.err.contains("Stop it first"), "{ran:?}");
    nodes.kill(1);
    for (more, code, said) in [
        (&["--lost", "2,3"][..], 1, "answers at"),
        (&[][..], 2, "--lost is missing"),
        (&["--lost", "9"][..], 1, "no node 9"),
    ] {
        let ran = recover(&nodes, more);
        assert_eq!(ran.code, Some(code), "{more:?}: {ran:?}");
        assert!(
            ran.err.contains(said) && ran.err.contains("Nothing was changed"),
            "{more:?}: {ran:?}"
        );
    }
    nodes.kill_all();
    let ran = recover(&nodes, &["--lost", "2,3"]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(ran.out.matches("the last ones may be lost").count(), groups);

    nodes.start_node(1);
    let mut client = nodes.client(1);
    for key in &keys {
        assert_eq!(
            client.call(&["GET", key]).expect("it is up").text().as_deref(),
            Some("v")
        );
        assert!(client.call(&["SET", key, "w"]).expect("it is up").is_ok());
    }
    assert_eq!(
        proxy.client().call(&["INCR", "recovered"]).ok(),
        Some(Reply::Int(1))
    );
    eventually("the map has only what is left", SOON, || {
        has(&nodes, [groups, 0, 0]).then_some(())
    });
    // With their old data, the lost nodes would form the old cluster again. Once told, they don't start without the survivor either.
    for is_survivor_up in [true, false] {
        if !is_survivor_up {
            nodes.kill(1);
        }
        for node in [2, 3] {
            nodes.launch(node, None);
        }
        for node in [2, 3] {
            assert!(!nodes.wait_end(node, SOON).success());
            let said = nodes.said(node);
            assert!(said.contains("recovered without it"), "{said}");
        }
    }
    nodes.start_node(1);
    for node in [2, 3] {
        fs::remove_dir_all(nodes.node_dir(node)).expect("nobody uses it");
        nodes.launch(node, None);
    }
    for node in [2, 3] {
        nodes.wait_ready(node);
        nodes.wait_member(node);
        let said = nodes.said(node);
        let joined = said.lines().rfind(|line| line.contains("joined cluster="));
        // Neither may take the other one, which is as empty, for a part of a new cluster.
        assert!(
            joined.is_some_and(|line| line.ends_with("refilling=true")),
            "{joined:?}"
        );
    }
    eventually("all groups have three voters again", SOON, || {
        (has(&nodes, [groups; 3]) && is_settled(&nodes)).then_some(())
    });
    nodes.kill(1);
    let mut client = nodes.client(3);
    for key in &keys {
        let reply = client.call(&["GET", key]).expect("the node is up");
        assert_eq!(reply.text().as_deref(), Some("w"), "{key}: {reply:?}");
    }
}

#[test]
fn a_coordinator_whose_replicas_are_all_lost_begins_anew() {
    allow_elections();
    let mut nodes = Nodes::start(|text| {
        text.replace("shards = 4", "shards = 1")
            .replace("replication = 3", "replication = 1")
    });
    assert!(
        nodes
            .client(1)
            .call(&["SET", "k", "v"])
            .expect("it is up")
            .is_ok()
    );
    eventually("node 1 has the shard and the first coordinator", SOON, || {
        (has(&nodes, [2, 1, 1]) && has_kept_map(&nodes)).then_some(())
    });
    nodes.kill_all();
    let ran = recover(&nodes, &["--lost", "2,3"]);
    assert_eq!(ran.out.matches("is lost").count(), 2, "{ran:?}");
    nodes.start_node(1);
    eventually("node 1 has all groups", SOON, || {
        has(&nodes, [4, 0, 0]).then_some(())
    });
    // Numbered requests use the coordinator of their session.
    for session in 1..=12 {
        let call = [
            "QUORATE",
            "CALL",
            &session.to_string(),
            "1",
            "0",
            "EVAL",
            "return redis.call('append', 'k', 'v')",
            "0",
        ];
        assert_eq!(nodes.client(1).call(&call).ok(), Some(Reply::Int(session + 1)));
    }
    for group in ["coordinator-1", "coordinator-2"] {
        assert_eq!(nodes.confirmed_leader(1, group), 1);
    }
}
