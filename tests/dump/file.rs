//! Reads files that a real Redis has saved.

use std::fs::File;

use quorate::import::rdb::{Dump, Entry, Item};
use quorate::resp::Protocol;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::dump::machine::{Machine, words};
use crate::dump::values::{KINDS, assert_same, make, whole};
use test_support::redis::{Connection, Server};
use test_support::resp::{Reply, render};

/// Keys of each kind.
const KEYS: u64 = 12;
const EXPIRES: u64 = 4_102_444_800_123;
const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

fn call(redis: &mut Connection, line: &str) -> Reply {
    redis.call(&words(&line.split(' ').collect::<Vec<_>>()))
}

/// Saves the server's databases, and opens the file.
fn saved(redis: &mut Connection) -> Dump<File> {
    assert_eq!(render(&call(redis, "SAVE")), "OK");
    let Reply::List(_, folder) = call(redis, "CONFIG GET dir") else {
        panic!("CONFIG GET replies names and values");
    };
    let Some(Reply::Bulk(folder)) = folder.into_iter().nth(1) else {
        panic!("the folder has a name");
    };
    let folder = String::from_utf8(folder).expect("a plain name");
    let file = File::open(format!("{folder}/dump.rdb")).expect("Redis has saved it");
    Dump::open(file).expect("it is a file of Redis")
}

/// Compares what the file has of a key with what Redis replies.
fn compare(entry: &Entry, redis: &mut Connection, quorate: &mut Machine) {
    let name = std::str::from_utf8(&entry.key).expect("the test has made it");
    let kind = name.split(':').next().expect("the name begins with it");
    let payload = entry.payload.as_ref().expect("it is small");
    assert_eq!(
        quorate.restore(name, payload),
        quorate::base::Reply::ok(),
        "{name}"
    );
    call(redis, &format!("SELECT {}", entry.database));
    let there = whole(kind, name, &mut |args| redis.call(args));
    let here = whole(kind, name, &mut |args| quorate.call(args));
    assert_same(&here, &there, name);
    let expires = if entry.expires == 0 {
        -1
    } else {
        entry.expires.cast_signed()
    };
    let told = render(&call(redis, &format!("PEXPIRETIME {name}")));
    assert_eq!(told, format!("(integer) {expires}"), "{name}");
}

#[test]
fn every_key_that_redis_has_saved_is_read() {
    let Some(server) = Server::start() else {
        return;
    };
    let redis = &mut Connection::open(server.addr, Protocol::Resp2);
    let rng = &mut StdRng::seed_from_u64(7);
    let mut made = 0;
    for (at, kind) in (0..).zip(KINDS) {
        for n in 0..KEYS {
            call(redis, &format!("SELECT {}", (at + n) % 3 * 5));
            let name = format!("{kind}:{}{n}", "x".repeat(usize::try_from(n).expect("small") * 9));
            for command in make(rng, kind, &name) {
                redis.call(&command);
            }
            if n % 3 == 0 {
                call(redis, &format!("PEXPIREAT {name} {EXPIRES}"));
            }
            made += usize::from(render(&call(redis, &format!("EXISTS {name}"))) == "(integer) 1");
        }
    }
    let loaded = redis.call(&words(&["FUNCTION", "LOAD", LIBRARY]));
    assert_eq!(render(&loaded), "\"lib\"");
    let mut dump = saved(redis);
    // `whole` compares replies of this version.
    let redis = &mut Connection::open(server.addr, Protocol::Resp3);
    let (mut quorate, mut keys, mut libraries) = (Machine::default(), 0, 0);
    loop {
        match dump.item(|_| true).expect("the file is whole") {
            Item::Key(key) => {
                compare(&key.into_entry(), redis, &mut quorate);
                keys += 1;
            }
            Item::Library(payload) => {
                let codes = quorate::machine::dumped_codes(&payload).expect("FUNCTION RESTORE takes it");
                assert_eq!(codes, [LIBRARY]);
                libraries += 1;
            }
            Item::End => break,
        }
    }
    assert_eq!((keys, libraries), (made, 1));
}
