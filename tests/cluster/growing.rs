//! A cluster grows from three nodes to five, loses one for good, and shrinks to three, by the commands that operators use. Meanwhile
//! clients move money, append to lists, wait for jobs and publish messages. They get no error, and lose only connections to nodes that have
//! ended.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use crate::cluster::bank::{self, Counts, Picks, StopAtEnd};
use test_support::elections::allow_elections;
use test_support::nodes::Nodes;
use test_support::nodes::members::Addresses;
use test_support::wait::{eventually, within};
use test_support::wire::{Client, Reply, encode};

const MOVERS: usize = 2;
/// The pause of each client after a request, so that two cores have time for five nodes.
const PACE: Duration = Duration::from_millis(5);
/// How many requests a client sends to a node before it uses the next one.
const STAY: usize = 100;
const REPLACE_AFTER_MS: u64 = 3000;
/// How long a change of the nodes may take until all replicas are where they should be.
const REST: Duration = Duration::from_secs(40);
const CHANNEL: &str = "news";
const END: &str = "end";

/// What all clients share.
pub struct Load {
    pub addresses: Addresses,
    pub counts: Counts,
}

/// The numbers that a client has sent, from 1 on.
#[derive(Default)]
pub struct Sent {
    last: i64,
    /// Those without a reply, because the connection broke.
    lost: BTreeSet<i64>,
}

/// The reply to a request that must succeed.
pub fn ask(client: &mut Client, request: &[&str]) -> io::Result<Reply> {
    let reply = client.call(request)?;
    assert!(!matches!(reply, Reply::Error(_)), "{request:?}: {reply:?}");
    Ok(reply)
}

impl Load {
    /// Calls `work` with connections to all nodes in turn until the load ends. A connection may break only if its node has ended.
    pub fn keep_busy(&self, first: usize, mut work: impl FnMut(&mut Client) -> io::Result<()>) {
        let _stop = StopAtEnd(&self.counts.stop);
        let mut turn = first;
        while !self.is_over() {
            let address = self.addresses.at(turn);
            turn += 1;
            if let Err(e) = self.stay(address, &mut work) {
                let is_used = self.addresses.all().contains(&address);
                assert!(!is_used, "the connection to {address} broke: {e}");
            }
        }
    }

    fn stay(
        &self,
        address: SocketAddr,
        work: &mut impl FnMut(&mut Client) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut client = Client::open(address)?;
        for _ in 0..STAY {
            if self.is_over() {
                break;
            }
            work(&mut client)?;
            thread::sleep(PACE);
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.counts.stop.load(Ordering::SeqCst)
    }

    /// Sends rising numbers by `request`, which gets each as its last word. `note` gets each number with its reply.
    pub fn count_up(&self, first: usize, request: &[&str], mut note: impl FnMut(i64, &Reply)) -> Sent {
        let mut sent = Sent::default();
        self.keep_busy(first, |client| {
            sent.last += 1;
            let number = sent.last.to_string();
            match ask(client, &[request, &[number.as_str()]].concat()) {
                Ok(reply) => note(sent.last, &reply),
                Err(e) => {
                    sent.lost.insert(sent.last);
                    return Err(e);
                }
            }
            Ok(())
        });
        sent
    }

    /// Publishes rising numbers. Returns those that have reached the subscriber.
    fn publish(&self) -> Vec<i64> {
        let mut heard = Vec::new();
        self.count_up(1, &["PUBLISH", CHANNEL], |number, receivers| {
            // A busy node may answer too late to be counted.
            if *receivers == Reply::Int(1) {
                heard.push(number);
            }
        });
        heard
    }

    /// Has clients use the nodes that belong to the cluster, except one.
    fn leave(&self, nodes: &Nodes, node: u64) {
        let gone = nodes.address(node);
        let others = nodes.addresses().into_iter().filter(|address| *address != gone);
        self.addresses.set(others.collect());
    }
}

fn subscribe(nodes: &Nodes) -> Client {
    let mut client = nodes.client(1);
    client
        .send(&encode(&["SUBSCRIBE", CHANNEL]))
        .expect("the node is up");
    client.receive().expect("a confirmation");
    client
}

/// All messages until [`END`].
fn listen(mut client: Client) -> Vec<i64> {
    let mut heard = Vec::new();
    loop {
        let Reply::Array(parts) = client.receive().expect("node 1 never ends") else {
            panic!("no message")
        };
        match parts[2].text() {
            Some(text) if text == END => return heard,
            text => heard.push(text.and_then(|text| text.parse().ok()).expect("a number")),
        }
    }
}

pub fn list(nodes: &Nodes, key: &str) -> Vec<i64> {
    let reply = nodes.client(1).call(&["LRANGE", key, "0", "-1"]);
    let Ok(Reply::Array(items)) = reply else {
        panic!("{key}: {reply:?}")
    };
    items.iter().filter_map(Reply::number).collect()
}

/// Asserts that all numbers are there once and in order. Those without a reply may be missing, or late.
pub fn check_list(name: &str, found: &[i64], sent: &Sent) {
    let has_reply = |number: &i64| !sent.lost.contains(number);
    let there: BTreeSet<i64> = found.iter().copied().collect();
    let in_order: Vec<i64> = found.iter().copied().filter(has_reply).collect();
    let wanted: Vec<i64> = (1..=sent.last).filter(has_reply).collect();
    assert!(!wanted.is_empty(), "{name}: nothing was sent");
    assert_eq!(in_order, wanted, "{name}");
    assert_eq!(there.len(), found.len(), "{name} has a number twice: {found:?}");
}

fn wait_at_rest(nodes: &Nodes, when: &str) {
    let rests = within(REST, || nodes.is_at_rest().then_some(()));
    assert!(
        rests.is_some(),
        "{when}, replicas still move after {REST:?}:\n{}",
        nodes.overview()
    );
}

fn remove(nodes: &Nodes, node: u64) {
    let ran = nodes.command(&["nodes", "remove", &node.to_string()]);
    assert_eq!(ran.code, Some(0), "{ran:?}");
}

fn grow_and_shrink(nodes: &mut Nodes, load: &Load) {
    for _ in 0..2 {
        let node = nodes.prepare_newcomer(IpAddr::V4(Ipv4Addr::LOCALHOST));
        nodes.start_node(node);
        load.addresses.set(nodes.addresses());
    }
    eventually("each node has a coordinator", REST, || {
        nodes
            .members()
            .into_iter()
            .find_map(|node| nodes.leader(node, "coordinator-4"))
    });
    wait_at_rest(nodes, "with five nodes");

    load.leave(nodes, 3);
    nodes.lose(3);
    eventually("other nodes have the lost replicas", REST, || {
        (nodes.replicas_on(3) == Some(0)).then_some(())
    });
    remove(nodes, 3);
    wait_at_rest(nodes, "without the lost node");
    let (code, said) = Nodes::refused(3, nodes.config_file(), None);
    assert!(
        code == Some(1) && said.contains("node 3 was removed from"),
        "{said}"
    );

    load.leave(nodes, 2);
    remove(nodes, 2);
    nodes.wait_end(2, REST);
    let said = nodes.said(2);
    assert!(said.contains("node 2 was removed from"), "{said}");
    nodes.forget(2);
    wait_at_rest(nodes, "with three nodes again");
}

#[test]
#[ignore = "takes long: `bash tests/long` runs it"]
fn nodes_come_and_go_while_clients_see_no_error() {
    allow_elections();
    let mut nodes = Nodes::start(|text| {
        let after = format!("replace_after_ms = {REPLACE_AFTER_MS}");
        text.replace("# replace_after_ms = 900000", &after)
    });
    assert_eq!(nodes.config.timeouts.replace_after_ms, REPLACE_AFTER_MS);
    bank::open(&nodes);
    let subscriber = subscribe(&nodes);
    let load = Load {
        addresses: Addresses::new(nodes.addresses()),
        counts: Counts::default(),
    };
    let counts = &load.counts;
    thread::scope(|scope| {
        let load = &load;
        for mover in 0..MOVERS {
            scope.spawn(move || {
                let mut picks = Picks(0x9e37_79b9_7f4a_7c15 ^ (mover as u64 + 1));
                load.keep_busy(mover, |client| {
                    bank::transfer(client, mover, &mut picks, &load.counts)
                });
            });
        }
        let appending = scope.spawn(move || load.count_up(2, &["RPUSH", "log"], |_, _| {}));
        let producing = scope.spawn(move || load.count_up(0, &["RPUSH", "todo"], |_, _| {}));
        let working = scope.spawn(move || {
            load.keep_busy(1, |client| {
                ask(client, &["BLMOVE", "todo", "done", "LEFT", "RIGHT", "1"]).map(drop)
            });
        });
        let publishing = scope.spawn(move || load.publish());
        let listening = scope.spawn(move || listen(subscriber));
        {
            let _stop = StopAtEnd(&load.counts.stop);
            grow_and_shrink(&mut nodes, load);
        }
        let told = publishing.join().expect("every message was published");
        let ended = nodes.client(1).call(&["PUBLISH", CHANNEL, END]);
        assert_eq!(ended.ok(), Some(Reply::Int(1)));
        let mut heard = listening.join().expect("every message is a number");
        heard.retain(|number| told.contains(number));
        assert!(!told.is_empty() && heard == told, "{heard:?} of {told:?}");
        let (log, jobs) = (appending.join(), producing.join());
        check_list("log", &list(&nodes, "log"), &log.expect("no error"));
        working.join().expect("no error");
        let moved = [list(&nodes, "done"), list(&nodes, "todo")].concat();
        check_list("jobs", &moved, &jobs.expect("no error"));
    });
    let errors = [&counts.refused, &counts.open].map(|errors| errors.load(Ordering::SeqCst));
    assert_eq!(errors, [0, 0], "transfers that were refused, or got UNKNOWN");
    bank::check_end(&nodes, counts);
    let ran = nodes.command(&["plan"]);
    assert_eq!((ran.code, ran.out.as_str()), (Some(0), "nothing is planned\n"));
}
