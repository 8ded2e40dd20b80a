//! `get_or_load`. Like `tests/clients/support/loading.py`, this spells out the marker, so all languages must agree on it.

mod race;
mod sharing;
mod tags;

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use quorate::client::{Client, Error, blocking};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::client::{run, until};
use crate::in_process;

const PREFIX: &str = "\0quorate-lease:";
const GRACE: Duration = Duration::from_secs(600);
/// Outlasts any test.
const LONG: Duration = Duration::from_secs(300);
const SHORT: Duration = Duration::from_millis(50);

fn with_client(test: impl AsyncFnOnce(Client)) {
    let cluster = in_process::start(1, 1);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        timeout(LONG / 5, test(client)).await.expect("nobody hangs");
    });
}

async fn stored(client: &Client) -> Option<String> {
    client.get_as("key").await.expect("reads")
}

/// Reads with a loader that counts its calls.
async fn read(client: Client, lease: Duration, row: &'static str) -> Bytes {
    let load = || async { client.incr("loads").await.map(|_| Some(row)) };
    let got = client.get_or_load("key", LONG, lease, load).await;
    got.expect("reads").expect("loads").expect("has a row")
}

/// Leaves the marker of a loader in another process.
async fn hold(client: &Client, id: u64, lease: Duration) {
    let held = client.set_for("key", format!("{PREFIX}{id:032x}"), GRACE + lease);
    held.await.expect("writes");
}

/// A reader whose loader has begun, and waits for its row.
struct Slow {
    row: oneshot::Sender<Option<&'static str>>,
    task: JoinHandle<Option<Bytes>>,
}

impl Slow {
    async fn start(client: &Client, lease: Duration) -> Slow {
        Slow::tagged(client, &[], lease).await
    }

    async fn tagged(client: &Client, tags: &'static [&str], lease: Duration) -> Slow {
        let ((begin, begun), (row, loaded)) = (oneshot::channel(), oneshot::channel());
        let load = || {
            begin.send(()).expect("the test waits");
            loaded
        };
        let client = client.clone();
        let task = tokio::spawn(async move {
            let got = client.get_or_load_tagged("key", tags, LONG, lease, load).await;
            got.expect("reads").expect("loads")
        });
        begun.await.expect("it loads");
        Slow { row, task }
    }

    async fn finish(self, row: &'static str) {
        self.row.send(Some(row)).expect("the loader waits");
        assert_eq!(self.task.await.expect("it ends"), Some(row.into()));
    }

    async fn find_nothing(self) {
        self.row.send(None).expect("the loader waits");
        assert_eq!(self.task.await.expect("it ends"), None);
    }
}

async fn check_one_load_for_a_hundred(client: &Client) {
    let readers: JoinSet<_> = (0..100).map(|_| read(client.clone(), LONG, "row")).collect();
    assert_eq!(readers.join_all().await, ["row"; 100]);
    assert_eq!(client.get_as::<i64>("loads").await, Ok(1));
    assert!(matches!(client.pttl("key").await, Ok(1..=300_000)));
}

#[test]
fn a_hundred_readers_cause_one_load() {
    with_client(async |client| check_one_load_for_a_hundred(&client).await);
}

#[test]
fn a_dead_loader_is_replaced() {
    with_client(async |client| {
        hold(&client, 0, SHORT).await;
        check_one_load_for_a_hundred(&client).await;
    });
}

#[test]
fn a_slow_loader_stores_after_a_takeover() {
    with_client(async |client| {
        let first = Slow::start(&client, SHORT).await;
        let second = Slow::start(&client, LONG).await;
        let marker = stored(&client).await.expect("has a marker");
        assert_eq!(marker.strip_prefix(PREFIX).map(str::len), Some(64));
        assert!(matches!(client.pttl("key").await, Ok(600_001..=900_000)));
        first.finish("first").await;
        second.finish("second").await;
        assert_eq!(stored(&client).await.as_deref(), Some("first"));
    });
}

#[test]
fn an_old_row_is_not_stored_after_an_invalidation() {
    with_client(async |client| {
        let old = Slow::start(&client, LONG).await;
        client.del(&["key"]).await.expect("deletes");
        hold(&client, 0, Duration::ZERO).await;
        let new = Slow::start(&client, LONG).await;
        old.finish("old").await;
        new.finish("new").await;
        assert_eq!(stored(&client).await.as_deref(), Some("new"));
    });
}

#[test]
fn the_clients_cache_hides_no_invalidation() {
    with_client(async |client| {
        let cached = client.with_cache(1 << 20);
        for row in ["a", "b"].repeat(10) {
            assert_eq!(read(cached.clone(), LONG, row).await, row);
            assert_eq!(stored(&cached).await.as_deref(), Some(row));
            client.del(&["key"]).await.expect("deletes");
        }
    });
}

#[test]
fn a_dropped_call_releases_its_lease() {
    with_client(async |client| {
        let slow = Slow::start(&client, LONG).await;
        slow.task.abort();
        until("it is released", async || stored(&client).await, Option::is_none).await;
    });
}

#[test]
fn waiting_is_bounded_in_time_and_in_leases() {
    with_client(async |client| {
        hold(&client, 0, LONG).await;
        assert_eq!(read(client.clone(), SHORT, "row").await, "row");
        let reader = tokio::spawn(read(client.clone(), LONG, "row"));
        for id in (1..u64::MAX).take_while(|_| !reader.is_finished()) {
            hold(&client, id, LONG).await;
        }
        assert_eq!(reader.await.expect("it ends"), "row");
    });
}

async fn fill_memory(client: &Client) {
    let fill = [
        "CONFIG",
        "SET",
        "maxmemory-policy",
        "noeviction",
        "maxmemory",
        "1",
    ];
    client.set("ballast", "x").await.expect("writes");
    client.command(&fill, false).await.expect("sets the limit");
    until(
        "it is full",
        async || client.set("ballast", "x").await,
        Result::is_err,
    )
    .await
    .expect_err("it is full");
}

#[test]
fn full_memory_only_prevents_caching() {
    with_client(async |client| {
        let slow = Slow::start(&client, LONG).await;
        fill_memory(&client).await;
        slow.finish("at the store").await;
        assert_eq!(stored(&client).await, None);
        Slow::start(&client, LONG).await.finish("at the lease").await;
        Slow::tagged(&client, &["tag"], LONG)
            .await
            .finish("at the tag")
            .await;
        assert_eq!(stored(&client).await, None);
    });
}

#[test]
fn bad_times_are_refused() {
    with_client(async |client| {
        for (name, ttl, lease) in [("ttl", Duration::ZERO, LONG), ("lease", LONG, Duration::MAX)] {
            let got = client.get_or_load("key", ttl, lease, || ready(Ok::<_, ()>(Some("row"))));
            assert!(matches!(got.await, Err(Error::Invalid(why)) if why.starts_with(name)));
        }
    });
}

#[test]
fn only_errors_absent_rows_and_markers_are_not_cached() {
    let cluster = in_process::start(1, 1);
    let client = blocking::Client::connect(&cluster.addrs()).expect("connects");
    assert_eq!(
        client.get_or_load("key", LONG, LONG, || Ok::<_, ()>(None::<Bytes>)),
        Ok(Ok(None))
    );
    for loaded in [Err("no database"), Ok(Some(Bytes::from(PREFIX)))] {
        assert_eq!(
            client.get_or_load("key", LONG, LONG, || loaded.clone()),
            Ok(loaded)
        );
        assert_eq!(client.exists("key"), Ok(0));
    }
    for row in [Bytes::new(), Bytes::from_static(b"\0\xff")] {
        for loaded in [Ok(Some(row.clone())), Err("a hit needs no load")] {
            assert_eq!(
                client.get_or_load("key", LONG, LONG, || loaded),
                Ok(Ok(Some(row.clone())))
            );
        }
        assert_eq!(client.del("key"), Ok(1));
    }
}
