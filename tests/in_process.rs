//! Starts clusters inside the test's process, with the election timeouts of `test_support::elections`.

use quorate::config::Config;
use quorate::testing::Cluster;

pub fn start(nodes: u16, shards: u16) -> Cluster {
    start_with(nodes, shards, |_| {})
}

pub fn start_with(nodes: u16, shards: u16, edit: impl Fn(&mut Config)) -> Cluster {
    let started = Cluster::start_with(nodes, shards, |config| {
        edit(config);
        // A single node meets no election, and would only be slower to restart.
        if nodes > 1 {
            test_support::elections::adjust(config);
        }
    });
    started.expect("the cluster starts")
}
