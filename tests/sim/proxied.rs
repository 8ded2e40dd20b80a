//! The scenario in which applications share the real proxy, while its links break and stall, nodes crash and pause, and slots move.
//!
//! All applications use the same names for their keys, each in databases of its own and with increments of its own. So each can tell every
//! reply in advance, and one that is lost, doubled, late or meant for another connection shows.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use quorate::host::Duplex;
use quorate_proxy::{Options, Proxy};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::resp::read_reply;
use test_support::resumable::{pipeline, rendered};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::sleep;

use crate::history::Shared;
use crate::net::{Flow, PausedPeers, SimNetwork};
use crate::profile::{Profile, Scenario};
use crate::world::{World, gateways};

pub const HOST: &str = "proxy";
const COUNTERS: u64 = 5;
/// There are no faults at first.
const QUIET: Duration = Duration::from_secs(4);

/// What the applications share.
#[derive(Clone)]
struct Machine {
    adopt: Rc<dyn Fn(Box<dyn Duplex>)>,
    stop: Rc<Cell<bool>>,
    history: Shared,
}

impl Machine {
    fn connect(&self) -> Connection {
        let (stream, far) = duplex(64 << 10);
        (self.adopt)(Box::new(far));
        Connection {
            stream,
            input: Vec::new(),
        }
    }
}

struct Connection {
    stream: DuplexStream,
    input: Vec<u8>,
}

impl Connection {
    async fn send(&mut self, lines: &str) {
        self.stream
            .write_all(&pipeline(lines))
            .await
            .expect("the proxy reads");
    }

    async fn receive(&mut self) -> String {
        loop {
            let mut rest = &self.input[..];
            if self.input.ends_with(b"\n") && read_reply(&mut rest).is_ok() {
                let end = self.input.len() - rest.len();
                return rendered(self.input.drain(..end).as_slice());
            }
            self.input.reserve(64 << 10);
            let read = self.stream.read_buf(&mut self.input).await;
            assert!(
                read.is_ok_and(|count| count > 0),
                "the proxy has closed a connection"
            );
        }
    }

    async fn run(&mut self, lines: &str) -> String {
        self.send(lines).await;
        let mut replies = Vec::new();
        for _ in lines.split("; ") {
            replies.push(self.receive().await);
        }
        replies.join("; ")
    }
}

struct Counter {
    id: u64,
    rng: SmallRng,
    /// Which of its two databases is selected, and the values in both.
    selected: usize,
    values: [[u64; 6]; 2],
}

impl Counter {
    fn select(&mut self) -> (String, String) {
        self.selected = 1 - self.selected;
        (
            format!("SELECT {}", 2 * self.id + 1 + self.selected as u64),
            "OK".into(),
        )
    }

    /// Some commands, and their replies.
    fn draw(&mut self) -> (String, String) {
        let (by, at) = (
            10 * self.id + 1 + self.selected as u64,
            self.rng.random_range(0..6),
        );
        let (kind, other, values) = (
            self.rng.random_range(0..200),
            (at + 1) % 6,
            &mut self.values[self.selected],
        );
        let mut add = |at: usize| {
            values[at] += by;
            (format!("INCRBY n{at} {by}"), values[at])
        };
        let (line, n) = add(at);
        match kind {
            0 => {
                let (select, ok) = self.select();
                (format!("{line}; {select}"), format!("{n}; {ok}"))
            }
            1..4 => (
                format!("WATCH n{other}; MULTI; {line}; EXEC"),
                format!("OK; OK; QUEUED; [{n}]"),
            ),
            4..8 => (format!("{line}; CLIENT GETNAME"), format!("{n}; app{}", self.id)),
            8..12 => (
                format!("{line}; RPUSH q {n}; BLPOP q 0"),
                format!("{n}; 1; [q, {n}]"),
            ),
            12..40 => {
                let (second, m) = add(other);
                (
                    format!("MULTI; {line}; {second}; EXEC"),
                    format!("OK; QUEUED; QUEUED; [{n}, {m}]"),
                )
            }
            40..60 => (
                format!("EVAL return(redis.call('incrby',KEYS[1],{by})) 1 n{at}"),
                n.to_string(),
            ),
            60..110 => (format!("{line}; GET n{at}"), format!("{n}; {n}")),
            _ => (line, n.to_string()),
        }
    }

    async fn run(mut self, machine: Machine) {
        let mut connection = machine.connect();
        let (select, _) = self.select();
        connection
            .run(&format!("{select}; CLIENT SETNAME app{}", self.id))
            .await;
        while !machine.stop.get() {
            let count = self.rng.random_range(1..3);
            let (lines, expected): (Vec<_>, Vec<_>) = (0..count).map(|_| self.draw()).unzip();
            let (lines, expected) = (lines.join("; "), expected.join("; "));
            let replies = connection.run(&lines).await;
            machine
                .history
                .tell(|| format!("app {}: {lines}: {replies}", self.id));
            assert!(
                replies == expected,
                "not once and in order: {lines} gives {replies} instead of {expected}"
            );
            machine.history.count("pipelines through the proxy");
        }
    }
}

/// Reads large values with long pauses.
async fn read_slowly(machine: Machine) {
    let (mut connection, value) = (machine.connect(), "v".repeat(150_000));
    assert_eq!(
        connection.run(&format!("SELECT 14; SET large {value}")).await,
        "OK; OK"
    );
    while !machine.stop.get() {
        connection.send(&["GET large"; 8].join("; ")).await;
        for at in 0..8 {
            sleep(Duration::from_millis(if at == 0 { 1500 } else { 200 })).await;
            assert!(connection.receive().await == value, "a large value is damaged");
        }
        machine.history.count("large values read slowly");
    }
}

/// Sends each write on a new connection, and closes that without waiting. Some may be dropped, but none may overtake another.
async fn write_and_leave(machine: Machine) {
    let (mut number, mut reader) = (0, machine.connect());
    reader.run("SELECT 15").await;
    while !machine.stop.get() {
        let mut connections = Vec::new();
        for _ in 0..4 {
            connections.push(machine.connect());
            connections
                .last_mut()
                .expect("it is there")
                .run("SELECT 15")
                .await;
        }
        for mut connection in connections {
            number += 1;
            connection.send(&format!("RPUSH order {number}")).await;
            drop(connection);
            sleep(Duration::from_millis(1)).await;
        }
        number += 1;
        let replies = reader
            .run(&format!("RPUSH order {number}; LRANGE order -12 -1"))
            .await;
        let (_, list) = replies.split_once("; ").expect("there are two replies");
        let numbers = list.trim_matches(['[', ']']).split(", ");
        let numbers: Vec<u64> = numbers.map(|text| text.parse().expect(&replies)).collect();
        let is_in_order = numbers.is_sorted_by(|a, b| a < b) && numbers.last() == Some(&number);
        assert!(
            is_in_order,
            "a write of a closed connection is out of order: {numbers:?}"
        );
        machine.history.count("writes of closed connections");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Resets and stalls single links, after a time in which none may break.
async fn disturb_links(machine: Machine, links: PausedPeers, mut rng: SmallRng) {
    sleep(QUIET / 8).await;
    let first = links.connections();
    sleep(QUIET * 3 / 4).await;
    let later = links.connections();
    assert!(
        first.iter().all(|link| later.contains(link)),
        "a link has broken without a fault"
    );
    while !machine.stop.get() {
        sleep(Duration::from_millis(rng.random_range(200..1500))).await;
        let all = links.connections();
        let Some(&link) = all.get(rng.random_range(0..=all.len())) else {
            continue;
        };
        if rng.random_bool(0.7) {
            links.set_flow(link, Flow::Reset);
            machine.history.count("links of the proxy reset");
        } else {
            links.set_flow(link, Flow::Stalled);
            sleep(Duration::from_millis(rng.random_range(100..5000))).await;
            links.set_flow(link, Flow::Free);
        }
    }
}

/// A proxy with the given number of links to each node.
pub async fn bind_proxy(paused_peers: PausedPeers, links: usize, connections_max: usize) -> Proxy {
    let network = SimNetwork {
        paused_peers,
        fragment_bytes: 1 << 10,
        detours: false,
        is_exposed: false,
    };
    let options = Options {
        listen: Vec::new(),
        metrics: None,
        nodes: gateways().iter().map(ToString::to_string).collect(),
        network: Arc::new(network),
        links,
        zone: None,
        deadline: Duration::from_secs(120),
        connections_max,
        buffers_max: 1 << 30,
    };
    Proxy::bind(options).await.expect("it needs no port")
}

async fn run_machine(stop: Rc<Cell<bool>>, history: Shared, mut rng: SmallRng) {
    let links = PausedPeers::default();
    let proxy = bind_proxy(links.clone(), rng.random_range(1..=2), 100).await;
    let (adopt, routed) = (Rc::new(proxy.adopter()), proxy.routed_steps());
    let machine = Machine { adopt, stop, history };
    let mut applications = vec![
        read_slowly(machine.clone()).boxed_local(),
        write_and_leave(machine.clone()).boxed_local(),
        disturb_links(machine.clone(), links, SmallRng::from_rng(&mut rng)).boxed_local(),
    ];
    for id in 0..COUNTERS {
        let counter = Counter {
            id,
            rng: SmallRng::from_rng(&mut rng),
            selected: 0,
            values: Default::default(),
        };
        applications.push(counter.run(machine.clone()).boxed_local());
    }
    proxy.serve(join_all(applications).map(drop)).await;
    (0..routed() / 100).for_each(|_| machine.history.count("hundreds of routed steps"));
}

impl Profile {
    pub fn draw_proxied(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            founders: [3, 5, 4][seed as usize % 3],
            scenario: Scenario::Proxied,
            ..Profile::draw_resuming(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_applications_share_a_proxy(&mut self) {
        let machine = run_machine(
            Rc::clone(&self.stop),
            Rc::clone(&self.history),
            SmallRng::from_rng(&mut self.rng),
        );
        self.sim.client(HOST, machine.map(Ok));
        self.run_for(QUIET);
        for _ in 0..10 {
            let (node, span) = (
                self.rng.random_range(0..self.hosts.len()),
                self.rng.random_range(300..3500),
            );
            let (ip, span) = (self.hosts[node].ip, Duration::from_millis(span));
            match self.rng.random_range(0..5) {
                0 => self.with_paused(node, |world| world.run_for(span)),
                // Steps that are on their way arrive after their copies.
                1 => {
                    self.sim.hold(HOST, ip);
                    self.run_for(span);
                    self.sim.release(HOST, ip);
                }
                2 => {
                    self.strike();
                    self.run_for(span);
                    self.mend();
                }
                _ => {
                    let (shards, running) = (self.rng.random_range(1..=5).to_string(), self.running());
                    self.order(&["QUORATE", "SHARDS", "SET", &shards], &running);
                    self.history.count("changes of shards");
                }
            }
            self.run_for(Duration::from_secs(1));
        }
    }
}
