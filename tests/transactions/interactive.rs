//! What a client sees between `BEGIN` and `COMMIT`, and how such a transaction fails.

use std::time::Duration;

use test_support::wait::eventually;

use super::{CLUSTER, Client, keys_on, play, play_in};
use crate::in_process;
use crate::resumable::check;

const SOON: Duration = Duration::from_secs(10);

#[test]
fn commands_see_the_writes_before_them_and_others_only_the_commit() {
    play(
        "
        a: BEGIN PINNED; INCR $x; RPUSH $z 1 2 3; LPOP $z; LRANGE $z 0 -1 -> OK; 11; 3; 1; [2, 3]
        a: RENAME $x $y; MGET $x $y                                       -> OK; [(nil), 11]
        a: EVAL return(redis.call('incr',ARGV[1])) 0 $y                   -> 12
        a: EXPIRE $y 1000; PING; SELECT 1; SET $x one; SELECT 0           -> 1; PONG; OK; OK; OK
        b: MGET $x $y; EXISTS $z                                          -> [10, 20]; 0
        a: COMMIT                                                         -> OK
        b: MGET $x $y; LRANGE $z 0 -1; PERSIST $y                         -> [(nil), 12]; [2, 3]; 1
        b: SELECT 1; GET $x                                               -> OK; one
    ",
    );
}

#[test]
fn a_key_that_changes_before_its_first_read_is_no_conflict() {
    play(
        "
        a: BEGIN PINNED; INCR $x    -> OK; 11
        b: MSET $y 21 $z 1          -> OK
        a: INCR $y; INCR $z; COMMIT -> 22; 2; OK
    ",
    );
}

#[test]
fn an_error_that_redis_gives_too_leaves_the_transaction_open() {
    play(
        "
        a: BEGIN PINNED; INCR $x; LPOP $x                     -> OK; 11; (error) WRONGTYPE…
        a: SET $y 1 SOON                                      -> (error) ERR syntax error
        a: EVALSHA 0000000000000000000000000000000000000000 0 -> (error) NOSCRIPT…
        a: INCR $y; COMMIT                                    -> 21; OK
        a: COMMIT                                             -> (error) ERR COMMIT without BEGIN
        a: ROLLBACK; MGET $x $y                               -> OK; [11, 21]
    ",
    );
}

#[test]
fn after_a_refusal_nothing_runs_until_the_client_ends_the_transaction() {
    let refused = [
        ("BLPOP $z 0", "ERR a blocking command is not allowed"),
        (
            "XREAD BLOCK 0 STREAMS $z 0",
            "ERR a blocking command is not allowed",
        ),
        ("KEYS *", "ERR a command on all keys is not allowed"),
        ("SCAN 0", "ERR a command on all keys is not allowed"),
        ("FLUSHALL", "ERR a command on all keys is not allowed"),
        (
            "EVAL return(redis.call('dbsize')) 0",
            "ERR a command on all keys is not allowed",
        ),
        ("LOCK $z me 1000", "ERR LOCK is not allowed"),
        ("LOCKCHECK $z 1", "LOCKLOST"),
        ("EVAL return(redis.call('lockcheck',KEYS[1],1)) 1 $z", "LOCKLOST"),
        (
            "EVAL error(redis.pcall('lockcheck',KEYS[1],1).err) 1 $z",
            "ERR user_script:1: LOCKLOST",
        ),
        (
            "EVAL return(redis.call('xackcheck',KEYS[1],'g','me','1-1')) 1 $z",
            "NOTPENDING",
        ),
        ("MULTI", "ERR MULTI is not allowed"),
        ("EXEC", "ERR EXEC is not allowed"),
        ("WATCH $y", "ERR WATCH is not allowed"),
        ("BEGIN", "ERR BEGIN is not allowed"),
        ("SUBSCRIBE news", "ERR SUBSCRIBE is not allowed"),
        ("CONFIG SET maxmemory 1", "ERR CONFIG SET is not allowed"),
        ("FUNCTION FLUSH", "ERR FUNCTION FLUSH is not allowed"),
        ("QUORATE CALL 1 1 1 INCR $y", "ERR QUORATE"),
        ("ROLLBACK TO somewhere", "ERR wrong number of arguments"),
        ("GET", "ERR wrong number of arguments"),
        ("SAVEPOINT one", "ERR unknown command"),
    ];
    let each = refused.map(|(command, error)| {
        format!(
            "a: BEGIN PINNED; INCR $x -> OK; 11
             a: {command} -> (error) {error}…
             a: INCR $y; PING -> (error) EXECABORT …until ROLLBACK: {error}…; PONG
             a: COMMIT -> (error) EXECABORT …nothing was committed…
             a: MULTI; MGET $x $y; EXEC -> OK; QUEUED; [[10, 20]]\n"
        )
    });
    play(&each.concat());
}

/// A library would send the second write on a new connection after a reconnect, where it commits by itself.
#[test]
fn a_begin_that_is_not_pinned_writes_nothing() {
    play(
        "
        a: BEGIN; DECR $x; COMMIT; SET $z 1 -> (error) ERR BEGIN needs a pinned…run_transaction…BEGIN PINNED…; (error) EXECABORT…pinned…; (error) EXECABORT…; (error) TRYAGAIN…
        b: BEGIN                            -> (error) ERR BEGIN needs a pinned…
        b: INCR $y                          -> (error) EXECABORT…until ROLLBACK…pinned…
        b: ROLLBACK                         -> OK
        b: begin pinned; MGET $x $y $z      -> OK; [10, 20, (nil)]
        b: COMMIT                           -> OK
        b: BEGIN                            -> (error) ERR BEGIN needs a pinned…
    ",
    );
}

#[test]
fn the_rust_client_of_0_4_needs_no_declaration() {
    play("a: HELLO CLUSTER-ID; BEGIN; INCR $x; COMMIT -> …; OK; 11; OK");
}

#[test]
fn a_refused_begin_opens_a_transaction_that_has_failed() {
    play(
        "
        a: BEGIN READ ONLY; INCR $x           -> (error) ERR syntax error…; (error) EXECABORT…
        a: ROLLBACK                           -> OK
        a: WATCH $x; BEGIN PINNED; INCR $x    -> OK; (error) ERR BEGIN is not allowed after WATCH…; (error) EXECABORT…
        a: RESET                              -> RESET
        a: MULTI; BEGIN PINNED; INCR $x; EXEC -> OK; (error) …; QUEUED; (error) EXECABORT…
        a: INCR $x                            -> 11
    ",
    );
}

#[test]
fn locks_and_consumer_groups_guard_a_commit() {
    play("
        a: XGROUP CREATE $z workers 0 MKSTREAM; XADD $z 1-1 job one               -> OK; 1-1
        a: BEGIN PINNED; XREADGROUP GROUP workers a STREAMS $z >; INCR $x         -> OK; …one…; 11
        b: BEGIN PINNED; XREADGROUP GROUP workers b STREAMS $z >; INCR $y; COMMIT -> OK; …one…; 21; OK
        a: COMMIT                                                                 -> (error) CONFLICT the key '$z' …
        b: BEGIN PINNED; XACKCHECK $z workers b 1-1; INCR $y; COMMIT              -> OK; …; 22; OK
        b: BEGIN PINNED; XACKCHECK $z workers b 1-1; INCR $y; COMMIT              -> OK; (error) NOTPENDING…nothing was committed…
        c: DEL $z; LOCK $z me 100000                                              -> 1; …
        c: BEGIN PINNED; LOCKRENEW $z me 200000; UNLOCK $z me; INCR $x; COMMIT    -> OK; …; 1; 11; OK
        c: EXISTS $z; MGET $x $y                                                  -> 0; [11, 22]
    ");
}

#[test]
fn a_check_of_an_entry_minds_no_other_entry() {
    play(
        "
        a: XGROUP CREATE $z workers 0 MKSTREAM; XADD $z 1-1 job one; XADD $z 2-1 job two -> OK; 1-1; 2-1
        a: XREADGROUP GROUP workers a STREAMS $z >                                       -> …one…two…
        a: BEGIN PINNED; XACKCHECK $z workers a 1-1; INCR $x                             -> OK; OK; 11
        b: XADD $z 3-1 job three; XREADGROUP GROUP workers b STREAMS $z >                -> 3-1; …three…
        a: COMMIT; XPENDING $z workers                                                   -> OK; [2, 2-1, 3-1, …
        a: BEGIN PINNED; XACKCHECK $z workers a 2-1; XACKCHECK $z workers a 2-1          -> OK; OK; (error) NOTPENDING…
        a: ROLLBACK                                                                      -> OK
        a: BEGIN PINNED; XACKCHECK $z workers a 2-1; XPENDING $z workers; ROLLBACK       -> OK; OK; [1, 3-1, 3-1, …; OK
        a: BEGIN PINNED; XACKCHECK $z workers a 2-1; INCR $x                             -> OK; OK; 12
        b: XCLAIM $z workers b 0 2-1 JUSTID                                              -> [2-1]
        a: COMMIT; GET $x                                                                -> (error) CONFLICT the key '$z' …; 11
    ",
    );
}

#[test]
fn a_check_of_a_lock_minds_its_loss_but_no_renewal() {
    let [mut a, mut b] = [0, 1].map(|node| Client::at(&CLUSTER, node));
    let [lock, x, y] = keys_on(&CLUSTER, [0, 1, 2]);
    let token = b.run(&format!("LOCK {lock} me 100000"));
    let guarded = format!("BEGIN PINNED; LOCKCHECK {lock} {token}; INCR {x}");
    assert_eq!(a.run(&guarded), "OK; OK; 1");
    b.run(&format!("LOCKRENEW {lock} me 200000"));
    assert_eq!(a.run("COMMIT"), "OK");
    assert_eq!(a.run(&guarded), "OK; OK; 2");
    b.run(&format!("UNLOCK {lock} me; SET {y} later"));
    check(
        &a.run(&format!("GET {y}")),
        &format!("(error) CONFLICT the key '{lock}' …"),
    );
}

#[test]
fn a_repeated_commit_takes_effect_once() {
    for (session, shards) in [(0xb1, [1, 1, 1]), (0xb2, [0, 1, 2])] {
        let [x, y, _] = keys_on(&CLUSTER, shards);
        for node in 0..3 {
            let lines = format!(
                "QUORATE ONCE {session:x} 1 1; BEGIN PINNED; INCR {x}; INCR {y}; COMMIT; MGET {x} {y}"
            );
            check(&Client::at(&CLUSTER, node).run(&lines), "OK; OK; …; OK; [1, 1]");
        }
    }
}

#[test]
fn a_key_that_expires_after_its_read_is_a_conflict() {
    let [mut a, mut b] = [0, 1].map(|node| Client::at(&CLUSTER, node));
    let [x, y, _] = keys_on(&CLUSTER, [0, 1, 2]);
    eventually("the key is read in time", SOON, || {
        let replies = a.run(&format!(
            "ROLLBACK; SET {x} 1 PX 200; BEGIN PINNED; GET {x}; SET {y} 1"
        ));
        (replies == "OK; OK; OK; 1; OK").then_some(())
    });
    eventually("it expires", SOON, || {
        (b.run(&format!("EXISTS {x}")) == "0").then_some(())
    });
    check(&a.run("COMMIT"), &format!("(error) CONFLICT the key '{x}' …"));
}

#[test]
fn open_transactions_are_listed_at_every_node() {
    let [mut a, mut b] = [0, 1].map(|node| Client::at(&CLUSTER, node));
    let ([x, y, _], id) = (keys_on(&CLUSTER, [0, 1, 2]), a.run("CLIENT ID"));
    a.run(&format!("BEGIN PINNED; MGET {x} {y}"));
    check(
        &a.run("CLIENT INFO"),
        "…flags=x … txn=open txn-age-ms=… txn-keys=2…",
    );
    check(
        &b.run("TXN LIST"),
        &format!("…[id, client-{id}@node-1, state, open, …"),
    );
    a.run("MULTI");
    check(
        &a.run("TXN LIST"),
        &format!("…[id, client-{id}@node-1, state, failed, …"),
    );
    assert!(!a.run("ROLLBACK; CLIENT INFO").contains("txn="));
    assert!(!b.run("TXN LIST").contains(&format!("client-{id}@node-1")));
}

#[test]
fn messages_events_and_invalidations_come_with_the_commit() {
    let cluster = in_process::start(1, 3);
    let [mut writer, mut listener, mut cache] = [0; 3].map(|node| Client::at(&cluster, node));
    let [x, y, _] = keys_on(&cluster, [0, 1, 2]);
    writer.run("CONFIG SET notify-keyspace-events E$");
    listener.run("PSUBSCRIBE *");
    cache.run(&format!("HELLO 3; CLIENT TRACKING ON; GET {y}"));
    assert_eq!(
        writer.run(&format!("BEGIN PINNED; SET {y} 0; PUBLISH news never; ROLLBACK")),
        "OK; OK; 1; OK"
    );
    writer.run(&format!("BEGIN PINNED; SET {x} 1; PUBLISH news second; INCR {y}"));
    assert_eq!(cache.run(&format!("PUBLISH news first; GET {y}")), "1; (null)");
    assert_eq!(writer.run("COMMIT"), "OK");
    for message in [
        "news, first",
        &format!("set, {x}"),
        "news, second",
        &format!("incrby, {y}"),
    ] {
        check(&listener.receive(), &format!("…{message}]"));
    }
    check(&cache.receive(), &format!("…invalidate, [{y}]…"));
    // What a transaction has read may never be committed.
    assert_eq!(
        cache.run(&format!("BEGIN PINNED; SET {x} 2; GET {x}")),
        "OK; OK; 2"
    );
    check(&cache.receive(), &format!("…invalidate, [{x}]…"));
}

#[test]
fn a_transaction_has_limits_of_time_keys_and_memory() {
    let cluster = in_process::start(1, 3);
    let (mut client, mut admin) = (Client::at(&cluster, 0), Client::at(&cluster, 0));
    let keys: Vec<String> = (0..10_000).map(|key| key.to_string()).collect();
    assert_eq!(
        client.run(&format!("BEGIN PINNED; EXISTS {}", keys.join(" "))),
        "OK; 0"
    );
    check(&client.run("GET more; ROLLBACK"), "(error) ERR …10000 keys…; OK");
    let large = (0..12).map(|key| format!("SETRANGE large:{key} 8000000 x"));
    let replies = client.run(&format!(
        "BEGIN PINNED; {}; COMMIT",
        large.collect::<Vec<_>>().join("; ")
    ));
    check(
        &replies,
        "OK; 8000001; …(error) ERR a transaction may have … bytes…nothing was committed…",
    );
    let large: Vec<String> = (0..12).map(|key| format!("APPEND large:{key} x")).collect();
    admin.run(
        &large
            .join("; ")
            .replace("APPEND", "SETRANGE")
            .replace(" x", " 8000000 x"),
    );
    let replies = client.run(&format!("BEGIN PINNED; {}; ROLLBACK", large.join("; ")));
    check(
        &replies,
        "OK; 8000002; …(error) ERR a transaction may have … bytes…",
    );
    admin.run("FLUSHALL; CONFIG SET transaction-time-limit 50");
    client.run("BEGIN PINNED; SET late 1");
    eventually("it fails", SOON, || {
        admin.run("CLIENT LIST").contains("txn=failed").then_some(())
    });
    check(
        &client.run("COMMIT"),
        "(error) EXECABORT …50 ms (transaction-time-limit)",
    );
    assert_eq!(client.run("DBSIZE"), "0");
}

#[test]
fn rights_count_for_each_command_and_at_the_commit() {
    let script = "
        a: ACL SETUSER clerk reset on nopass +@all ~$x -> OK
        b: AUTH clerk any; BEGIN PINNED; INCR $x       -> OK; OK; 11
        b: GET $y; COMMIT                              -> (error) NOPERM…; (error) EXECABORT …NOPERM…
        b: BEGIN PINNED; INCR $x                       -> OK; 11
        a: ACL SETUSER other on >$y                    -> OK
        b: COMMIT                                      -> OK
        b: BEGIN PINNED; INCR $x                       -> OK; 12
        a: ACL SETUSER clerk resetkeys ~$y             -> OK
        b: COMMIT                                      -> (error) ABORTED …rights have changed…
        a: ACL SETUSER clerk -@transaction             -> OK
        b: BEGIN PINNED; INCR $y; COMMIT               -> (error) NOPERM…; (error) EXECABORT…; (error) NOPERM…
        b: GET $y                                      -> 20
        a: GET $x                                      -> 11
    ";
    play_in(&in_process::start(1, 3), script);
}
