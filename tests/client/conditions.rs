//! The conditions of a transaction.

use quorate::client::{Condition, Error, blocking};

use crate::client::typed::CLUSTER;

fn connect() -> blocking::Client {
    blocking::Client::connect(&CLUSTER.addrs()).expect("connects")
}

#[test]
fn a_transaction_commits_only_if_all_its_conditions_hold() {
    let (client, here, gone) = (connect(), "conditions:here", "conditions:gone");
    client
        .mset([(here, "a"), ("conditions:count", "0")])
        .expect("sets");
    let mut count = 0;
    for (condition, holds) in [
        (Condition::absent(gone), true),
        (Condition::absent(here), false),
        (Condition::exists(here), true),
        (Condition::exists(gone), false),
        (Condition::equals(here, "a"), true),
        (Condition::equals(here, ""), false),
        (Condition::differs(here, "b"), true),
        (Condition::differs(here, "a"), false),
    ] {
        let mut runs = 0;
        let ended = client.transaction(|mut tx| {
            runs += 1;
            tx.require(Condition::exists(here));
            tx.require(condition.clone());
            tx.incr("conditions:count");
            tx.commit(())
        });
        count += i64::from(holds);
        let expected = if holds { Ok(()) } else { Err(true) };
        let ended = ended.map_err(|error| error.is_unmet_condition());
        assert_eq!((ended, runs), (expected, 1), "{condition:?}");
        assert_eq!(client.get("conditions:count"), Ok(Some(count)));
    }
}

#[test]
fn a_conflict_is_not_taken_for_an_unmet_condition() {
    let (client, mut runs) = (connect(), 0);
    let taken = client.transaction(|mut tx| {
        runs += 1;
        let id = tx.get::<i64>("conditions:next")?.unwrap_or(0);
        if runs <= 2 {
            let account = format!("conditions:account:{id}");
            client.mset([("conditions:next", id + 1), (&account[..], 1)])?;
        }
        tx.require(Condition::absent(format!("conditions:account:{id}")));
        tx.incr("conditions:next");
        tx.commit(id)
    });
    assert_eq!(taken, Ok(2));

    runs = 0;
    let ended = client.transaction(|mut tx| {
        runs += 1;
        tx.get::<i64>("conditions:next")?;
        if runs <= 3 {
            client.incr("conditions:next")?;
        }
        tx.require(Condition::exists("conditions:next"));
        tx.incr("conditions:next");
        tx.commit(())
    });
    assert_eq!((ended, runs), (Ok(()), 4));
}

#[test]
fn an_unmet_condition_ends_a_transaction_that_reads() {
    let (client, mut runs) = (connect(), 0);
    let ended = client.transaction(|mut tx| {
        runs += 1;
        tx.get::<i64>("conditions:read")?;
        tx.require(Condition::exists("conditions:never"));
        tx.set("conditions:read", "1");
        tx.commit(())
    });
    assert!(ended.as_ref().is_err_and(Error::is_unmet_condition), "{ended:?}");
    assert_eq!((client.exists("conditions:read"), runs), (Ok(0), 2));
}
