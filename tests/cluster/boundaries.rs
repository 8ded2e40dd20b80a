//! Batches keep the boundaries of their jobs (P22). All clients send to one node before any reads its reply, so their requests share batches.

use std::collections::BTreeSet;
use std::io::Read;

use crate::cluster::feeds::{items, read};
use test_support::nodes::Nodes;
use test_support::wire::{Client, Reply, encode, ends_with_dump};

const CLIENTS: usize = 16;
const ROUNDS: usize = 6;

/// Sends commands that are divided by `; `. Returns how many there are.
fn send(client: &mut Client, lines: &str) -> usize {
    let encoded = |line: &str| encode(&line.split(' ').collect::<Vec<_>>());
    let commands: Vec<Vec<u8>> = lines.split("; ").map(encoded).collect();
    client.send(&commands.concat()).expect("the node is up");
    commands.len()
}

fn receive(client: &mut Client) -> Reply {
    client.receive().expect("the node sends more")
}

/// A connection on which the changes come next.
fn replica(nodes: &Nodes) -> Client {
    let mut client = nodes.client(2);
    send(&mut client, "REPLCONF capa eof; PSYNC ? -1");
    let (mut socket, mut received) = (client.sender().expect("a socket"), Vec::new());
    while !ends_with_dump(&received) {
        let mut part = [0; 1024];
        let count = socket.read(&mut part).expect("the node sends its data");
        assert!(count > 0, "PSYNC ends after {}", received.escape_ascii());
        received.extend_from_slice(&part[..count]);
    }
    send(&mut client, "REPLCONF ACK 0");
    client
}

/// The values that the replica's next transaction sets.
fn next_transaction(replica: &mut Client) -> Vec<String> {
    let (mut values, mut is_in_multi) = (Vec::new(), false);
    while is_in_multi || values.is_empty() {
        let words: Vec<String> = items(&receive(replica)).iter().filter_map(Reply::text).collect();
        match words[0].to_uppercase().as_str() {
            "MULTI" => is_in_multi = true,
            "EXEC" => is_in_multi = false,
            "SET" => values.push(words[2].clone()),
            _ => {}
        }
    }
    values
}

/// A request on hot keys, and the values that each of its transactions sets. It has none if it must fail.
fn request(round: usize, client: usize) -> (String, Vec<Vec<String>>) {
    const SCRIPT: &str = "redis.call('set',KEYS[1],ARGV[1])redis.call('set',KEYS[2],ARGV[1])";
    // How many transactions there are, how many keys each sets, and its commands.
    const KINDS: [(usize, usize, &str); 7] = [
        (1, 2, "MULTI; SET $a $v; SET $b $v; EXEC"),
        (1, 2, "MULTI STRICT; SET $a $v; SET $b $v; EXEC"),
        (1, 0, "MULTI STRICT; SET $a $v; SET $b $v; INCR $b; EXEC"),
        (1, 2, "EVAL $script 2 $a $b $v"),
        (8, 1, "SET $a $v"),
        (4, 2, "MULTI; SET $a $v; SET $b $v; EXEC"),
        (4, 2, "EVAL $script 2 $a $b $v"),
    ];
    let (count, size, template) = KINDS[(round + client) % KINDS.len()];
    let (mut lines, mut transactions) = (Vec::new(), Vec::new());
    for at in 0..count {
        let value = format!("{round}/{client}/{at}");
        let [a, b] = [0, 3].map(|apart| format!("hot:{}", (client + at + apart) % 8));
        lines.push(
            template
                .replace("$a", &a)
                .replace("$b", &b)
                .replace("$v", &value)
                .replace("$script", SCRIPT),
        );
        transactions.extend((size > 0).then(|| vec![value; size]));
    }
    (lines.join("; "), transactions)
}

#[test]
fn each_transaction_of_a_batch_fails_alone_or_reaches_feeds_and_replicas_as_one() {
    let nodes = Nodes::start(|text| text);
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| nodes.client(1)).collect();
    send(&mut clients[0], "FEED CREATE changes PREFIX hot:");
    let created = receive(&mut clients[0]);
    assert!(!matches!(created, Reply::Error(_)), "{created:?}");
    let (mut replica, mut expected) = (replica(&nodes), Vec::new());
    for round in 0..ROUNDS {
        let mut due = Vec::new();
        for (n, client) in clients.iter_mut().enumerate() {
            let (lines, transactions) = request(round, n);
            due.push((send(client, &lines), transactions.is_empty()));
            expected.extend(transactions);
        }
        for (client, (count, must_fail)) in clients.iter_mut().zip(due) {
            let replies: Vec<Reply> = (0..count).map(|_| receive(client)).collect();
            match replies.iter().find(|reply| matches!(reply, Reply::Error(_))) {
                Some(Reply::Error(why)) => assert!(must_fail && why.contains("command 3 ('incr')"), "{why}"),
                _ => assert!(!must_fail, "{replies:?}"),
            }
        }
    }
    expected.sort();

    let value = |change: &serde_json::Value| change["args"][0].as_str().expect("a value").to_owned();
    let entries = read(&mut clients[0], "changes", &mut "0".into(), expected.len());
    let mut fed: Vec<Vec<String>> = entries
        .iter()
        .map(|entry| entry.iter().map(value).collect())
        .collect();
    fed.sort();
    assert_eq!(fed, expected, "in the feed");

    // An idle replica gets `PING`s for ever, so a write of all keys marks the end.
    let sets: Vec<String> = (0..8).map(|n| format!("SET hot:{n} end")).collect();
    send(&mut clients[0], &format!("MULTI; {}; EXEC", sets.join("; ")));
    let transactions = std::iter::repeat_with(|| next_transaction(&mut replica));
    let mut replicated: Vec<Vec<String>> = transactions.take_while(|values| values[0] != "end").collect();
    replicated.sort();
    assert_eq!(replicated, expected, "at the replica");
}

/// A tracking client, with the invalidations that it has got.
struct Cache {
    client: Client,
    stale: BTreeSet<String>,
    /// An overloaded node may invalidate everything instead of single keys.
    is_flushed: bool,
}

impl Cache {
    fn open_all(nodes: &Nodes, options: &str) -> Vec<Cache> {
        let open = |_| Cache {
            client: nodes.client(1),
            stale: BTreeSet::new(),
            is_flushed: false,
        };
        let mut caches: Vec<Cache> = (0..CLIENTS).map(open).collect();
        call_all(&mut caches, |_| format!("HELLO 3; CLIENT TRACKING {options}"));
        caches
    }

    /// Takes a reply or an invalidation. Returns whether it was a reply.
    fn take_next(&mut self) -> bool {
        match receive(&mut self.client) {
            Reply::Push(push) if push[1] == Reply::Nil => self.is_flushed = true,
            Reply::Push(push) => self.stale.extend(items(&push[1]).iter().filter_map(Reply::text)),
            Reply::Error(why) => panic!("{why}"),
            _ => return true,
        }
        false
    }

    fn is_stale(&self, key: &str) -> bool {
        self.is_flushed || self.stale.contains(key)
    }

    fn wait_until_stale(&mut self, key: &str) {
        while !self.is_stale(key) {
            self.take_next();
        }
    }
}

fn call_all(caches: &mut [Cache], lines: impl Fn(usize) -> String) {
    let numbered = caches.iter_mut().enumerate();
    let due: Vec<usize> = numbered
        .map(|(n, cache)| send(&mut cache.client, &lines(n)))
        .collect();
    for (cache, mut count) in caches.iter_mut().zip(due) {
        while count > 0 {
            count -= usize::from(cache.take_next());
        }
    }
}

/// Writes two keys: by a job with a plan in even rounds, and by a computed one in the others.
fn write_both(round: usize, one: &str, other: &str) -> String {
    match round % 2 {
        0 => format!("MSET {one} {other} {other} {one}"),
        _ => format!("EVAL redis.call('mset',KEYS[1],KEYS[2],KEYS[2],KEYS[1]) 2 {one} {other}"),
    }
}

#[test]
fn each_tracking_client_of_a_batch_gets_its_own_invalidations() {
    let nodes = Nodes::start(|text| text);
    check_own_writes_and_found_keys(&nodes);
    check_noloop(&nodes);
}

fn check_own_writes_and_found_keys(nodes: &Nodes) {
    let mut caches = Cache::open_all(nodes, "ON");
    for round in 0..ROUNDS {
        let own = |n: usize| format!("read:{round}:{n}");
        call_all(&mut caches, |n| format!("GET {}", own(n)));
        call_all(&mut caches, |n| write_both(round, &own(n), "hot"));
        call_all(&mut caches, |_| "PING".into());
        for (n, cache) in caches.iter().enumerate() {
            assert!(cache.is_stale(&own(n)), "{} stays cached after its write", own(n));
        }
    }
    let script = "redis.call('get',ARGV[1])redis.call('incr',KEYS[1])";
    call_all(&mut caches, |n| format!("EVAL {script} 1 count found:{n}"));
    call_all(&mut caches, |n| format!("SET found:{} 1", (n + 1) % CLIENTS));
    for (n, cache) in caches.iter_mut().enumerate() {
        cache.wait_until_stale(&format!("found:{n}"));
    }
}

/// Only two clients write each shared key. If they are in one batch, no other commit makes up for a missing invalidation.
fn check_noloop(nodes: &Nodes) {
    let mut caches = Cache::open_all(nodes, "ON BCAST NOLOOP");
    for round in 0..ROUNDS {
        let own = |n: usize| format!("own:{n}:{round}");
        let shared = |n: usize| format!("shared:{}:{round}", n / 2);
        call_all(&mut caches, |n| write_both(round, &own(n), &shared(n)));
        for (n, cache) in caches.iter_mut().enumerate() {
            cache.wait_until_stale(&shared(n));
            for other in (0..CLIENTS).filter(|&other| other != n) {
                cache.wait_until_stale(&own(other));
            }
            let prefix = format!("own:{n}:");
            assert_eq!(cache.stale.iter().find(|key| key.starts_with(&prefix)), None);
        }
    }
}
