//! Mixed writes to a cluster, and the comparison of all its keys with those of a copy.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate::resp::Protocol;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::rig::{Writer, ask, call, until};
use crate::dump::machine::words;
use crate::dump::values::{KINDS, assert_same, make, whole};
use test_support::redis::Connection;
use test_support::resp::{Reply, without};

const DATABASES: u64 = 4;
/// Their balances in database 0 add up to 0.
const ACCOUNTS: u64 = 8;
const SCRIPT: &str =
    "redis.call('rpush',KEYS[1],redis.call('time')[2]);redis.call('hincrby',KEYS[2],'runs',1)";

/// Commands for the keys of each kind, some of which fail. `@` stands for the number of a key, and `#` for a small one.
const EDITS: &str = "APPEND string@ #;SETRANGE string@ # x;INCRBYFLOAT float 0.#;SETBIT bits #00 1;PFADD seen #@;\
    SET brief@ # PX #0;SET long@ # EX 9000#;PEXPIRE hash@ #00;EXPIRE list@ 9000;PERSIST list@;GETDEL long@;\
    LPUSH list@ #;RPOP list@ 2;LSET list@ 0 #;LTRIM list@ 1 -2;LMOVE list@ list@ LEFT RIGHT;LREM list@ 0 #;\
    SADD set@ # x#;SPOP set@;SMOVE set@ set@ #;SUNIONSTORE set@ set@ set@;ZADD zset@ 0.# m#;ZINCRBY zset@ 1e-# m#;\
    ZPOPMIN zset@;GEOADD places 1#.5 4#.1 p#;HSET hash@ f# @;HDEL hash@ f#;RENAME hash@ hash@;MOVE zset@ 3;\
    COPY stream@ stream@ REPLACE;XADD stream@ MAXLEN 2# * n #;XADD stream@ * n #;XGROUP CREATE stream@ g# 0 MKSTREAM;\
    XREADGROUP GROUP g0 c# COUNT 2 STREAMS stream@ >;XAUTOCLAIM stream@ g0 c# 0 0 COUNT 3;XTRIM stream@ MAXLEN #;\
    XGROUP DELCONSUMER stream@ g0 c#;XGROUP DESTROY stream@ g1;XGROUP SETID stream@ g0 0;DEL set@ zset@";

fn edit(rng: &mut StdRng) -> String {
    let edits: Vec<&str> = EDITS.split(';').collect();
    let letters = edits[rng.random_range(0..edits.len())].chars();
    let fill = |letter| match letter {
        '@' => rng.random_range('0'..='1'),
        '#' => rng.random_range('0'..='9'),
        other => other,
    };
    letters.map(fill).collect()
}

fn round(client: &mut Connection, rng: &mut StdRng, n: u64) {
    let [from, to] = [0; 2].map(|_| rng.random_range(0..ACCOUNTS));
    let database = rng.random_range(0..DATABASES);
    let transfer = format!(
        "SELECT 0;MULTI;DECRBY account{from} {n};INCRBY account{to} {n};SELECT {database};INCR transfers;EXEC;SELECT {database}"
    );
    transfer.split(';').for_each(|line| drop(call(client, line)));
    for _ in 0..12 {
        call(client, &edit(rng));
    }
    call(client, &format!("EVAL {SCRIPT} 2 times hash0"));
    match n % 20 {
        3 => drop(client.call(&words(&["SET", "large", &format!("{n:010}").repeat(110_000)]))),
        5 => drop(call(client, "SWAPDB 1 2")),
        15 => drop(["SELECT 3", "FLUSHDB"].map(|line| call(client, line))),
        step if step % 2 == 0 => replace(client, rng, KINDS[(n / 2) as usize % KINDS.len()]),
        _ => {}
    }
}

/// Gives a key a random value, in one transaction.
fn replace(client: &mut Connection, rng: &mut StdRng, kind: &str) {
    let key = format!("{kind}{}", rng.random_range(0..2));
    call(client, "MULTI");
    call(client, &format!("DEL {key}"));
    for command in make(rng, kind, &key) {
        client.call(&command);
    }
    call(client, "EXEC");
}

/// Writes at a node that stays up. A command may fail during a failover.
pub fn mixed_load(node: SocketAddr) -> Writer {
    let (mut client, mut rng) = (Connection::open(node, Protocol::Resp3), StdRng::seed_from_u64(5));
    Writer::start(move |n| round(&mut client, &mut rng, n))
}

/// Fails if a copy has only a part of a transfer.
pub fn assert_balanced(copy: &mut Connection) {
    let keys: Vec<String> = (0..ACCOUNTS).map(|n| format!("account{n}")).collect();
    call(copy, "SELECT 0");
    let balances = strings(call(copy, &format!("MGET {}", keys.join(" "))));
    let sum: i64 = balances.iter().flat_map(|it| it.parse::<i64>()).sum();
    assert_eq!(sum, 0, "{balances:?}");
}

fn strings(reply: Reply) -> Vec<String> {
    match reply {
        Reply::List(_, items) => items.into_iter().flat_map(strings).collect(),
        Reply::Bulk(text) => vec![String::from_utf8_lossy(&text).into_owned()],
        _ => Vec::new(),
    }
}

/// Waits until the keys with a short life have expired.
pub fn settle(server: &mut Connection) {
    for database in 0..DATABASES {
        call(server, &format!("SELECT {database}"));
        for key in strings(call(server, "KEYS *")) {
            until("a key expires", || {
                !matches!(call(server, &format!("PTTL {key}")), Reply::Integer(0..5000))
            });
        }
    }
}

/// All keys but `feed`, with their values and what `expiry` makes of the reply to `PEXPIRETIME`.
fn contents(server: &mut Connection, expiry: fn(String) -> String) -> BTreeMap<String, String> {
    let mut all = BTreeMap::new();
    for database in 0..DATABASES {
        call(server, &format!("SELECT {database}"));
        for key in strings(call(server, "KEYS *"))
            .iter()
            .filter(|key| *key != "feed")
        {
            let kind = ask(server, &format!("TYPE {key}"));
            let kind = KINDS.iter().find(|it| kind.trim_matches(['+', '"']) == **it);
            // Each server notes by its own clock when it has seen a consumer.
            let read = &mut |args: &[Vec<u8>]| without(server.call(args), &["seen-time"]);
            let value = whole(kind.expect("a known type"), key, read);
            let expires = expiry(ask(server, &format!("PEXPIRETIME {key}")));
            all.insert(format!("{key} in {database}"), format!("{expires} {value}"));
        }
    }
    all
}

pub fn assert_copied(source: &mut Connection, copy: &mut Connection, expiry: fn(String) -> String) {
    let (ours, theirs) = (contents(source, expiry), contents(copy, expiry));
    assert_eq!(ours.keys().collect::<Vec<_>>(), theirs.keys().collect::<Vec<_>>());
    assert!(ours.len() > 20, "{:?}", ours.keys());
    for ((key, ours), theirs) in ours.iter().zip(theirs.values()) {
        assert_same(ours, theirs, key);
    }
}
