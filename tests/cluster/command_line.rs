//! The commands of `quorate`: which nodes they ask, what they say of nodes that don't answer, and what nodes say about themselves.

use std::io::Write;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::members::quorate;
use test_support::nodes::{Launch, NODES, Nodes};
use test_support::wait::{eventually, now};
use test_support::wire::Reply;

const SOON: Duration = Duration::from_secs(20);
/// Users learn within two seconds that no node answers. The rest is for busy test machines.
const TOLD_IN: Duration = Duration::from_secs(4);

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn every_command_says_soon_which_nodes_do_not_answer_and_what_to_start() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let silent = silent.local_addr().expect("it has an address").to_string();
    let closed = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let refused = closed.local_addr().expect("it has an address").to_string();
    drop(closed);
    let both = format!("{refused},{silent}");
    for command in [
        &["status"][..],
        &["nodes"],
        &["nodes", "remove", "3"],
        &["plan"],
        &["plan", "cancel", "shard-0"],
        &["shards"],
        &["txn", "list"],
        &["feed", "list"],
        &["feed", "tail", "changes"],
        &["upgrade"],
        &["txn", "status", "000000000000000000000000000000aa-1"],
        &["bench", "-t", "ping", "-s", "1"],
        &["export", "-"],
        &["backup", "-"],
        &["import", "dump.rdb"],
    ] {
        let begun = now();
        let ran = quorate(&[command, &["--addr", &both]].concat());
        let took = begun.elapsed();
        assert!(took < TOLD_IN, "{command:?} took {took:?}");
        assert_eq!(ran.code, Some(1), "{command:?}: {ran:?}");
        let said = ran.out + &ran.err;
        for part in [&refused, "connection refused", "Start the nodes", "--addr"] {
            assert!(said.contains(part), "{command:?}: {part:?} is not in {said:?}");
        }
    }
}

#[test]
fn nodes_are_named_in_the_same_way_to_all_commands_and_in_the_earlier_ways() {
    let nodes = Nodes::start(|text| text);
    let addresses = NODES.map(|node| nodes.address(node).to_string());
    let all = addresses.join(",");
    let config = nodes.config_file().to_str().expect("a plain name");
    let one = addresses[1].as_str();
    let bench = ["bench", "-t", "ping", "-s", "1", "-c", "3"];
    for flags in [["--addr", &all], ["--node", one], ["--config", config]] {
        for command in [&["status"][..], &["txn", "list"], &["feed", "list"], &bench] {
            let ran = quorate(&[command, &flags].concat());
            assert_eq!(ran.code, Some(0), "{command:?} {flags:?}: {ran:?}");
        }
    }
    let ran = quorate(&["txn", "--node", one, "list"]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let ran = quorate(&["status", &addresses[0], &addresses[1]]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let asked = |address: &String| ran.out.contains(address.as_str());
    assert_eq!([0, 1, 2].map(|i| asked(&addresses[i])), [true; 3], "{ran:?}");
    // Each column starts at the same place in all rows.
    let rows: Vec<&str> = ran.out.lines().take(3).collect();
    let places = rows.iter().map(|row| {
        row.find("  ")
            .and_then(|at| row[at..].find(|c| c != ' ').map(|more| at + more))
    });
    let places: Vec<_> = places.collect();
    assert!(places.iter().all(|place| *place == places[0]), "{ran:?}");
}

#[test]
fn the_benchmarks_that_read_and_write_do_both() {
    let nodes = Nodes::start(|text| text);
    let address = nodes.address(1).to_string();
    let bench = ["bench", "--addr", &address, "-s", "1", "-c", "1", "-k", "1"];
    for test in ["mixed", "watch2"] {
        let ran = quorate(&[&bench[..], &["-t", test]].concat());
        assert_eq!(ran.code, Some(0), "{test}: {ran:?}");
        let deleted = nodes.client(1).call(&["DEL", "key:000000000000"]);
        assert_eq!(deleted.expect("the node is up").number(), Some(1), "{test}");
    }
    let ran = quorate(&[&bench[..], &["-t", "watch2", "-P", "2"]].concat());
    assert!(ran.code == Some(1) && ran.err.contains("--pipeline"), "{ran:?}");
    let ran = quorate(&[&bench[..], &["-t", "exec2", "--across-shards", "4"]].concat());
    assert!(ran.code == Some(1) && ran.err.contains("--keys"), "{ran:?}");
}

/// Waits until all nodes are up and nothing is planned, and returns the list of nodes. A new cluster gets its map a moment after it has
/// started.
fn settled(config: &str) -> String {
    eventually("all nodes are up, and nothing is planned", SOON, || {
        let plan = quorate(&["plan", "--config", config]);
        let nodes = quorate(&["nodes", "--config", config]);
        let nothing = plan.out == "nothing is planned\n" && plan.code == Some(0);
        (nothing && nodes.code == Some(0)).then_some(nodes.out)
    })
}

#[test]
fn nodes_and_plan_list_the_same_for_people_and_tools_and_say_why_a_change_is_refused() {
    let nodes = Nodes::start(|text| text);
    let config = nodes.config_file().to_str().expect("a plain name");
    let listed = settled(config);
    assert_eq!(listed.lines().count(), 1 + NODES.len(), "{listed}");
    for node in NODES {
        assert!(listed.contains(&nodes.address(node).to_string()), "{listed}");
    }
    let ran = quorate(&["nodes", "--json", "--config", config]);
    let (code, body) = admin(&nodes, 2, "/nodes");
    assert_eq!((ran.code, code), (Some(0), 200), "{ran:?} {body}");
    for text in [&ran.out, &body] {
        let rows: serde_json::Value = serde_json::from_str(text).expect("it is JSON");
        let rows = rows.as_array().expect("a list");
        let ids: Vec<_> = rows.iter().filter_map(|row| row["id"].as_u64()).collect();
        assert_eq!(ids, NODES, "{text}");
        assert!(rows.iter().all(|row| row["state"] == "up"), "{text}");
    }
    assert_eq!(admin(&nodes, 3, "/plan"), (200, "[]".to_string()));
    let plan = nodes.client(1).call(&["QUORATE", "PLAN"]);
    assert_eq!(plan.expect("the node is up"), Reply::Array(Vec::new()));
    let shard_of = |key: &str| {
        let shard = nodes.client(1).call(&["QUORATE", "SHARDS", "OF", key]);
        shard.expect("the node is up").text().expect("a name")
    };
    assert!(shard_of("a").contains("shard-"), "{}", shard_of("a"));
    assert_eq!(shard_of("a"), shard_of("{a}b"), "they have the same slot");
    for (request, code, said) in [
        ("nodes remove 9", 1, "there is no node 9"),
        ("nodes remove 3", 1, "too few nodes would be left for 3 replicas"),
        ("nodes remove third", 2, "third"),
        ("nodes --watch remove 3", 2, "--watch"),
        ("nodes keep 3", 0, "node 3 stays"),
        ("plan cancel shard-99", 1, "there is no group 'shard-99'"),
        ("plan cancel shard-0", 1, "shard-0 isn't changing its replicas"),
        ("shards set 0", 2, "1..=1024"),
        ("shards move 0 shard-0", 1, "the two shards are the same"),
        ("shards move 0 9", 1, "shard-9 isn't in use"),
        ("shards stop", 0, "no new slot migrations"),
    ] {
        let words: Vec<&str> = request.split(' ').chain(["--config", config]).collect();
        let ran = quorate(&words);
        assert_eq!(ran.code, Some(code), "{request}: {ran:?}");
        assert!((ran.out.clone() + &ran.err).contains(said), "{request}: {ran:?}");
    }
}

#[test]
fn the_last_node_still_lists_the_others_and_refuses_changes() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text.replace("# request_ms = 10000", "request_ms = 5000"));
    settled(nodes.config_file().to_str().expect("a plain name"));
    let last = nodes.address(1).to_string();
    for (gone, node) in [(1, 3), (2, 2)] {
        nodes.kill(node);
        eventually("the list says who is away", SOON, || {
            let ran = quorate(&["nodes", "--addr", &last]);
            let away = ran.out.matches("down for ").count();
            (ran.code == Some(1) && away == gone).then_some(())
        });
    }
    let ran = quorate(&["nodes", "keep", "3", "--addr", &last]);
    // A node that has led until now may have the change in its log.
    let is_told = ran.err.contains("CLUSTERDOWN") || ran.err.contains("UNKNOWN");
    assert!(ran.code == Some(1) && is_told, "{ran:?}");
}

#[test]
fn the_status_names_slow_commands_with_their_nodes() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(2);
    for request in [
        &["CONFIG", "SET", "slowlog-log-slower-than", "0"][..],
        &["SLOWLOG", "RESET"],
        &["SET", "order:17", "secret"],
    ] {
        assert!(client.call(request).expect("an answer").is_ok());
    }
    let ran = quorate(&["status", "--addr", &nodes.address(2).to_string()]);
    assert!(ran.out.contains(" at node 2  SET order:17"), "{ran:?}");
    assert!(!ran.out.contains("secret"), "{ran:?}");
}

#[test]
fn the_status_names_hot_keys_with_their_nodes() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(2);
    for _ in 0..1500 {
        client.call(&["GET", "stock"]).expect("an answer");
    }
    let ran = quorate(&["status", "--addr", &nodes.address(2).to_string()]);
    assert!(
        ran.out.contains(" % at node 2  stock, 0 % of them writes"),
        "{ran:?}"
    );
}

#[test]
fn a_reader_that_wants_no_more_is_no_failure() {
    let nodes = Nodes::start(|text| text);
    settled(nodes.config_file().to_str().expect("a plain name"));
    for command in [&["status"][..], &["nodes", "--watch"]] {
        let mut quorate = Command::new(env!("CARGO_BIN_EXE_quorate"));
        quorate.args(command).arg("--config").arg(nodes.config_file());
        let mut child = quorate
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("quorate can be run");
        drop(child.stdout.take());
        let output = child.wait_with_output().expect("it ends");
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(
            (output.status.code(), said.as_ref()),
            (Some(0), ""),
            "{command:?}"
        );
    }
}

#[test]
fn a_node_runs_on_when_nobody_reads_its_log() {
    runs_with_log(Stdio::piped());
}

#[test]
fn a_node_runs_on_when_the_reader_of_its_log_is_stuck() {
    let (mut full, _reader) = UnixStream::pair().expect("sockets can be made");
    full.set_nonblocking(true).expect("it is open");
    while full.write(b"x").is_ok() {}
    full.set_nonblocking(false).expect("it is open");
    runs_with_log(OwnedFd::from(full).into());
}

fn runs_with_log(log: Stdio) {
    let nodes = Nodes::prepare(|text| text);
    let mut server = Command::new(env!("CARGO_BIN_EXE_quorate"));
    server
        .args(["server", "--node", "1", "--config"])
        .arg(nodes.config_file());
    let mut child = server
        .stdout(Stdio::piped())
        .stderr(log)
        .spawn()
        .expect("quorate can be run");
    drop((child.stdout.take(), child.stderr.take()));
    let address = nodes.address(1).to_string();
    // It has logged why it waits by the time that it says so to clients.
    let answered = test_support::wait::within(SOON, || {
        let ended = child.try_wait().expect("it can be waited for");
        assert!(ended.is_none(), "{ended:?}");
        let ran = quorate(&["status", "--addr", &address]);
        ran.out
            .contains("loading: the node is waiting for peers")
            .then_some(())
    });
    // Both fail only if it has ended.
    let _ = child.kill();
    let _ = child.wait();
    assert!(answered.is_some(), "the node doesn't answer");
}

#[test]
fn nodes_with_host_names_find_each_other_and_log_who_they_are_and_whom_they_miss() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text.replace("127.0.0.1:", "localhost:"));
    let own = nodes.dir.path().join("not/mounted");
    let launch = Launch {
        args: vec!["--data-dir".into(), own.display().to_string()],
        ..Launch::default()
    };
    nodes.launches.insert(1, launch);
    nodes.start_all();
    let said = nodes.said(1);
    let client = nodes.config.node(1).expect("it is there").client_address();
    assert!(client.starts_with("localhost:"), "{client}");
    let version = format!("quorate {}: cluster \"three-nodes\"", env!("CARGO_PKG_VERSION"));
    let data = format!("data in {}", own.display());
    let created = format!("--data-dir: created {}", nodes.dir.path().join("not").display());
    for part in [
        &version,
        "maxmemory",
        "clients: 10000",
        &client,
        &data,
        &created,
        "node{id=1}: ",
    ] {
        assert!(said.contains(part), "{part:?} is not in {said}");
    }
    // The others keep leaders for all groups meanwhile.
    nodes.kill(3);
    eventually("the log names the lost node", SOON, || {
        let said = nodes.said(1);
        said.contains("no connection to node 3 at localhost:")
            .then_some(())
    });
    nodes.start_node(3);
    eventually("the log says that it is back", SOON, || {
        nodes.said(1).contains("node 3 is connected").then_some(())
    });
    let said = nodes.said(1);
    for line in ["no connection to node 3", "node 3 is connected"] {
        assert_eq!(said.matches(line).count(), 1, "{line:?} in {said}");
    }
}

#[test]
fn init_writes_a_config_into_a_new_directory_and_replaces_none() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let new = format!("{}/shop/", folder.path().display());
    let ran = quorate(&["init", "--nodes", "3", &new]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let config = quorate::config::Config::load(&folder.path().join("shop/quorate.toml"));
    assert_eq!(config.expect("it is valid").nodes.len(), 3);
    let again = quorate(&["init", &new]);
    assert!(
        again.code == Some(1) && again.err.contains("exists already"),
        "{again:?}"
    );
}
