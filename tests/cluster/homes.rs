//! Scripts run at the leader of their keys, their home. Clients don't notice that, nor that the home dies.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::base::limits::REPLIES_BYTES_MAX;

use test_support::elections::allow_elections;
use test_support::nodes::failing::start_with_failing_leader;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply, encode, words};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Counts up in all its keys. It is so long that a gateway sends only its name at first.
const COUNT: &str = "local n
    for _, key in ipairs(KEYS) do
        n = redis.call('incr', key)
    end
    -- All keys have the same count, so the last one stands for all of them.
    return n";

fn call(client: &mut Client, request: &[&str]) -> Reply {
    client.wait_for(TIMEOUT).expect("a time-out can be set");
    client.call(request).expect("the node is up")
}

/// How many scripts of a node's clients have met with this outcome at their homes.
fn sent_home(nodes: &Nodes, node: u64, outcome: &str) -> u64 {
    let info = call(&mut nodes.client(node), &["INFO", "quorate"]).text();
    let info = info.expect("a text");
    let line = info.lines().find_map(|line| line.strip_prefix("sent_home:"));
    let mut counts = line.expect("INFO has it").split(',');
    let count = counts.find_map(|count| count.strip_prefix(outcome)?.strip_prefix('='));
    count.expect("it is counted").parse().expect("a number")
}

/// Stops the clients, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Lets clients count in `keys` during `meanwhile`. Checks that none gets an error, and that no number is given twice. Returns the numbers.
fn counting(clients: Vec<Client>, keys: &[&str], meanwhile: impl FnOnce()) -> BTreeSet<i64> {
    let (stop, count) = (AtomicBool::new(false), keys.len().to_string());
    let request = [&["EVAL", COUNT, &count], keys].concat();
    let count = |mut client: Client| {
        let mut numbers = Vec::new();
        client.wait_for(TIMEOUT).expect("a time-out can be set");
        // A client ends with its own node.
        while !stop.load(Ordering::Relaxed)
            && let Ok(reply) = client.call(&request)
        {
            let Reply::Int(n) = reply else {
                panic!("a script answered {reply:?}");
            };
            numbers.push(n);
        }
        numbers
    };
    let numbers: Vec<i64> = scope(|scope| {
        let stopping = Stop(&stop);
        let running = clients.into_iter().map(|client| scope.spawn(|| count(client)));
        let running: Vec<_> = running.collect();
        meanwhile();
        drop(stopping);
        let numbers = running
            .into_iter()
            .map(|client| client.join().expect("it counts"));
        numbers.flatten().collect()
    });
    let different: BTreeSet<i64> = numbers.iter().copied().collect();
    assert_eq!(different.len(), numbers.len(), "a number was given twice");
    different
}

fn clients_of(nodes: &Nodes, gateways: &[u64]) -> Vec<Client> {
    gateways
        .repeat(3)
        .into_iter()
        .map(|node| nodes.client(node))
        .collect()
}

/// One of the gateways may be the home itself, and then forwards nothing.
fn wait_for_home(nodes: &Nodes, gateways: &[u64]) {
    let committed = || {
        gateways
            .iter()
            .map(|&node| sent_home(nodes, node, "committed"))
            .sum::<u64>()
    };
    let before = committed();
    eventually("a home commits scripts", TIMEOUT, || {
        (committed() > before).then_some(())
    });
}

/// A node that is not the home of the key, and the other two.
fn guest_and_others(nodes: &Nodes, key: &str) -> (u64, Vec<u64>) {
    let shard = format!("shard-{}", nodes.config.ring().shard_of(key.as_bytes()));
    let home = eventually("the shard has a leader", TIMEOUT, || nodes.leader(1, &shard));
    let guest = home % 3 + 1;
    (guest, NODES.into_iter().filter(|&node| node != guest).collect())
}

/// The home dies at `point` of its first batch. The scripts write to so many shards.
fn home_dies_at(point: &str, shards: usize) -> u64 {
    let mut nodes = Nodes::prepare(|text| text.replace("shards = 4", "shards = 7"));
    let home = start_with_failing_leader(&mut nodes, GroupId::Shard(0), point);
    let keys = nodes.key_per_shard("a");
    let keys: Vec<&str> = keys
        .iter()
        .step_by(NODES.len())
        .take(shards)
        .map(String::as_str)
        .collect();
    let gateways: Vec<u64> = NODES.into_iter().filter(|&node| node != home).collect();
    let numbers = counting(clients_of(&nodes, &gateways), &keys, || {
        assert!(!nodes.wait_end(home, TIMEOUT).success());
        wait_for_home(&nodes, &gateways);
    });
    let total = i64::try_from(numbers.len()).expect("few");
    for key in keys {
        let count = call(&mut nodes.client(gateways[0]), &["GET", key]).number();
        assert_eq!(count, Some(total), "{key} was not counted once for each reply");
    }
    gateways
        .iter()
        .map(|&node| sent_home(&nodes, node, "looked_up"))
        .sum()
}

#[test]
fn scripts_run_once_if_their_home_dies_before_it_commits_them() {
    allow_elections();
    assert!(home_dies_at("home-visited", 2) > 0, "no outcome was looked up");
}

#[test]
fn scripts_run_once_and_are_answered_if_their_home_dies_after_it_has_committed_them() {
    allow_elections();
    for shards in [1, 3] {
        assert!(
            home_dies_at("home-committed", shards) > 0,
            "no outcome was looked up"
        );
    }
}

#[test]
fn a_gateway_that_dies_after_forwarding_holds_up_nobody() {
    allow_elections();
    let mut nodes = Nodes::prepare(|text| text);
    let dies = start_with_failing_leader(&mut nodes, GroupId::Shard(1), "gateway-forwarded");
    let key = nodes.key_per_shard("a").remove(0);
    let others: Vec<u64> = NODES.into_iter().filter(|&node| node != dies).collect();
    let numbers = counting(clients_of(&nodes, &NODES), &[&key], || {
        assert!(!nodes.wait_end(dies, TIMEOUT).success());
        wait_for_home(&nodes, &others);
    });
    let count = call(&mut nodes.client(others[0]), &["GET", &key]).number();
    let unanswered = count.expect("a number") - i64::try_from(numbers.len()).expect("few");
    // Each of its clients may have had a script under way.
    assert!(
        (0..=3).contains(&unanswered),
        "{unanswered} scripts have no reply"
    );
}

/// Calls a script until the home has had a part in its run, by this outcome. Returns that reply. No other client may use the node.
fn through_home(nodes: &Nodes, (node, client): (u64, &mut Client), request: &[&str], outcome: &str) -> Reply {
    eventually("the script is sent to its home", TIMEOUT, || {
        let before = sent_home(nodes, node, outcome);
        let reply = call(client, request);
        (sent_home(nodes, node, outcome) > before).then_some(reply)
    })
}

#[test]
fn a_script_has_its_clients_database_and_rights_at_the_home() {
    let nodes = Nodes::start(|text| text);
    let (guest, others) = guest_and_others(&nodes, "n");
    let rights = [
        "ACL", "SETUSER", "app", "on", ">secret", "~n", "~own:*", "&news", "+@all",
    ];
    assert!(call(&mut nodes.client(guest), &rights).is_ok());
    let in_database = |mut client: Client| {
        assert!(call(&mut client, &["SELECT", "2"]).is_ok());
        client
    };
    let counters = clients_of(&nodes, &others).into_iter().map(in_database);
    let (mut app, mut admin) = (in_database(nodes.client(guest)), in_database(nodes.client(guest)));
    assert!(call(&mut app, &["AUTH", "app", "secret"]).is_ok());
    let copy =
        "redis.call('set', ARGV[1], redis.call('get', KEYS[1]) or 0) return redis.call('get', ARGV[1])";
    counting(counters.collect(), &["n"], || {
        eventually("the first script has counted", TIMEOUT, || {
            call(&mut admin, &["GET", "n"]).number()
        });
        let allowed = ["EVAL", copy, "1", "n", "own:copy"];
        let copied = through_home(&nodes, (guest, &mut app), &allowed, "committed");
        assert!(copied.number().is_some_and(|n| n > 0), "{copied:?}");
        assert_eq!(call(&mut admin, &["GET", "own:copy"]), copied);

        let forbidden = ["EVAL", copy, "1", "n", "other"];
        let refused = through_home(&nodes, (guest, &mut app), &forbidden, "returned");
        assert!(
            matches!(&refused, Reply::Error(why) if why.contains("can't access")),
            "{refused:?}"
        );
        assert_eq!(call(&mut admin, &["EXISTS", "other"]), Reply::Int(0));
        assert_ne!(call(&mut admin, &["ACL", "LOG"]), Reply::Array(Vec::new()));
    });
}

#[test]
fn a_script_at_the_home_publishes_once_and_an_endless_one_is_killed_at_its_gateway() {
    let nodes = Nodes::start(|text| text);
    let (guest, others) = guest_and_others(&nodes, "n");
    let (mut client, mut hears) = (nodes.client(guest), nodes.client(others[0]));
    call(&mut hears, &["SUBSCRIBE", "news"]);
    counting(clients_of(&nodes, &others), &["n"], || {
        let tell = "local n = redis.call('incr', KEYS[1]) redis.call('publish', 'news', n) return n";
        let told = through_home(
            &nodes,
            (guest, &mut client),
            &["EVAL", tell, "1", "n"],
            "committed",
        );
        call(&mut client, &["PUBLISH", "news", "end"]);
        let heard = std::iter::from_fn(|| match hears.receive().expect("the node is up") {
            Reply::Array(message) => message[2].number(),
            other => panic!("a subscriber got {other:?}"),
        });
        assert_eq!(heard.filter(|&n| Some(n) == told.number()).count(), 1);

        let endless = ["EVAL", "redis.call('del', KEYS[1]) while true do end", "1", "n"];
        client.send(&encode(&endless)).expect("the node is up");
        eventually("the script is found", TIMEOUT, || {
            call(&mut nodes.client(guest), &["SCRIPT", "KILL"])
                .is_ok()
                .then_some(())
        });
        let killed = client.receive().expect("the node is up");
        assert!(
            matches!(&killed, Reply::Error(why) if why.contains("killed")),
            "{killed:?}"
        );
    });
}

#[test]
fn a_slow_script_runs_at_its_home_and_holds_up_only_its_own_keys() {
    let nodes = Nodes::start(|text| text);
    let (guest, _) = guest_and_others(&nodes, "n");
    let (home, mut client) = ((guest + 1) % 3 + 1, nodes.client(guest));
    assert!(call(&mut client, &["CONFIG", "SET", "lua-time-limit", "50000"]).is_ok());
    let library = "#!lua name=slow\nredis.register_function('endless', function(keys) redis.call('set', keys[1], 1) while true do end end)";
    call(&mut client, &["FUNCTION", "LOAD", library]);
    client
        .send(&encode(&["FCALL", "endless", "1", "n"]))
        .expect("the node is up");
    eventually("it runs at the home", TIMEOUT, || {
        let stats = format!(
            "{:?}",
            super::turns::texts(&call(&mut nodes.client(home), &["FUNCTION", "STATS"]))
        );
        stats.contains("endless").then_some(())
    });
    for (node, count) in NODES.into_iter().zip(1..) {
        assert_eq!(
            call(&mut nodes.client(node), &["EVAL", COUNT, "1", "{n}other"]),
            Reply::Int(count)
        );
    }
    assert!(call(&mut nodes.client(guest), &["FUNCTION", "KILL"]).is_ok());
    let killed = client.receive().expect("the node is up");
    assert!(
        matches!(&killed, Reply::Error(why) if why.contains("killed")),
        "{killed:?}"
    );
    assert_eq!(call(&mut client, &["EXISTS", "n"]), Reply::Int(0));
    assert_eq!(
        sent_home(&nodes, guest, "returned"),
        0,
        "it has run again at its gateway"
    );
}

#[test]
fn a_script_that_only_reads_stays_at_a_replica_until_it_writes() {
    let nodes = Nodes::start(|text| text);
    let (guest, _) = guest_and_others(&nodes, "n");
    let script = "if ARGV[1] then redis.call('incr', KEYS[1]) end return redis.call('get', KEYS[1])";
    let mut client = nodes.client(guest);
    let mut forwarded_of_ten = |more: &[&str]| {
        let before = sent_home(&nodes, guest, "committed");
        for _ in 0..10 {
            call(&mut client, &[&["EVAL", script, "1", "n"], more].concat());
        }
        sent_home(&nodes, guest, "committed") - before
    };
    // The home knows the script only after its first run, and the gateway finds out about a write by running it.
    assert_eq!([forwarded_of_ten(&[]), forwarded_of_ten(&["write"])], [2, 9]);
}

#[test]
fn a_busy_gateway_runs_scripts_on_uncontended_keys_itself() {
    let nodes = Nodes::start(|text| text);
    let (guest, _) = guest_and_others(&nodes, "n");
    let mut clients: Vec<Client> = (0..32).map(|_| nodes.client(guest)).collect();
    let mut round = 0;
    eventually("no script of a round is forwarded", TIMEOUT, || {
        let before = sent_home(&nodes, guest, "committed");
        round += 1;
        for (at, client) in clients.iter_mut().enumerate() {
            let request = encode(&["EVAL", COUNT, "1", &format!("{{n}}{at}")]);
            client.send(&request).expect("the node is up");
        }
        for client in &mut clients {
            assert_eq!(client.receive().expect("the node replies"), Reply::Int(round));
        }
        (sent_home(&nodes, guest, "committed") == before).then_some(())
    });
    let shard = format!("shard-{}", nodes.config.ring().shard_of(b"n"));
    assert_ne!(nodes.leader(1, &shard), Some(guest), "it has become the leader");
}

#[test]
fn transfers_of_a_crowded_cluster_share_one_home() {
    const CLIENTS: u64 = 150;
    let nodes = Nodes::start(|text| text);
    let each = NODES.into_iter().flat_map(|node| (0..CLIENTS).map(move |_| node));
    let mut clients: Vec<Client> = each.map(|node| nodes.client(node)).collect();
    let forwarded = || NODES.map(|node| sent_home(&nodes, node, "committed"));
    eventually("one node runs all scripts of a round", TIMEOUT, || {
        let before = forwarded();
        for (at, client) in clients.iter_mut().enumerate() {
            let keys = [at, at * 7 + 1].map(|n| format!("account:{}", n % 200));
            client
                .send(&encode(&["EVAL", COUNT, "2", &keys[0], &keys[1]]))
                .expect("the node is up");
        }
        for client in &mut clients {
            let reply = client.receive().expect("the node replies");
            assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
        }
        let mut counts: Vec<u64> = forwarded()
            .iter()
            .zip(before)
            .map(|(now, before)| now - before)
            .collect();
        counts.sort_unstable();
        (counts == [0, CLIENTS, CLIENTS]).then_some(())
    });
    let leaders: BTreeSet<_> = (0..3)
        .map(|shard| nodes.leader(1, &format!("shard-{shard}")))
        .collect();
    assert!(leaders.len() > 1, "one node leads all shards");
}

#[test]
fn the_home_of_several_shards_is_the_leader_with_the_most_replicas() {
    let nodes = Nodes::start(|text| text.replace("replication = 3", "replication = 1"));
    let (placement, keys) = (nodes.config.placement(), nodes.key_per_shard("key"));
    let node_of = |shard: u16| placement[&GroupId::Shard(shard)][0];
    // Four shards are on three nodes, so one of them has two.
    let of_fullest = (0..4).rfind(|&last| (0..last).any(|other| node_of(other) == node_of(last)));
    let of_fullest = of_fullest.expect("a node has two shards");
    let lower = (0..of_fullest).find(|&shard| node_of(shard) != node_of(of_fullest));
    let lower = lower.expect("another node has a lower shard");
    let request = [
        "EVAL",
        COUNT,
        "2",
        &keys[usize::from(lower)],
        &keys[usize::from(of_fullest)],
    ];
    for (node, forwarded) in [(node_of(lower), 1), (node_of(of_fullest), 0)] {
        assert!(matches!(call(&mut nodes.client(node), &request), Reply::Int(_)));
        assert_eq!(sent_home(&nodes, node, "committed"), forwarded, "at node {node}");
    }
}

#[test]
fn a_flush_in_a_forwarded_script_is_audited_by_its_gateway() {
    let nodes = Nodes::start(|text| text);
    let (guest, _) = guest_and_others(&nodes, "n");
    let script = "redis.call('flushall') return redis.call('incr', KEYS[1])";
    assert_eq!(
        call(&mut nodes.client(guest), &["EVAL", script, "1", "n"]),
        Reply::Int(1)
    );
    eventually("the gateway logs it", TIMEOUT, || {
        nodes
            .said(guest)
            .to_lowercase()
            .contains("flushall")
            .then_some(())
    });
}

/// Calls a script under the number `seq` of a session.
fn call_once(client: &mut Client, session: usize, seq: u64, script: &[&str]) -> Reply {
    let (session, seq) = (format!("{session:x}"), seq.to_string());
    assert!(call(client, &["QUORATE", "ONCE", &session, &seq, &seq]).is_ok());
    call(client, script)
}

#[test]
fn a_numbered_script_waits_for_a_home_that_is_busy_for_longer_than_an_election() {
    let nodes = Nodes::start(|text| text);
    let (guest, others) = guest_and_others(&nodes, "n");
    let (mut client, mut at_home) = (nodes.client(guest), nodes.client((guest + 1) % 3 + 1));
    assert!(call(&mut at_home, &["CONFIG", "SET", "lua-time-limit", "2000"]).is_ok());
    counting(clients_of(&nodes, &others), &["n"], || {
        through_home(
            &nodes,
            (guest, &mut client),
            &["EVAL", COUNT, "1", "n"],
            "committed",
        );
        scope(|scope| {
            let endless = scope.spawn(|| call(&mut at_home, &["EVAL", "while true do end", "1", "n"]));
            for seq in (1..).take_while(|_| !endless.is_finished()) {
                let reply = call_once(&mut client, 1, seq, &["EVAL", COUNT, "1", "n"]);
                assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
            }
        });
    });
}

#[test]
fn numbered_scripts_on_a_busy_key_never_abort_and_their_copies_get_the_same_reply() {
    const CALLS: u64 = 30;
    let nodes = Nodes::start(|text| text);
    let script = ["EVAL", COUNT, "1", "n"];
    let count = |(session, node): (usize, u64)| {
        let (mut first, mut second) = (nodes.client(node), nodes.client(node % 3 + 1));
        for seq in 1..=CALLS {
            let reply = call_once(&mut first, session + 1, seq, &script);
            assert!(matches!(reply, Reply::Int(_)), "{reply:?}");
            if seq % 10 == 0 {
                assert_eq!(call_once(&mut second, session + 1, seq, &script), reply);
            }
        }
    };
    scope(|scope| {
        for client in NODES.repeat(4).into_iter().enumerate() {
            scope.spawn(move || count(client));
        }
    });
    let total = call(&mut nodes.client(1), &["GET", "n"]).number();
    assert_eq!(total, i64::try_from(12 * CALLS).ok());
}

/// Fills a list that is too large to be sent to another node, and returns its length.
fn fill_large(client: &mut Client, list: &str) -> i64 {
    let element = "x".repeat(1 << 20);
    let lengths = (0..=REPLIES_BYTES_MAX >> 20).map(|_| call(client, &["RPUSH", list, &element]).number());
    lengths.max().flatten().expect("a length")
}

#[test]
fn a_transaction_on_a_contended_key_may_use_a_large_key_of_another_node() {
    let nodes = Nodes::start(|text| text.replace("replication = 3", "replication = 1"));
    let keys = nodes.key_per_shard("k");
    let (counter, list) = (&keys[0], &keys[1]);
    let length = fill_large(&mut nodes.client(1), list);
    counting(clients_of(&nodes, &NODES), &[counter], || {
        wait_for_home(&nodes, &NODES);
        for (node, length) in NODES.into_iter().zip(length + 1..) {
            let reply = nodes
                .client(node)
                .multi(&[words(&["TYPE", counter]), words(&["RPUSH", list, "y"])]);
            assert!(
                matches!(&reply, Ok(Reply::Array(all)) if all[1] == Reply::Int(length)),
                "node {node}: {reply:?}"
            );
        }
    });
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn scripts_use_a_large_key_that_transactions_keep_locking() {
    let nodes = Nodes::start(|text| text);
    let (keys, stop) = (nodes.key_per_shard("k"), AtomicBool::new(false));
    let length = fill_large(&mut nodes.client(1), &keys[0]);
    let locking = [words(&["LLEN", &keys[0]]), words(&["INCR", &keys[1]])];
    scope(|scope| {
        let _stopping = Stop(&stop);
        let (mut client, stop) = (nodes.client(1), &stop);
        scope.spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                assert!(matches!(client.multi(&locking), Ok(Reply::Array(_))));
            }
        });
        for node in NODES.repeat(10) {
            let script = ["EVAL", "return redis.call('llen', KEYS[1])", "1", &keys[0]];
            assert_eq!(
                call(&mut nodes.client(node), &script),
                Reply::Int(length),
                "node {node}"
            );
        }
    });
}
