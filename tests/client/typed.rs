//! Commands, snapshots and transactions with values of all types. The tests share a cluster, and each uses keys of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

use quorate::client::{
    Client, Credentials, Error, Fields, Frame, Json, Options, Reads, Request, Value, blocking,
};
use quorate::testing::Cluster;

use crate::client::{run, until};
use crate::in_process;

pub static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| in_process::start(3, 4));

async fn connect() -> Client {
    Client::connect(&CLUSTER.addrs()).await.expect("connects")
}

#[test]
fn replies_become_the_types_that_the_program_wants() {
    run(async {
        let client = connect().await;
        let fields = BTreeMap::from([
            ("name".to_string(), "Ann".to_string()),
            ("age".into(), "30".into()),
        ]);
        assert_eq!(client.hset("typed:hash", &fields).await, Ok(2));
        assert_eq!(client.hgetall("typed:hash").await, Ok(fields));
        assert_eq!(client.hget("typed:hash", "age").await, Ok(Some(30)));
        assert_eq!(client.hget::<Option<i64>>("typed:hash", "absent").await, Ok(None));
        assert!(
            client.hget::<i64>("typed:hash", "name").await.is_err(),
            "Ann is no number"
        );

        let scores = vec![("b".to_string(), 1.0), ("a".to_string(), 2.5)];
        assert_eq!(client.zadd("typed:zset", [(1.0, "b"), (2.5, "a")]).await, Ok(2));
        assert_eq!(
            client.zrange_withscores("typed:zset", 0, -1).await,
            Ok(scores.clone())
        );
        assert_eq!(client.zpopmin("typed:zset", 5).await, Ok(scores));

        client.sadd("typed:set", ["x", "y"]).await.expect("adds");
        let members = BTreeSet::from(["x".to_string(), "y".into()]);
        assert_eq!(client.smembers("typed:set").await, Ok(members));
        let doubled = client.eval("return ARGV[1] * 2", (), 21).await;
        assert_eq!(doubled, Ok(42));
        let kind: String = client
            .call(Request::read("OBJECT").arg("ENCODING").key("typed:hash"))
            .await
            .expect("answers");
        assert_eq!(kind, "listpack");
        assert!(client.memory_usage("typed:set").await.expect("answers") > Some(0));
        assert!(
            client
                .info("server")
                .await
                .expect("answers")
                .contains("redis_version")
        );
        let wrong = client.incr("typed:set").await;
        assert!(matches!(wrong, Err(Error::Invalid(why)) if why.starts_with("WRONGTYPE")));
    });
}

#[test]
fn streams_are_read_by_their_entries() {
    type Entries = Vec<(String, BTreeMap<String, i64>)>;
    run(async {
        let client = connect().await;
        client
            .xgroup_create("typed:stream", "g", "0")
            .await
            .expect("creates");
        let id: String = client.xadd("typed:stream", "*", ("n", 1)).await.expect("adds");
        let entries: Entries = vec![(id.clone(), BTreeMap::from([("n".into(), 1)]))];
        assert_eq!(
            client.xrange("typed:stream", "-", "+", ()).await,
            Ok(entries.clone())
        );
        let read = client
            .xreadgroup("g", "c", ("COUNT", 5), "typed:stream", ">")
            .await;
        assert_eq!(read, Ok(BTreeMap::from([("typed:stream".to_string(), entries)])));
        let none = client
            .xread::<Option<BTreeMap<String, Entries>>>(("BLOCK", 10), "typed:stream", "$")
            .await;
        assert_eq!(none, Ok(None));
        assert_eq!(client.xack("typed:stream", "g", id).await, Ok(1));
    });
}

/// Fails if a task gets the reply to another one's request.
#[test]
fn tasks_that_share_a_connection_get_their_own_replies() {
    run(async {
        let client = connect().await;
        let tasks = (0..64).map(|task| {
            let client = client.clone();
            tokio::spawn(async move {
                let key = format!("shared:{task}");
                for count in 1..=10 {
                    // A call that is dropped before its reply has come.
                    let dropped = client.get_as::<Value>("shared:other");
                    let _ = tokio::time::timeout(Duration::ZERO, dropped).await;
                    assert_eq!(client.incr(&key).await, Ok(count));
                    assert_eq!(client.get_as(&key).await, Ok(count));
                }
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.expect("each gets its own");
        }
    });
}

#[test]
#[ignore = "extended suite"]
fn snapshots_see_no_half_transaction() {
    run(async {
        let client = connect().await;
        client
            .mset(&[("half:a", "100"), ("half:b", "0")])
            .await
            .expect("writes");
        let mover = client.clone();
        let moving = tokio::spawn(async move {
            for _ in 0..50 {
                let moved = mover.transaction(|mut tx| async move {
                    tx.decr("half:a");
                    tx.incr("half:b");
                    tx.commit(())
                });
                moved.await.expect("commits");
            }
        });
        while !moving.is_finished() {
            let both = Reads::new().get("half:a").get("half:b");
            let (a, b): (i64, i64) = client.snapshot(both).await.expect("reads");
            assert_eq!(a + b, 100);
        }
        moving.await.expect("moves all");
        let write = Reads::new().read(Request::write("INCR").key("half:a"));
        assert!(matches!(
            client.snapshot::<Value>(write).await,
            Err(Error::Invalid(_))
        ));
        let wrong = Reads::new().get("half:a").llen("half:a");
        assert!(matches!(
            client.snapshot::<(i64, i64)>(wrong).await,
            Err(Error::Invalid(_))
        ));
    });
}

#[test]
fn a_transaction_with_a_marker_happens_once() {
    run(async {
        let client = connect().await;
        let pay = async |client: &Client| {
            let paying =
                client.transaction_once("once:marker", Duration::from_secs(600), |mut tx| async move {
                    let before: Vec<String> = tx.lrange("once:paid", 0, -1).await?;
                    tx.rpush("once:paid", "30");
                    tx.commit(before.len())
                });
            paying.await
        };
        assert_eq!(pay(&client).await, Ok(Some(0)));
        // A new client, as after a restart of the program.
        assert_eq!(pay(&connect().await).await, Ok(None));
        assert_eq!(client.llen("once:paid").await, Ok(1));
    });
}

#[test]
fn a_transaction_refuses_to_read_what_it_has_changed() {
    run(async {
        let client = connect().await;
        let read = client.transaction(|mut tx| async move {
            tx.hset("changed", ("f", 1));
            let seen: Option<i64> = tx.hget("changed", "f").await?;
            tx.commit(seen)
        });
        assert!(matches!(read.await, Err(Error::Invalid(why)) if why.contains("has changed")));
        assert_eq!(client.exists(&["changed"]).await, Ok(0));
    });
}

#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
struct User {
    name: String,
    age: u8,
}

#[test]
fn programs_without_a_runtime_have_the_same_commands() {
    let client = blocking::Client::connect(&CLUSTER.addrs()).expect("connects");
    let ann = User {
        name: "Ann".into(),
        age: 30,
    };
    client.hset("blocking:user", Fields(&ann)).expect("writes");
    assert_eq!(client.hgetall("blocking:user"), Ok(Fields(ann)));
    let counted = std::thread::scope(|scope| {
        let count = || {
            for _ in 0..20 {
                let counted = client.transaction(|mut tx| {
                    let count: i64 = tx.get("blocking:count")?.unwrap_or(0);
                    tx.set("blocking:count", (count + 1).to_string());
                    tx.commit(())
                });
                counted.expect("commits");
            }
        };
        let threads = [scope.spawn(count), scope.spawn(count)];
        threads.into_iter().all(|thread| thread.join().is_ok())
    });
    assert!(counted);
    assert_eq!(client.get("blocking:count"), Ok(40));

    let lock = || client.as_async().lock("blocking:lock");
    let guard = client.block_on(lock().acquire()).expect("takes the lock");
    drop(guard);
    // The lease is 10 s.
    let again = client.block_on(lock().acquire_within(Duration::from_secs(5)));
    assert!(again.expect("answers").is_some(), "the guard has released it");
}

/// Users whose rights are older than `QUORATE CALL`, and nodes of earlier releases.
#[test]
fn writes_work_without_the_right_to_number_them_in_one_request() {
    run(async {
        let client = connect().await;
        let user = [
            "ACL",
            "SETUSER",
            "old",
            "on",
            ">pw",
            "~*",
            "+@all",
            "-quorate|call",
        ];
        client.command(&user, false).await.expect("creates the user");
        let old = Credentials::new("old", "pw");
        let old = Client::connect_as(&CLUSTER.addrs(), old, Options::default())
            .await
            .expect("logs in");
        assert_eq!(old.incr("old:count").await, Ok(1));
        assert_eq!(old.incr("old:count").await, Ok(2));
    });
}

/// Fails if a program goes on with a copy of what was written since.
#[test]
fn copies_are_forgotten_when_their_key_is_written() {
    run(async {
        let (client, other) = (connect().await.with_cache(1 << 20), connect().await);
        for count in 1..=20 {
            assert_eq!(client.incr("cached").await, Ok(count));
            assert_eq!(client.get_as("cached").await, Ok(count));
            assert_eq!(client.get_as("cached").await, Ok(count));
        }
        other.set("cached", "0").await.expect("writes");
        let read = async || client.get_as::<i64>("cached").await;
        until("the copy", read, |seen| *seen == Ok(0))
            .await
            .expect("reads");
        let moved = client.transaction(|mut tx| async move {
            tx.incr("cached");
            tx.commit(())
        });
        moved.await.expect("commits");
        assert_eq!(client.get_as("cached").await, Ok(1));
    });
}

/// Fails if a write is refused its number, happens without it, and its caller hears of an error.
#[test]
fn a_write_that_gets_no_number_does_not_happen() {
    run(async {
        let client = connect().await;
        let rules = "on >pw ~* +@all -quorate|call -quorate|once".split(' ');
        let user: Vec<&str> = ["ACL", "SETUSER", "unnumbered"]
            .into_iter()
            .chain(rules)
            .collect();
        client.command(&user, false).await.expect("creates the user");
        let user = Credentials::new("unnumbered", "pw");
        let unnumbered = Client::connect_as(&CLUSTER.addrs(), user, Options::default())
            .await
            .expect("logs in");
        let refused = unnumbered.incr("unnumbered").await;
        assert!(
            matches!(&refused, Err(Error::Invalid(why)) if why.starts_with("NOPERM")),
            "{refused:?}"
        );
        assert_eq!(client.exists(&["unnumbered"]).await, Ok(0));
    });
}

/// Fails if the commands behind a refused `MULTI` run one by one.
#[test]
fn a_transaction_without_the_right_to_multi_writes_nothing() {
    run(async {
        let client = connect().await;
        let user: Vec<&str> = "ACL SETUSER single on >pw ~* +@all -multi".split(' ').collect();
        client.command(&user, false).await.expect("creates the user");
        let user = Credentials::new("single", "pw");
        let single = Client::connect_as(&CLUSTER.addrs(), user, Options::default())
            .await
            .expect("logs in");
        let refused = single.transaction(|mut tx| async move {
            tx.incr("single:a");
            tx.incr("single:b");
            tx.commit(())
        });
        let refused = refused.await;
        assert!(
            matches!(&refused, Err(Error::Invalid(why)) if why.starts_with("NOPERM")),
            "{refused:?}"
        );
        assert_eq!(client.exists(&["single:a", "single:b"]).await, Ok(0));
    });
}

/// Fails if the next command on the connection gets the number, with which it doesn't wait.
#[test]
fn the_number_of_a_refused_command_is_used_up() {
    run(async {
        let client = connect().await;
        assert!(client.command(&["INCR"], true).await.is_err());
        let (begun, wait) = (Instant::now(), Duration::from_millis(100));
        let nothing = client.command(&["BLPOP", "absent", "0.1"], false).await;
        assert_eq!(nothing, Ok(Frame::Null));
        assert!(begun.elapsed() >= wait);
    });
}

/// Fails if a call waits for a connection of a runtime that nobody runs.
#[test]
fn a_client_works_in_several_runtimes() {
    let first = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let first = first.expect("a runtime starts");
    let client = first.block_on(connect());
    run(async {
        let asked = client.command(&["PING"], false);
        let answer = tokio::time::timeout(Duration::from_secs(5), asked).await;
        assert!(answer.expect("it is answered at once").is_ok());
        assert_eq!(client.exists(&["absent"]).await, Ok(0));
    });
}

#[test]
fn each_slot_has_a_leader_whose_address_works() {
    type Routes = (u64, Vec<(u64, String, u16)>, Vec<Vec<u64>>);
    run(async {
        let client = connect().await;
        let asked = client.call(Request::read("QUORATE").arg("ROUTES")).await;
        let (_, nodes, ranges): Routes = asked.expect("answers");
        let mut next = 0;
        for range in ranges {
            assert!(range.len() > 2 && range[0] == next, "{range:?} after {next}");
            for named in &range[2..] {
                assert!(
                    nodes.iter().any(|(id, ..)| id == named),
                    "{named} is in {nodes:?}"
                );
            }
            next = range[1] + 1;
        }
        assert_eq!(next, 16384);
        for (id, host, port) in nodes {
            let address = format!("{host}:{port}");
            assert_eq!(address, CLUSTER.addrs()[id as usize - 1].to_string());
        }
    });
}

#[test]
fn documents_and_paths_are_read_and_written_through_serde() {
    run(async {
        let (client, key) = (connect().await, "typed:json");
        let stock = BTreeMap::from([("apples".to_string(), vec![1, 2])]);
        assert_eq!(client.json_set(key, "$", Json(&stock)).await, Ok(true));
        assert_eq!(client.json_set_nx(key, "$.apples", Json(0)).await, Ok(false));
        // As `null`, it would replace the document.
        let unwritable = client
            .json_merge(key, "$", Json(BTreeMap::from([((1, 2), 3)])))
            .await;
        assert!(matches!(unwritable, Err(Error::Invalid(_))), "{unwritable:?}");
        assert_eq!(client.json_get(key, ".").await, Ok(Json(stock)));
        assert_eq!(client.json_numincrby(key, "$.apples[*]", 5).await, Ok(vec![6, 7]));
        assert_eq!(client.json_arrpop(key, ".apples", -1).await, Ok(Json(7)));
        let both = [(key, "$.open", Json(true)), ("typed:json2", "$", Json(true))];
        assert_eq!(client.json_mset(both).await, Ok(()));
        assert_eq!(client.json_toggle(key, ".open").await, Ok(false));
        let found = client.json_mget([key, "typed:absent"], "$..[?(@ > 5)]").await;
        assert_eq!(found, Ok(vec![Some(Json([6])), None]));
    });
}
