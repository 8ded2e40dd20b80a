//! All tools show the same verdict (promise P30), and leaders go to the zones that the operator prefers.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;

fn start_in_zones(zones: [&str; 3]) -> Nodes {
    Nodes::start(|text| {
        let with_zone = |text: String, (id, zone)| {
            text.replace(
                &format!("\nid = {id}\n"),
                &format!("\nid = {id}\nzone = {zone:?}\n"),
            )
        };
        NODES.into_iter().zip(zones).fold(text, with_zone)
    })
}

/// The column "may stop" of `quorate status`, for the nodes that are "ok".
fn may_stop(table: &str) -> Vec<&str> {
    let rows = table
        .lines()
        .filter_map(|line| line.trim_end().strip_suffix(" ok"));
    rows.filter_map(|row| row.split_whitespace().last()).collect()
}

fn wait_all_may_stop(nodes: &Nodes) {
    let passes = |node| {
        ["/health/stop", "/health/next"]
            .iter()
            .all(|route| admin(nodes, node, route).0 == 200)
    };
    eventually("each node may be stopped", READY, || {
        NODES.into_iter().all(passes).then_some(())
    });
}

#[test]
fn while_a_node_is_away_every_tool_says_so_and_none_clears_another_stop() {
    const WHAT: &str = "No answer from node 3";
    allow_elections();
    let mut nodes = start_in_zones(["a", "b", "c"]);
    wait_all_may_stop(&nodes);
    eventually("status clears any stop", READY, || {
        let ran = nodes.command(&["status"]);
        (ran.code == Some(0)
            && may_stop(&ran.out) == ["yes"; 3]
            && ran.out.contains("It can lose any one zone"))
        .then_some(())
    });

    nodes.kill(3);
    let said = eventually("the others serve without it", READY, || {
        let ran = nodes.command(&["status"]);
        (ran.out.starts_with(WHAT) && admin(&nodes, 1, "/health/caught-up").0 == 200).then_some(ran)
    });
    assert_eq!(
        (said.code, may_stop(&said.out)),
        (Some(1), vec!["no"; 2]),
        "{said:?}"
    );
    assert!(said.out.contains("It can't lose zone a or b"), "{said:?}");
    for route in ["/health/stop", "/health/next"] {
        let (code, text) = admin(&nodes, 1, route);
        assert!(code == 503 && text.contains(WHAT), "{route}: {code} {text}");
    }
    assert_eq!(
        quorate(&[
            "health",
            "stop",
            "--node",
            "2",
            "--config",
            &nodes.config_file().display().to_string()
        ])
        .code,
        Some(1)
    );
    assert!(admin(&nodes, 1, "/console/data").1.contains(WHAT));
    let metrics = admin(&nodes, 1, "/metrics").1;
    for line in [
        r#"quorate_finding{severity="danger",cause="silent",culprit="node 3"} 1"#,
        "quorate_may_stop 0",
    ] {
        assert!(metrics.lines().any(|it| it == line), "{line} in {metrics}");
    }

    nodes.start_node(3);
    wait_all_may_stop(&nodes);
}

#[test]
fn a_zone_with_a_quorum_is_named_and_leaders_go_to_the_preferred_zone() {
    allow_elections();
    let nodes = start_in_zones(["a", "a", "b"]);
    eventually("the zone is named", READY, || {
        let ran = nodes.command(&["status"]);
        (ran.code == Some(0)
            && ran
                .out
                .contains("The loss of zone a would end the quorum of all groups."))
        .then_some(())
    });
    let set = nodes
        .client(1)
        .call(&["CONFIG", "SET", "leader-zones", "b, a"])
        .expect("it is up");
    assert!(set.is_ok(), "{set:?}");
    eventually("node 3 leads all groups, and says why", READY, || {
        let rows: Vec<Value> = serde_json::from_str(&nodes.command(&["leaders", "--json"]).out).ok()?;
        let is_explained = |row: &Value| {
            row["why"]
                .as_str()
                .is_some_and(|why| why.contains("but leader-zones prefers zone b"))
        };
        (rows.iter().all(|row| row["leader"] == 3 && row["zone"] == "b") && rows.iter().any(is_explained))
            .then_some(())
    });
}

/// The bug: only a node that had been restarted was ever taken to be catching up.
#[test]
fn no_node_may_stop_while_another_lags_after_a_pause() {
    allow_elections();
    let mut nodes = start_in_zones(["a", "b", "c"]);
    let mut client = nodes.client(1);
    let set = client.call(&["CONFIG", "SET", "leader-zones", "a"]);
    assert!(set.is_ok_and(|reply| reply.is_ok()));
    let groups = |nodes: &Nodes, node| nodes.status(node)?["groups"].as_array().cloned();
    eventually("node 1 leads all groups", READY, || {
        groups(&nodes, 1)?
            .iter()
            .all(|it| it["leader"] == 1)
            .then_some(())
    });
    wait_all_may_stop(&nodes);
    nodes.signal(3, "STOP");
    let value = "x".repeat(1 << 20);
    for key in 0..200 {
        eventually("a value is written", READY, || {
            let set = client.call(&["SET", &key.to_string(), &value]);
            set.is_ok_and(|reply| reply.is_ok()).then_some(())
        });
    }
    let entries = |nodes: &Nodes, node, field: &str| -> Option<u64> {
        groups(nodes, node)?.iter().map(|it| it[field].as_u64()).sum()
    };
    let written = eventually("node 1 answers", READY, || entries(&nodes, 1, "applied"));
    let may_stop = |nodes: &Nodes| admin(nodes, 1, "/health/stop").0 == 200;
    eventually("node 3 is missed", READY, || (!may_stop(&nodes)).then_some(()));
    nodes.signal(3, "CONT");
    eventually("node 1 may stop again", READY, || may_stop(&nodes).then_some(()));
    let has = eventually("node 3 answers", READY, || entries(&nodes, 3, "last_log"));
    // The last ones may be too recent to count.
    assert!(has + 100 >= written, "node 3 has {has} of {written} entries");
}

#[test]
fn no_node_may_stop_while_another_is_stopping() {
    allow_elections();
    let mut nodes = start_in_zones(["a", "b", "c"]);
    wait_all_may_stop(&nodes);
    let set = nodes.client(3).call(&["SET", "large", &"x".repeat(16 << 20)]);
    assert!(set.is_ok_and(|reply| reply.is_ok()));
    // The node waits some seconds for this client to take the rest.
    let mut slow = TcpStream::connect(nodes.address(3)).expect("it is up");
    slow.write_all(b"GET large\r\n").expect("it is up");
    slow.read_exact(&mut [0]).expect("the reply begins");
    nodes.signal(3, "TERM");
    let code = eventually("node 1 knows", READY, || {
        let (code, text) = admin(&nodes, 1, "/health/stop");
        text.contains("Node 3 is stopping").then_some(code)
    });
    assert_eq!(code, 503);
}
