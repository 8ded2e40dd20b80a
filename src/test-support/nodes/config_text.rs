//! Edits the text of the shipped config for a test.

use std::fs;
use std::path::Path;

use quorate_config::Config;

use super::free_port;
use crate::elections;

/// Changes the config to free ports and to a data directory below `dir`.
pub(super) fn relocate(text: &str, dir: &Path) -> String {
    let data = dir.join("data");
    fs::create_dir(&data).expect("a directory can be made");
    let mut text = text.replace("\"./quorate-data\"", &format!("{:?}", data.display().to_string()));
    assert!(
        text.contains("/data\""),
        "the shipped config names no data directory to replace"
    );
    for port in [7001, 7002, 7003, 7101, 7102, 7103, 7201, 7202, 7203] {
        let shipped = format!("\"127.0.0.1:{port}\"");
        assert!(text.contains(&shipped), "{shipped} is not in the shipped config");
        text = text.replace(&shipped, &format!("\"127.0.0.1:{}\"", free_port()));
    }
    // Node 2 runs its tasks on one thread; on the others, two tasks may run at the same moment. Node 3 has two connections per peer.
    for (node, threads) in [(1, 2), (2, 1), (3, 5)] {
        let id = format!("\nid = {node}\n");
        assert!(text.contains(&id), "the shipped config has no node {node}");
        text = text.replace(&id, &format!("{id}threads = {threads}\n"));
    }
    // Leaders must stay where a test expects them, wherever its clients connect.
    text.replace("# leaders = \"near\"", "leaders = \"spread\"")
}

/// Writes the election timeouts of [`elections::adjust`] into the text of `config`. Those that a test has set stay.
pub(super) fn with_election_timeouts(text: &str, mut config: Config) -> String {
    if elections::are_allowed() {
        return text.to_owned();
    }
    elections::adjust(&mut config);
    let (min, max) = (config.timeouts.election_min_ms, config.timeouts.election_max_ms);
    text.replace("# election_min_ms = 400", &format!("election_min_ms = {min}"))
        .replace("# election_max_ms = 800", &format!("election_max_ms = {max}"))
}

/// Reduces the config's coordinators to one, for tests that must know which node coordinates a transaction.
pub fn one_coordinator(mut text: String) -> String {
    const SHIPPED: &str = "\ncoordinators = 3\n";
    let at = text
        .find(SHIPPED)
        .expect("the shipped config says how many coordinators there are");
    text.replace_range(at..at + SHIPPED.len(), "\ncoordinators = 1\n");
    text
}
