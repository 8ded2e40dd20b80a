//! None of the anomalies of Adya's classification ("Weak Consistency", 1999) that apply to keys can happen.

use super::play;

#[test]
fn g0_the_writes_of_two_transactions_never_interleave() {
    play(
        "
        a: BEGIN PINNED; SET $x 11 -> OK; OK
        b: BEGIN PINNED; SET $x 12 -> OK; OK
        a: SET $y 21               -> OK
        b: SET $y 22               -> OK
        a: COMMIT                  -> OK
        b: COMMIT                  -> (error) CONFLICT the key '…' …retry…
        c: MGET $x $y              -> [11, 21]
    ",
    );
}

#[test]
fn g1a_nobody_reads_what_is_rolled_back() {
    play(
        "
        a: BEGIN PINNED; MSET $x 101 $y 102 -> OK; OK
        b: BEGIN PINNED; GET $x             -> OK; 10
        c: MGET $x $y                       -> [10, 20]
        a: ROLLBACK                         -> OK
        b: GET $y; COMMIT                   -> 20; OK
        a: MGET $x $y                       -> [10, 20]
    ",
    );
}

#[test]
fn g1b_nobody_reads_an_intermediate_value() {
    play(
        "
        a: BEGIN PINNED; SET $x 101; SET $y 101 -> OK; OK; OK
        b: BEGIN PINNED; GET $x                 -> OK; 10
        a: SET $x 11; SET $y 21; COMMIT         -> OK; OK; OK
        b: GET $x; COMMIT                       -> 10; OK
        b: MGET $x $y                           -> [11, 21]
    ",
    );
}

#[test]
fn g1c_two_transactions_never_see_each_other() {
    play(
        "
        a: BEGIN PINNED; SET $x 11 -> OK; OK
        b: BEGIN PINNED; SET $y 22 -> OK; OK
        a: GET $y                  -> 20
        b: GET $x                  -> 10
        a: COMMIT                  -> OK
        b: COMMIT                  -> (error) CONFLICT the key '$x' …
        c: MGET $x $y              -> [11, 20]
    ",
    );
}

#[test]
fn otv_a_transaction_that_was_observed_does_not_vanish() {
    play(
        "
        a: BEGIN PINNED; SET $x 11; SET $y 19; COMMIT -> OK; OK; OK; OK
        c: BEGIN PINNED; GET $x                       -> OK; 11
        b: BEGIN PINNED; SET $x 12; SET $y 18         -> OK; OK; OK
        c: GET $y                                     -> 19
        b: COMMIT                                     -> OK
        c: GET $y; GET $x; COMMIT                     -> 19; 11; OK
    ",
    );
}

#[test]
fn p4_no_update_is_lost() {
    play(
        "
        a: BEGIN PINNED; GET $x; GET $y -> OK; 10; 20
        b: BEGIN PINNED; GET $x; GET $y -> OK; 10; 20
        a: SET $x 11; COMMIT            -> OK; OK
        b: SET $x 11; COMMIT            -> OK; (error) CONFLICT the key '$x' …

        a: MULTI; SET $x 12; SET $y 19; EXEC IFEQ $x 11 -> …[OK, OK]
        b: MULTI; SET $x 12; SET $y 18; EXEC IFEQ $x 11 -> …(nil-array)
        c: MGET $x $y                                   -> [12, 19]
    ",
    );
}

#[test]
fn g_single_a_read_gets_the_conflict_instead_of_a_later_value() {
    play(
        "
        a: BEGIN PINNED; GET $x                       -> OK; 10
        b: BEGIN PINNED; SET $x 12; SET $y 18; COMMIT -> OK; OK; OK; OK
        a: GET $y                                     -> (error) CONFLICT the key '$x' …retry…
        a: GET $x                                     -> (error) CONFLICT …until ROLLBACK…'$x'…
        a: ROLLBACK                                   -> OK

        a: BEGIN PINNED; GET $x           -> OK; 12
        b: MULTI; SET $x 13; DEL $y; EXEC -> …[OK, 1]
        a: EXISTS $y                      -> (error) CONFLICT the key '$x' …
    ",
    );
}

#[test]
fn g2_item_there_is_no_write_skew() {
    play(
        "
        a: BEGIN PINNED; MGET $x $y -> OK; [10, 20]
        b: BEGIN PINNED; MGET $x $y -> OK; [10, 20]
        a: DECRBY $x 30             -> -20
        b: DECRBY $y 30             -> -10
        a: COMMIT                   -> OK
        b: COMMIT                   -> (error) CONFLICT the key '$x' …

        a: BEGIN PINNED; GET $z; SET $x 1 -> OK; (nil); OK
        b: SET $z 1                       -> OK
        a: COMMIT                         -> (error) CONFLICT the key '$z' …

        a: MULTI; SET $x 0; EXEC IFEQ $x -20 IFEQ $y 20 -> …[OK]
        b: MULTI; SET $y 0; EXEC IFEQ $x -20 IFEQ $y 20 -> …(nil-array)
        c: MGET $x $y                                   -> [0, 20]
    ",
    );
}
