//! Counts the wake-ups and allocations of a request, so that they can't creep back.
//!
//! The nodes run in the test's thread, and only while it lets them. So all requests of a round are in the sockets before these are polled.
//! Timers can only add to the counts, so the best round counts. Their clock stands still while the nodes work, or a busy machine would have
//! dozens of them in each round.

#![expect(
    clippy::disallowed_methods,
    reason = "its time limits can't use the clock that it stops"
)]

use std::cell::Cell;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::{LocalBoxFuture, select_all};
use quorate::cluster::Env;
use quorate::config::Config;
use quorate::gateway::{ServerError, ServerOptions, serve};
use test_support::wire::encode;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, watch};

const CLIENTS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_millis(1);

thread_local! {
    static POLLS: Cell<u64> = const { Cell::new(0) };
}

fn count_poll(_: &Context<'_>) -> Poll<()> {
    POLLS.set(POLLS.get() + 1);
    Poll::Ready(())
}

/// Per request, on all nodes together.
#[derive(Debug, Clone, Copy)]
struct Cost {
    /// Polls of tasks. A session has one to read, one to parse, one to write, and for a write one more to encode its reply.
    polls: f64,
    allocations: f64,
}

struct Driven<'a> {
    nodes: Vec<LocalBoxFuture<'a, Result<(), ServerError>>>,
    runtime: Runtime,
    /// Notified after each [`TICK`] of real time. Ticks that pass while the nodes work count as one.
    ticks: Arc<Notify>,
}

impl Driven<'_> {
    fn run_until(&mut self, mut is_done: impl FnMut() -> bool) {
        let began = Instant::now();
        let waiting = async {
            while !is_done() {
                assert!(began.elapsed() < TIMEOUT, "the nodes don't answer");
                self.ticks.notified().await;
                tokio::time::advance(TICK).await;
            }
        };
        self.runtime.block_on(async {
            tokio::select! {
                () = waiting => {}
                (ended, ..) = select_all(&mut self.nodes) => unreachable!("a node has ended: {ended:?}"),
            }
        });
    }

    /// `None` if a reply is not the `expected` one, as during an election.
    fn round(&mut self, clients: &mut [TcpStream], command: &str, expected: &[u8]) -> Option<Cost> {
        for (at, client) in clients.iter_mut().enumerate() {
            let request = command.replace('#', &at.to_string());
            let request = encode(&request.split(' ').collect::<Vec<_>>());
            client.write_all(&request).expect("the socket has room");
        }
        let (mut answered, mut are_right, polls) = (0, true, POLLS.get());
        let counted = allocation_counter::measure(|| {
            self.run_until(|| {
                let mut reply = [0; 1024];
                while let Some(client) = clients.get_mut(answered) {
                    match client.read(&mut reply) {
                        Err(e) if e.kind() == ErrorKind::WouldBlock => return false,
                        read => are_right &= reply[..read.expect("the node is up")] == *expected,
                    }
                    answered += 1;
                }
                true
            });
        });
        are_right.then(|| Cost {
            polls: (POLLS.get() - polls) as f64 / clients.len() as f64,
            allocations: counted.count_total as f64 / clients.len() as f64,
        })
    }

    fn check(&mut self, address: SocketAddr, clients: usize, (command, expected, most): (&str, &[u8], Cost)) {
        let connect = |_| {
            let client = TcpStream::connect(address).expect("the node listens");
            client.set_nonblocking(true).expect("a socket");
            client
        };
        let mut clients: Vec<TcpStream> = (0..clients).map(connect).collect();
        let (began, mut last) = (Instant::now(), None);
        while began.elapsed() < TIMEOUT {
            last = self.round(&mut clients, command, expected).or(last);
            if last.is_some_and(|cost| cost.polls <= most.polls && cost.allocations <= most.allocations) {
                return;
            }
        }
        unreachable!("`{command}` costs {last:?}, and may cost {most:?}");
    }
}

/// Checks the costs of a `SET` and a `GET` at each node of a cluster with one shard.
fn check(nodes: u16, clients: usize, set: Cost, get: Cost) {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = Config::dev(nodes, 1, 1, dir.path().into()).expect("valid");
    let listeners = (0..3 * nodes).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let listeners: Vec<TcpListener> = listeners.collect();
    for (node, ports) in config.nodes.iter_mut().zip(listeners.chunks(3)) {
        [node.client, node.peer, node.admin] = [0, 1, 2].map(|at| ports[at].local_addr().expect("bound"));
        (node.memcached, node.redis_cluster, node.threads) = (None, None, 1);
    }
    test_support::elections::adjust(&mut config);
    let config = Arc::new(config);
    let ready: Vec<_> = config.nodes.iter().map(|_| watch::Sender::new(false)).collect();
    let nodes = config.nodes.iter().zip(&ready).map(|(node, ready)| {
        let options = ServerOptions {
            config: Arc::clone(&config),
            node: node.id,
            env: Env::real(&dir.path().join(node.id.to_string())),
        };
        serve(options, ready)
    });
    quorate::host::gate_tasks(count_poll);
    let mut runtime = Builder::new_current_thread();
    let runtime = runtime.event_interval(1000).enable_all().start_paused(true);
    let mut driven = Driven {
        nodes: nodes.collect(),
        runtime: runtime.build().expect("a runtime"),
        ticks: Arc::default(),
    };
    let ((_running, ended), ticks) = (sync_channel::<()>(0), Arc::clone(&driven.ticks));
    // A blocking task also keeps tokio from advancing the clock by itself.
    driven.runtime.spawn_blocking(move || {
        while ended.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
            ticks.notify_one();
        }
    });
    drop(listeners);
    driven.run_until(|| ready.iter().all(|ready| *ready.borrow()));
    for node in &config.nodes {
        driven.check(node.client, clients, ("SET key:# value", b"+OK\r\n", set));
        driven.check(node.client, clients, ("GET key:#", b"$5\r\nvalue\r\n", get));
    }
    let _inside = driven.runtime.enter();
    driven.nodes.clear();
}

const GET: Cost = Cost {
    polls: 3.2,
    allocations: 6.5,
};

#[test]
fn requests_at_a_single_node_cost_no_more_than_they_did() {
    let set = Cost {
        polls: 4.6,
        allocations: 9.7,
    };
    check(1, CLIENTS, set, GET);
}

/// Two of the three nodes forward their writes.
#[test]
fn requests_at_each_of_three_nodes_cost_no_more_than_they_did() {
    let set = Cost {
        polls: 5.2,
        allocations: 12.7,
    };
    check(3, CLIENTS, set, GET);
}

/// Nearly all of this is the fixed cost of a log entry.
#[test]
fn a_lone_request_costs_no_more_than_it_did() {
    let set = Cost {
        polls: 68.0,
        allocations: 175.0,
    };
    let get = Cost {
        polls: 4.0,
        allocations: 8.0,
    };
    check(3, 1, set, get);
}
