//! The scenario in which clients have resumable connections, which are cut at any step while nodes crash and links fail. Such a client sees
//! no error, except after `BEGIN`, and no unknown outcome, so it can tell each reply on its own keys in advance.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use test_support::resumable::{Frame, HELLO, Resumable, pipeline};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use turmoil::net::TcpStream;

use crate::history::Shared;
use crate::profile::{Profile, Scenario};
use crate::world::{World, gateways};

const CLIENTS: u64 = 6;
const SILENCE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

pub struct Connection {
    kept: Resumable,
    stream: Option<TcpStream>,
    input: Vec<u8>,
    /// The old node may not notice a cut, and go on with its copy.
    half_open: Option<TcpStream>,
    /// The chance of a cut at each point of a step.
    cuts: f64,
    /// Whether a node has sent `END`.
    pub has_ended: bool,
    pub rng: SmallRng,
    pub history: Shared,
}

impl Connection {
    pub fn new(seed: u64, history: &Shared) -> Connection {
        Connection {
            kept: Resumable::new(seed),
            stream: None,
            input: Vec::new(),
            half_open: None,
            cuts: 0.15,
            has_ended: false,
            rng: SmallRng::seed_from_u64(seed),
            history: Rc::clone(history),
        }
    }

    pub fn never_cut(seed: u64, history: &Shared) -> Connection {
        Connection {
            cuts: 0.0,
            ..Connection::new(seed, history)
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Option<()> {
        self.stream.as_mut()?.write_all(bytes).await.ok()
    }

    async fn receive(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = Frame::take(&mut self.input) {
                return Some(frame).filter(|frame| !frame.kind.starts_with('-'));
            }
            let read = timeout(SILENCE, self.stream.as_mut()?.read_buf(&mut self.input)).await;
            read.ok()?.ok().filter(|&count| count > 0)?;
        }
    }

    async fn resume(&mut self) -> Option<()> {
        let nodes = gateways();
        let node = nodes[self.rng.random_range(0..nodes.len())];
        self.input.clear();
        self.kept.leave_link();
        self.stream = timeout(SILENCE, TcpStream::connect(node)).await.ok()?.ok();
        self.send(HELLO).await?;
        self.receive().await?;
        self.send(&self.kept.resume()).await
    }

    /// Sometimes cuts the connection, and returns whether there is none.
    fn is_cut(&mut self) -> bool {
        if self.rng.random_bool(self.cuts) {
            self.history.count("steps cut");
            self.half_open = self.stream.take().filter(|_| self.rng.random_bool(0.5));
        }
        self.stream.is_none()
    }

    /// Runs a step, with cuts before it is sent, while it runs and after it has run. `None`: the node has failed.
    async fn try_step(&mut self, message: &[u8]) -> Option<Frame> {
        if !self.is_cut() {
            self.send(message).await?;
        }
        loop {
            while self.is_cut() {
                self.resume().await?;
            }
            let mut frame = self.receive().await?;
            while !frame.ends_step() {
                if matches!(&frame.kind[..], "+TAKES" | "+HOLD") {
                    self.kept.accept(&frame);
                }
                frame = self.receive().await?;
            }
            assert!(
                frame.kind != "+FAIL",
                "a connection fails: {}",
                frame.data.escape_ascii()
            );
            if !self.is_cut() {
                return Some(frame);
            }
        }
    }

    pub async fn run(&mut self, lines: &str) -> String {
        let bytes = pipeline(lines);
        let mut first = self.rng.random_range(bytes.len() / 2..2 * bytes.len());
        if self.cuts == 0.0 {
            first = bytes.len();
        }
        let replies = self.run_pieces(bytes.chunks(first)).await;
        self.history.tell(|| format!("{lines}: {replies}"));
        assert!(!self.has_ended, "a connection ends at {lines}");
        replies
    }

    /// Runs a step to its end, at whichever nodes. Returns whether the node asks for another one.
    async fn step(&mut self, message: &[u8]) -> bool {
        loop {
            if let Some(frame) = self.try_step(message).await {
                self.kept.accept(&frame);
                self.has_ended = !frame.is_done();
                return frame.more;
            }
            self.history.count("steps failed");
            self.stream = None;
            sleep(PAUSE).await;
        }
    }

    /// The library writes each further piece while a step is open, and reads when it has written all. The connection may end.
    pub async fn run_pieces(&mut self, pieces: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
        for (at, piece) in pieces.into_iter().enumerate() {
            let behind = if at > 0 { self.kept.behind() } else { Vec::new() };
            let mut message = [behind, self.kept.step(piece.as_ref())].concat();
            while !self.has_ended && self.step(&message).await {
                message = [self.kept.behind(), self.kept.step(b"")].concat();
            }
        }
        self.kept.replies()
    }

    /// Runs the first steps of a pipeline, and loses the end of the next one. Returns what the client keeps.
    pub async fn give_up_after(mut self, lines: &str, steps: usize) -> Resumable {
        let mut message = self.kept.step(&pipeline(lines));
        for _ in 0..steps {
            if !self.step(&message).await {
                return self.kept;
            }
            message = self.kept.step(b"");
        }
        self.try_step(&message).await;
        self.kept
    }

    /// Leaves its node, which notices that only when the result is dropped.
    pub fn leave_unnoticed(&mut self) -> Option<TcpStream> {
        self.stream.take()
    }

    /// Ends the session, unless its node has failed.
    pub async fn quit(mut self) {
        let message = self.kept.step(&pipeline("QUIT"));
        if self.send(&message).await.is_some() {
            self.receive().await;
        }
    }
}

struct Application {
    id: u64,
    main: Connection,
    producer: Connection,
    counters: [u64; 4],
    /// The values that all clients have given to the key `watched`, each by adding 1.
    written: Rc<RefCell<BTreeSet<u64>>>,
}

impl Application {
    async fn count(&mut self) {
        let (mut lines, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..self.main.rng.random_range(1..6) {
            let at = self.main.rng.random_range(0..self.counters.len());
            let (key, kind) = (
                format!("counter:{}:{at}", self.id),
                self.main.rng.random_range(0..6),
            );
            let n = self.counters[at] + 1;
            self.counters[at] = n;
            let (line, replies) = match kind {
                0 => (format!("MULTI; INCR {key}; EXEC"), format!("OK; QUEUED; [{n}]")),
                1 => (
                    format!("EVAL return(redis.call('incr',KEYS[1])) 1 {key}"),
                    n.to_string(),
                ),
                2 => (format!("INCR {key}; GET {key}"), format!("{n}; {n}")),
                _ => (format!("INCR {key}"), n.to_string()),
            };
            lines.push(line);
            expected.push(replies);
        }
        let (lines, expected) = (lines.join("; "), expected.join("; "));
        let replies = self.main.run(&lines).await;
        assert!(
            replies == expected,
            "not exactly once: {lines} gives {replies} instead of {expected}"
        );
    }

    /// The client's counter shows whether a transaction that replies nil has really had no effect.
    async fn watch(&mut self) {
        let read = self.main.run("WATCH watched; GET watched").await;
        let old = read.trim_start_matches("OK; ").replace("(nil)", "0");
        let new = old.parse::<u64>().expect("a number") + 1;
        let is_disturbed = self.main.rng.random_bool(0.3);
        if is_disturbed {
            self.main.run("INCRBY watched 1000").await;
        }
        let lines = format!("MULTI; SET watched {new}; INCR counter:{}:0; EXEC", self.id);
        let replies = self.main.run(&lines).await;
        if replies.ends_with("(nil-array)") {
            return;
        }
        self.counters[0] += 1;
        let expected = format!("OK; QUEUED; QUEUED; [OK, {}]", self.counters[0]);
        assert!(
            replies == expected,
            "not exactly once: {lines} gives {replies} instead of {expected}"
        );
        let is_first = self.written.borrow_mut().insert(new);
        assert!(
            is_first && !is_disturbed,
            "EXEC has run although its watched key has changed"
        );
        self.main.history.count("watched steps committed");
    }

    /// Nobody else writes this key, so no failover may look like a conflict.
    async fn watch_alone(&mut self) {
        let key = format!("alone:{}", self.id);
        self.main.run(&format!("SET {key} 1; WATCH {key}")).await;
        let replies = self.main.run(&format!("MULTI; INCR {key}; EXEC")).await;
        assert!(replies == "OK; QUEUED; [2]", "a conflict is invented: {replies}");
    }

    /// A failover may abort the transaction. Then the counters show that nothing has run outside of it.
    async fn interact(&mut self) {
        let [first, second] = [1, 2].map(|at| format!("INCR counter:{}:{at}", self.id));
        let before = self.main.run(&format!("BEGIN PINNED; {first}; {second}")).await;
        let commit = self.main.run("COMMIT").await;
        if commit.starts_with("(error) ABORTED") {
            return self.main.history.count("aborts in steps");
        }
        self.counters[1] += 1;
        self.counters[2] += 1;
        let (replies, [_, first, second, _]) = (format!("{before}; {commit}"), self.counters);
        assert!(
            replies == format!("OK; {first}; {second}; OK"),
            "not exactly once: a transaction gives {replies} instead of {first} and {second}"
        );
        self.main.history.count("commits in steps");
    }

    async fn pop(&mut self) {
        let (queue, rng) = (format!("queue:{}", self.id), &mut self.main.rng);
        let (element, delay) = (
            rng.random::<u32>(),
            [0, 0, 0, 20, 100, 1100][rng.random_range(0..6)],
        );
        let pop = format!(
            "BLPOP {}{queue} 1.5",
            if rng.random_bool(0.5) { "empty " } else { "" }
        );
        let push = async {
            sleep(Duration::from_millis(delay)).await;
            self.producer.run(&format!("RPUSH {queue} {element}")).await
        };
        let (mut popped, length) = join(self.main.run(&pop), push).await;
        if popped == "(nil-array)" {
            popped = self.main.run(&pop).await;
        }
        assert!(
            length == "1",
            "not exactly once: a push to {queue} gives {length}"
        );
        assert!(
            popped == format!("[{queue}, {element}]"),
            "not exactly once: a pop of {element} gives {popped}"
        );
        self.main.history.count("elements popped in steps");
    }
}

impl Profile {
    pub fn draw_resuming(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            shards: rng.random_range(2..=4),
            clients: 0,
            latency_ms: rng.random_range(1..6),
            crashes: true,
            partitions: true,
            // With these, an application may get errors.
            clocks: false,
            disks: false,
            scenario: Scenario::Resuming,
            ..Profile::draw_scripts(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn have_clients_resume(&mut self) {
        let written = Rc::default();
        for id in 0..CLIENTS {
            let stop = Rc::clone(&self.stop);
            let mut application = Application {
                id,
                main: Connection::new(self.rng.random(), &self.history),
                producer: Connection::new(self.rng.random(), &self.history),
                counters: [0; 4],
                written: Rc::clone(&written),
            };
            self.sim.client(format!("resuming-{id}"), async move {
                while !stop.get() {
                    application.watch().await;
                    application.watch_alone().await;
                    application.interact().await;
                    application.count().await;
                    application.pop().await;
                }
                Ok(())
            });
        }
        self.have_clients_abandon_steps();
        self.have_clients_hold_session_locks();
        self.have_connections_compared();
        self.run_for(Duration::from_secs(3));
        let node = self.rng.random_range(0..3);
        self.cut_both(node, (node + 1) % 3);
        self.cut_both(node, (node + 2) % 3);
        self.run_for(Duration::from_secs(4));
        self.mend();
        self.reboot((node + 1) % 3);
        self.strike_for(Duration::from_millis(self.profile.fault_ms));
    }
}
