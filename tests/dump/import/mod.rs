//! `quorate import` with a Redis that clients write to, and a cluster.

mod clusters;
mod formats;
mod load;
mod read_only;
mod replicas;
mod rig;
mod servers;
mod sparing;
mod standby;
mod switch;
mod switching_back;

use quorate::resp::Protocol;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::dump::values::{KINDS, assert_same, make, whole};
use rig::{Redis, Target, Writer, ask, call, until};
use test_support::redis::Connection;
use test_support::resp::{Reply, render};

const DATABASES: u64 = 3;
/// Keys of each kind in each database.
const KEYS: u64 = 8;
/// The life of a session that is no longer used.
const SESSION_MS: u64 = 3000;

/// Fills all databases with values of all types.
fn fill(redis: &mut Connection) {
    let rng = &mut StdRng::seed_from_u64(3);
    for database in 0..DATABASES {
        call(redis, &format!("SELECT {database}"));
        for kind in KINDS {
            for n in 0..KEYS {
                for command in make(rng, kind, &format!("{kind}:{n}")) {
                    redis.call(&command);
                }
            }
        }
    }
    call(redis, "SELECT 0");
    call(redis, "HSET session user ann");
}

/// Changes that would show if one were lost or applied twice, some of them in transactions over databases.
fn keep_writing(redis: &Redis) -> Writer {
    let mut redis = Connection::open(redis.addr, Protocol::Resp3);
    Writer::start(move |n| {
        for line in [
            "SELECT 0",
            "INCR count",
            &format!("PEXPIRE session {SESSION_MS}"),
            "MULTI",
            "INCRBY balance -3",
            "SELECT 1",
            "INCRBY balance 3",
            "EXEC",
            &format!("RPUSH log {n}"),
        ] {
            call(&mut redis, line);
        }
    })
}

fn assert_equal(redis: &mut Connection, quorate: &mut Connection) {
    for database in 0..DATABASES {
        for side in [&mut *redis, &mut *quorate] {
            assert_eq!(render(&call(side, &format!("SELECT {database}"))), "OK");
        }
        let Reply::List(_, keys) = call(redis, "KEYS *") else {
            panic!("KEYS replies a list");
        };
        let sizes = [&mut *redis, &mut *quorate].map(|side| render(&call(side, "DBSIZE")));
        assert_eq!(sizes[0], sizes[1], "database {database}");
        for key in keys {
            let Reply::Bulk(key) = key else {
                panic!("a name is a string")
            };
            let key = String::from_utf8(key).expect("the test has made it");
            let kind = render(&call(redis, &format!("TYPE {key}")));
            let (here, there) = (
                whole(&kind, &key, &mut |args| quorate.call(args)),
                whole(&kind, &key, &mut |args| redis.call(args)),
            );
            assert_same(&here, &there, &format!("{key} in database {database}"));
        }
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn a_redis_that_is_written_to_moves_without_a_lost_or_doubled_change() {
    const ALL: [&str; 2] = ["--compare", "all"];
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target) = (Redis::start(""), Target::start(3, 2));
    fill(&mut redis.connection);

    let writer = keep_writing(&redis);
    drop(target.follow(&redis.url(), &ALL));
    redis.run(&[&format!("SET timer 1 PX {SESSION_MS}")]);
    until("the session would have ended without its client", || {
        ask(&mut redis.connection, "EXISTS timer") == "(integer) 0"
    });
    let mut import = target.follow(&redis.url(), &ALL);
    import.wait_for("going on with it");
    import.prepare();
    writer.go_on();
    drop(writer);
    redis.run(&["PERSIST session"]);
    import.switch().ends(0, "database 0");
    assert!(!target.spool().exists(), "nothing is left behind");
    assert_equal(&mut redis.connection, &mut target.connection);

    // Once more, from the file. The cluster isn't empty, and says so.
    redis.run(&["SAVE"]);
    let file = redis.folder.path().join("dump.rdb").display().to_string();
    target.import(&file, &[]).ends(1, "isn't empty");
    target.ask("SELECT 2");
    target.ask("SET other 1");
    let import = target.import(&file, &["--replace", "--compare", "all"]);
    import.ends(0, "all are equal");
    assert_equal(&mut redis.connection, &mut target.connection);
}

/// Redis caches the estimate in the string, and the cluster doesn't. The comparison took that for a difference, and ended the import.
#[test]
fn hyperloglogs_that_are_used_meanwhile_compare_as_equal() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target) = (Redis::start(""), Target::start(1, 1));
    redis.run(&["PFADD counted a b c", "PFADD growing a b c"]);
    let mut import = target.follow(&redis.url(), &[]);
    redis.run(&["PFCOUNT counted", "PFCOUNT growing", "PFADD growing d"]);
    import.prepare();
    import.switch().ends(0, "compared 2 of 2 keys");
    assert_eq!(target.ask("PFCOUNT growing"), "(integer) 4");
}

/// Redis sends such trimming in a form that it refuses from clients.
#[test]
fn streams_that_are_trimmed_with_a_limit_are_followed() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target) = (Redis::start("stream-node-max-entries 2"), Target::start(1, 1));
    let mut import = target.follow(&redis.url(), &[]);
    for _ in 0..9 {
        redis.run(&["XADD s MAXLEN ~ 6 LIMIT 10 * limit 1"]);
    }
    redis.run(&["XTRIM s MAXLEN ~ 1 LIMIT 2"]);
    import.prepare();
    import.switch().ends(0, "compared 1 of 1 keys");
    assert_eq!(target.ask("XRANGE s - +"), redis.ask("XRANGE s - +"));
}
