//! Messages, elements of lists and entries of streams, for which a program waits while nodes fail.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate::client::{Client, Delivered, Heard, Messages, Popped};
use test_support::elections::allow_elections;
use tokio::time::timeout;

use crate::client::run;
use crate::in_process;

/// The next entry has this number.
#[track_caller]
fn check_entry(next: Result<Delivered, quorate::client::Error>, number: i64) {
    let Ok(Delivered::Entry(entry)) = next else {
        panic!("not an entry: {next:?}");
    };
    assert_eq!(entry.fields(), Ok(BTreeMap::from([("n".to_string(), number)])));
}

/// Each link between nodes that ends or begins counts as a gap, so their number isn't known.
async fn next_message(messages: &mut Messages) -> Result<Heard, quorate::client::Error> {
    loop {
        match messages.next().await {
            Ok(Heard::Missed) => {}
            other => return other,
        }
    }
}

#[test]
fn a_subscriber_hears_of_a_gap_when_another_node_is_lost() {
    allow_elections();
    let mut cluster = in_process::start(3, 1);
    run(async {
        let client = Client::connect(&cluster.addrs()[..1]).await.expect("connects");
        let far = Client::connect(&cluster.addrs()[2..]).await.expect("connects");
        let mut all = client.psubscribe("*").await.expect("subscribes");
        // The pattern doesn't match the channel for gaps, so this waits for the subscription to it.
        while far.publish("__quorate__:missed", "a test").await != Ok(1) {}
        far.publish("news", "linked").await.expect("publishes");
        let first = next_message(&mut all).await;
        assert!(matches!(first, Ok(Heard::Message { text, .. }) if text == "linked"));
        cluster.kill_node(3);
        let next = timeout(Duration::from_secs(30), all.next()).await;
        assert_eq!(next, Ok(Ok(Heard::Missed)));
    });
}

#[test]
fn those_who_wait_go_on_when_their_node_is_lost() {
    allow_elections();
    let mut cluster = in_process::start(3, 1);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        let others = Client::connect(&cluster.addrs()[1..]).await.expect("connects");
        let heard = |channel: &'static str, text: &'static str| {
            Ok(Heard::Message {
                channel: channel.into(),
                text: text.into(),
            })
        };
        let popped = |element: &'static str| {
            Ok(Popped::Element {
                key: "jobs".into(),
                element: element.into(),
            })
        };
        let soon = Duration::from_millis(100);
        let mut news = client.subscribe(["news", "more"]).await.expect("subscribes");
        let mut jobs = client.pops(["urgent", "jobs"]);
        let created = others.xgroup_create("orders", "packers", "0").await;
        created.expect("creates the group");
        let mut orders = client.consumer("orders", "packers", "ann");

        others.publish("news", "one").await.expect("publishes");
        assert_eq!(next_message(&mut news).await, heard("news", "one"));
        assert!(timeout(soon, jobs.next()).await.is_err(), "there are no jobs");
        others.rpush("jobs", "one").await.expect("adds");
        assert_eq!(jobs.next().await, popped("one"), "for the call that was dropped");
        assert!(timeout(soon, jobs.next()).await.is_err(), "there are no more");
        let added = others.xadd::<String>("orders", "*", ("n", 1)).await;
        added.expect("adds");
        check_entry(orders.next().await, 1);
        assert!(timeout(soon, orders.next()).await.is_err(), "there are no more");

        cluster.kill_node(1);
        assert_eq!(news.next().await, Ok(Heard::Missed));
        assert_eq!(jobs.next().await, Ok(Popped::Missed));
        others.publish("more", "two").await.expect("publishes");
        assert_eq!(next_message(&mut news).await, heard("more", "two"));
        others.rpush("jobs", "two").await.expect("adds");
        assert_eq!(jobs.next().await, popped("two"));
        let added = others.xadd::<String>("orders", "*", ("n", 2)).await;
        added.expect("adds");
        // The first one isn't acknowledged, but has arrived.
        check_entry(orders.next().await, 2);
    });
}
