//! Endless overwrites don't fill the disk: snapshots replace the log.

use std::fs;
use std::path::Path;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, words};

const KEYS: usize = 200;
const VALUE_BYTES: usize = 1024;
/// 600 × 200 × 1 KiB: 120 MB of writes over 200 KB of data.
const ROUNDS: usize = 600;
/// How many bytes a node's directory may have on disk, once the snapshots that are due are written.
const BOUND: u64 = 60 << 20;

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

fn await_bound(nodes: &Nodes) {
    eventually("disk use is bounded", Duration::from_secs(10), || {
        let is_bounded = |node| (1..BOUND).contains(&disk_use(&nodes.node_dir(node)));
        NODES.into_iter().all(is_bounded).then_some(())
    });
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
        // A group writes two snapshots a second at the most, so the peak in between depends on the machine's speed.
        if round % 10 == 9 {
            await_bound(&nodes);
        }
    }
    check(&mut client);
    nodes.kill_all();
    nodes.start_all();
    for node in NODES {
        check(&mut nodes.client(node));
    }
    await_bound(&nodes);
}
