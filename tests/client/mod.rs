//! The client library, and guarantees that need a whole cluster: exactly-once execution across failovers, expiry by replicated time,
//! equal replicas.

mod conditions;
mod contended;
mod interactive;
mod loading;
mod restarts;
mod typed;
mod waiting;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::client::{Client, Error, Frame};
use test_support::elections::allow_elections;

use crate::in_process;

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(test)
}

/// Repeats `ask` until `check` accepts the answer, and returns that. Panics after 10 s.
async fn until<T: Clone + std::fmt::Debug>(
    what: &str,
    mut ask: impl AsyncFnMut() -> T,
    check: impl Fn(&T) -> bool,
) -> T {
    let mut last = ask().await;
    for _ in 0..200 {
        if check(&last) {
            return last;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        last = ask().await;
    }
    panic!("{what}: still {last:?}");
}

#[test]
fn a_repeated_request_is_answered_again_and_not_executed() {
    let cluster = in_process::start(3, 4);
    run(async {
        let nodes = cluster.addrs();
        for (seq, request) in [
            (1, vec!["INCR", "once"]),
            (2, vec!["MSET", "a", "1", "b", "2", "c", "3", "d", "4"]),
        ] {
            let mut answers = Vec::new();
            for node in &nodes {
                let client = Client::connect(&[node]).await.expect("connects");
                let number = [
                    "QUORATE".into(),
                    "ONCE".into(),
                    "abc".into(),
                    seq.to_string(),
                    "1".into(),
                ];
                client.command(&number, false).await.expect("numbered");
                answers.push(client.command(&request, false).await.expect("answers"));
            }
            assert!(
                answers.iter().all(|answer| *answer == answers[0]),
                "{request:?}: {answers:?}"
            );
        }
        let client = Client::connect(&nodes).await.expect("connects");
        assert_eq!(
            client.get("once").await.expect("reads").as_deref(),
            Some(&b"1"[..])
        );
    });
}

#[test]
#[ignore = "extended suite"]
fn a_transaction_is_retried_after_conflicts_up_to_a_limit() {
    let cluster = in_process::start(3, 4);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        let other = Client::connect(&cluster.addrs()).await.expect("connects");
        let (mut runs, fresh) = (0, &other);
        let value = client
            .transaction(|mut tx| {
                runs += 1;
                async move {
                    let seen = tx.get_int("contended").await?.unwrap_or(0);
                    if seen < 3 {
                        fresh.incr_by("contended", 1).await?;
                    }
                    tx.set("contended", (seen + 100).to_string());
                    assert_eq!(
                        tx.get_int("contended").await?,
                        Some(seen + 100),
                        "reads its own write"
                    );
                    tx.set("elsewhere", "x");
                    tx.commit(seen)
                }
            })
            .await;
        assert_eq!((value, runs), (Ok(3), 4));
        let refused = client.transaction(|tx| async move { tx.abort::<()>("no") }).await;
        assert_eq!(refused, Err(Error::Aborted("no".into())));
        let hopeless = client
            .transaction(|mut tx| async move {
                let seen = tx.get_int("contended").await?.unwrap_or(0);
                fresh.incr_by("contended", 1).await?;
                tx.set("contended", seen.to_string());
                tx.commit(())
            })
            .await;
        assert!(matches!(hopeless, Err(Error::Aborted(_))), "{hopeless:?}");
    });
}

/// Fails if an expired key comes back because the next leader's clock is behind.
#[test]
#[ignore = "extended suite"]
fn an_expired_key_stays_expired_when_clocks_go_back_and_leaders_change() {
    allow_elections();
    let mut cluster = in_process::start(3, 4);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        client
            .set_for("lease", "held", Duration::from_secs(60))
            .await
            .expect("sets");
        assert_eq!(client.exists(&["lease"]).await, Ok(1));
        cluster.skew_clocks(120_000);
        assert_eq!(
            client.exists(&["lease"]).await,
            Ok(0),
            "two minutes later it is gone"
        );
        cluster.skew_clocks(-120_000);
        assert_eq!(
            client.exists(&["lease"]).await,
            Ok(0),
            "and stays gone when clocks go back"
        );
        for node in 1..=3 {
            cluster.kill_node(node);
            cluster.wait_ready().expect("the others go on");
            assert_eq!(client.exists(&["lease"]).await, Ok(0), "also without node {node}");
            cluster.start_node(node).expect("it comes back");
            cluster.wait_ready().expect("all are there");
        }
        client
            .set_for("lease", "new", Duration::from_millis(1))
            .await
            .expect("sets");
        cluster.skew_clocks(240_000);
        assert_eq!(client.get("lease").await.expect("reads"), None);
    });
}

#[test]
fn exec_returns_null_if_a_watched_key_has_expired() {
    let cluster = in_process::start(3, 4);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        client
            .set_for("watched", "1", Duration::from_secs(30))
            .await
            .expect("sets");
        client
            .command(&["WATCH", "watched"], false)
            .await
            .expect("watches");
        cluster.skew_clocks(60_000);
        // On a busy machine, the nodes may need longer to agree on the time than `skew_clocks` waits.
        let value = async || client.command(&["GET", "watched"], false).await.expect("reads");
        until("the key expires", value, |it| *it == Frame::Null).await;
        client.command(&["MULTI"], false).await.expect("begins");
        client
            .command(&["SET", "other", "1"], false)
            .await
            .expect("queues");
        assert_eq!(client.command(&["EXEC"], false).await, Ok(Frame::Null));
    });
}

/// After all kinds of writes, transactions and expiries, and after a restart from snapshots.
#[test]
#[ignore = "extended suite"]
fn replicas_are_equal_at_equal_indexes() {
    allow_elections();
    let mut cluster = in_process::start_with(3, 4, |config| config.limits.snapshot_log_bytes = 1 << 16);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        for round in 0..40 {
            let pairs: Vec<(String, String)> = (0..50)
                .map(|i| (format!("k:{round}:{i}"), "x".repeat(100)))
                .collect();
            client.mset(&pairs).await.expect("writes");
            client
                .expire(format!("k:{round}:0"), Duration::from_millis(round * 50))
                .await
                .expect("expires");
            client
                .command(
                    &["RENAME", &format!("k:{round}:1"), &format!("renamed:{round}")],
                    true,
                )
                .await
                .expect("renames");
        }
        cluster.stop_node(2).expect("stops");
        cluster.start_node(2).expect("starts");
        cluster.wait_ready().expect("all are there");
        let nodes = cluster.addrs();
        let ask = async || {
            let mut all = Vec::new();
            for node in &nodes {
                let client = Client::connect(&[node]).await.expect("connects");
                all.push(
                    client
                        .command(&["QUORATE", "DIGEST"], false)
                        .await
                        .expect("answers"),
                );
            }
            all
        };
        let all = until("digests of the three nodes", ask, |all| {
            all.iter().all(|one| *one == all[0])
        })
        .await;
        assert!(
            matches!(&all[0], Frame::Array { data, .. } if data.len() == 4 + 3),
            "four shards and three coordinators"
        );
    });
}

#[test]
fn a_strict_transaction_with_an_error_is_rolled_back_and_not_retried() {
    let cluster = in_process::start(3, 4);
    run(async {
        let client = Client::connect(&cluster.addrs()).await.expect("connects");
        client.set("text", "no number").await.expect("writes");
        let mut runs = 0;
        let ended = client
            .transaction(|mut tx| {
                runs += 1;
                async move {
                    tx.strict();
                    tx.set("number", "1");
                    tx.command(["INCR", "text"]);
                    tx.commit(())
                }
            })
            .await;
        let why = "Transaction rolled back because of command 2 ('incr'): ERR value is not an integer or out of range";
        assert_eq!(ended, Err(Error::Aborted(why.into())));
        assert_eq!(runs, 1);
        assert_eq!(client.get("number").await, Ok(None));
    });
}

#[test]
fn clients_of_different_databases_share_no_keys() {
    let cluster = in_process::start(3, 4);
    run(async {
        let first = Client::connect(&cluster.addrs()).await.expect("connects");
        let second = first.select(1).await.expect("there is a database 1");
        first.set("k", "zero").await.expect("is written");
        assert_eq!(second.get("k").await.expect("is read"), None);
        second.set("k", "one").await.expect("is written");
        let moved = second
            .transaction(|mut tx| async move {
                let before = tx.get("k").await?;
                tx.set("copy", before.unwrap_or_default());
                tx.commit(())
            })
            .await;
        moved.expect("commits");
        assert_eq!(
            second.get("copy").await.expect("is read").as_deref(),
            Some(&b"one"[..])
        );
        assert_eq!(
            first.get("k").await.expect("is read").as_deref(),
            Some(&b"zero"[..])
        );
        assert!(matches!(first.select(16).await, Err(Error::Invalid(why)) if why.contains("out of range")));
    });
}

#[test]
fn the_examples_run_to_their_end() {
    let cluster = in_process::start(3, 4);
    let nodes: Vec<String> = cluster.addrs().iter().map(ToString::to_string).collect();
    let programs = Path::new(env!("CARGO_BIN_EXE_quorate")).with_file_name("examples");
    let started = ["shop", "jobs", "orders", "rate_limiter", "leader"].map(|name| {
        let mut program = Command::new(programs.join(name));
        program.env("QUORATE_ADDR", nodes.join(","));
        program.stdout(Stdio::piped()).stderr(Stdio::piped());
        (
            name,
            program.spawn().expect("`cargo build --examples` has built it"),
        )
    });
    for (name, program) in started {
        let output = program.wait_with_output().expect("it ends");
        let said = [&output.stdout[..], &output.stderr].concat();
        assert!(
            output.status.success(),
            "{name}: {}",
            String::from_utf8_lossy(&said)
        );
    }
}

/// `QUORATE CALL`: many numbered writes on one connection, of which a copy on another one has no effect.
#[test]
fn numbered_calls_that_arrive_together_are_executed_once() {
    use std::io::{Read, Write};

    let cluster = in_process::start(3, 4);
    let calls = (1..=50).map(|number| format!("QUORATE CALL abc {number} 1 INCR call:{}\r\n", number % 10));
    let mut requests = calls.collect::<Vec<_>>().concat();
    requests += "QUORATE CALL abc 1 2 INCR k\r\nQUORATE CALL abc 51 1 PING\r\nQUORATE CALL abc 51 1 INCR\r\n";
    let mut answers = Vec::new();
    for node in cluster.addrs() {
        let mut connection = std::net::TcpStream::connect(node).expect("connects");
        connection.write_all(requests.as_bytes()).expect("sends");
        connection.write_all(b"QUIT\r\n").expect("sends");
        let mut answer = String::new();
        connection.read_to_string(&mut answer).expect("answers");
        answers.push(answer);
    }
    assert!(answers.iter().all(|answer| *answer == answers[0]), "{answers:?}");
    let lines: Vec<&str> = answers[0].lines().collect();
    let mut counts: Vec<&str> = lines[..50].to_vec();
    counts.sort_unstable();
    let expected = [":1", ":2", ":3", ":4", ":5"]
        .iter()
        .flat_map(|count| [*count; 10]);
    assert_eq!(
        counts,
        expected.collect::<Vec<_>>(),
        "ten keys, each counted five times"
    );
    assert!(lines[50].contains("a number not above that"), "{}", lines[50]);
    assert!(
        lines[51].contains("only commands that read or write keys"),
        "{}",
        lines[51]
    );
    assert!(
        lines[52].contains("wrong number of arguments for 'incr'"),
        "{}",
        lines[52]
    );
}
