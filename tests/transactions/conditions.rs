//! The conditions of `EXEC`. The replies are those of Valkey 9.2.

use std::time::Duration;

use test_support::wait::eventually;

use super::{CLUSTER, Client, keys_on, play, play_in};
use crate::in_process;

#[test]
fn a_transaction_runs_only_if_all_its_conditions_hold() {
    play(
        "
        a: MULTI; INCR $y; EXEC IFEQ $x 10 IFNE $y 0 NX $z XX $x -> OK; QUEUED; [21]
        a: MULTI; INCR $y; EXEC IFEQ $x 11                       -> OK; QUEUED; (nil-array)
        a: MULTI; INCR $y; EXEC ifne $x 10                       -> OK; QUEUED; (nil-array)
        a: MULTI; INCR $y; EXEC XX $x NX $x                      -> OK; QUEUED; (nil-array)
        a: MULTI; INCR $y; EXEC XX $z                            -> OK; QUEUED; (nil-array)
        a: MULTI; INCR $y; EXEC IFEQ $z 0                        -> OK; QUEUED; (nil-array)
        b: MULTI; INCR $y; EXEC IFNE $z 0                        -> OK; QUEUED; [22]
        b: MULTI; GET $y; EXEC IFEQ $x 10                        -> OK; QUEUED; [22]
        b: MULTI; GET $y; EXEC IFEQ $x 11                        -> OK; QUEUED; (nil-array)
        b: MULTI; EXEC XX $x                                     -> OK; []
        b: MULTI; EXEC NX $x                                     -> OK; (nil-array)
        c: MULTI; RENAME $y $z; EXEC IFEQ $x 11                  -> OK; QUEUED; (nil-array)
        c: MULTI; RENAME $y $z; EXEC IFEQ $x 10 NX $z            -> OK; QUEUED; [OK]
        c: MULTI; EVAL return(redis.call('incr',KEYS[1])) 1 $z; EXEC NX $x -> OK; QUEUED; (nil-array)
        c: MULTI; EVAL return(redis.call('incr',KEYS[1])) 1 $z; EXEC NX $y -> OK; QUEUED; [23]
    ",
    );
}

#[test]
fn wrong_conditions_discard_the_transaction() {
    play(
        "
        a: EXEC NX $z                               -> (error) ERR EXEC without MULTI
        a: MULTI; INCR $x; EXEC IFEQ $x             -> …(error) EXECABORT …invalid check condition syntax
        a: MULTI; INCR $x; EXEC SOON $x             -> …(error) EXECABORT …invalid check condition syntax
        a: RPUSH $z 1                               -> 1
        a: MULTI; INCR $x; EXEC IFEQ $z 1           -> …(error) EXECABORT …WRONGTYPE…
        a: MULTI; INCR $x; EXEC XX $y IFNE $z 1     -> …(error) EXECABORT …WRONGTYPE…
        a: MULTI; INCR $x; EXEC NX $y IFEQ $z 1     -> …(nil-array)
        a: MULTI; INCR $x; EXEC XX $z               -> …[11]
    ",
    );
}

#[test]
fn conditions_combine_with_watch_strict_and_databases() {
    play(
        "
        a: WATCH $x                                   -> OK
        b: SET $x 10                                  -> OK
        a: MULTI; INCR $y; EXEC IFEQ $x 10            -> …(nil-array)
        a: WATCH $x; MULTI; INCR $y; EXEC XX $z       -> …(nil-array)
        a: WATCH $x; MULTI; INCR $y; EXEC NX $z       -> …[21]
        a: MULTI STRICT; INCR $y; LPOP $x; EXEC NX $z -> …(error) EXECABORT …rolled back…WRONGTYPE…
        a: MULTI STRICT; INCR $y; EXEC XX $z          -> …(nil-array)
        a: MULTI STRICT; INCR $y; EXEC NX $z          -> …[22]
        c: SELECT 1; MULTI; SET $x 1; EXEC NX $x      -> …[OK]
        c: MULTI; SELECT 0; INCR $x; EXEC IFEQ $x 1   -> …[OK, 11]
    ",
    );
}

#[test]
fn a_repeated_exec_gets_its_recorded_reply_although_its_condition_fails_by_then() {
    for (session, shards) in [(0xc1, [1, 1, 1]), (0xc2, [0, 1, 2])] {
        let [x, y, _] = keys_on(&CLUSTER, shards);
        for node in 0..3 {
            let lines = format!("QUORATE ONCE {session:x} 1 1; MULTI; SET {x} 1; INCR {y}; EXEC NX {x}");
            assert_eq!(
                Client::at(&CLUSTER, node).run(&lines),
                "OK; OK; QUEUED; QUEUED; [OK, 1]"
            );
        }
    }
}

#[test]
fn a_key_that_has_expired_is_absent() {
    let (mut client, [x, y, _]) = (Client::at(&CLUSTER, 0), keys_on(&CLUSTER, [0, 1, 2]));
    client.run(&format!("SET {x} 1 PX 20"));
    eventually("the key expires", Duration::from_secs(10), || {
        client
            .run(&format!("MULTI; INCR {y}; EXEC NX {x}"))
            .ends_with("[1]")
            .then_some(())
    });
    assert!(
        client
            .run(&format!("MULTI; INCR {y}; EXEC IFEQ {x} 1"))
            .ends_with("(nil-array)")
    );
}

#[test]
fn conditions_need_the_right_to_read_their_keys() {
    let script = "
        a: ACL SETUSER clerk reset on nopass +@all %W~$x ~$y %R~$z -> OK
        b: AUTH clerk any                         -> OK
        b: MULTI; INCR $y; EXEC IFEQ $x 10        -> …(error) EXECABORT …NOPERM…
        b: MULTI; INCR $y; EXEC NX $z XX other    -> …(error) EXECABORT …NOPERM…
        b: MULTI; INCR $y; EXEC NX $z IFNE $y $x  -> …[21]
    ";
    play_in(&in_process::start(1, 3), script);
}
