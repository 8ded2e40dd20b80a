//! Change feeds, from the capture in the shards through the merger to a consumer. `feeds/random.rs` has the random runs.
//!
//! `QUORATE_SIM_SEEDS=5000` asks for more of them, and `QUORATE_SIM_FIRST` names the first seed.

mod cluster;
mod examples;
mod lists;
mod messages;
mod random;
mod replicas;
mod sizes;
mod upkeep;

use bytes::Bytes;
use quorate_machine::Command;
use serde_json::Value as Json;

use test_support::mutants::mutate;
use test_support::seeds::{seeds, to_replay};

const SEEDS: u64 = 150;

const EVENTS: &[&str] = &[
    "commits over shards",
    "aborts",
    "expired",
    "evicted",
    "FLUSHALL",
    "FLUSHDB",
    "SWAPDB",
    "cuts",
    "cuts that died",
    "other marks",
    "moves of the feed",
    "other moves",
    "crashes",
    "mergers overtaken",
];

/// Parses commands that are separated by semicolons, for a client that has selected this database.
pub(super) fn commands_in(database: u16, text: &str) -> Vec<Command> {
    let command = |text: &str| {
        let words: Vec<Bytes> = text.split_whitespace().map(|it| it.to_string().into()).collect();
        test_support::feed::command_in(database, &words)
    };
    text.split(';').map(command).collect()
}

/// The commands and causes of changes.
fn words_of(changes: &[Json]) -> impl Iterator<Item = &str> {
    let words = changes.iter().flat_map(|it| [&it["op"], &it["cause"]]);
    words.filter_map(Json::as_str)
}

#[cfg(any(feature = "mutants", debug_assertions))]
#[test]
#[ignore = "extended suite"]
fn each_mutant_of_feeds_is_found() {
    let tests = [
        "feeds::a_consumer_rebuilds",
        "feeds::examples::a_feed_has_only",
        "feeds::messages::a_message_comes",
    ];
    test_support::mutants::assert_found(quorate_base::mutant::Hunt::Feeds, &tests);
}

#[test]
#[ignore = "extended suite"]
fn a_consumer_rebuilds_the_cluster_from_a_backup_and_the_feed() {
    mutate();
    let seeds = seeds(SEEDS);
    let mut counts = random::Counts::new();
    for seed in seeds.clone() {
        let run = std::panic::catch_unwind(|| random::run_seed(seed));
        for (what, count) in run.unwrap_or_else(|_| panic!("it fails with {}", to_replay(seed))) {
            *counts.entry(what).or_default() += count;
        }
    }
    let runs = seeds.end() - seeds.start() + 1;
    println!("{runs} runs: {counts:?}");
    for what in EVENTS {
        let count = counts.get(what).copied().unwrap_or(0);
        assert!(count >= runs / 10, "{runs} runs contain only {count} {what}");
    }
}
