//! `CLIENT TRACKING` and a client's own writes: the invalidation of its copies must arrive together with the reply, not later.

use std::time::Duration;

use crate::cluster::tracking::{Listening, all_stale, cluster, stale};
use test_support::wait::eventually;
use test_support::wire::Reply;

/// How often each kind of write is repeated. A late invalidation would show in some of the rounds only.
const ROUNDS: usize = 10;
/// When no invalidation has come for so long, all that earlier writes caused have arrived.
const QUIET: Duration = Duration::from_millis(50);

/// Reads the keys until no invalidation of an earlier write comes, so that the client has copies.
fn keep(client: &mut Listening, keys: &[&str]) {
    eventually("copies can be kept", Duration::from_secs(30), || {
        client.call(&[&["MGET"], keys].concat());
        client.pushes(QUIET).is_empty().then_some(())
    });
}

fn texts(reply: &Reply, into: &mut Vec<String>) {
    match reply {
        Reply::Array(all) | Reply::Push(all) => all.iter().for_each(|one| texts(one, into)),
        other => into.extend(other.text()),
    }
}

#[test]
fn invalidations_by_a_clients_own_write_arrive_with_the_reply() {
    let cluster = cluster(3, 4);
    let addrs = cluster.addrs();
    let script = "redis.call('set', ARGV[1], 'x')";
    let writes: [&[&[&str]]; 7] = [
        &[&["SET", "a", "1"]],
        &[&["MSET", "a", "1", "b", "1", "c", "1", "d", "1"]],
        &[&["MULTI"], &["INCR", "n"], &["DEL", "a"], &["EXEC"]],
        &[&["EVAL", script, "0", "a"]],
        &[&["RENAME", "b", "a"]],
        &[&["SUNIONSTORE", "a", "no-such-key", "nor-this"]],
        &[&["FLUSHALL"]],
    ];
    for (at, write) in writes.into_iter().enumerate() {
        let mut client = Listening::tracking(addrs[at % 3], &[]);
        for _ in 0..ROUNDS {
            client.call(&["MSET", "a", "0", "b", "0"]);
            keep(&mut client, &["a", "b"]);
            for request in write {
                client.call(request);
            }
            // Whatever is received before the reply to PING came together with the write's reply.
            client.call(&["PING"]);
            let pushes = client.pushes(Duration::ZERO);
            let is = |push: &Reply| *push == stale("a") || *push == all_stale();
            assert!(pushes.iter().any(is), "{write:?}: {pushes:?}");
        }
    }
}

#[test]
fn own_invalidations_are_as_early_with_bcast_and_redirect() {
    let cluster = cluster(3, 4);
    let addrs = cluster.addrs();
    let mut by_prefix = Listening::tracking(addrs[0], &["BCAST", "PREFIX", "p"]);
    for round in 0..ROUNDS {
        let key = format!("p{round}");
        by_prefix.call(&["SET", &key, "1"]);
        by_prefix.call(&["PING"]);
        let mut told = Vec::new();
        by_prefix
            .pushes(Duration::ZERO)
            .iter()
            .for_each(|push| texts(push, &mut told));
        assert!(told.contains(&key), "{key}: {told:?}");
    }
    let mut listener = Listening::tracking(addrs[0], &[]);
    let Reply::Int(id) = listener.call(&["CLIENT", "ID"]) else {
        panic!("an id")
    };
    let mut writer = Listening::tracking(addrs[0], &["REDIRECT", &id.to_string()]);
    for _ in 0..ROUNDS {
        writer.call(&["SET", "r", "0"]);
        eventually("a copy can be kept", Duration::from_secs(30), || {
            writer.call(&["GET", "r"]);
            listener.pushes(QUIET).is_empty().then_some(())
        });
        writer.call(&["SET", "r", "1"]);
        listener.call(&["PING"]);
        assert_eq!(listener.pushes(Duration::ZERO), [stale("r")]);
    }
}
