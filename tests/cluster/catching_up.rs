//! A replica that gets a snapshot drops its old keys first. It must neither need memory for both, nor show that it has none meanwhile.

use std::time::Duration;

use test_support::admin_port::metric;
use test_support::elections::allow_elections;
use test_support::nodes::{Launch, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, words};

const SOON: Duration = Duration::from_secs(180);

/// One shard, which keeps little log behind its snapshots.
fn prepare() -> Nodes {
    Nodes::prepare(|text| {
        text.replace("\nshards = 4", "\nshards = 1")
            .replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 65536")
    })
}

fn call(client: &mut Client, request: &[&str]) -> Reply {
    let reply = client.call(request).expect("an answer");
    assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", request[0]);
    reply
}

/// Writes so much that the first two nodes drop the log that the third one lacks.
fn outrun_third(nodes: &Nodes) {
    let (client, filler) = (&mut nodes.client_for_slow_scripts(1), "x".repeat(10_000));
    for _ in 0..100 {
        call(client, &["SET", "filler", &filler]);
    }
    for node in [1, 2] {
        call(&mut nodes.client_for_slow_scripts(node), &["SAVE"]);
    }
}

fn used_memory(nodes: &Nodes, node: u64) -> Option<u64> {
    nodes.status(node)?["memory"]["used"].as_u64()
}

fn wait_until_equal(nodes: &Nodes) {
    eventually("the third node has the same keys", SOON, || {
        (used_memory(nodes, 3)? == used_memory(nodes, 1)?).then_some(())
    });
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_node_whose_keys_were_all_replaced_catches_up_in_the_memory_of_one_copy() {
    const KEYS: usize = 150;
    allow_elections();
    let peak_mib = |nodes: &Nodes| -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", nodes.pid(3))).expect("it runs");
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<usize>().ok());
        kib.expect("a number") >> 10
    };
    let fill = |nodes: &Nodes, source: &str| {
        let client = &mut nodes.client_for_slow_scripts(1);
        call(client, &["SETRANGE", "source", "1000000", source]);
        for n in 0..KEYS {
            call(client, &["BITOP", "NOT", &format!("k{n}"), "source"]);
        }
    };
    let mut nodes = Nodes::start(|text| text.replace("\nshards = 4", "\nshards = 1"));
    fill(&nodes, "old");
    wait_until_equal(&nodes);
    // Reading a snapshot takes memory of its own, so a plain restart is the measure.
    call(&mut nodes.client_for_slow_scripts(3), &["SAVE"]);
    nodes.kill(3);
    nodes.launch(3, None);
    wait_until_equal(&nodes);
    let usual = peak_mib(&nodes);
    nodes.kill(3);
    fill(&nodes, "newer");
    let (client, filler) = (&mut nodes.client_for_slow_scripts(1), "x".repeat(1 << 20));
    for _ in 0..8 {
        call(client, &["SET", "filler", &filler]);
    }
    outrun_third(&nodes);
    nodes.launch(3, None);
    wait_until_equal(&nodes);
    let peak = peak_mib(&nodes);
    assert!(peak < usual + KEYS * 2 / 3, "{peak} MiB, and {usual} before");
}

#[test]
fn while_a_snapshot_is_loaded_no_key_seems_absent() {
    allow_elections();
    let mut nodes = prepare();
    let launch = Launch {
        env: vec![("FAILPOINTS".into(), "loads-snapshot=sleep(3000)".into())],
        ..Launch::default()
    };
    nodes.launches.insert(3, launch);
    nodes.start_all();
    call(&mut nodes.client(3), &["MSET", "a", "1", "b", "2"]);
    wait_until_equal(&nodes);
    nodes.signal(3, "STOP");
    eventually("the others have given up their links to it", SOON, || {
        let is_alone = |node| Some(nodes.status(node)?["connected"].as_array()?.len() == 1);
        let can_write = nodes.client(1).call(&["SET", "a", "1"]).ok()?.is_ok();
        (is_alone(1)? && is_alone(2)? && can_write).then_some(())
    });
    outrun_third(&nodes);
    nodes.signal(3, "CONT");
    eventually("the third node has dropped its keys", SOON, || {
        (metric(&nodes, 3, "quorate_keys{group=\"shard-0\"}")? == 0).then_some(())
    });
    assert!(used_memory(&nodes, 3) > Some(0), "their memory stays reserved");
    let requests = [
        words(&["MGET", "a", "b"]),
        words(&[
            "EVAL",
            "return redis.call('GET', 'a') + redis.call('GET', 'b')",
            "0",
        ]),
        words(&["EVAL", "return #redis.call('KEYS', '*')", "0"]),
        words(&["SAVE"]),
    ];
    let mut clients = requests.map(|request| {
        let mut client = nodes.client_for_slow_scripts(3);
        client
            .send(&test_support::wire::encode(&request))
            .expect("it is sent");
        client
    });
    let [values, sum, count, saved] = clients
        .each_mut()
        .map(|client| client.receive().expect("an answer"));
    assert_eq!(
        values,
        Reply::Array(vec![Reply::Bulk("1".into()), Reply::Bulk("2".into())])
    );
    for reply in [sum, count] {
        // On a busy machine, a script may not be able to wait for the replica.
        let is_refused = matches!(&reply, Reply::Error(why) if why.starts_with("CLUSTERDOWN"));
        assert!(reply == Reply::Int(3) || is_refused, "{reply:?}");
    }
    assert!(saved.is_ok(), "{saved:?}");
    wait_until_equal(&nodes);
    nodes.kill(3);
    nodes.launches.clear();
    nodes.start_node(3);
    wait_until_equal(&nodes);
}
