//! Scripts and moves of many tasks on the same keys.

use quorate::client::{Client, Error};

use crate::client::run;
use crate::client::typed::CLUSTER;

const TASKS: i64 = 24;
const CALLS: i64 = 5;

/// The results of all calls. The tasks use two clients at different nodes, and pass their own number.
async fn at_once<F>(call: fn(Client, i64) -> F) -> Vec<Result<i64, Error>>
where
    F: Future<Output = Result<i64, Error>> + Send + 'static,
{
    let mut tasks = Vec::new();
    for (first, node) in (0..2).zip(CLUSTER.addrs()) {
        let client = Client::connect(&[node]).await.expect("connects");
        for task in (first..TASKS).step_by(2) {
            let client = client.clone();
            tasks.push(tokio::spawn(async move {
                let mut results = Vec::new();
                for _ in 0..CALLS {
                    results.push(call(client.clone(), task).await);
                }
                results
            }));
        }
    }
    let mut results = Vec::new();
    for task in tasks {
        results.extend(task.await.expect("no task fails"));
    }
    results
}

/// Each call has succeeded, and has got another number from 1 on.
#[track_caller]
fn check_counted(results: Vec<Result<i64, Error>>) {
    let counts: Result<Vec<i64>, Error> = results.into_iter().collect();
    let mut counts = counts.expect("no call fails");
    counts.sort_unstable();
    assert_eq!(counts, (1..=TASKS * CALLS).collect::<Vec<_>>());
}

#[test]
fn scripts_on_one_key_all_run_once() {
    const COUNT: &str = "return redis.call('INCR', KEYS[1])";
    check_counted(run(at_once(|client, _| async move {
        client.eval(COUNT, "contended:count", ()).await
    })));
}

#[test]
fn interactive_transactions_on_two_keys_all_commit_once() {
    check_counted(run(at_once(|client, _| async move {
        let count = |tx: quorate::client::Interactive| async move {
            let count = tx.incr("contended:first").await?;
            assert_eq!(tx.incr("contended:second").await?, count);
            Ok(count)
        };
        client.interactive(count).await
    })));
}

#[test]
#[ignore = "extended suite"]
fn moves_between_shards_all_happen_once() {
    run(async {
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        let jobs: Vec<i64> = (1..=TASKS * CALLS).collect();
        client.rpush("contended:jobs", jobs).await.expect("adds");
        let taken = at_once(|client, task| async move {
            let own = format!("contended:worker:{task}");
            client.lmove("contended:jobs", own, "LEFT", "RIGHT").await
        });
        check_counted(taken.await);
    });
}

/// Fails if a script that has written runs again because of its own error, or if others get that error or another's reply.
#[test]
fn scripts_that_are_sent_together_get_their_own_replies() {
    const ECHO: &str = "
        redis.call('INCR', KEYS[1])
        if ARGV[1] == '3' then return redis.error_reply('ABORTED by itself') end
        return ARGV[1]";
    run(async {
        let results = at_once(|client, task| async move {
            let reply = client.eval(ECHO, "contended:runs", task).await;
            let own_error = Err(Error::Aborted("by itself".into()));
            assert_eq!(reply, if task == 3 { own_error } else { Ok(task) });
            reply
        });
        results.await;
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        assert_eq!(client.get_as("contended:runs").await, Ok(TASKS * CALLS));
    });
}

#[test]
fn a_script_whose_own_error_asks_for_a_retry_runs_once() {
    const LATER: &str = "redis.call('INCR', KEYS[1]) return redis.error_reply(ARGV[1])";
    run(async {
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        for error in ["TRYAGAIN later", "CLUSTERDOWN of another system"] {
            let ended = client.eval::<()>(LATER, error, error).await;
            assert_eq!(ended, Err(Error::Invalid(error.into())));
            assert_eq!(client.get_as(error).await, Ok(1));
        }
    });
}

/// A numbered script has one run for each number. Fails if the nodes don't hold the plain writes back for the next one.
#[test]
#[ignore = "extended suite"]
fn plain_writes_to_a_key_do_not_starve_scripts() {
    const SLOW: &str = "local n = redis.call('INCR', KEYS[1]) for i = 1, 3e5 do end return n";
    run(async {
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        let plain = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        let writes = tokio::spawn(async move { while plain.incr_by("contended:busy", 0).await.is_ok() {} });
        for n in 1..=10 {
            assert_eq!(client.eval(SLOW, "contended:busy", ()).await, Ok(n));
        }
        assert!(!writes.is_finished(), "a plain write has failed");
        writes.abort();
    });
}
