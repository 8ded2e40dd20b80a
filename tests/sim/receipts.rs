//! The scenario in which workers, proxies and nodes fail at each point of a blocking pop, under default settings. Each worker has one job
//! in a queue of its own, and in the end either has got it or finds it there (P24).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;
use quorate::machine::commands::STEP_LOAN_MS;
use rand::RngExt;
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame;
use test_support::resumable::{Frame, HELLO, Resumable, pipeline};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use turmoil::net::TcpStream;

use crate::blocked::send;
use crate::client::{Client, Sent, command};
use crate::profile::{Profile, Scenario};
use crate::world::{World, client_address};

const AS_PROXY: &[u8] = b"HELLO RESUMABLE PROXY 127.0.0.1:6379\r\n";
const LOAN: Duration = Duration::from_millis(STEP_LOAN_MS);
/// Time for an election, and for the leader to find an overdue loan.
const MARGIN: Duration = Duration::from_secs(6);
const TOKENS: u64 = 40;

/// What a resumable client does when it has sent its pop. Unless it says otherwise, the node has answered, and then crashes.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Then {
    /// It never reads the reply.
    Freezes,
    /// It closes while the pop is running.
    Dies,
    /// It closes while the pop is running, and goes on at another node.
    Leaves,
    /// It takes the reply, and works for longer than a loan lasts.
    Works,
    /// It misses the reply, and gets it at another node.
    Repeats,
    RepeatsLate,
    Abandons,
    AbandonsLate,
}

const THENS: [Then; 8] = [
    Then::Freezes,
    Then::Dies,
    Then::Leaves,
    Then::Works,
    Then::Repeats,
    Then::RepeatsLate,
    Then::Abandons,
    Then::AbandonsLate,
];

struct Link {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Link {
    async fn open(host: usize, hello: &[u8]) -> Link {
        let stream = TcpStream::connect(client_address(host))
            .await
            .expect("the node is up");
        let mut link = Link {
            stream,
            input: Vec::new(),
        };
        link.send(hello).await;
        link.receive().await;
        link
    }

    async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("the node is up");
    }

    async fn receive(&mut self) -> Frame {
        loop {
            if let Some(frame) = Frame::take(&mut self.input) {
                return frame;
            }
            let read = self.stream.read_buf(&mut self.input).await;
            assert!(read.is_ok_and(|count| count > 0), "the node has closed a link");
        }
    }

    async fn end_of_step(&mut self) -> Frame {
        loop {
            let frame = self.receive().await;
            if frame.ends_step() {
                return frame;
            }
        }
    }

    /// Takes steps until all requests are answered. Returns false if the client has to try again.
    async fn finish(&mut self, kept: &mut Resumable) -> bool {
        loop {
            let frame = self.end_of_step().await;
            kept.accept(&frame);
            if !frame.more {
                return !frame.kind.starts_with('-');
            }
            self.send(&kept.step(b"")).await;
        }
    }
}

/// What all workers share.
#[derive(Default)]
struct Stage {
    doomed: usize,
    other: usize,
    /// The workers that are ready for the crash.
    ready: Cell<usize>,
    has_crashed: Cell<bool>,
    /// For each queue, how often its job was delivered.
    delivered: RefCell<Vec<(String, usize)>>,
}

async fn until(is_time: impl Fn() -> bool) {
    while !is_time() {
        sleep(Duration::from_millis(1)).await;
    }
}

impl Stage {
    /// Goes on at the other node.
    async fn resume(&self, kept: &mut Resumable, hello: &[u8], abandons: bool) -> Link {
        loop {
            let mut link = Link::open(self.other, hello).await;
            link.send(&if abandons { kept.abandon() } else { kept.resume() })
                .await;
            if link.finish(kept).await {
                return link;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn work(&self, session: u64, is_proxy: bool, then: Then) {
        let (hello, client) = if is_proxy {
            (AS_PROXY, "proxy")
        } else {
            (HELLO, "package")
        };
        let (queue, mut kept) = (format!("{client}:{then:?}"), Resumable::new(session));
        send(self.other, &format!("RPUSH {queue} job")).await;
        kept.step(&pipeline("SELECT 1"));
        let mut link = Link::open(self.doomed, hello).await;
        link.send(&kept.resume()).await;
        assert!(link.finish(&mut kept).await, "the cluster is healthy");
        let others = ["", "a b c "][(session % 2) as usize];
        link.send(&kept.step(&pipeline(&format!("BRPOP {others}{queue} 0"))))
            .await;
        let mut link = if matches!(then, Then::Dies | Then::Leaves) {
            // Later, the socket of a package may have taken the reply.
            let latest = if is_proxy || then == Then::Leaves { 12 } else { 2 };
            sleep(Duration::from_millis(1 + session / 2 % latest)).await;
            drop(link);
            None
        } else {
            let mut frame = link.end_of_step().await;
            while frame.more {
                kept.accept(&frame);
                link.send(&kept.step(b"")).await;
                frame = link.end_of_step().await;
            }
            assert!(frame.data.ends_with(b"job\r\n"), "{queue} gets {frame:?}");
            if then == Then::Works {
                kept.accept(&frame);
            }
            Some(link)
        };
        if then == Then::Leaves {
            link = Some(self.resume(&mut kept, hello, false).await);
        }
        self.ready.set(self.ready.get() + 1);
        until(|| self.has_crashed.get()).await;
        if matches!(then, Then::RepeatsLate | Then::AbandonsLate) {
            sleep(LOAN + MARGIN).await;
        }
        let abandons = matches!(then, Then::Abandons | Then::AbandonsLate);
        if abandons || matches!(then, Then::Repeats | Then::RepeatsLate) {
            link = Some(self.resume(&mut kept, hello, abandons).await);
        }
        // A package is silent until its application calls it again.
        if is_proxy && !abandons && !matches!(then, Then::Freezes | Then::Dies) {
            link = Some(self.resume(&mut kept, hello, false).await);
        }
        let count = kept.replies().matches("job").count();
        self.delivered.borrow_mut().push((queue, count));
        drop(link);
    }

    /// Pops last, so that the node crashes before the confirmation is logged.
    async fn work_plainly(&self, others: usize) {
        until(|| self.ready.get() == others).await;
        sleep(Duration::from_millis(500)).await;
        send(self.doomed, "RPUSH plain job; BRPOP plain 0").await;
        self.delivered.borrow_mut().push(("plain".into(), 1));
        self.ready.set(others + 1);
    }

    async fn check(&self) {
        for (queue, delivered) in self.delivered.take() {
            let BytesFrame::Integer(left) = send(self.other, &format!("LLEN {queue}")).await else {
                panic!("{queue} has no length");
            };
            let count = delivered as u64 + left.unsigned_abs();
            assert!(count > 0, "a popped job is lost: that of {queue}");
            assert!(count == 1, "a popped element comes twice: that of {queue}");
        }
    }
}

/// Takes a token after so many milliseconds. Returns it, and whether the reply was held up.
async fn take_token(host: usize, delay: u64) -> Option<(BytesFrame, bool)> {
    let mut client = Client::new(client_address(host));
    client.timeout = LOAN;
    client.done(&["SELECT", "1"]).await.expect("the node is up");
    sleep(Duration::from_millis(100 + delay)).await;
    let began = Instant::now();
    match client.send(&[command(&["BLPOP", "tokens", "0"])]).await {
        Sent::Replied(mut replies) => match replies.pop()? {
            BytesFrame::Array(mut parts) => Some((parts.pop()?, began.elapsed() > Duration::from_secs(1))),
            _ => None,
        },
        _ => None,
    }
}

impl Profile {
    pub fn draw_receipts(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Receipts,
            ..Profile::draw_blocked(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_pops_interrupted(&mut self) {
        self.run_for(Duration::from_secs(5));
        let doomed = self.rng.random_range(0..self.hosts.len());
        let other = (doomed + 1) % self.hosts.len();
        self.pause_the_node_of_a_semaphore(doomed, other);
        let stage = Rc::new(Stage {
            doomed,
            other,
            ..Stage::default()
        });
        let all = [false, true]
            .into_iter()
            .flat_map(|is_proxy| THENS.map(|then| (is_proxy, then)));
        // A frozen package is a frozen application, whose socket has taken the reply.
        let workers: Vec<_> = all
            .filter(|&worker| worker != (false, Then::Freezes))
            .map(|(is_proxy, then)| (self.rng.random(), is_proxy, then))
            .collect();
        let (count, shared) = (workers.len(), Rc::clone(&stage));
        self.sim.client("workers", async move {
            let working = workers
                .into_iter()
                .map(|(session, is_proxy, then)| shared.work(session, is_proxy, then));
            tokio::join!(join_all(working), shared.work_plainly(count));
            Ok(())
        });
        while stage.ready.get() <= count {
            self.step();
        }
        self.run_for(Duration::from_millis(10));
        self.crash(doomed);
        stage.has_crashed.set(true);
        while !self.step() {}
        self.run_for(LOAN + MARGIN);
        self.run_client("checker", async move { stage.check().await });
        self.history.count("all interrupted pops checked");
    }

    /// The node stands still for longer than a loan lasts, while the pops of its clients are at each of their stages.
    fn pause_the_node_of_a_semaphore(&mut self, paused: usize, other: usize) {
        let tokens: Vec<String> = (0..TOKENS).map(|n| n.to_string()).collect();
        self.run_client("semaphore", async move {
            send(other, &format!("RPUSH tokens {}", tokens.join(" "))).await;
        });
        let (history, has_begun) = (self.history.clone(), Rc::new(Cell::new(false)));
        let begins = Rc::clone(&has_begun);
        self.sim.client("holders", async move {
            let take = |delay| {
                let begins = &begins;
                async move {
                    let token = take_token(paused, 2 * delay).await;
                    begins.set(true);
                    token
                }
            };
            let taken: Vec<_> = join_all((0..TOKENS).map(take))
                .await
                .into_iter()
                .flatten()
                .collect();
            sleep(MARGIN).await;
            let BytesFrame::Array(mut all) = send(other, "LRANGE tokens 0 -1").await else {
                panic!("the tokens are no list");
            };
            // Those that were delivered in the very moment of the pause may come twice.
            for (token, _) in taken.iter().filter(|(_, is_late)| *is_late) {
                assert!(!all.contains(token), "a popped element comes twice: {token:?}");
                all.push(token.clone());
                history.count("tokens delivered late");
            }
            all.extend(taken.into_iter().map(|(token, _)| token));
            for token in 0..TOKENS {
                let token = BytesFrame::BulkString(token.to_string().into());
                assert!(all.contains(&token), "a popped job is lost: {token:?}");
            }
            Ok(())
        });
        while !has_begun.get() {
            self.step();
        }
        self.with_paused(paused, |world| world.run_for(Duration::from_secs(7)));
        while !self.step() {}
    }
}
