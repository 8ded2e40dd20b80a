//! An error that Redis would not give means that nothing has happened, and nil from a blocking command that there was nothing.

use std::time::Duration;

use quorate::base::limits::{KEY_BYTES_MAX, REPLIES_BYTES_MAX, TXN_BYTES_MAX};

use super::{assert_error, pipe, request, say, with_short_timeouts};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::wire::{Reply, words};

const MIB: usize = 1 << 20;

#[test]
fn the_commands_of_a_pipeline_share_no_limit_and_a_transaction_beyond_it_has_no_effect() {
    // A slow machine needs many seconds for replies of this size.
    let nodes = Nodes::start(|config| {
        config
            .replace("# election_min_ms = 400", "election_min_ms = 2000")
            .replace("# election_max_ms = 800", "election_max_ms = 3000")
            .replace("# request_ms = 10000", "request_ms = 60000")
            .replace("# txn_ms = 5000", "txn_ms = 60000")
    });
    let (keys, mut client) = (nodes.key_per_shard("k"), nodes.client(1));
    client.wait_for(Duration::from_secs(150)).expect("it is open");
    for key in &keys[..2] {
        // With such slow elections, clients may be served before a shard follows the newest rules, which JSON needs as well.
        test_support::wait::eventually(
            "the shard follows the newest rules",
            test_support::nodes::READY,
            || {
                say(&mut client, &format!("JSON.SET {key} $ 1"))
                    .is_ok()
                    .then_some(())
            },
        );
        say(&mut client, &format!("DEL {key}"));
        say(&mut client, &format!("SETRANGE {key} {} x", MIB - 1));
    }
    let count = REPLIES_BYTES_MAX / MIB + 2;
    // Writes, so that all replies pass through the log of one shard.
    let gets = vec![request(&format!("GETEX {} PERSIST", keys[0])); count];
    let is_whole = |reply: &Reply| matches!(reply, Reply::Bulk(value) if value.len() == MIB);
    assert!(client.pipeline(&gets).expect("it answers").iter().all(is_whole));
    for shards in [1, 2] {
        let read = |at: usize| request(&format!("GET {}", keys[at % shards]));
        let mut commands: Vec<_> = (0..count).map(read).collect();
        commands.push(request(&format!("DEL {}", keys[0])));
        let reply = client.multi(&commands).expect("it answers");
        assert_error(&reply, "nothing was executed");
        assert!(is_whole(&say(&mut client, &format!("GET {}", keys[0]))));
    }
    let mut read = vec!["MGET"];
    read.extend(vec![keys[0].as_str(); count]);
    let replies = client.pipeline(&[words(&read), words(&["DEL", &keys[0]])]);
    let replies = replies.expect("it answers");
    assert_error(&replies[0], "nothing was executed");
    assert_error(&replies[1], "TRYAGAIN");
    assert_eq!(say(&mut client, &format!("DEL {}", keys[0])), Reply::Int(1));
}

#[test]
fn a_script_or_transaction_that_meets_a_limit_has_no_effect() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client_for_slow_scripts(1);
    say(&mut client, "RPUSH jobs a");
    for (rest, limit) in [
        (
            "local s = 'x' while true do s = s .. s .. s .. s end",
            "memory".to_owned(),
        ),
        (
            "local s = string.rep('x', 2^20) for i = 1, 80 do redis.call('SET', 'k', s) end",
            TXN_BYTES_MAX.to_string(),
        ),
        (
            "return redis.pcall('SET', string.rep('k', 2^21), 1)",
            "too large".to_owned(),
        ),
    ] {
        let script = format!("redis.call('LPOP', 'jobs') {rest}");
        assert_error(&client.call(&["EVAL", &script, "0"]).expect("it answers"), &limit);
        assert_eq!(say(&mut client, "LLEN jobs"), Reply::Int(1), "{rest}");
    }
    let long = format!("SET {} 1", "k".repeat(KEY_BYTES_MAX + 1));
    assert_error(
        &pipe(&mut client, &format!("MULTI; {long}; DEL jobs; EXEC"))[3],
        "EXECABORT",
    );
    for failing in [
        format!("MULTI; {long}; EXEC"),
        "SETRANGE s 100000000 x".into(),
        "MULTI; DEL jobs; SETBIT s 4000000000 1; EXEC".into(),
    ] {
        let replies = pipe(&mut client, &format!("{failing}; DEL jobs"));
        assert_error(replies.last().expect("a reply"), "TRYAGAIN");
    }
    let strict = pipe(
        &mut client,
        "MULTI STRICT; CONFIG SET slowlog-max-len 7; INCR jobs; EXEC",
    );
    assert_error(&strict[3], "cannot be rolled back");
    assert_error(
        &pipe(&mut client, "MULTI; FUNCTION FLUSH; FCALL f 0; DEL jobs; EXEC")[4],
        "EXECABORT",
    );
    assert_eq!(say(&mut client, "LLEN jobs"), Reply::Int(1));
}

#[test]
fn without_a_quorum_blocking_commands_fail_and_no_change_hides_behind_clusterdown() {
    allow_elections();
    let mut nodes = with_short_timeouts();
    let home = nodes.confirmed_leader(1, "coordinator-0");
    let mut client = nodes.client(home);
    assert_eq!(say(&mut client, "BLPOP jobs 0.01"), Reply::NilArray);
    pipe(&mut client, "RPUSH jobs a; XADD events 1-1 f v");
    let others: Vec<u64> = test_support::nodes::NODES
        .into_iter()
        .filter(|node| *node != home)
        .collect();
    for node in others {
        nodes.kill(node);
    }
    let change = say(&mut client, "QUORATE KEEP 1");
    assert!(
        matches!(&change, Reply::Error(why) if !why.contains("may still take effect")),
        "{change:?}"
    );
    let mut clients = [nodes.client(home), nodes.client(home)];
    for (client, line) in clients
        .iter_mut()
        .zip(["BLPOP jobs 1", "XREAD BLOCK 1000 STREAMS events 0"])
    {
        client
            .send(&test_support::wire::encode(&request(line)))
            .expect("it is sent");
    }
    for client in &mut clients {
        assert_error(&client.receive().expect("it answers"), "");
    }
}

#[test]
fn a_read_that_takes_longer_than_one_try_gets_its_reply() {
    let mut nodes = Nodes::prepare(|config| {
        config
            .replace("shards = 4", "shards = 1")
            .replace("# request_ms = 10000", "request_ms = 20000")
    });
    let env = &mut nodes.launches.entry(1).or_default().env;
    env.push(("FAILPOINTS".into(), "long-read=sleep(2100)".into()));
    nodes.start_all();
    let leads = || (nodes.leader(1, "shard-0") == Some(1)).then_some(());
    test_support::wait::eventually("node 1 leads the shard", test_support::nodes::READY, leads);
    let long = format!("EXISTS{}", " key".repeat(3000));
    assert_eq!(say(&mut nodes.client(1), &long), Reply::Int(0));
}
