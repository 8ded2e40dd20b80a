//! With five replicas of each group, reads need three of them, whichever node answers.

use std::net::SocketAddr;
use std::time::Duration;

use test_support::elections::allow_elections;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

use crate::in_process;

const LIMIT: Duration = Duration::from_secs(30);
/// How long a client waits for a reply: several times this cluster's `request_ms`.
const CALL: Duration = Duration::from_secs(20);

fn told(address: SocketAddr, words: &[&str]) -> Option<Reply> {
    Client::open_for(address, CALL).ok()?.call(words).ok()
}

fn value(text: &str) -> Reply {
    Reply::Bulk(text.as_bytes().to_vec())
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn reads_need_three_of_five_replicas() {
    allow_elections();
    let mut cluster = in_process::start_with(5, 2, |config| {
        config.cluster.replication = 5;
        // A lease would outlast the quorum for a moment.
        config.cluster.reads = quorate::config::Reads::Index;
        config.timeouts.txn_ms = 1000;
        config.timeouts.request_ms = 2000;
    });
    let all = cluster.addrs();
    let keys = ["a", "b", "c", "d"];
    for key in keys {
        assert!(told(all[0], &["SET", key, "1"]).is_some_and(|told| told.is_ok()));
        for &address in &all {
            assert_eq!(
                told(address, &["GET", key]),
                Some(value("1")),
                "{key} at {address}"
            );
        }
    }
    cluster.kill_node(4);
    cluster.kill_node(5);
    for key in keys {
        eventually("three nodes take a write", LIMIT, || {
            told(all[1], &["SET", key, "2"])?.is_ok().then_some(())
        });
        for &address in &all[..3] {
            assert_eq!(
                told(address, &["GET", key]),
                Some(value("2")),
                "{key} at {address}"
            );
        }
    }
    cluster.kill_node(3);
    for key in keys {
        for &address in &all[..2] {
            let told = told(address, &["GET", key]).expect("an answer");
            assert!(matches!(told, Reply::Error(_)), "{key} at {address}: {told:?}");
        }
    }
}
