//! Scripts can do what they can in Redis.

use std::time::Duration;

use super::{assert_error, pipe, say};
use quorate::base::bounds::SCRIPTS_RUNNING_MAX;
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes, READY};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode, words};

fn eval(client: &mut Client, script: &str) -> Reply {
    client.call(&["EVAL", script, "0"]).expect("the node answers")
}

fn bulk(text: &str) -> Reply {
    Reply::Bulk(text.into())
}

#[test]
fn scripts_publish_on_shard_channels_and_ask_about_the_server() {
    let nodes = Nodes::start(|config| config);
    let (mut client, mut subscriber) = (nodes.client(1), nodes.client(2));
    say(&mut subscriber, "SSUBSCRIBE freed");
    let release = "redis.call('del', 'lock') return redis.call('spublish', 'freed', 0)";
    assert_eq!(eval(&mut client, release), Reply::Int(1));
    let message = ["smessage", "freed", "0"].map(bulk);
    assert_eq!(subscriber.receive().ok(), Some(Reply::Array(message.into())));
    say(&mut client, "SET k v");
    for call in [
        "PUBSUB SHARDNUMSUB freed",
        "PUBSUB SHARDCHANNELS",
        "MEMORY USAGE k",
        "MEMORY USAGE absent",
        "OBJECT IDLETIME absent",
        "COMMAND COUNT",
        "SLOWLOG RESET",
    ] {
        let script = format!("return redis.call('{}')", call.replace(' ', "', '"));
        assert_eq!(eval(&mut client, &script), say(&mut client, call), "{call}");
    }
    let own = "redis.call('set', 'new', 1)
        return redis.call('object', 'idletime', 'new') == 0 and redis.call('memory', 'usage', 'new') > 0
            and redis.call('lastsave') > 0 and redis.call('info', 'server'):find('redis_version') ~= nil";
    assert_eq!(eval(&mut client, own), Reply::Int(1));
    assert_error(
        &eval(&mut client, "redis.call('config', 'get', 'port')"),
        "not allowed",
    );
    assert_error(&eval(&mut client, "redis.call('pubsub')"), "Wrong number");
    pipe(
        &mut client,
        "ACL SETUSER app on nopass ~* +@all -info; AUTH app any",
    );
    assert_error(&eval(&mut client, "redis.call('info')"), "can't run this command");
}

#[test]
fn a_transaction_calls_the_scripts_that_it_has_loaded_and_not_those_it_has_flushed() {
    const SHA: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    let (load, call) = (
        words(&["SCRIPT", "LOAD", "return 1"]),
        words(&["EVALSHA", SHA, "0"]),
    );
    let all = [
        call.clone(),
        load,
        call.clone(),
        words(&["SCRIPT", "FLUSH"]),
        call,
    ];
    let Ok(Reply::Array(replies)) = client.multi(&all) else {
        panic!("the transaction has failed");
    };
    assert_error(&replies[0], "NOSCRIPT");
    assert_eq!(replies[1..3], [bulk(SHA), Reply::Int(1)]);
    assert_error(&replies[4], "NOSCRIPT");
    let again = [words(&["SCRIPT", "FLUSH"]), words(&["EVAL", "return 1", "0"])];
    client.multi(&again).expect("the node answers");
    assert_eq!(say(&mut client, &format!("EVALSHA {SHA} 0")), Reply::Int(1));
}

#[test]
fn a_full_queue_can_be_drained_by_scripts() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    let job = "x".repeat(100_000);
    for _ in 0..30 {
        say(&mut client, &format!("RPUSH queue {job}"));
    }
    say(
        &mut client,
        "CONFIG SET maxmemory-policy noeviction maxmemory 2mb",
    );
    let keys = nodes.key_per_shard("k");
    for key in &keys {
        let is_full = || matches!(say(&mut client, &format!("SET {key} 1")), Reply::Error(_)).then_some(());
        eventually("memory is full", READY, is_full);
    }
    let take =
        "redis.call('lpop', 'queue') return redis.call('zadd', 'reserved', 1, redis.call('llen', 'queue'))";
    assert_eq!(eval(&mut client, take), Reply::Int(1));
    let count = "return redis.call('incr', 'n')";
    assert_eq!(
        eval(&mut client, &format!("#!lua flags=allow-oom\n{count}")),
        Reply::Int(1)
    );
    assert_error(&eval(&mut client, count), "OOM");
    assert_error(&eval(&mut client, &format!("#!lua\n{take}")), "OOM");
    assert_eq!(
        pipe(&mut client, "LLEN queue; GET n"),
        [Reply::Int(29), bulk("1")]
    );
}

#[test]
fn the_time_limit_of_scripts_is_a_setting() {
    let nodes = Nodes::start(|config| config);
    assert!(say(&mut nodes.client(1), "CONFIG SET lua-time-limit 200").is_ok());
    let mut client = nodes.client(2);
    let stopped = eval(&mut client, "redis.call('set', 'k', 1) while true do end");
    assert_error(&stopped, "more than 200 ms");
    assert_eq!(say(&mut client, "EXISTS k"), Reply::Int(0));
}

#[test]
fn loaded_scripts_survive_a_rolling_restart() {
    allow_elections();
    let mut nodes = Nodes::start(|config| config);
    let load = |n: usize| {
        let text = format!("return {n}");
        let loaded = nodes.client(1).call(&["SCRIPT", "LOAD", &text]);
        loaded.ok().and_then(|sha| sha.text()).expect("a name")
    };
    let names: Vec<String> = (0..8).map(load).collect();
    for node in NODES {
        nodes.kill(node);
        nodes.start_node(node);
    }
    for (n, sha) in (0..).zip(names) {
        assert_eq!(
            say(&mut nodes.client(1), &format!("EVALSHA {sha} 0")),
            Reply::Int(n)
        );
    }
}

#[test]
fn bit_operations_give_the_hashes_that_redis_gives() {
    let nodes = Nodes::start(|config| config);
    let fnv = "local h = 2166136261
        for c in ('user:42'):gmatch('.') do h = bit.band(bit.bxor(h, c:byte()) * 16777619, 0xffffffff) end
        return h";
    assert_eq!(eval(&mut nodes.client(1), fnv), Reply::Int(1_632_004_179));
}

#[test]
fn garbage_does_not_use_up_the_memory_of_a_script() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client_for_slow_scripts(1);
    let tables =
        "local t = {} for i = 1, 700000 do t[i] = {i} end for i = 1, 1e6 do local x = {i} end return #t";
    assert_eq!(eval(&mut client, tables), Reply::Int(700_000));
    say(&mut client, "SETRANGE big 19999999 x");
    let strings = "local n = 0 for i = 1, 15 do n = n + #(redis.call('get', 'big') .. i) end return n";
    assert_eq!(eval(&mut client, strings), Reply::Int(300_000_021));
}

#[test]
fn a_script_does_not_loop_on_values_that_never_existed_together() {
    let nodes = Nodes::start(|config| config);
    let (mut client, mut writer) = (nodes.client_for_slow_scripts(1), nodes.client(1));
    let script = "local a = redis.call('get', '{t}a')
        for i = 1, 1e7 do end
        local b = redis.call('get', '{t}b')
        while a ~= b do end
        return 1";
    let running = std::thread::spawn(move || eval(&mut client, script));
    for n in (0_u64..).take_while(|_| !running.is_finished()) {
        assert!(say(&mut writer, &format!("MSET {{t}}a {n} {{t}}b {n}")).is_ok());
    }
    assert_eq!(running.join().expect("it is answered"), Reply::Int(1));
}

/// Takes hundreds of milliseconds.
const SLOW: &str = "for _ = 1, 1e8 do end";

#[test]
fn a_ttl_does_not_count_from_before_an_earlier_script_of_the_pipeline() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    say(&mut client, "CONFIG SET lua-time-limit 60000");
    let lock = "redis.call('set', KEYS[1], 1, 'px', 1e6) return redis.call('pexpiretime', KEYS[1])";
    let count = "return redis.call('incr', KEYS[1])";
    let calls = [(count, "n"), (lock, "a"), (SLOW, "n"), (lock, "b"), (count, "n")];
    let requests = calls.map(|(script, key)| words(&["EVAL", script, "1", key]));
    let replies = client.pipeline(&requests).expect("the node answers");
    let [
        Reply::Int(1),
        Reply::Int(first),
        _,
        Reply::Int(second),
        Reply::Int(2),
    ] = replies[..]
    else {
        panic!("{replies:?}");
    };
    assert!(second > first, "both locks expire at {first}");
}

#[test]
fn scripts_of_a_pipeline_count_once_wherever_one_has_to_run_again() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    // `DBSIZE` needs all shards, so its run is dropped after the push.
    let push = "local len = redis.call('rpush', KEYS[1], 1) if len == tonumber(KEYS[1]) then redis.call('dbsize') end return len";
    for place in ["1", "2", "24", "25", "26", "40"] {
        let replies = client.pipeline(&vec![words(&["EVAL", push, "1", place]); 40]);
        assert_eq!(
            replies.expect("the node answers"),
            (1..=40).map(Reply::Int).collect::<Vec<_>>()
        );
        assert_eq!(say(&mut client, &format!("LLEN {place}")), Reply::Int(40));
    }
}

#[test]
#[ignore = "takes all cores: `bash tests/long` runs it"]
fn a_ttl_does_not_count_the_wait_for_a_thread() {
    let nodes = Nodes::start(|config| config);
    let mut client = nodes.client(1);
    say(&mut client, "CONFIG SET lua-time-limit 60000");
    // After its first run it is known to use only its own keys, so that copies on other keys run at the same time.
    let endless = "while KEYS[1] do end";
    eval(&mut client, endless);
    let _busy: [_; SCRIPTS_RUNNING_MAX.normal()] = std::array::from_fn(|n| {
        let mut busy = nodes.client(1);
        busy.send(&encode(&["EVAL", endless, "1", &n.to_string()]))
            .expect("it is sent");
        busy
    });
    let mut waiting = nodes.client(1);
    waiting.wait_for(Duration::from_secs(1)).expect("a timeout");
    // A script that has not run before needs a thread.
    let lock =
        |n| format!("redis.call('set', KEYS[1], {n}, 'px', 1e6) return redis.call('pexpiretime', KEYS[1])");
    let mut locks = (0..).map(lock);
    let before = eventually("a script waits while its shard commits", READY, || {
        waiting.call(&["EVAL", &locks.next()?, "1", "lock"]).err()?;
        let plain = pipe(&mut client, "SET {lock} v PX 1000000; PEXPIRETIME {lock}");
        waiting.receive().err().and(plain[1].number())
    });
    let expires = eventually("the script has run", READY, || {
        say(&mut client, "SCRIPT KILL");
        waiting.receive().ok()?.number()
    });
    assert!(expires >= before, "{} ms too early", before - expires);
}

#[test]
fn a_key_that_expires_before_its_script_is_committed_has_one_event() {
    let nodes = Nodes::start(|config| config);
    let (mut client, mut subscriber) = (nodes.client(1), nodes.client(2));
    say(
        &mut client,
        "CONFIG SET notify-keyspace-events Ex lua-time-limit 60000",
    );
    say(&mut subscriber, "SUBSCRIBE __keyevent@0__:expired");
    let keys = nodes.key_per_shard("timer");
    say(&mut client, &format!("SET {} old", keys[1]));
    // On one shard, and with two-phase commit. The last key shows that there are no further events.
    for keys in [&keys[..1], &keys[1..3], &keys[3..]] {
        let sets: Vec<_> = keys
            .iter()
            .map(|key| format!("redis.call('set', '{key}', 1, 'px', 1)"))
            .collect();
        eval(&mut client, &format!("{} {SLOW}", sets.join(" ")));
        let events: Vec<_> = keys
            .iter()
            .map(|_| subscriber.receive().expect("an event"))
            .collect();
        for key in keys {
            let event = Reply::Array(["message", "__keyevent@0__:expired", key].map(bulk).into());
            assert!(events.contains(&event), "{key}: {events:?}");
            assert_eq!(say(&mut client, &format!("EXISTS {key}")), Reply::Int(0));
        }
    }
}
