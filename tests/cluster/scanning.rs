//! `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN` find everything that exists from the scan's beginning to its end, although other elements
//! come and go meanwhile, leaders are killed, and each step asks another node.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::cluster::bank::{Picks, StopAtEnd, count, keep_busy};
use test_support::elections::allow_elections;
use test_support::nodes::{NODES, Nodes};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};

/// How many keys, and elements of each collection, exist all the time.
const STAY: usize = 2000;
/// How many names there are for those that come and go.
const PASS: u64 = 500;
/// The COUNT of each step.
const COUNT: usize = 40;
/// Cursors must be lower, so that clients can keep them in a double.
const CURSORS_END: u64 = 1 << 53;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A kind of scan: the words before the cursor, and how many words of the reply belong to one element.
#[derive(Clone, Copy)]
struct Kind {
    words: &'static [&'static str],
    each: usize,
}

const KINDS: [Kind; 4] = [
    Kind {
        words: &["SCAN"],
        each: 1,
    },
    Kind {
        words: &["HSCAN", "hash"],
        each: 2,
    },
    Kind {
        words: &["SSCAN", "set"],
        each: 1,
    },
    Kind {
        words: &["ZSCAN", "zset"],
        each: 2,
    },
];

/// The name of an element that stays. Every other one has a hash tag, which puts half of the keys into one slot.
fn stays(n: usize) -> String {
    match n % 2 {
        0 => format!("stay:{n}"),
        _ => format!("stay:{{tag}}:{n}"),
    }
}

/// A request that adds a name to what is scanned.
fn put(kind: usize, name: &str) -> Vec<String> {
    let request: &[&str] = match kind {
        0 => &["SET", name, "1"],
        1 => &["HSET", "hash", name, "1"],
        2 => &["SADD", "set", name],
        _ => &["ZADD", "zset", "1", name],
    };
    request.iter().map(ToString::to_string).collect()
}

/// A request that removes a name from what is scanned.
fn take(kind: usize, name: &str) -> Vec<String> {
    let request: &[&str] = match kind {
        0 => &["DEL", name],
        1 => &["HDEL", "hash", name],
        2 => &["SREM", "set", name],
        _ => &["ZREM", "zset", name],
    };
    request.iter().map(ToString::to_string).collect()
}

/// Adds and removes elements until `stop` is set.
fn churn(addresses: &[SocketAddr], stop: &AtomicBool, changes: &AtomicU64) {
    let mut picks = Picks(77);
    keep_busy(addresses, 0, stop, |client: &mut Client| -> io::Result<()> {
        let requests: Vec<Vec<String>> = (0..16)
            .map(|n| {
                let name = format!("pass:{}", picks.below(PASS));
                match picks.below(2) {
                    0 => put(n % KINDS.len(), &name),
                    _ => take(n % KINDS.len(), &name),
                }
            })
            .collect();
        client.pipeline(&requests)?;
        count(changes);
        Ok(())
    });
}

/// A scan that has begun.
struct Scan {
    kind: Kind,
    cursor: String,
    seen: BTreeSet<String>,
    steps: usize,
}

impl Scan {
    fn new(kind: Kind) -> Scan {
        Scan {
            kind,
            cursor: "0".into(),
            seen: BTreeSet::new(),
            steps: 0,
        }
    }

    /// Makes one step at one of the `alive` nodes, and repeats it until there is a reply. Returns false after the last step.
    fn step(&mut self, nodes: &Nodes, alive: &[u64]) -> bool {
        let mut request = self.kind.words.to_vec();
        let count = COUNT.to_string();
        request.extend([self.cursor.as_str(), "MATCH", "stay:*", "COUNT", &count]);
        let (next, found) = eventually("a step of the scan is answered", TIMEOUT, || {
            self.steps += 1;
            let address = nodes.address(alive[self.steps % alive.len()]);
            let Ok(Reply::Array(parts)) = Client::open(address).and_then(|mut client| client.call(&request))
            else {
                return None;
            };
            let Reply::Array(found) = &parts[1] else {
                return None;
            };
            let names = found.iter().step_by(self.kind.each).filter_map(Reply::text);
            Some((parts[0].text()?, names.collect::<Vec<_>>()))
        });
        assert!(found.len() <= COUNT, "{} elements for COUNT {COUNT}", found.len());
        let cursor: u64 = next.parse().expect("a cursor is a number");
        assert!(cursor < CURSORS_END, "{cursor} does not fit into a double");
        self.seen.extend(found);
        self.cursor = next;
        self.cursor != "0"
    }

    fn is_past(&self, share: usize) -> bool {
        self.seen.len() >= STAY * share / 4
    }
}

fn scan_through_a_kill(nodes: &mut Nodes, victim: u64) {
    let mut scans = KINDS.map(Scan::new);
    for scan in &mut scans {
        while !scan.is_past(1) {
            assert!(scan.step(nodes, &NODES), "the scan ended early");
        }
    }
    nodes.kill(victim);
    let alive: Vec<u64> = NODES.into_iter().filter(|node| *node != victim).collect();
    for scan in &mut scans {
        while !scan.is_past(3) {
            assert!(scan.step(nodes, &alive), "the scan ended early");
        }
    }
    nodes.start_node(victim);
    for scan in &mut scans {
        while scan.step(nodes, &NODES) {}
        let missing: Vec<usize> = (0..STAY).filter(|n| !scan.seen.contains(&stays(*n))).collect();
        assert!(missing.is_empty(), "{:?} has missed {missing:?}", scan.kind.words);
        assert_eq!(scan.seen.len(), STAY);
    }
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn scans_find_every_lasting_element_while_leaders_are_killed() {
    allow_elections();
    let mut nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    for kind in 0..KINDS.len() {
        let puts: Vec<Vec<String>> = (0..STAY).map(|n| put(kind, &stays(n))).collect();
        for some in puts.chunks(500) {
            let replies = client.pipeline(some).expect("the cluster is up");
            assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))));
        }
    }
    let (stop, changes) = (AtomicBool::new(false), AtomicU64::new(0));
    let addresses = nodes.addresses();
    thread::scope(|scope| {
        scope.spawn(|| churn(&addresses, &stop, &changes));
        let _stopping = StopAtEnd(&stop);
        for victim in NODES {
            let before = changes.load(Ordering::SeqCst);
            scan_through_a_kill(&mut nodes, victim);
            assert!(
                changes.load(Ordering::SeqCst) > before,
                "no element came or went during the scan"
            );
        }
    });
}

/// A script's scan had another order than a plain one, so a cursor that went from one to the other skipped keys.
#[test]
fn scripts_and_plain_commands_go_on_with_each_others_cursors() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    let puts: Vec<Vec<String>> = (0..STAY).map(|n| put(0, &stays(n))).collect();
    client.pipeline(&puts).expect("the cluster is up");
    let script = Kind {
        words: &["EVAL", "return redis.call('SCAN', unpack(ARGV))", "0"],
        each: 1,
    };
    for kinds in [[script, script], [script, KINDS[0]], [KINDS[0], script]] {
        let mut scan = Scan::new(kinds[0]);
        while scan.step(&nodes, &NODES) {
            scan.kind = kinds[scan.steps % 2];
        }
        assert_eq!(scan.seen.len(), STAY, "{:?}", kinds.map(|kind| kind.words[0]));
    }
}

#[test]
fn the_first_page_has_keys_of_all_shards_up_to_its_count() {
    let nodes = Nodes::start(|text| text);
    let mut client = nodes.client(1);
    for (keys, has_more) in [(0, false), (COUNT - 1, false), (COUNT + 1, true)] {
        for n in 0..keys {
            let reply = client.call(&["SET", &stays(n), "1"]);
            assert!(reply.expect("the cluster is up").is_ok());
        }
        let mut scan = Scan::new(KINDS[0]);
        assert_eq!(scan.step(&nodes, &NODES), has_more, "with {keys} keys");
        while has_more && scan.step(&nodes, &NODES) {}
        assert_eq!(scan.seen.len(), keys);
    }
}
