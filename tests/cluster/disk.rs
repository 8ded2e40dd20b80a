//! Endless overwrites don't fill the disk: snapshots replace the log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use test_support::admin_port::admin;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, words};

const KEYS: usize = 200;
const VALUE_BYTES: usize = 1024;
/// 750 × 200 × 1 KiB: 150 MB of writes over 200 KB of data.
const ROUNDS: usize = 750;
/// The writer waits while the logs of a node have more bytes. A group writes two snapshots a second at the most, so their size would
/// otherwise depend on the machine's speed.
const LOGS: u64 = 6 << 20;
/// How many bytes a node's directory may have on disk at any time: twice its logs, and about 50 MB of slack and spare segments.
const BOUND: u64 = 72 << 20;

fn value(i: usize, round: usize) -> String {
    format!("{:>VALUE_BYTES$}", format!("{i}/{round}"))
}

/// The size of a directory on disk, as `du` counts it. A file that vanishes meanwhile counts as 0.
fn disk_use(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = fs::read_dir(dir) else { return 0 };
    entries
        .filter_map(Result::ok)
        .map(|entry| match entry.metadata() {
            Ok(meta) if meta.is_dir() => disk_use(&entry.path()),
            Ok(meta) => meta.blocks() * 512,
            Err(_) => 0,
        })
        .sum()
}

fn overwrite(client: &mut Client, round: usize) {
    let sets: Vec<_> = (0..KEYS)
        .map(|i| words(&["SET", &format!("disk:{i}"), &value(i, round)]))
        .collect();
    let replies = client.pipeline(&sets).expect("the cluster is up");
    let failed = replies.iter().find(|reply| !reply.is_ok());
    assert!(failed.is_none(), "round {round}: {failed:?}");
}

fn check(client: &mut Client) {
    let gets: Vec<_> = (0..KEYS).map(|i| words(&["GET", &format!("disk:{i}")])).collect();
    let replies = client.pipeline(&gets).expect("the cluster is up");
    for (i, reply) in replies.iter().enumerate() {
        assert_eq!(reply.text(), Some(value(i, ROUNDS - 1)), "disk:{i}");
    }
}

fn check_bound(nodes: &Nodes) {
    for node in NODES {
        let bytes = disk_use(&nodes.node_dir(node));
        assert!(
            (1..BOUND).contains(&bytes),
            "node {node} has {bytes} bytes on disk, {BOUND} are allowed"
        );
        eventually("snapshots replace the logs", Duration::from_secs(10), || {
            let (_, metrics) = admin(nodes, node, "/metrics");
            let logs = metrics
                .lines()
                .filter(|line| line.starts_with("quorate_log_size_bytes{"));
            let logs: Vec<u64> = logs
                .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
                .collect();
            (!logs.is_empty() && logs.iter().sum::<u64>() <= LOGS).then_some(())
        });
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn disk_use_stays_bounded_under_overwrites() {
    allow_elections();
    let mut nodes = Nodes::start(|text| {
        let small = text.replace("# snapshot_log_bytes = 16777216", "snapshot_log_bytes = 1048576");
        assert_ne!(small, text, "the shipped config has another default");
        small
    });
    let mut client = nodes.client(1);
    for round in 0..ROUNDS {
        overwrite(&mut client, round);
        if round % 10 == 9 {
            check_bound(&nodes);
        }
    }
    check(&mut client);
    nodes.kill_all();
    nodes.start_all();
    for node in NODES {
        check(&mut nodes.client(node));
    }
    check_bound(&nodes);
}
