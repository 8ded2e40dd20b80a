//! Queues and locks beside a cache: `never-evict`.

use super::digests::assert_equal;
use super::eviction::{LIMIT, OOM, TIMEOUT, fill, memory, number, start};
use test_support::admin_port::metric;
use test_support::elections::allow_elections;
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode, words};

fn call(client: &mut Client, text: &str) -> Reply {
    client
        .call(&text.split(' ').collect::<Vec<_>>())
        .expect("the cluster is up")
}

fn protect(client: &mut Client, setting: &str) -> Reply {
    client
        .call(&["CONFIG", "SET", "never-evict", setting])
        .expect("the cluster is up")
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn queues_and_locks_lose_nothing_beside_a_cache_that_writes_ten_times_the_limit() {
    const ROUNDS: usize = 40;
    allow_elections();
    let mut nodes = start("allkeys-lru");
    let [mut cache, mut queue] = [1, 2].map(|node| nodes.client(node));
    // This node misses the setting, and returns to a full memory.
    nodes.kill(3);
    eventually("the setting is stored", TIMEOUT, || {
        protect(&mut cache, "1 bull:*").is_ok().then_some(())
    });
    assert!(call(&mut queue, "SELECT 1").is_ok());
    let page = "p".repeat(16 << 10);
    let pages = 10 * LIMIT as usize / page.len() / ROUNDS;
    for round in 0..ROUNDS {
        if round == ROUNDS / 4 {
            nodes.start_node(3);
        }
        assert!(
            call(&mut cache, &format!("LOCK lock:{round} first 900000"))
                .number()
                .is_some()
        );
        assert!(
            call(&mut queue, &format!("RPUSH waiting {round}"))
                .number()
                .is_some()
        );
        let jobs = 20 * round..20 * (round + 1);
        let sets: Vec<_> = (0..pages)
            .map(|n| words(&["SET", &format!("page:{round}:{n}"), &page]))
            .collect();
        let replies = [
            fill(&mut queue, "job:", jobs.clone()),
            fill(&mut cache, "bull:", jobs),
            cache.pipeline(&sets).expect("the cluster is up"),
        ];
        assert_eq!(replies.iter().flatten().find(|reply| !reply.is_ok()), None);
    }
    assert_eq!(call(&mut queue, "LLEN waiting").number(), Some(40));
    assert_eq!(call(&mut queue, "DBSIZE").number(), Some(801));
    let jobs: Vec<_> = (0..20 * ROUNDS).map(|n| format!("bull:{n}")).collect();
    assert_eq!(
        call(&mut cache, &format!("EXISTS {}", jobs.join(" "))).number(),
        Some(800)
    );
    for round in 0..ROUNDS {
        assert_eq!(
            call(&mut cache, &format!("LOCK lock:{round} second 1000")),
            Reply::Nil
        );
    }
    assert!(number(&memory(&nodes, 1), "evicted") > 2300);
    assert_equal(&nodes);
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_node_that_hung_while_keys_became_protected_evicts_none_of_them() {
    allow_elections();
    let mut nodes = start("allkeys-lru");
    let (mut client, page) = (nodes.client(1), "p".repeat(100_000));
    for round in 0..2 {
        let (mut waiting, prefix) = ([(); 8].map(|()| nodes.client(3)), format!("job{round}:"));
        call(&mut client, "FLUSHALL");
        call(&mut client, "CONFIG SET maxmemory 2mb");
        fill(&mut client, &prefix, 0..1000);
        // The hung node's outdated limit makes it evict as soon as a write waits there.
        fill(&mut client, "page:", 0..700);
        nodes.signal(3, "STOP");
        eventually("the setting is stored", TIMEOUT, || {
            call(
                &mut client,
                &format!("CONFIG SET never-evict {prefix}* maxmemory 8mb"),
            )
            .is_ok()
            .then_some(())
        });
        for n in 0..120 {
            if n == 60 {
                for (at, other) in waiting.iter_mut().enumerate() {
                    other
                        .send(&encode(&["SET", &format!("late:{at}"), &page]))
                        .expect("the socket takes it");
                }
                nodes.signal(3, "CONT");
            }
            eventually("a page is stored", TIMEOUT, || {
                client
                    .call(&["SET", &format!("page:{n}"), &page])
                    .ok()
                    .filter(Reply::is_ok)
            });
        }
        assert_equal(&nodes);
        let jobs: Vec<_> = (0..1000).map(|n| format!("{prefix}{n}")).collect();
        assert_eq!(
            call(&mut client, &format!("EXISTS {}", jobs.join(" "))).number(),
            Some(1000)
        );
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn protected_writes_are_refused_only_when_the_cache_is_empty() {
    let nodes = start("allkeys-s3fifo");
    let [mut cache, mut queue] = [1, 2].map(|node| nodes.client(node));
    fill(&mut cache, "page:", 0..3000);
    assert!(protect(&mut cache, "job:*").is_ok());
    let replies = fill(&mut queue, "job:", 0..5000);
    let stored = replies.iter().filter(|reply| reply.is_ok()).count();
    let first_refused = replies
        .iter()
        .position(|reply| !reply.is_ok())
        .expect("not all fit");
    assert_eq!(replies[first_refused], Reply::Error(OOM.into()));
    // Shards answer the commands of a pipeline in any order.
    assert!(
        stored - first_refused <= 128,
        "{first_refused} was refused, but {stored} fit"
    );
    assert_eq!(call(&mut cache, "DBSIZE").number(), i64::try_from(stored).ok());
    eventually("only protected memory is left", TIMEOUT, || {
        let memory = memory(&nodes, 1);
        (memory["refuses"] == true && memory["evictable"] == 0 && memory["protected"] == memory["used"])
            .then_some(())
    });
    assert!(protect(&mut cache, "").is_ok());
    assert!(fill(&mut cache, "page:", 0..500).iter().all(Reply::is_ok));
}

#[test]
fn info_and_metrics_tell_protected_memory_from_the_cache() {
    let nodes = start("allkeys-lru");
    let mut client = nodes.client(1);
    let refused = protect(&mut client, "1 queue:");
    assert!(
        matches!(&refused, Reply::Error(why) if why.contains("'queue:' is neither")),
        "{refused:?}"
    );
    assert!(protect(&mut client, "1").is_ok());
    for (database, keys, policy) in [(0, 30, "allkeys-lru"), (1, 10, "noeviction")] {
        call(&mut client, &format!("SELECT {database}"));
        fill(&mut client, "k", 10..10 + keys);
        let info = call(&mut client, "INFO memory").text().expect("a text");
        assert!(info.contains(&format!("maxmemory_policy:{policy}\r\n")), "{info}");
    }
    eventually("a quarter is protected", TIMEOUT, || {
        let protected = metric(&nodes, 1, "quorate_memory_protected_bytes").filter(|bytes| *bytes > 0)?;
        (metric(&nodes, 1, "quorate_memory_evictable_bytes")? == 3 * protected).then_some(())
    });
}

#[test]
fn reserved_keys_outlast_flushes_but_not_a_restore() {
    let (nodes, folder) = (start("noeviction"), tempfile::tempdir().expect("a folder"));
    let (mut client, backup) = (
        nodes.client(1),
        folder.path().join("backup").display().to_string(),
    );
    call(&mut client, "SET other 1");
    assert_eq!(nodes.command(&["backup", &backup]).code, Some(0));
    let script = "EVAL redis.call('flushall') 0";
    for (count, flush) in (1..).zip(["FLUSHALL", "FLUSHDB", "SWAPDB 0 1", script]) {
        call(&mut client, "SET other 1");
        assert_eq!(call(&mut client, "INCR {quorate}:k").number(), Some(count));
        call(&mut client, flush);
        assert_eq!(call(&mut client, "DBSIZE").number(), Some(1), "{flush}");
    }
    assert_eq!(nodes.command(&["restore", &backup, "--replace"]).code, Some(0));
    assert_eq!(call(&mut client, "GET {quorate}:k"), Reply::Nil);
}
