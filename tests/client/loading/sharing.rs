//! Callers that get the result of another one's load.

use std::future::ready;
use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, join_all, select};
use quorate::client::Client;
use tokio::time::timeout;

use super::{LONG, PREFIX, SHORT, Slow, fill_memory, hold, read, stored, with_client};
use crate::client::until;

const TAGS: [&[&str]; 2] = [&[], &["tag"]];

async fn get(client: &Client, tags: &[&str], row: &'static str) -> Option<Bytes> {
    let got = client.get_or_load_tagged("key", tags, LONG, LONG, || ready(Ok::<_, ()>(Some(row))));
    got.await.expect("reads").expect("loads")
}

/// Runs `then` when all `calls` of the client have read the key, and returns their results.
async fn after_their_reads<T>(
    client: &Client,
    calls: Vec<impl Future<Output = T>>,
    then: impl Future,
) -> Vec<T> {
    // These follow the calls' first reads on the same connection.
    let reads = async {
        for _ in 0..3 {
            stored(client).await;
        }
    };
    match select(pin!(join_all(calls)), pin!(reads)).await {
        Either::Left((results, _)) => results,
        Either::Right(((), calls)) => {
            then.await;
            calls.await
        }
    }
}

#[test]
fn callers_share_a_result_that_is_not_cached() {
    with_client(async |client| {
        for tags in TAGS {
            let slow = Slow::tagged(&client, tags, LONG).await;
            let calls = (0..20).map(|_| get(&client, tags, "their own")).collect();
            let invalidated = async {
                client.del(&["key"]).await.expect("deletes");
                slow.finish("shared").await;
            };
            assert_eq!(
                after_their_reads(&client, calls, invalidated).await,
                vec![Some("shared".into()); 20]
            );
        }
    });
}

#[test]
fn waiters_of_other_clients_learn_that_nothing_was_found() {
    with_client(async |client| {
        let other = client.select(0).await.expect("connects");
        for tags in TAGS {
            let slow = Slow::tagged(&client, tags, LONG).await;
            let marker = stored(&client).await.expect("has a marker");
            let calls = (0..20).map(|_| get(&other, tags, "their own")).collect();
            let mut next = None;
            let found_nothing = async {
                slow.find_nothing().await;
                // A new call loads again, and must not hide the result from those that wait.
                next = Some(Slow::tagged(&client, tags, LONG).await);
            };
            assert_eq!(
                after_their_reads(&other, calls, found_nothing).await,
                vec![None; 20]
            );
            let longer = stored(&client).await.expect("has a marker");
            assert!(longer.starts_with(&format!("{marker}!")) && longer.starts_with(PREFIX));
            next.expect("it has begun").finish("row").await;
        }
    });
}

#[test]
fn a_call_after_an_invalidation_does_not_wait_for_the_old_load() {
    with_client(async |client| {
        for deleted in ["key", "tag"] {
            let old = Slow::tagged(&client, &["tag"], LONG).await;
            client.del(&[deleted]).await.expect("deletes");
            assert_eq!(get(&client, &["tag"], "new").await, Some("new".into()));
            old.finish("old").await;
            assert_eq!(get(&client, &["tag"], "newer").await, Some("new".into()));
            client.del(&["key"]).await.expect("deletes");
        }
    });
}

#[test]
fn a_late_caller_does_not_trust_a_load_without_a_lease() {
    with_client(async |client| {
        fill_memory(&client).await;
        let old = Slow::start(&client, LONG).await;
        let calls = vec![get(&client, &[], "new"), get(&client, &[], "new")];
        assert_eq!(
            after_their_reads(&client, calls, old.finish("old")).await,
            vec![Some("new".into()); 2]
        );
    });
}

#[test]
fn another_caller_loads_if_the_first_is_dropped() {
    with_client(async |client| {
        let slow = Slow::start(&client, LONG).await;
        let calls = (0..20).map(|_| read(client.clone(), LONG, "row")).collect();
        assert_eq!(
            after_their_reads(&client, calls, async { slow.task.abort() }).await,
            ["row"; 20]
        );
        assert_eq!(client.get_as::<i64>("loads").await, Ok(1));
    });
}

#[test]
fn a_call_that_nobody_polls_does_not_keep_the_key_empty() {
    with_client(async |client| {
        hold(&client, 0, LONG).await;
        let lease = 6 * SHORT;
        let mut parked = pin!(read(client.clone(), lease, "parked"));
        timeout(2 * SHORT, &mut parked).await.expect_err("it waits");
        client.del(&["key"]).await.expect("deletes");
        let fill = async || {
            read(client.clone(), lease, "row").await;
            stored(&client).await
        };
        until("it is cached", fill, Option::is_some).await;
    });
}

#[test]
fn databases_share_nothing() {
    with_client(async |client| {
        let other = client.select(1).await.expect("connects");
        let (first, second) = (Slow::start(&client, LONG).await, Slow::start(&other, LONG).await);
        first.finish("first").await;
        second.finish("second").await;
    });
}

#[test]
fn a_loader_may_ask_for_its_own_key() {
    with_client(async |client| {
        let load = || async { Ok::<_, ()>(Some(read(client.clone(), SHORT, "inner").await)) };
        assert_eq!(
            client.get_or_load("key", LONG, SHORT, load).await,
            Ok(Ok(Some("inner".into())))
        );
    });
}
