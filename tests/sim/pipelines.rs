//! Pipelines without `MULTI`, of commands on the lists: each command is a transaction that follows the one before it.
//!
//! All clients of the usual workload send some. The scenario here has only pipelines, and the faults that tell the shards of one apart: a
//! node hears from one leader late, so that the keys change between two reads, and then not at all, so that only some commands fail.
//! Then slots move. Every fourth run has random faults instead, while slots move. In the end, all nodes lose power.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;

use crate::client::{Sent, Verdict, verdict};
use crate::lists::parse_list;
use crate::profile::{Profile, Scenario, config};
use crate::runs::Stats;
use crate::spreading::SPREAD;
use crate::workload::Worker;
use crate::world::{World, gateways};
use test_support::checker::list_append::{Op, Outcome, Txn};

/// What a pipeline consists of.
#[derive(Debug, Clone, Copy)]
enum Mix {
    Reads,
    Writes,
    Both,
}

const MIXES: [Mix; 3] = [Mix::Reads, Mix::Writes, Mix::Both];
/// The names under which pipelines without a failure are counted: for each mix, short and long ones.
const DONE: [[&str; 2]; 3] = [
    ["short pipelines of reads", "long pipelines of reads"],
    ["short pipelines of writes", "long pipelines of writes"],
    ["short mixed pipelines", "long mixed pipelines"],
];
/// How often a link is held up, and for how long: enough for some writes, too short for an election.
const HOLDS: usize = 10;
const HELD_MS: std::ops::Range<u64> = 100..250;
/// The longest pause of a client between two pipelines. Without pauses, the lists would get long and the run slow.
const PAUSE_MS: u64 = 60;

/// Checks that a series of runs has seen at least `least` pipelines of each kind.
pub fn check_enough(seen: &Stats, least: u64) {
    for what in DONE.as_flattened() {
        let count = seen.get(*what).copied().unwrap_or(0);
        assert!(count >= least, "the runs contain {count} {what}, not {least}");
    }
}

impl Profile {
    /// Draws a run in which clients send only pipelines. The scenario starts them.
    pub fn draw_pipelines(seed: u64, rng: &mut SmallRng) -> Profile {
        let drawn = Profile::draw(rng);
        Profile {
            shards: rng.random_range(3..=4),
            clients: 0,
            fault_ms: if seed % 4 == 3 { 5000 } else { 0 },
            pace_ms: rng.random_range(200..600),
            latency_ms: [1, 5][rng.random_range(0..2)],
            flush_ms: [1, 3][rng.random_range(0..2)],
            snapshot_log_bytes: 64 << 10,
            reads: crate::profile::draw_reads(rng),
            scenario: Scenario::Pipelining,
            ..drawn
        }
    }
}

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_clients_pipeline(&mut self) {
        let stop = Rc::new(Cell::new(false));
        let clients = gateways()
            .into_iter()
            .flat_map(|node| MIXES.map(|mix| (node, mix)));
        for (id, (node, mix)) in (1..).zip(clients) {
            let (history, stop) = (Rc::clone(&self.history), Rc::clone(&stop));
            let mut worker = Worker::new(id, self.rng.random(), vec![node], history, stop);
            self.sim.client(format!("client-{id}"), async move {
                while !worker.stop.get() {
                    worker.send_pipeline(mix).await;
                    let pause = worker.rng.random_range(0..PAUSE_MS);
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                Ok(())
            });
        }
        for (id, node) in (100..).zip(gateways().repeat(2)) {
            let (history, stop) = (Rc::clone(&self.history), Rc::clone(&stop));
            let worker = Worker::new(id, self.rng.random(), vec![node], history, stop);
            self.sim.client(format!("client-{id}"), async move {
                if id % 2 == 0 {
                    worker.trust_watch().await;
                } else {
                    worker.trust_nil().await;
                }
                Ok(())
            });
        }
        if self.profile.fault_ms == 0 {
            self.part_shards();
            self.move_slots();
        } else {
            self.change_shards();
            self.strike_for(Duration::from_millis(self.profile.fault_ms));
        }
        (0..self.hosts.len()).for_each(|node| self.crash(node));
        stop.set(true);
    }

    /// Holds up one link after another, and then cuts one.
    fn part_shards(&mut self) {
        for _ in 0..HOLDS {
            self.run_for(Duration::from_millis(100));
            let (node, other) = self.some_link();
            self.hold(node, other);
            let held = self.rng.random_range(HELD_MS);
            self.run_for(Duration::from_millis(held));
            self.release(node, other);
        }
        let (node, other) = self.some_link();
        self.cut_both(node, other);
        // Until the requests that need the link have failed.
        self.run_for(Duration::from_millis(
            config(&self.profile).timeouts.request_ms + 300,
        ));
        self.mend_both(node, other);
    }

    fn change_shards(&mut self) {
        let shards = ["2", "6"][self.rng.random_range(0..2)];
        self.order(&["QUORATE", "SHARDS", "SET", shards], &self.running());
    }

    /// Changes the number of shards, and runs until all slots have moved.
    fn move_slots(&mut self) {
        self.change_shards();
        let have_moved = self.wait_for_map(SPREAD, |map| {
            let slots = &map.slots;
            !slots.given.is_empty() && slots.moves.is_empty() && slots.spreading.is_none()
        });
        assert!(have_moved, "slots have not moved within {SPREAD:?}");
        self.tell("no slot moves");
    }

    pub fn some_link(&mut self) -> (usize, usize) {
        let nodes = self.hosts.len();
        let node = self.rng.random_range(0..nodes);
        (node, (node + self.rng.random_range(1..nodes)) % nodes)
    }
}

impl Worker {
    pub async fn send_any_pipeline(&mut self) {
        let mix = MIXES[self.rng.random_range(0..MIXES.len())];
        self.send_pipeline(mix).await;
    }

    /// Sends 2 commands, or 6 to 12, in one write.
    async fn send_pipeline(&mut self, mix: Mix) {
        let is_long = self.rng.random_bool(0.4);
        let count = if is_long { self.rng.random_range(6..=12) } else { 2 };
        let mut ops: Vec<Op> = Vec::new();
        for place in 0..count {
            let writes = match mix {
                Mix::Reads => false,
                Mix::Writes => true,
                Mix::Both if place == 1 => !is_write(&ops[0]),
                Mix::Both => self.rng.random_bool(0.5),
            };
            ops.push(self.some_op(writes));
        }
        let Some(verdicts) = self.send_as_pipeline(ops.clone()).await else {
            return;
        };
        let is_done = |verdict: &Option<Verdict>| matches!(verdict, Some(Verdict::Done(_)));
        self.history
            .count(match verdicts.iter().position(|verdict| !is_done(verdict)) {
                None => DONE[mix as usize][usize::from(is_long)],
                Some(failed) if verdicts[failed].is_none() => "pipelines without replies",
                Some(failed) if ops[failed + 1..].iter().any(is_write) => {
                    "pipelines with a write after a failure"
                }
                Some(_) => "pipelines without a write after their failure",
            });
    }

    /// Returns the verdicts as for [`Worker::note_pipeline`], unless nothing was sent.
    pub async fn send_as_pipeline(&mut self, ops: Vec<Op>) -> Option<Vec<Option<Verdict>>> {
        let invoked = self.history.now();
        let verdicts: Vec<Option<Verdict>> = match self.send(&self.commands(&ops)).await {
            Sent::Never => return None,
            Sent::Lost => vec![None; ops.len()],
            Sent::Replied(replies) => replies.iter().map(|reply| Some(verdict(reply))).collect(),
        };
        self.note_pipeline(invoked, ops, verdicts.clone());
        Some(verdicts)
    }

    /// Adds the commands to the history. A verdict is `None` if the connection broke.
    fn note_pipeline(&self, invoked: u64, ops: Vec<Op>, verdicts: Vec<Option<Verdict>>) {
        let (client, at) = (self.id, self.history.now());
        let mut txns = self.history.txns.borrow_mut();
        let mut follows = None;
        for (mut op, verdict) in ops.into_iter().zip(verdicts) {
            let number = txns.len();
            let outcome = match verdict {
                Some(Verdict::Done(reply)) => {
                    if let Op::Read { list, .. } = &mut op {
                        *list = Some(parse_list(&reply));
                    }
                    Outcome::Committed { at }
                }
                Some(Verdict::Refused) => Outcome::Aborted { at },
                Some(Verdict::Unknown(id)) => {
                    self.history.unknown.borrow_mut().push((id, number));
                    Outcome::Unknown
                }
                None => Outcome::Unknown,
            };
            self.history
                .tell(|| format!("client {client} pipelined T{number} {op:?} {outcome:?}"));
            txns.push(Txn {
                client,
                invoked,
                outcome,
                ops: vec![op],
                follows,
            });
            follows = Some(number);
        }
    }
}

fn is_write(op: &Op) -> bool {
    matches!(op, Op::Append { .. })
}
