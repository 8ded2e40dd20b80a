//! Feeds with very large changes, and with none.

use quorate_base::limits::FEED_PAGE_BYTES;
use quorate_machine::commands::FeedCommand;
use quorate_machine::feed::Feed;

use super::cluster::Cluster;
use crate::machine::digest::thawed;
use test_support::feed::{Consumer, Content, ID, Shards, of_all_keys};

#[test]
fn a_large_change_reaches_the_merger_in_small_pages() {
    let (mut cluster, mut merging) = Cluster::with(of_all_keys());
    let talk = cluster.at(0);
    talk.run(&format!("SET long {}", "x".repeat(4 * FEED_PAGE_BYTES)));
    talk.machine = thawed(&talk.machine);
    for from in 0..cluster.page(0, 0).end.expect("a queue") {
        let records = cluster.page(0, from).records;
        assert!(records.iter().map(|it| it.weight()).sum::<usize>() < 2 * FEED_PAGE_BYTES);
    }
    merging.catch_up(&mut cluster);
    let mut consumer = Consumer::new(&Content::new());
    for entry in cluster.entries() {
        consumer.take(&entry);
    }
    assert!(
        consumer.content() == cluster.content(),
        "the consumer has other keys"
    );
    assert_eq!(cluster.at(0).state().keyspace().queues.backlog(ID), None);
}

#[test]
fn a_reader_that_has_all_changes_finds_no_gap_after_a_quiet_time() {
    let (mut cluster, mut merging) = Cluster::with(Feed {
        max_age_ms: 100,
        ..of_all_keys()
    });
    cluster.at(0).run("SET early 1");
    merging.catch_up(&mut cluster);
    let change = cluster.entries()[1].id;
    cluster.pass(100);
    cluster.command(FeedCommand::Append(merging.merger().heartbeat()));
    let description = cluster.description();
    assert_eq!((description.length, description.feed.trimmed), (1, change));
    assert_eq!(description.oldest, None, "the mark needs no further heartbeats");
    cluster.at(0).run("SET late 1");
    merging.catch_up(&mut cluster);
    let read = format!(
        "{:?}",
        cluster.home().run(&format!("XREAD STREAMS feed {change}"))
    );
    assert!(read.contains("late"), "{read}");
}
