//! Values that a `DEL` of a tag invalidates.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use quorate::client::{Client, Error, blocking};

use super::{GRACE, LONG, PREFIX, SHORT, Slow, read, stored, with_client};
use crate::in_process;

async fn try_tagged(
    client: &Client,
    key: &str,
    tags: &[&str],
    ttl: Duration,
    row: &'static str,
) -> Result<Bytes, Error> {
    let got = client.get_or_load_tagged(key, tags, ttl, LONG, || ready(Ok::<_, ()>(Some(row))));
    Ok(got.await?.expect("loads").expect("has a row"))
}

async fn tagged(client: &Client, key: &str, tags: &[&str], row: &'static str) -> Bytes {
    try_tagged(client, key, tags, LONG, row).await.expect("reads")
}

#[test]
fn a_del_invalidates_all_values_of_a_tag_and_no_others() {
    with_client(async |client| {
        let pages: [(&str, &[&str]); 3] = [("a", &["x"]), ("b", &["x", "y"]), ("c", &["y"])];
        for (deleted, row, wanted) in [
            ("none", "1", ["1", "1", "1"]),
            ("none", "2", ["1", "1", "1"]),
            ("x", "3", ["3", "3", "1"]),
            ("y", "4", ["3", "4", "4"]),
            ("b", "5", ["3", "5", "4"]),
        ] {
            client.del(&[deleted]).await.expect("deletes");
            for ((key, tags), wanted) in pages.into_iter().zip(wanted) {
                assert_eq!(tagged(&client, key, tags, row).await, wanted);
            }
        }
    });
}

#[test]
fn entries_have_the_format_of_all_languages() {
    with_client(async |client| {
        let (one, two) = ("1".repeat(32), "2".repeat(32));
        let tokens = [
            ("b", format!("quorate-tag:{one}")),
            ("ä", format!("quorate-tag:{two}")),
        ];
        client.mset(&tokens).await.expect("writes");
        let entry = |value| format!("{PREFIX}[1:b{one}2:ä{two}]({value})");
        assert_eq!(tagged(&client, "key", &["ä", "b", "ä"], "row").await, "row");
        assert_eq!(stored(&client).await, Some(entry("row")));
        for value in ["", ")!(", PREFIX] {
            client.set("key", entry(value)).await.expect("writes");
            assert_eq!(tagged(&client, "key", &["b", "ä"], "other").await, value);
        }
        // As a client without tags leaves it when it takes the entry for an old marker.
        client.set("key", entry("row") + &one).await.expect("writes");
        assert_eq!(tagged(&client, "key", &["b", "ä"], "other").await, "other");
    });
}

#[test]
fn a_value_counts_only_for_the_same_tags() {
    with_client(async |client| {
        assert_eq!(read(client.clone(), LONG, "").await, "");
        assert_eq!(tagged(&client, "key", &["x"], "x").await, "x");
        assert_eq!(tagged(&client, "key", &["x", "y"], "both").await, "both");
        assert_eq!(read(client.clone(), LONG, "plain").await, "plain");
    });
}

#[test]
fn a_row_that_was_invalidated_during_its_load_is_no_hit() {
    with_client(async |client| {
        let old = Slow::tagged(&client, &["tag"], LONG).await;
        client.del(&["tag"]).await.expect("deletes");
        assert_eq!(tagged(&client, "other", &["tag"], "row").await, "row");
        old.finish("old").await;
        assert_eq!(tagged(&client, "key", &["tag"], "new").await, "new");
    });
}

#[test]
fn tags_expire_after_their_values() {
    with_client(async |client| {
        for (key, ttl) in [("short", SHORT), ("long", 100 * LONG), ("short again", SHORT)] {
            try_tagged(&client, key, &["tag"], ttl, "row")
                .await
                .expect("reads");
            let left = client.pttl("tag").await.expect("reads");
            assert!(left > client.pttl("long").await.expect("reads").max(0));
            assert!(Duration::from_millis(left.unsigned_abs()) <= 2 * (101 * LONG + GRACE));
        }
    });
}

#[test]
fn bad_tags_are_refused() {
    with_client(async |client| {
        client.set("data", "7").await.expect("writes");
        for (tag, wanted) in [("key", "itself"), ("data", "other data")] {
            let got = try_tagged(&client, "key", &[tag], LONG, "row").await;
            assert!(matches!(got, Err(Error::Invalid(why)) if why.contains(wanted)));
        }
        assert_eq!(
            client.mget(&["key", "data"]).await,
            Ok(vec![None, Some("7".into())])
        );
    });
}

#[test]
fn the_blocking_client_has_tags() {
    let cluster = in_process::start(1, 1);
    let client = blocking::Client::connect(&cluster.addrs()).expect("connects");
    for row in ["old", "new"] {
        for loaded in [Ok(Some(row)), Err("a hit needs no load")] {
            let got = client.get_or_load_tagged("key", &["tag"], LONG, LONG, || loaded);
            assert_eq!(got, Ok(Ok(Some(row.into()))));
        }
        assert_eq!(client.del("tag"), Ok(1));
    }
}
