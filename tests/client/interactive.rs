//! [`Client::interactive`]. `contended.rs` has its conflicts.

use std::sync::Mutex;

use quorate::client::{Client, Error, Request, blocking};
use test_support::elections::allow_elections;

use crate::client::run;
use crate::client::typed::CLUSTER;
use crate::in_process;

#[test]
fn an_error_rolls_back_and_the_handle_ends_with_its_run() {
    run(async {
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        let (kept, refusal) = (&Mutex::new(Vec::new()), || Error::Aborted("no".into()));
        let ended = client.interactive(|tx| async move {
            kept.lock().expect("no panic").push(tx.clone());
            assert_eq!(tx.incr("interactive:undone").await, Ok(1));
            let commit = tx.call::<()>(Request::write("COMMIT")).await;
            assert!(matches!(commit, Err(Error::Invalid(_))), "{commit:?}");
            Err::<(), _>(refusal())
        });
        assert_eq!(ended.await, Err(refusal()));
        let kept = std::mem::take(&mut *kept.lock().expect("no panic"));
        assert_eq!(kept.len(), 1);
        assert!(kept[0].incr("interactive:undone").await.is_err());
        let again = client.interactive(|tx| async move { tx.incr("interactive:undone").await });
        assert_eq!(again.await, Ok(1));
    });
}

#[test]
fn a_conflict_that_the_closure_ignores_runs_it_again() {
    let client = blocking::Client::connect(&CLUSTER.addrs()).expect("connects");
    let mut runs = 0;
    let seen = client.interactive(|tx| {
        runs += 1;
        let first: Option<i64> = tx.get("interactive:first")?;
        if runs == 1 {
            client.mset([("interactive:first", 1), ("interactive:second", 2)])?;
        }
        Ok((first, tx.get::<i64>("interactive:second").ok()))
    });
    assert_eq!((seen, runs), (Ok((Some(1), Some(2))), 2));
}

#[test]
#[ignore = "extended suite"]
fn nothing_runs_outside_the_transaction_when_its_node_dies() {
    allow_elections();
    let mut cluster = in_process::start(3, 2);
    let client = blocking::Client::connect(&cluster.addrs()).expect("connects");
    let mut runs = 0;
    let counted = client.interactive(|tx| {
        runs += 1;
        let first = tx.incr("first")?;
        if runs == 1 {
            let listed: Vec<Vec<quorate::client::Value>> = client.call(Request::read("TXN").arg("LIST"))?;
            let row = format!("{listed:?}");
            let node = (1..=3).find(|node| row.contains(&format!("@node-{node}")));
            cluster.kill_node(node.expect("the transaction is listed"));
        }
        Ok((first, tx.incr("second")?))
    });
    assert_eq!(counted, Ok((1, 1)));
    assert!(runs > 1);
    assert_eq!(client.mget(["first", "second"]), Ok((1, 1)));
}

#[test]
fn begin_is_refused_on_the_connections_that_calls_share() {
    run(async {
        let client = Client::connect(&CLUSTER.addrs()).await.expect("connects");
        for words in [&["begin"][..], &["BEGIN", "PINNED"]] {
            let begun = client.command(words, false).await;
            assert!(
                matches!(&begun, Err(Error::Invalid(why)) if why.contains("Client::interactive")),
                "{begun:?}"
            );
        }
    });
}
