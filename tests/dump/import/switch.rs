//! An import that has followed a server ends with 0 only if the cluster has all that the server has.

use quorate::resp::Protocol;

use super::rig::{Import, Redis, Target, Writer, call};
use test_support::elections::allow_elections;
use test_support::redis::Connection;

/// A server with one key, and an import that follows it.
fn following(flags: &[&str]) -> (Redis, Target, Import) {
    let (mut redis, target) = (Redis::start(""), Target::start(1, 1));
    redis.run(&["SET first 1"]);
    let import = target.follow(&redis.url(), flags);
    (redis, target, import)
}

fn falsify_later_key(redis: &mut Redis, target: &mut Target) {
    redis.run(&["SET later right"]);
    target.wait_for("GET later", "\"right\"");
    target.tamper(&["SET later wrong"]);
}

#[test]
fn keys_that_were_made_after_the_dump_are_compared() {
    allow_elections();
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&["--compare", "all"]);
    falsify_later_key(&mut redis, &mut target);
    import.signal("-INT");
    import.wait_for("compared");
    assert!(!import.said().contains("all are equal"));
    import.ends(1, "differ: database 0, key \"later\"");
}

#[test]
fn keys_that_were_made_after_the_comparison_are_compared_at_the_switch() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&[]);
    import.prepare();
    falsify_later_key(&mut redis, &mut target);
    import.switch().ends(1, "differ: database 0, key \"later\"");
}

#[test]
fn keys_that_only_one_side_has_are_found_by_their_number() {
    if !Redis::is_installed() {
        return;
    }
    for (line, count) in [("SET extra 1", "has 2 keys"), ("DEL first", "has 0 keys")] {
        let (_redis, mut target, mut import) = following(&[]);
        import.prepare();
        target.tamper(&[line]);
        import.switch().ends(1, count);
    }
}

#[test]
fn a_server_that_ends_before_the_switch_may_have_had_more() {
    if !Redis::is_installed() {
        return;
    }
    let (redis, _target, mut import) = following(&[]);
    import.prepare();
    drop(redis);
    import.switch().ends(1, "later ones may be missing");
}

#[test]
fn keys_that_change_all_the_time_delay_only_the_end() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&[]);
    let mut client = Connection::open(redis.addr, Protocol::Resp3);
    let writer = Writer::start(move |n| {
        let pairs: Vec<String> = (0..40).map(|key| format!("k{key} {n}")).collect();
        call(&mut client, &format!("MSET {}", pairs.join(" ")));
    });
    writer.go_on();
    redis.run(&["CONFIG RESETSTAT"]);
    import.prepare();
    // Each key was read once, and not again and again until it stood still.
    assert!(redis.ask("INFO commandstats").contains("cmdstat_dump:calls=41,"));
    let mut import = import.switch();
    import.wait_for("clients still write");
    drop(writer);
    import.ends(0, "compared 40 of 40 keys");
    assert_eq!(target.ask("GET k39"), redis.ask("GET k39"));
}

#[test]
fn a_key_that_expires_before_its_prolongation_arrives_is_not_lost() {
    allow_elections();
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&["--compare", "none"]);
    import.prepare();
    // The changes wait until the first expiry has passed.
    import.signal("-STOP");
    redis.run(&[
        "MULTI",
        "HSET session user ann",
        "PEXPIRE session 300",
        "SET timer 1 PX 300",
    ]);
    redis.run(&["PERSIST session", "HSET session seen 1", "EXEC"]);
    redis.wait_for("EXISTS timer", "0");
    import.signal("-CONT");
    import.switch().ends(0, "database 0");
    assert_eq!(target.ask("HMGET session user seen"), r#"["ann", "1"]"#);
}

#[test]
fn what_was_left_out_before_an_interruption_still_counts() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, import) = following(&["--merge", "--skip"]);
    redis.run(&["FLUSHDB", "SET later 1"]);
    target.wait_for("GET later", "\"1\"");
    drop(import);
    let import = target.import(
        &redis.url(),
        &["--until-caught-up", "--merge", "--skip", "--compare", "none"],
    );
    import.ends(3, "what the interrupted import has listed");
}

#[test]
fn a_database_that_the_server_begins_to_use_must_be_empty_too() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, import) = following(&[]);
    target.ask("SELECT 5");
    target.tamper(&["SELECT 5", "RPUSH list own"]);
    redis.run(&["SELECT 5", "RPUSH list imported"]);
    import.ends(1, "has begun to use database 5");
    let import = target.import(&redis.url(), &["--until-caught-up", "--replace"]);
    import.ends(0, "going on with it");
    assert_eq!(target.ask("LRANGE list 0 -1"), r#"["imported"]"#);
}

#[test]
fn keys_that_have_expired_at_a_paused_server_dont_live_on() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target) = (Redis::start("enable-debug-command yes"), Target::start(1, 1));
    redis.run(&["DEBUG SET-ACTIVE-EXPIRE 0", "SET first 1"]);
    let mut import = target.follow(&redis.url(), &[]);
    redis.run(&[
        "MULTI",
        "SET session secret PX 200",
        "CLIENT PAUSE 600000 WRITE",
        "EXEC",
    ]);
    target.wait_for("GET session", "\"secret\"");
    redis.wait_for("PTTL session", "-2");
    import.prepare();
    import.switch().ends(0, "database 0");
    assert_eq!(target.ask("KEYS *"), r#"["first"]"#);
}

#[test]
fn the_import_is_no_replica_to_wait_for_or_to_fail_over_to() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, _import) = following(&[]);
    redis.run(&["SET later 1"]);
    target.wait_for("GET later", "\"1\"");
    assert_eq!(redis.ask("WAIT 1 2500"), "(integer) 0");
}

#[test]
fn flushall_empties_only_the_imported_databases() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&[]);
    target.ask("SELECT 5");
    target.tamper(&["SELECT 5", "SET own 1"]);
    redis.run(&["SELECT 2", "SET gone 1", "FLUSHALL", "SET later 1"]);
    import.prepare();
    import.switch().ends(0, "database 2: 1 keys in the cluster");
    assert_eq!(target.ask("GET own"), "\"1\"");
    target.ask("SELECT 0");
    assert_eq!(target.ask("DBSIZE"), "(integer) 0");
}

#[test]
fn a_merge_refuses_changes_that_reach_the_clusters_own_data() {
    if !Redis::is_installed() {
        return;
    }
    for line in ["SWAPDB 0 1", "FUNCTION FLUSH"] {
        let (mut redis, _target, import) = following(&["--merge"]);
        redis.run(&[line]);
        import.ends(1, "what was in the cluster before");
    }
}

#[test]
fn a_merge_replaces_keys_that_the_server_creates_later() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, mut target, mut import) = following(&["--merge", "--compare", "none"]);
    target.ask("MSET before 100 after 100 own 100");
    redis.run(&["INCR before"]);
    import.prepare();
    redis.run(&["INCR after"]);
    import.switch().ends(0, "database 0");
    assert_eq!(target.ask("MGET before after own"), r#"["1", "1", "100"]"#);
}

#[test]
fn keys_without_their_true_expiry_are_not_merged_into_another_import() {
    if !Redis::is_installed() {
        return;
    }
    let (mut redis, target, import) = following(&[]);
    drop(import);
    std::fs::remove_dir_all(target.spool()).expect("the import has left it");
    redis.run(&["SET later 1"]);
    for flags in [&["--follow"][..], &["--follow", "--merge"]] {
        target
            .import(&redis.url(), flags)
            .ends(1, "don't have their true expiry");
    }
}
