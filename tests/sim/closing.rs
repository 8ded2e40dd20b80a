//! The scenario in which resumable connections run one script and quit, while copies of their steps are still on their way: in connections
//! that the clients have given up, and at a home of contended keys that stands still. Reply tables drop a session as soon as they may, so
//! a session that ends too early lets such a copy run again.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use quorate::base::GroupId;
use quorate::base::bounds::ENDED_SESSIONS_MAX;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use redis_protocol::resp2::types::BytesFrame;
use test_support::resumable::{Frame, HELLO, Resumable, pipeline};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::client::{Client, number, text};
use crate::history::Shared;
use crate::profile::{Profile, Scenario};
use crate::verify::ask;
use crate::world::{World, client_address, gateways};

const CLIENTS: u64 = 9;
const SILENCE: Duration = Duration::from_secs(3);
/// Short, so that clients keep coming while a node stands still.
const GREETING: Duration = Duration::from_millis(50);
/// Longer than a client takes to go on at another node and quit.
const HELD_UP: Duration = Duration::from_millis(700);
const BEFORE_PAUSE: Duration = Duration::from_secs(1);
const HOME_PAUSED: Duration = Duration::from_millis(2800);
const SCRIPT: &str = "redis.call('incr',KEYS[1])return(redis.call('incr',KEYS[2]))";

pub struct Link(TcpStream, Vec<u8>);

impl Link {
    pub async fn open(rng: &mut SmallRng) -> Option<Link> {
        let nodes = gateways();
        Link::to(nodes[rng.random_range(0..nodes.len())]).await
    }

    async fn to(node: SocketAddr) -> Option<Link> {
        let connecting = TcpStream::connect(node);
        let mut link = Link(timeout(SILENCE, connecting).await.ok()?.ok()?, Vec::new());
        link.0.write_all(HELLO).await.ok()?;
        timeout(GREETING, link.receive()).await.ok()??;
        Some(link)
    }

    async fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = Frame::take(&mut self.1) {
                return Some(frame).filter(|frame| !frame.kind.starts_with('-'));
            }
            let read = timeout(SILENCE, self.0.read_buf(&mut self.1)).await;
            read.ok()?.ok().filter(|&count| count > 0)?;
        }
    }

    pub async fn step(&mut self, message: &[u8]) -> Option<Frame> {
        self.0.write_all(message).await.ok()?;
        loop {
            let frame = self.receive().await?;
            if frame.ends_step() {
                return Some(frame);
            }
        }
    }

    /// Lets the network deliver a message long after the client has given this connection up. The node doesn't notice that.
    pub fn hold_up(mut self, message: Vec<u8>, time: Duration) {
        tokio::task::spawn_local(async move {
            sleep(time).await;
            self.step(&message).await;
        });
    }
}

/// Connects, runs the script and quits. Returns the script's reply.
async fn visit(session: u64, rng: &mut SmallRng, history: &Shared) -> String {
    let mut kept = Resumable::new(session);
    kept.step(&pipeline(&format!("EVAL {SCRIPT} 2 hot visit:{session}")));
    loop {
        let Some(mut link) = Link::open(rng).await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let mut message = kept.resume();
        loop {
            if rng.random_bool(0.1) {
                history.count("steps held up");
                break link.hold_up(message, HELD_UP);
            }
            let Some(frame) = link.step(&message).await else {
                break;
            };
            assert!(
                frame.is_done(),
                "a connection ends: {}",
                frame.data.escape_ascii()
            );
            kept.accept(&frame);
            if !frame.more {
                link.step(&kept.step(&pipeline("QUIT"))).await;
                return kept.replies();
            }
            message = kept.step(b"");
        }
    }
}

/// How many jobs a gateway has forwarded without getting an answer.
async fn unanswered_at(node: SocketAddr) -> String {
    let info = text(&ask(&mut Client::new(node), &["INFO", "quorate"]).await).expect("a text");
    let count = info
        .lines()
        .find_map(|line| Some(line.split_once("looked_up=")?.1));
    count.expect("INFO has the figure").to_owned()
}

/// Writes before the home stands still, and quits afterwards. If its gateway has got no answer to some job meanwhile, that may have been this
/// one. Such a job runs late only if the home has its links back at just the right moment, so the client sends the late copy itself.
async fn outlast_the_pause(node: SocketAddr, history: Shared) -> Option<()> {
    let (mut kept, mut link) = (Resumable::new(1), Link::to(node).await?);
    let before = unanswered_at(node).await;
    kept.step(&pipeline(&format!("EVAL {SCRIPT} 2 aside outlasting")));
    let first = link.step(&kept.resume()).await?;
    kept.accept(&first);
    let (write, copy) = (kept.step(b""), kept.resume());
    let written = link.step(&write).await?;
    kept.accept(&written);
    sleep(2 * BEFORE_PAUSE + HOME_PAUSED).await;
    if kept.replies() != "1" || unanswered_at(node).await == before {
        return None;
    }
    link.step(&kept.step(&pipeline("QUIT"))).await?;
    sleep(HELD_UP).await;
    Link::to(node).await?.step(&copy).await;
    let count = number(&ask(&mut Client::new(node), &["GET", "outlasting"]).await);
    assert!(
        count == Some(1),
        "not exactly once: a late copy has left the count at {count:?}"
    );
    history.count("sessions that outlast a pause");
    Some(())
}

impl Profile {
    pub fn draw_closing(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            shards: 1,
            latency_ms: 2,
            scenario: Scenario::Closing,
            ..Profile::draw_resuming(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_clients_quit(&mut self) {
        ENDED_SESSIONS_MAX.set(1);
        let visits: Rc<RefCell<Vec<String>>> = Rc::default();
        for id in 0..CLIENTS {
            let (stop, history, visits) = (
                Rc::clone(&self.stop),
                Rc::clone(&self.history),
                Rc::clone(&visits),
            );
            let mut rng = SmallRng::seed_from_u64(self.rng.random());
            self.sim.client(format!("quitting-{id}"), async move {
                while !stop.get() {
                    let session = rng.random();
                    let reply = visit(session, &mut rng, &history).await;
                    assert!(reply == "1", "not exactly once: a visit gets {reply}");
                    history.count("sessions ended");
                    visits.borrow_mut().push(format!("visit:{session}"));
                }
                Ok(())
            });
        }
        // The leader of the hot key's shard is its home.
        let first_home = self.preferred(GroupId::Shard(0));
        let (beside, history) = (
            client_address((first_home + 1) % self.hosts.len()),
            Rc::clone(&self.history),
        );
        self.sim.client("outlasting", async move {
            outlast_the_pause(beside, history).await;
            Ok(())
        });
        self.run_for(BEFORE_PAUSE);
        self.with_paused(first_home, |world| world.run_for(HOME_PAUSED));
        self.run_for(Duration::from_millis(2200));
        self.sim.client("counting", async move {
            let keys = visits.borrow().clone();
            let words: Vec<&str> = std::iter::once("MGET")
                .chain(keys.iter().map(String::as_str))
                .collect();
            let BytesFrame::Array(counts) = ask(&mut Client::new(client_address(0)), &words).await else {
                panic!("MGET answers an array");
            };
            for (key, count) in keys.iter().zip(counts.iter().map(number)) {
                assert!(
                    count == Some(1),
                    "not exactly once: a late copy has left {key} at {count:?}"
                );
            }
            Ok(())
        });
    }
}
