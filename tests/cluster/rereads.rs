//! `CLIENT TRACKING`: a key that was read again is tracked again, whatever happened after the first read.

use std::time::Duration;

use crate::cluster::tracking::{Listening, all_stale, cluster, stale};
use test_support::wait::eventually;
use test_support::wire::Client;

const SOON: Duration = Duration::from_secs(10);
/// The reads race with invalidations of earlier writes, so each way to read is repeated.
const ROUNDS: usize = 10;

/// Asserts that the reader, who has just read the key, gets an invalidation when another client writes it.
fn written_by_others(reader: &mut Listening, writer: &mut Client, key: &str, how: &str) {
    let set = writer.call(&["SET", key, "other"]).expect("the node is up");
    assert!(set.is_ok(), "{set:?}");
    eventually(how, SOON, || {
        let told = reader.pushes(Duration::from_millis(20));
        told.iter()
            .any(|push| *push == stale(key) || *push == all_stale())
            .then_some(())
    });
}

/// Drops the invalidations that came before the last reply: they don't concern what is read next.
fn forget_pushes(reader: &mut Listening) {
    drop(reader.pushes(Duration::ZERO));
}

#[test]
fn with_noloop_a_read_after_an_own_write_is_tracked() {
    let cluster = cluster(3, 4);
    let mut writer = Client::open(cluster.addrs()[2]).expect("the node is up");
    let mut reader = Listening::tracking(cluster.addrs()[1], &["NOLOOP"]);
    let script = "redis.call('set', KEYS[1], 'mine') return redis.call('get', KEYS[1])";
    for round in 0..ROUNDS {
        let key = format!("key:{round}");
        reader.call(&["GET", &key]);
        reader.call(&["SET", &key, "mine"]);
        reader.call(&["GET", &key]);
        forget_pushes(&mut reader);
        reader.call(&["GET", &key]);
        written_by_others(&mut reader, &mut writer, &key, "one after another");
        reader.call(&["GET", &key]);
        forget_pushes(&mut reader);
        reader.burst(&[&["SET", &key, "mine"], &["GET", &key]]);
        written_by_others(&mut reader, &mut writer, &key, "in one go");
        reader.call(&["GET", &key]);
        forget_pushes(&mut reader);
        reader.burst(&[&["MULTI"], &["SET", &key, "mine"], &["GET", &key], &["EXEC"]]);
        written_by_others(&mut reader, &mut writer, &key, "in a transaction");
        reader.call(&["GET", &key]);
        forget_pushes(&mut reader);
        reader.call(&["EVAL", script, "1", &key]);
        written_by_others(&mut reader, &mut writer, &key, "in a script");
    }
}

#[test]
fn a_key_that_was_dropped_from_the_table_is_tracked_when_read_again() {
    let cluster = cluster(3, 4);
    let mut writer = Client::open(cluster.addrs()[2]).expect("the node is up");
    let mut reader = Listening::tracking(cluster.addrs()[1], &[]);
    let set = writer.call(&["CONFIG", "SET", "tracking-table-max-keys", "1"]);
    assert!(set.expect("the node is up").is_ok());
    for round in 0..ROUNDS {
        let keys = [format!("a:{round}"), format!("b:{round}")];
        reader.call(&["GET", &keys[0]]);
        reader.call(&["GET", &keys[1]]);
        let given_up = eventually("a key is dropped from the table", SOON, || {
            let told = reader.pushes(Duration::from_millis(1));
            keys.iter().find(|key| told.contains(&stale(key)))
        });
        // The node that sends invalidations is told within half a second to forget the key. Each round reads again at another moment.
        drop(reader.pushes(Duration::from_millis(60 * round as u64)));
        reader.call(&["GET", given_up]);
        written_by_others(&mut reader, &mut writer, given_up, "read again");
    }
}

#[test]
fn client_caching_no_applies_to_one_command_even_if_that_fails() {
    let cluster = cluster(3, 4);
    let mut writer = Client::open(cluster.addrs()[2]).expect("the node is up");
    let mut reader = Listening::tracking(cluster.addrs()[1], &["OPTOUT"]);
    for (n, request) in [
        &["GET"][..],
        &["GET", "a", "b"],
        &["SET", "a", "b", "c"],
        &["XREAD", "BLOCK", "10", "STREAMS", "s", "$"],
        &["NOTHING"],
        &["GET", "unread"],
    ]
    .into_iter()
    .enumerate()
    {
        let key = format!("key:{n}");
        reader.call(&["CLIENT", "CACHING", "NO"]);
        reader.call(request);
        reader.call(&["GET", &key]);
        written_by_others(&mut reader, &mut writer, &key, &request.join(" "));
    }
}
