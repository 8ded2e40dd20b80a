//! Clients that time out and retry ask for more than the cluster can do (P32): first because its disks are slow for a while, and then
//! because they send five times as much. They transfer between two accounts with `WATCH`, whose turns limit the rate in simulated time too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, join_all};
use quorate::config::Reads;
use quorate::host::Duplex;
use rand::rngs::SmallRng;
use test_support::resp::read_reply;
use test_support::resumable::{pipeline, rendered};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};
use turmoil::net::TcpStream;

use crate::history::Shared as History;
use crate::net::PausedPeers;
use crate::profile::{Profile, Scenario};
use crate::proxied::{HOST, bind_proxy};
use crate::world::{World, client_address};

const TIMEOUT: Duration = Duration::from_secs(1);
const TRIES: usize = 3;
const SYNC_MS: u64 = 10;
const SLOW_SYNC_MS: u64 = 100;
/// The usual load, the flood and the load after it, as multiples of the best rate.
const USUAL: f64 = 0.6;
const FLOOD: f64 = 5.0;
const CALM: f64 = 0.2;
/// Calls that begin this long after the flood must succeed at their first try. The retries of earlier ones alone last for 3 s.
const RECOVERY: Duration = Duration::from_secs(4);
/// The same after the slow disks. The usual load goes on, and leaves little capacity for the calls that have piled up.
const CATCHING_UP: Duration = Duration::from_secs(10);

type Adopt = Box<dyn Fn(Box<dyn Duplex>)>;

#[derive(Default)]
struct Clients {
    /// `None`: they connect to the nodes.
    proxy: Option<Adopt>,
    nodes: usize,
    idle: RefCell<Vec<Box<dyn Duplex>>>,
    opened: Cell<usize>,
    calls: RefCell<Vec<JoinHandle<()>>>,
    commits: Cell<u64>,
    /// The tries that have timed out, and those of them that had sent their `EXEC`.
    timeouts: Cell<u64>,
    in_doubt: Cell<u64>,
    /// When the newest call began of which a try has timed out.
    failed: Cell<Option<Instant>>,
}

/// Sends commands, and returns the last reply.
async fn run(stream: &mut Box<dyn Duplex>, lines: &str) -> String {
    stream.write_all(&pipeline(lines)).await.expect("it is read");
    let (mut input, mut last) = (Vec::new(), String::new());
    for _ in lines.split("; ") {
        loop {
            let mut rest = &input[..];
            if input.ends_with(b"\n") && read_reply(&mut rest).is_ok() {
                let end = input.len() - rest.len();
                last = rendered(input.drain(..end).as_slice());
                assert!(
                    !last.contains("(error)"),
                    "overload causes an error: {lines}: {last}"
                );
                break;
            }
            let read = stream.read_buf(&mut input).await;
            assert!(read.is_ok_and(|count| count > 0), "overload closes a connection");
        }
    }
    last
}

impl Clients {
    async fn connect(&self) -> Box<dyn Duplex> {
        if let Some(idle) = self.idle.borrow_mut().pop() {
            return idle;
        }
        let Some(adopt) = &self.proxy else {
            let node = client_address(self.opened.replace(self.opened.get() + 1) % self.nodes);
            return Box::new(TcpStream::connect(node).await.expect("the node runs"));
        };
        let (stream, far) = duplex(4 << 10);
        adopt(Box::new(far));
        Box::new(stream)
    }

    /// Goes on until it has committed.
    async fn transfer(&self) {
        let mut stream = self.connect().await;
        loop {
            run(&mut stream, "WATCH a b; MGET a b").await;
            self.in_doubt.update(|count| count + 1);
            let reply = run(&mut stream, "MULTI; DECR a; INCR b; EXEC").await;
            self.in_doubt.update(|count| count - 1);
            if reply != "(nil-array)" {
                break;
            }
        }
        self.commits.update(|count| count + 1);
        self.idle.borrow_mut().push(stream);
    }

    async fn call(self: Rc<Self>) {
        let began = Some(Instant::now());
        for _ in 0..TRIES {
            if timeout(TIMEOUT, self.transfer()).await.is_ok() {
                return;
            }
            self.timeouts.update(|count| count + 1);
            self.failed.update(|newest| newest.max(began));
        }
    }

    /// Begins calls at a fixed rate for a while. Returns the commits in a second, and the number of timeouts.
    async fn offer(self: &Rc<Self>, rate: f64, time: Duration) -> (f64, u64) {
        let (began, commits, timeouts, mut calls) =
            (Instant::now(), self.commits.get(), self.timeouts.get(), 0.0);
        while began.elapsed() < time {
            while calls < rate * began.elapsed().as_secs_f64() {
                self.calls.borrow_mut().push(spawn_local(Rc::clone(self).call()));
                calls += 1.0;
            }
            sleep(Duration::from_millis(2)).await;
        }
        let rate = (self.commits.get() - commits) as f64 / time.as_secs_f64();
        (rate, self.timeouts.get() - timeouts)
    }

    async fn best_rate(&self) -> f64 {
        let transfers = |count| {
            join_all((0..6).map(move |_| async move {
                for _ in 0..count {
                    self.transfer().await;
                }
            }))
        };
        // The nodes learn of the dispute meanwhile.
        transfers(10).await;
        let began = Instant::now();
        transfers(10).await;
        60.0 / began.elapsed().as_secs_f64()
    }

    async fn check_recovery(self: &Rc<Self>, offered: f64, within: Duration, after: &str) {
        let well = Some(Instant::now() + within);
        self.offer(offered, within).await;
        let (rate, timeouts) = self.offer(offered, 3 * TIMEOUT).await;
        assert!(
            self.failed.get() < well,
            "overload outlasts {after}: {timeouts} timeouts, and {rate:.0} commits a second of {offered:.0}"
        );
    }

    async fn suffer(self: Rc<Self>, is_disk_slow: &Cell<bool>, history: &History) {
        let best = self.best_rate().await;
        is_disk_slow.set(true);
        let (_, timeouts) = self.offer(USUAL * best, 4 * TIMEOUT).await;
        is_disk_slow.set(false);
        assert!(timeouts > 0, "the slow disks cause no overload");
        self.check_recovery(USUAL * best, CATCHING_UP, "the slow disks")
            .await;
        self.offer(FLOOD * best, 3 * TIMEOUT).await;
        let patient = async {
            self.idle.borrow_mut().clear();
            let waits = (0..self.nodes).map(|_| timeout(4 * TIMEOUT, self.transfer()));
            join_all(waits).await.iter().all(Result::is_ok)
        };
        let ((rate, _), is_served) = join(self.offer(FLOOD * best, 4 * TIMEOUT), patient).await;
        history.tell(|| format!("{rate:.0} commits a second of {best:.0}"));
        assert!(
            2.0 * rate >= best,
            "overload stops the cluster: {rate:.0} commits a second of {best:.0}"
        );
        assert!(is_served, "overload starves a patient client");
        self.check_recovery(CALM * best, RECOVERY, "the flood").await;
        for call in self.calls.take() {
            call.await.expect("a call doesn't panic");
        }
        let sum: u64 = run(&mut self.connect().await, "INCRBY b 0")
            .await
            .parse()
            .expect("a number");
        let known = self.commits.get();
        assert!(
            (known..=known + self.in_doubt.get()).contains(&sum),
            "{sum} transfers, of which {known} are known"
        );
        history.count("overloads survived");
    }
}

impl Profile {
    pub fn draw_overload(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Overload {
                is_proxied: seed % 2 == 1,
            },
            founders: [3, 3, 5, 4][seed as usize % 4],
            reads: Reads::Local,
            flush_ms: SYNC_MS,
            snapshot_log_bytes: 16 << 20,
            ..Profile::draw_unpublished(seed, rng)
        }
    }

    /// Runs of the proxy and of other resumable connections, in which nearly each step has to wait for its admission.
    pub fn draw_queued_steps(seed: u64, rng: &mut SmallRng) -> Profile {
        let draw = [Profile::draw_proxied, Profile::draw_resuming][seed as usize % 2];
        Profile {
            narrow_gates: true,
            ..draw(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_clients_overload(&mut self, is_proxied: bool) {
        self.heal();
        (0..self.hosts.len()).for_each(|node| self.slow_disk(node, SYNC_MS));
        self.run_for(Duration::from_secs(1));
        let (is_disk_slow, mut was_slow) = (Rc::new(Cell::new(false)), false);
        let (wanted, history, nodes) = (
            Rc::clone(&is_disk_slow),
            Rc::clone(&self.history),
            self.hosts.len(),
        );
        let clients = async move {
            let proxy = bind_proxy(PausedPeers::default(), 1, 10_000).await;
            let clients = Rc::new(Clients {
                proxy: is_proxied.then(|| Box::new(proxy.adopter()) as Adopt),
                nodes,
                ..Clients::default()
            });
            proxy.serve(clients.suffer(&wanted, &history)).await;
        };
        self.sim.client(HOST, clients.map(Ok));
        while !self.step() {
            if std::mem::replace(&mut was_slow, is_disk_slow.get()) != is_disk_slow.get() {
                let ms = if was_slow { SLOW_SYNC_MS } else { SYNC_MS };
                (0..self.hosts.len()).for_each(|node| self.slow_disk(node, ms));
            }
        }
    }
}
