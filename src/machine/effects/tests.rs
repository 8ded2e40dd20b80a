use super::*;
use crate::commands::parsed;

/// The time at the gateway. The shard's is later.
const NOW: Millis = 1_000_000;

/// Runs each line as one transaction, and returns what has to be committed.
fn run(keyspace: &mut Keyspace, lines: &[&str]) -> Vec<Command> {
    let mut effects = Effects::default();
    for line in lines {
        let (mut own, mut view) = (Effects::default(), Overlay::scratch(keyspace, NOW, 1));
        for command in line.split("; ").map(parsed) {
            let reply = command.run(&mut view);
            assert!(!reply.is_error(), "{line}: {reply:?}");
            own.note(&command, &reply, &mut view);
        }
        let writes = std::mem::take(&mut view.writes);
        effects.extend(own, &writes);
        writes.apply(keyspace, 1);
    }
    effects.commit(keyspace, NOW)
}

fn shown(keyspace: &Keyspace) -> Vec<String> {
    let shown = |object: crate::keyspace::Stored<'_>| {
        format!(
            "{:?} {:?} {:?}",
            object.name(),
            object.value().hash(),
            object.expires()
        )
    };
    let all = keyspace
        .databases()
        .flat_map(|(_, database)| database.iter().map(shown));
    let mut all: Vec<String> = all.collect();
    all.sort();
    all
}

/// Checks that the commit of these transactions gives a shard the values that they have left. Returns its size.
fn committed(before: &Keyspace, lines: &[&str]) -> usize {
    let (mut here, mut shard) = (before.clone(), before.clone());
    let commands = run(&mut here, lines);
    assert!(!commands.is_empty(), "{lines:?} changes nothing");
    let mut view = Overlay::direct(&mut shard, 2, NOW + 77, 99);
    for command in &commands {
        assert!(!command.run(&mut view).is_error(), "{command:?}");
    }
    assert_eq!(shown(&shard), shown(&here), "{lines:?}");
    commands.iter().map(Command::weight).sum()
}

/// Two values of each type, of more than 10 KB each.
fn large_values() -> Keyspace {
    let long = "x".repeat(10_000);
    let mut keyspace = Keyspace::default();
    for n in ["", "2"] {
        let lines = [
            format!(
                "SET b{n} {long} EX 50; RPUSH l{n} a b {long} c d; SADD s{n} {long} 1 2{n} 3 4; HSET h{n} a {long} n 1"
            ),
            format!(
                "HEXPIRE h{n} 50 FIELDS 1 n; ZADD z{n} 1 a 2 b 3 {long} 4 y 5 z; XADD x{n} 1-1 f v; XADD x{n} 2-1 f {long}"
            ),
            format!("XADD x{n} 3-1 f v; XGROUP CREATE x{n} g 0; XREADGROUP GROUP g c COUNT 1 STREAMS x{n} >"),
            format!("XDELAY x{n} AT 1 f v; XDELAY x{n} AFTER 50 f v"),
        ];
        run(&mut keyspace, &lines.each_ref().map(String::as_str));
    }
    keyspace.rules = crate::Rules::NEWEST;
    keyspace
}

/// `tests/machine/examples.rs` checks an ordinary edit by each command.
#[test]
fn edits_are_committed_without_the_value_when_they_expire_meanwhile() {
    let keyspace = large_values();
    for edit in [
        "PEXPIREAT z 1000050",
        "HPEXPIRE h 50 FIELDS 1 n",
        "HGETEX h PXAT 1000050 FIELDS 1 n",
        "XDELAY x AFTER 5 f v",
        "XPROMOTE x",
        "GETEX b PXAT 1900000",
    ] {
        assert!(committed(&keyspace, &[edit]) < 400, "{edit}");
    }
    committed(&keyspace, &["XCLAIM x g d 0 1-1; RENAME z {z}a"]);
}

#[test]
fn several_transactions_are_committed_as_the_sum_of_their_changes() {
    let lines = [
        "RPOPLPUSH l active; LPUSH l e; ZADD z 9 x; ZRANGESTORE top z 0 0",
        "SET n 5; INCR n; SMOVE s t 1; SMOVE s t 9; PEXPIRE h 1; PERSIST h",
        "HSET h b 2; RENAME n m; RENAME z2 {z2}a; ZADD z2 1 new; ZREM {z2}a a",
        "DEL m active; SET gone 1; DEL gone; HINCRBY h n 4; EXPIRE t 100",
    ];
    let keyspace = large_values();
    assert!(committed(&keyspace, &lines) < 2000);
    committed(&keyspace, &["LPOP l; SWAPDB 0 1; RPUSH l x", "RPUSH l y"]);
    committed(
        &keyspace,
        &["RENAME z {z}a; MSET z 1 other 1; RENAME l elsewhere"],
    );
}

#[test]
fn a_value_that_has_expired_on_the_shard_is_not_back_at_the_time_of_the_gateway() {
    let mut shard = Keyspace::default();
    run(&mut shard, &["RPUSH l old; PEXPIRE l 10"]);
    let (keys, commands) = (vec!["l".into()], vec![parsed("RPUSH l new")]);
    let mut view = Overlay::direct(&mut shard, 2, NOW + 20, 1);
    Command::Redo(Arc::new(Redo {
        keys,
        time: NOW,
        commands,
    }))
    .run(&mut view);
    assert_eq!(
        parsed("LRANGE l 0 -1").run(&mut view),
        Reply::Array(vec![Reply::bulk("new")])
    );
}

#[test]
fn commands_that_only_remove_something_are_kept_for_a_full_memory() {
    let mut keyspace = Keyspace::default();
    run(&mut keyspace, &["RPUSH l a b c"]);
    let commands = run(&mut keyspace, &["LPOP l"]);
    assert!(!commands.iter().any(Command::grows), "{commands:?}");
    let commands = run(&mut keyspace, &["SETNX l x"]);
    assert!(commands.is_empty(), "it has changed nothing: {commands:?}");
}
