//! Scripts of many clients on the same keys run together. Each sees what those before it have done, and none holds up the others.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use test_support::nodes::{NODES, Nodes, READY, group_of};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode};

/// Counts up, and notes each number in a list on another shard, which it doesn't name.
const COUNT: &str = "local n = redis.call('incr', KEYS[1]) redis.call('rpush', 'noted', n) return n";

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client
        .wait_for(Duration::from_secs(60))
        .expect("a time-out can be set");
    client.call(request).expect("the node is up")
}

#[test]
fn scripts_on_one_key_through_all_nodes_run_one_after_another_beside_plain_writes() {
    const CLIENTS: u64 = 12;
    const RUNS: usize = 60;
    let nodes = Nodes::start(|text| text);
    let stop = AtomicBool::new(false);
    let numbers = scope(|scope| {
        let plain = |node: u64| {
            let (mut client, stop) = (nodes.client(node), &stop);
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    assert!(matches!(call(&mut client, &["INCRBY", "n", "0"]), Reply::Int(_)));
                }
            })
        };
        let writers = NODES.map(plain);
        let run = |n: u64| {
            let mut client = nodes.client(1 + n % 3);
            scope.spawn(move || {
                let run = |_| match call(&mut client, &["EVAL", COUNT, "1", "n"]) {
                    Reply::Int(n) => n,
                    other => panic!("a script answered {other:?}"),
                };
                (0..RUNS).map(run).collect::<Vec<i64>>()
            })
        };
        let running: Vec<_> = (0..CLIENTS).map(run).collect();
        let numbers: Vec<Vec<i64>> = running
            .into_iter()
            .map(|client| client.join().expect("it counts"))
            .collect();
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.join().expect("it writes");
        }
        numbers
    });
    let total = i64::try_from(RUNS).expect("few") * i64::try_from(CLIENTS).expect("few");
    assert!(
        numbers.iter().all(|own| own.is_sorted()),
        "a client saw the counter fall"
    );
    let different: BTreeSet<i64> = numbers.into_iter().flatten().collect();
    assert!(
        different.into_iter().eq(1..=total),
        "a number is missing or was given twice"
    );
    let noted = call(&mut nodes.client(1), &["LRANGE", "noted", "0", "-1"]);
    let expected = (1..=total).map(|n| Reply::Bulk(n.to_string().into()));
    assert_eq!(
        noted,
        Reply::Array(expected.collect()),
        "they ran in another order than they counted"
    );
}

#[test]
fn a_slow_script_is_not_starved_by_quick_ones_on_its_key() {
    let nodes = Nodes::start(|text| text);
    let (mut slow, mut quick) = (nodes.client_for_slow_scripts(1), nodes.client(1));
    // Some tenths of a second.
    let long = "local n = redis.call('incr', KEYS[1]) for i = 1, 3e7 do end return n";
    slow.send(&encode(&["EVAL", long, "1", "n"]))
        .expect("the node is up");
    slow.wait_for(Duration::from_millis(1))
        .expect("a time-out can be set");
    let (mut quick_ones, mut answer) = (0, None);
    while answer.is_none() {
        assert!(matches!(
            call(&mut quick, &["EVAL", COUNT, "1", "n"]),
            Reply::Int(_)
        ));
        quick_ones += 1;
        answer = slow.receive().ok();
    }
    assert!(matches!(answer, Some(Reply::Int(_))), "{answer:?}");
    assert_eq!(call(&mut quick, &["GET", "n"]).number(), Some(quick_ones + 1));
}

/// A script that has been quick runs in the thread that serves clients and groups.
#[test]
fn a_script_that_was_quick_so_far_holds_up_nobody_when_it_is_slow() {
    let nodes = Nodes::start(|text| text);
    let (mut client, mut other) = (nodes.client(1), nodes.client(1));
    for slow in [
        "while true do end",
        "local function f(n) for i = 1, n > 0 and 10 or 0 do coroutine.wrap(f)(n - 1) end end f(12)",
    ] {
        let script = format!("redis.call('incr', KEYS[1]) if ARGV[1] == 'slow' then {slow} end");
        for _ in 0..20 {
            assert_eq!(
                call(&mut client, &["EVAL", &script, "1", "m", "quick"]),
                Reply::Nil
            );
        }
        let endless = encode(&["EVAL", &script, "1", "n", "slow"]);
        client.send(&endless).expect("the node is up");
        eventually("the node serves others", Duration::from_secs(60), || {
            call(&mut other, &["SCRIPT", "KILL"]).is_ok().then_some(())
        });
        let killed = client.receive().expect("the node is up");
        assert!(
            matches!(&killed, Reply::Error(why) if why.contains("killed")),
            "{killed:?}"
        );
        assert_eq!(call(&mut other, &["EXISTS", "n"]), Reply::Int(0));
    }
}

#[test]
fn a_script_that_was_quick_so_far_can_nest_deeply_and_has_all_functions() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    let deep = format!("{}{}", "[".repeat(1000), "]".repeat(1000));
    for rare in [
        "#cjson.decode(ARGV[1])",
        "#('x'):rep(1)",
        "#struct.pack('B', 7)",
        "(function(t) table.insert(t, 1, 2) table.sort(t) return t[1] end)({1})",
    ] {
        let script = format!("return ARGV[1] and {rare} or 0");
        for _ in 0..20 {
            assert_eq!(call(&mut client, &["EVAL", &script, "0"]), Reply::Int(0));
        }
        assert_eq!(
            call(&mut client, &["EVAL", &script, "0", &deep]),
            Reply::Int(1),
            "{rare}"
        );
    }
}

#[test]
fn a_small_table_that_stands_for_very_much_is_refused() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client_for_slow_scripts(1);
    for made in ["t", "cmsgpack.pack(t)", "cjson.encode(t)"] {
        let script =
            format!("local t = ARGV[2] for i = 1, ARGV[1] do t = {{t, t, t, t, t}} end return {made}");
        let text = "x".repeat(10_000);
        for _ in 0..20 {
            let reply = call(&mut client, &["EVAL", &script, "0", "1", &text]);
            assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
        }
        let reply = call(&mut client, &["EVAL", &script, "0", "15", &text]);
        assert!(
            matches!(&reply, Reply::Error(why) if why.contains("not enough memory")),
            "{made}: {reply:?}"
        );
    }
}

/// A script that has been quick gets little memory at first.
#[test]
fn a_script_that_was_quick_so_far_gets_all_its_memory_even_if_it_catches_errors() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    let grow =
        "local function grow() local s = 'x' while #s < tonumber(ARGV[1]) do s = s .. s end return #s end";
    for catches in [
        "return grow()",
        "return (select(2, pcall(grow)))",
        "return (select(2, xpcall(grow, tostring)))",
    ] {
        let script = format!("{grow} {catches}");
        for n in 1..=40 {
            let bytes = if n % 20 == 0 { 8 << 20 } else { 2 };
            let reply = call(&mut client, &["EVAL", &script, "0", &bytes.to_string()]);
            assert_eq!(reply, Reply::Int(bytes), "{catches}");
        }
    }
}

#[test]
fn workers_that_move_jobs_to_lists_of_their_own_all_get_their_share() {
    share_jobs(&Nodes::start(|text| text), 400);
}

/// Workers whose list is on the shard of the queue need one log entry for a job. The others read first, and the queue has changed by the
/// time of their commit unless its shard holds back writes for long enough.
#[test]
fn workers_on_other_shards_get_their_share_of_jobs_on_slow_disks() {
    share_jobs(&on_slow_disks(), 60);
}

fn on_slow_disks() -> Nodes {
    let mut nodes = Nodes::prepare(|text| text);
    for node in NODES {
        let env = &mut nodes.launches.entry(node).or_default().env;
        env.push(("FAILPOINTS".into(), "journal-sync=sleep(60)".into()));
    }
    nodes.start_all();
    nodes
}

/// Each try without locks looks for the absent key, and waits for two transactions in vain.
#[test]
fn a_read_of_shards_that_transactions_keep_locked_tries_only_once_without_locks() {
    const READS: u64 = 4;
    let nodes = on_slow_disks();
    let keys = nodes.key_per_shard("k");
    let (mut writer, mut reader) = (nodes.client(1), nodes.client(1));
    let mut write = |n: String| assert!(call(&mut writer, &["MSET", &keys[0], &n, &keys[1], &n]).is_ok());
    write("first".into());
    scope(|scope| {
        let reading = scope.spawn(|| {
            for _ in 0..READS {
                let values = call(&mut reader, &["MGET", &keys[0], &keys[1], "absent"]);
                assert!(
                    matches!(&values, Reply::Array(values) if values[0] == values[1]),
                    "{values:?}"
                );
            }
        });
        for n in (0u64..).take_while(|_| !reading.is_finished()) {
            write(n.to_string());
        }
    });
    let misses = |node| {
        let info = call(&mut nodes.client(node), &["INFO", "stats"])
            .text()
            .expect("a text");
        let count = info
            .lines()
            .find_map(|line| line.strip_prefix("keyspace_misses:"));
        count.expect("INFO has it").parse::<u64>().expect("a number")
    };
    let misses: u64 = NODES.map(misses).iter().sum();
    assert!((READS..2 * READS).contains(&misses), "{misses} tries");
}

fn share_jobs(nodes: &Nodes, jobs: usize) {
    const WORKERS: usize = 20;
    let work = |n: usize| {
        let mut client = nodes.client(1 + n as u64 % 3);
        move || {
            let own = format!("worker:{n}");
            let mut done = 0;
            loop {
                match call(&mut client, &["BLMOVE", "jobs", &own, "LEFT", "RIGHT", "30"]) {
                    Reply::Bulk(job) if job == b"end" => return done,
                    Reply::Bulk(_) => done += 1,
                    other => panic!("BLMOVE answered {other:?}"),
                }
            }
        }
    };
    let done: Vec<usize> = scope(|scope| {
        let workers: Vec<_> = (0..WORKERS).map(|n| scope.spawn(work(n))).collect();
        let mut client = nodes.client(1);
        for n in 0..jobs {
            assert!(matches!(
                call(&mut client, &["RPUSH", "jobs", &n.to_string()]),
                Reply::Int(_)
            ));
        }
        for _ in 0..WORKERS {
            call(&mut client, &["RPUSH", "jobs", "end"]);
        }
        workers
            .into_iter()
            .map(|worker| worker.join().expect("it works"))
            .collect()
    });
    assert_eq!(done.iter().sum::<usize>(), jobs, "{done:?}");
    assert!(
        done.iter().all(|&done| done > 0),
        "a worker got nothing: {done:?}"
    );
}

/// A gateway runs the next script on the values that the last one has left behind. But of a large value only the commands are committed, and
/// the shard runs them by its own clock: the gateway's copy has another expiry then.
#[test]
fn a_script_sees_the_expiry_that_the_shard_has_given_a_large_value() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    call(&mut client, &["RPUSH", "large", &"x".repeat(2000)]);
    let count = "for i = 2, #KEYS do redis.call('incr', KEYS[i]) end";
    let renew = format!("{count} redis.call('rpush', KEYS[1], 'x') redis.call('pexpire', KEYS[1], 100000)");
    let look = format!("{count} return redis.call('pexpiretime', KEYS[1])");
    for _ in 0..100 {
        let [_, seen] = [&renew, &look]
            .map(|script| call(&mut client, &["EVAL", script, "5", "large", "a", "b", "c", "d"]));
        assert_eq!(seen, call(&mut client, &["PEXPIRETIME", "large"]));
    }
}

#[test]
fn a_script_sees_what_was_written_through_another_node_since_the_script_before_it() {
    let nodes = Nodes::start(|text| text);
    let (mut scripts, mut plain) = (nodes.client(1), nodes.client(2));
    for round in 0..100 {
        let n = call(&mut scripts, &["EVAL", COUNT, "1", "n"]);
        assert_eq!(n, Reply::Int(11 * round + 1));
        call(&mut plain, &["INCRBY", "n", "10"]);
    }
}

#[test]
fn watch_notices_a_key_that_a_script_creates_and_deletes() {
    let nodes = Nodes::start(|text| text);
    let (mut watcher, mut other) = (nodes.client(1), nodes.client(2));
    assert!(call(&mut watcher, &["WATCH", "k"]).is_ok());
    let script = "redis.call('set', KEYS[1], 1) return redis.call('del', KEYS[1])";
    assert_eq!(call(&mut other, &["EVAL", script, "1", "k"]), Reply::Int(1));
    call(&mut watcher, &["MULTI"]);
    call(&mut watcher, &["SET", "out", "1"]);
    call(&mut watcher, &["EXEC"]);
    assert_eq!(call(&mut other, &["EXISTS", "out"]), Reply::Int(0));
}

#[test]
fn script_kill_spares_the_scripts_that_wait_for_the_slow_one() {
    let nodes = Nodes::start(|text| text);
    let (mut slow, mut quick, mut admin) = (nodes.client(1), nodes.client(1), nodes.client(1));
    let endless = ["EVAL", "redis.call('incr', KEYS[1]) while true do end", "1", "n"];
    slow.send(&encode(&endless)).expect("the node is up");
    // Calls a script until one has to wait.
    quick
        .wait_for(Duration::from_millis(500))
        .expect("a time-out can be set");
    while quick.call(&["EVAL", COUNT, "1", "n"]).is_ok() {}
    eventually("the script is found", Duration::from_secs(60), || {
        call(&mut admin, &["SCRIPT", "KILL"]).is_ok().then_some(())
    });
    quick
        .wait_for(Duration::from_secs(60))
        .expect("a time-out can be set");
    let counted = quick.receive().expect("the node is up");
    assert!(matches!(counted, Reply::Int(_)), "{counted:?}");
}

/// Calls a short script on the key `n` until `is_over`, and at least once. Each call must succeed.
fn count_until(nodes: &Nodes, is_over: impl Fn(usize) -> bool) {
    let mut client = nodes.client(1);
    for calls in 1.. {
        let counted = call(&mut client, &["EVAL", COUNT, "1", "n"]);
        assert!(matches!(counted, Reply::Int(_)), "{counted:?}");
        if is_over(calls) {
            return;
        }
    }
}

#[test]
fn script_kill_spares_short_scripts() {
    let nodes = Nodes::start(|text| text);
    count_until(&nodes, |_| true);
    scope(|threads| {
        let counting = threads.spawn(|| count_until(&nodes, |calls| calls == 200));
        let mut admin = nodes.client(1);
        while !counting.is_finished() {
            call(&mut admin, &["SCRIPT", "KILL"]);
        }
    });
}

/// The interpreter's hook alone would end this script only after more than a thousand commands.
#[test]
fn a_script_with_slow_commands_ends_at_its_time_limit_and_fails_nobody_else() {
    let nodes = Nodes::start(|text| text);
    let mut slow = nodes.client(1);
    let fill = "for i = 1, 20000 do redis.call('sadd', KEYS[1], 'm' .. i) end";
    assert_eq!(call(&mut slow, &["EVAL", fill, "1", "large"]), Reply::Nil);
    count_until(&nodes, |_| true);
    assert!(call(&mut slow, &["CONFIG", "SET", "lua-time-limit", "500"]).is_ok());
    let endless =
        "redis.call('incr', KEYS[1]) while true do redis.call('sintercard', 2, KEYS[2], KEYS[2]) end";
    scope(|threads| {
        let failing = threads.spawn(move || {
            for _ in 0..3 {
                let reply = call(&mut slow, &["EVAL", endless, "2", "n", "large"]);
                assert!(
                    matches!(&reply, Reply::Error(why) if why.contains("500 ms")),
                    "{reply:?}"
                );
            }
        });
        scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| count_until(&nodes, |_| failing.is_finished()));
            }
        });
    });
}

#[test]
fn a_node_with_many_threads_spreads_its_batches_over_two_coordinators() {
    const WRITES: u64 = 200;
    let nodes = Nodes::start(|text| {
        text.replace("\nthreads = 1\n", "\nthreads = 9\n")
            .replace("\ncoordinators = 3\n", "\ncoordinators = 6\n")
    });
    let entries = || {
        let status = nodes.status(2).expect("node 2 answers");
        let applied = |n| group_of(&status, &format!("coordinator-{n}"))?["applied"].as_u64();
        [0, 1, 2, 3, 4, 5].map(|n| applied(n).expect("the node has all groups"))
    };
    eventually("each node leads two coordinators", READY, || {
        let leaders: Vec<_> = (0..6)
            .map(|n| nodes.leader(2, &format!("coordinator-{n}")))
            .collect();
        let leads_two = |&node| leaders.iter().filter(|&&it| it == Some(node)).count() == 2;
        NODES.iter().all(leads_two).then_some(())
    });
    let (before, mut client) = (entries(), nodes.client(2));
    for n in 0..WRITES {
        let keys = nodes.key_per_shard(&format!("spread{n}"));
        let script = "return redis.call('mset', KEYS[1], 1, KEYS[2], 1)";
        assert!(call(&mut client, &["EVAL", script, "2", &keys[0], &keys[1]]).is_ok());
    }
    let added: Vec<u64> = entries()
        .iter()
        .zip(before)
        .map(|(now, before)| now - before)
        .collect();
    let used = added.iter().filter(|&&entries| entries >= WRITES / 8).count();
    assert!(used >= 2, "log entries by coordinator: {added:?}");
}

/// Runs `test` while a client at each of the given nodes repeats its request, with `#` replaced by a number that counts up.
fn beside(nodes: &Nodes, others: &[(u64, &[&str])], copies: usize, test: impl FnOnce() + Send) {
    let stop = AtomicBool::new(false);
    scope(|scope| {
        for &(node, request) in others {
            let (mut client, stop) = (nodes.client(node), &stop);
            scope.spawn(move || {
                for n in (1_u64..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                    let request: Vec<String> = request
                        .iter()
                        .map(|word| word.replace('#', &n.to_string()))
                        .collect();
                    for _ in 0..copies {
                        call(
                            &mut client,
                            &request.iter().map(String::as_str).collect::<Vec<_>>(),
                        );
                    }
                }
            });
        }
        let passed = scope.spawn(test).join().is_ok();
        stop.store(true, Ordering::Relaxed);
        assert!(passed);
    });
}

fn succeeds_at_each_node(nodes: &Nodes, request: &[&str]) {
    for node in NODES.repeat(3) {
        let reply = call(&mut nodes.client(node), request);
        assert!(matches!(reply, Reply::Int(_)), "at node {node}: {reply:?}");
    }
}

#[test]
fn a_slow_script_is_not_starved_by_quick_ones_and_plain_writes_together() {
    let nodes = Nodes::start(|text| text);
    let (quick, plain) = (&["EVAL", COUNT, "1", "n"][..], &["INCR", "n"][..]);
    let slow = "local n = redis.call('incr', KEYS[1]) for i = 1, 3e6 do end return n";
    beside(
        &nodes,
        &[(1, quick), (2, quick), (3, quick), (1, plain)],
        1,
        || {
            succeeds_at_each_node(&nodes, &["EVAL", slow, "1", "n"]);
        },
    );
}

#[test]
fn a_script_on_all_keys_is_not_starved_by_scripts_on_one_shard() {
    let nodes = Nodes::start(|text| text);
    let other = &["EVAL", "return redis.call('incr', KEYS[1])", "1", "k#"][..];
    let all = "local n = redis.call('dbsize') for i = 1, 1e6 do end redis.call('set', 'size', n) return n";
    beside(&nodes, &NODES.map(|node| (node, other)), 1, || {
        succeeds_at_each_node(&nodes, &["EVAL", all, "0"]);
    });
}

#[test]
fn a_script_on_all_keys_is_not_starved_by_writes_over_shards() {
    let nodes = Nodes::start(|text| text);
    let other = &["MSET", "a#", "1", "b#", "1", "c#", "1", "d#", "1"][..];
    beside(&nodes, &NODES.map(|node| (node, other)), 1, || {
        for write in ["redis.call('set', 'size', n)", ""] {
            let all = format!("local n = redis.call('dbsize') for i = 1, 1e6 do end {write} return n");
            succeeds_at_each_node(&nodes, &["EVAL", &all, "0"]);
        }
    });
}

#[test]
fn a_script_on_all_keys_is_not_starved_behind_a_watch() {
    let nodes = Nodes::start(|text| text);
    let all = "local n = redis.call('dbsize') for i = 1, 1e6 do end redis.call('set', 'size', n) return n";
    let other = &["INCR", "k#"][..];
    beside(&nodes, &NODES.map(|node| (node, other)), 1, || {
        for node in NODES {
            let mut client = nodes.client(node);
            for request in [&["WATCH", "quiet"][..], &["MULTI"], &["EVAL", all, "0"]] {
                call(&mut client, request);
            }
            let reply = call(&mut client, &["EXEC"]);
            assert!(
                matches!(&reply, Reply::Array(replies) if matches!(replies[..], [Reply::Int(_)])),
                "at node {node}: {reply:?}"
            );
        }
    });
}

#[test]
fn writes_over_shards_are_not_starved_by_scripts_on_all_keys() {
    let nodes = Nodes::start(|text| text);
    let all = "local n = redis.call('dbsize') for i = 1, 1e6 do end redis.call('set', 'size', n) return n";
    let (all, plain) = (&["EVAL", all, "0"][..], &["SET", "other", "#"][..]);
    beside(&nodes, &[(1, all), (2, all), (3, all), (1, plain)], 1, || {
        for _ in 0..3 {
            succeeds_at_each_node(&nodes, &["DEL", "a", "b", "c", "d", "e"]);
        }
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn retries_of_other_clients_abort_no_numbered_script() {
    let nodes = Nodes::start(|text| text);
    let retried = |session| ["QUORATE", "CALL", session, "#", "#", "EVAL", COUNT, "1", "n"];
    let (a, b, c) = (retried("a"), retried("b"), retried("c"));
    let others: [(u64, &[&str]); 4] = [(1, &a), (2, &b), (3, &c), (1, &["INCRBY", "n", "0"])];
    beside(&nodes, &others, 2, || {
        let mut clients = NODES.map(|node| nodes.client(node));
        for n in 1..=150_usize {
            let seq = n.to_string();
            let request = ["QUORATE", "CALL", "d", &seq, &seq, "EVAL", COUNT, "1", "n"];
            let reply = call(&mut clients[n % 3], &request);
            assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
        }
    });
}

/// Lets one of the keys `k1`, `k2`, … expire every 10 ms, for a minute.
fn start_expiries(nodes: &Nodes) {
    let fill = "for n = 1, 6000 do redis.call('set', 'k' .. n, 1, 'px', 10 * n) end";
    assert_eq!(call(&mut nodes.client(1), &["EVAL", fill, "0"]), Reply::Nil);
}

#[test]
fn a_read_of_all_keys_does_not_wait_for_the_end_of_their_expiries() {
    let nodes = on_slow_disks();
    let mut client = nodes.client_for_slow_scripts(1);
    // Keys of one shard expire faster than a sync, for longer than a request may take.
    let fill = "for n = 1, 10000 do redis.call('set', '{k}' .. n, 1, 'px', 3 * n) end";
    assert_eq!(call(&mut client, &["EVAL", fill, "0"]), Reply::Nil);
    for node in NODES {
        let size = call(&mut nodes.client(node), &["DBSIZE"]);
        assert!(size.number() > Some(0), "at node {node}: {size:?}");
    }
}

#[test]
fn scripts_on_all_keys_do_not_abort_each_other_while_keys_expire() {
    // On a slow machine they wait long for their turns.
    let nodes = Nodes::start(|text| text.replace("# request_ms = 10000", "request_ms = 30000"));
    start_expiries(&nodes);
    let all = "local n = redis.call('dbsize') for i = 1, 1e6 do end redis.call('set', 'size', n) return n";
    let (all, plain) = (&["EVAL", all, "0"][..], &["SET", "other", "#"][..]);
    beside(&nodes, &[(1, all), (2, all), (3, all), (1, plain)], 1, || {
        succeeds_at_each_node(&nodes, all);
    });
}

#[test]
fn a_script_that_ran_as_of_a_later_time_is_not_answered_before_it() {
    let nodes = Nodes::start(|text| text);
    start_expiries(&nodes);
    // Only a timed run sees a whole millisecond, and it then touches no key.
    let script = "local t = redis.call('time') if t[2] % 1000 == 0 then return t[1] * 1000 + t[2] / 1000 end \
        for n = 1, 6000 do redis.call('exists', 'k' .. n) end for i = 1, 2e7 do end return 0";
    let seen = eventually("the script has a timed run", 2 * READY, || {
        call(&mut nodes.client(1), &["EVAL", script, "0"])
            .number()
            .filter(|&time| time > 0)
    });
    let now = "local t = redis.call('time') return t[1] * 1000 + math.floor(t[2] / 1000)";
    let later = call(&mut nodes.client(2), &["EVAL", now, "0"]).number();
    assert!(later >= Some(seen), "{later:?} follows {seen}");
}
