//! What Redis replicas get, and what their feed costs.

use bytes::Bytes;
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::{Change, Feed, Format, replication_key};
use quorate_machine::{Command, Rules};

use super::cluster::Cluster;
use test_support::feed::{ID, of_all_keys, request_for, running};
use test_support::talk::*;

const REPLICAS: u64 = ID + 1;

/// A shard with two long lists, a JSON feed and the feed of replicas.
fn shard_under(rules: Rules) -> Talk {
    let mut talk = Talk::under(quorate_base::GroupId::Shard(0), rules);
    talk.run(&format!(
        "RPUSH a {}; RPUSH b {}",
        "x ".repeat(999) + "x",
        "y ".repeat(999) + "y"
    ));
    talk.ask(request_for(FeedCommand::Create(of_all_keys(), None)));
    let mut feed = of_all_keys();
    (feed.filter.id, feed.filter.key, feed.format) = (REPLICAS, replication_key(), Format::Replication);
    let (key, command) = (replication_key(), Box::new(FeedCommand::Create(feed, None)));
    talk.ask(running(vec![Command::Feed { key, command }]));
    talk
}

/// The captured commands, each with its key and first argument.
fn captured(talk: &Talk, feed: u64) -> String {
    let shown = |change: &Change| {
        let words: Vec<Bytes> = change.name.iter().chain(change.args.first()).cloned().collect();
        format!("{} {}", change.command, words.join(&b' ').escape_ascii())
    };
    let records = talk.state().captured(feed, 0).records;
    let all: Vec<String> = records.iter().flat_map(|it| it.changes()).map(shown).collect();
    all.join("; ")
}

#[test]
fn a_replica_gets_no_value_that_it_has_under_another_key() {
    for (text, expected) in [
        ("RENAME a b", "RENAME a b"),
        ("MOVE a 1", "MOVE a 1"),
        ("COPY a c", "COPY a c"),
        ("RENAME b c; RENAME a b", "RENAME b c; RENAME a b"),
        ("COPY a c; RPUSH a z", "COPY a c; RPUSH a z"),
        ("RENAME a c; PEXPIREAT c 9000", "RENAME a c; PEXPIREAT c 9000"),
    ] {
        let (mut direct, mut prepared) = (shard_under(Rules::NEWEST), shard_under(Rules::NEWEST));
        direct.ask(running(super::commands_in(0, text)));
        prepared.ask(first_phase(prepare_of(
            attempt(1, 1),
            super::commands_in(0, text),
            &[],
        )));
        prepared.ask(finish(attempt(1, 1), true));
        let mut released = shard_under(Rules::FEEDS);
        released.ask(running(super::commands_in(0, text)));
        for talk in [direct, prepared] {
            assert_eq!(captured(&talk, REPLICAS), expected);
            assert_eq!(captured(&talk, ID), captured(&released, ID), "{text}");
        }
        assert_eq!(captured(&released, REPLICAS), captured(&released, ID), "{text}");
    }
}

#[test]
fn keys_that_exchange_their_values_are_sent_whole() {
    let mut talk = shard_under(Rules::NEWEST);
    talk.ask(running(commands_of("RENAME a c; RENAME b a; RENAME c b")));
    assert_eq!(captured(&talk, REPLICAS), captured(&talk, ID));
}

#[test]
fn the_backlog_is_no_used_memory() {
    let mut talk = shard_under(Rules::NEWEST);
    let (bytes, used) = (talk.state().bytes(), talk.state().used_memory());
    let (key, command) = (replication_key(), Box::new(FeedCommand::Drop));
    talk.ask(running(vec![Command::Feed { key, command }]));
    assert!(used < bytes);
    assert_eq!(talk.state().bytes(), used);
}

#[test]
fn single_commands_come_without_multi_and_select_their_database_once() {
    let (mut cluster, mut merging) = Cluster::with(Feed {
        format: Format::Replication,
        ..of_all_keys()
    });
    cluster.at(0).run("SET a 1");
    cluster.at(0).run("SET b 2");
    merging.catch_up(&mut cluster);
    let entries = cluster.entries();
    let words: Vec<&str> = entries[1].fields["resp"]
        .lines()
        .filter(|it| !it.starts_with(['*', '$']))
        .collect();
    assert_eq!(words.join(" "), "SELECT 0 SET a 1 SET b 2 PING");
}
