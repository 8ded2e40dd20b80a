//! Readers, a writer and evictions race. No call may return a row that was invalidated before it began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use quorate::client::Client;
use quorate_host::random_u64;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{LONG, with_client};

const VERSIONS: u64 = 200;
const READERS: u64 = 18;

#[derive(Default)]
struct Row {
    version: AtomicU64,
    /// All versions before this one are invalidated.
    floor: AtomicU64,
}

fn exists(version: u64) -> bool {
    !version.is_multiple_of(4)
}

fn some_millis(max: u64) -> Duration {
    Duration::from_millis(random_u64() % (max + 1))
}

/// Returns how many results were loaded by somebody else.
async fn read_until_the_end(client: Client, row: Arc<Row>, tags: &[&str], lease: Duration) -> u64 {
    let mut shared = 0;
    while row.floor.load(SeqCst) < VERSIONS {
        let (floor, has_loaded) = (row.floor.load(SeqCst), AtomicBool::new(false));
        let load = || async {
            has_loaded.store(true, SeqCst);
            let version = row.version.load(SeqCst);
            sleep(some_millis(12)).await;
            if random_u64().is_multiple_of(10) {
                Err(())
            } else {
                Ok(exists(version).then(|| version.to_string()))
            }
        };
        let patience = if random_u64().is_multiple_of(10) {
            some_millis(8)
        } else {
            LONG
        };
        let Ok(got) = timeout(
            patience,
            client.get_or_load_tagged("key", tags, LONG, lease, load),
        )
        .await
        else {
            continue;
        };
        let Ok(got) = got.expect("reads") else { continue };
        let mut fresh = (floor..=row.version.load(SeqCst))
            .map(|version| exists(version).then(|| version.to_string().into()));
        assert!(
            fresh.any(|value| value == got),
            "{got:?} after the invalidation of all before {floor}"
        );
        shared += u64::from(!has_loaded.load(SeqCst));
    }
    shared
}

async fn race(client: Client, tags: &'static [&str]) {
    let (row, other) = (
        Arc::new(Row::default()),
        client.select(0).await.expect("connects"),
    );
    let mut readers = JoinSet::new();
    for at in 0..READERS {
        let client = if at % 2 == 0 { &client } else { &other };
        // The long one ends too, since the lease of a dropped call may arrive after its release.
        let lease = Duration::from_millis(if at % 3 == 0 { 3 } else { 200 });
        readers.spawn(read_until_the_end(client.clone(), Arc::clone(&row), tags, lease));
    }
    let names = [&["key"], tags].concat();
    let any_name = || names[usize::try_from(random_u64() % 6).expect("it is small") % names.len()];
    for version in 1..=VERSIONS {
        row.version.store(version, SeqCst);
        client.del(&[any_name()]).await.expect("deletes");
        row.floor.store(version, SeqCst);
        sleep(some_millis(20)).await;
        if random_u64().is_multiple_of(4) {
            client.pexpire(any_name(), 1, ()).await.expect("evicts");
        }
    }
    let shared: u64 = readers.join_all().await.into_iter().sum();
    assert!(shared > VERSIONS, "only {shared} results were cached or shared");
}

#[test]
fn no_untagged_result_is_stale() {
    with_client(async |client| race(client, &[]).await);
}

#[test]
fn no_tagged_result_is_stale() {
    with_client(async |client| race(client, &["x", "y"]).await);
}
