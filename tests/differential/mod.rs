//! Sends the same random data commands to Quorate and to Redis 7.0, and compares every reply, and all values at the end of a round. The
//! test controls both clocks (`differential/times.rs`). Without `redis-server` 7.0 it says so and passes; CI installs it.
//!
//! A difference is reported with the last commands before it, or with `QUORATE_DIFF_WHOLE=1` with all commands of its round.
//!
//! To run it for longer: `QUORATE_DIFF_SECONDS=600 QUORATE_DIFF_SEED=7 bash tests/extended system differential:: --nocapture`

#![allow(clippy::disallowed_methods)] // Clocks: this is no simulation.

mod dumps;
mod generate;
mod machine;
mod pair;
mod templates;
mod times;
mod watching;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate::machine::commands;
use quorate::resp::Protocol;
use quorate::testing::Cluster;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use generate::{Command, Generator, Order};
use machine::Machine;
use pair::{Pair, Pairs, may_wait};
use test_support::redis::{Connection, Server};
use test_support::seeds::{count_from, number_from};
use test_support::wait::eventually;
use test_support::wire::{Client, Reply};
use times::Times;

use crate::in_process;

/// How many commands a round has. After it, all values are compared, and the next round begins with empty servers.
const ROUND: usize = 300;
/// The same for a cluster, which is slower.
const CLUSTER_ROUND: usize = 100;

/// The clock's time in the round with seed 0: in 2027, three milliseconds past a second (see `times.rs`). Each seed adds [`ROUND_MS`].
const FIRST_ROUND_MS: u64 = 1_800_000_000_003;
const ROUND_MS: u64 = 10_000_000;

/// How long the nodes may take to follow a jump of their clocks.
const AGREED: Duration = Duration::from_secs(20);

/// The test stops after so many differences.
const DIFFERENCES_MAX: usize = 10;

/// Runs a round with the state machine alone. Returns the number of commands.
fn machine_round(server: &Server, seed: u64) -> Result<usize, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let protocol = either_protocol(&mut rng);
    let now = FIRST_ROUND_MS + seed * ROUND_MS;
    server.stand_at(now);
    let quorate = Machine::new(protocol, rng.random(), now);
    let redis = Connection::open(server.addr, protocol);
    let mut pairs = Pairs::new(vec![Pair { redis, quorate }]);
    let generator = Generator::new(&mut rng, Times::still(now));
    let jumps = rng.random_range(0..20);
    for _ in 0..ROUND {
        if rng.random_ratio(jumps, ROUND as u32) {
            let by = generator.times.jump(&mut rng);
            pairs.note(format!("{by} ms later:"));
            let machine = &mut pairs.pairs[0].quorate;
            machine.now += by;
            server.stand_at(machine.now);
            if rng.random() {
                machine.sweep();
            }
        }
        // Rarely, since it reads all slots.
        let command = if rng.random_ratio(1, 300) {
            Generator::on_all_keys(&mut rng)
        } else {
            generator.command(&mut rng)
        };
        pairs.command(0, &command)?;
        let keyspace = &pairs.pairs[0].quorate.keyspace;
        let last = pairs.done.last().map_or("", |last| last);
        assert_eq!(
            keyspace.digest(),
            keyspace.digest_by_walk(),
            "the digest after {last}"
        );
    }
    pairs.everything(&generator)?;
    Ok(pairs.done.len())
}

/// A cluster and a Redis whose clocks run, and jump together.
struct Clocks<'a> {
    server: &'a Server,
    cluster: &'a Cluster,
    /// By how many milliseconds the jumps of all rounds have advanced the clocks.
    ahead: u64,
}

impl Clocks<'_> {
    fn now(&self) -> u64 {
        let real = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        real.as_millis() as u64 + self.ahead
    }

    fn jump(&mut self, by: u64) {
        self.ahead += by;
        self.cluster
            .skew_clocks(i64::try_from(self.ahead).expect("not that far"));
        self.server.be_ahead(self.ahead);
        // On a busy machine, the nodes may need longer to agree on the time than `skew_clocks` waits.
        let wanted = self.now() / 1000;
        for node in self.cluster.addrs() {
            let mut client = Client::open(node).expect("the node listens");
            eventually("the node shows the new time", AGREED, || {
                let Reply::Array(time) = client.call(&["TIME"]).ok()? else {
                    return None;
                };
                (time[0].text()?.parse::<u64>().ok()? + 1 >= wanted).then_some(())
            });
        }
    }
}

/// A round with a cluster.
struct Round<'a, 'b> {
    clocks: &'a mut Clocks<'b>,
    pairs: Pairs<Connection>,
    generator: Generator,
    rng: StdRng,
}

/// Runs a round with two connections to different nodes. Some commands are in transactions and scripts, the clocks jump, and the second
/// connection writes keys that the first one watches.
fn cluster_round(clocks: &mut Clocks<'_>, seed: u64) -> Result<usize, String> {
    let mut rng = StdRng::seed_from_u64(seed);
    let nodes = clocks.cluster.addrs();
    let database = rng.random_range(0..3).to_string();
    let pairs = [(); 2].map(|()| {
        let protocol = either_protocol(&mut rng);
        let mut pair = Pair {
            redis: Connection::open(clocks.server.addr, protocol),
            quorate: Connection::open(nodes[rng.random_range(0..nodes.len())], protocol),
        };
        for connection in [&mut pair.redis, &mut pair.quorate] {
            connection.call(&[b"SELECT".to_vec(), database.clone().into_bytes()]);
        }
        pair
    });
    let generator = Generator::new(&mut rng, Times::going(clocks.now()));
    let mut round = Round {
        clocks,
        pairs: Pairs::new(pairs.into()),
        generator,
        rng,
    };
    let mut left = CLUSTER_ROUND;
    while left > 0 {
        left = left.saturating_sub(round.step()?);
    }
    round.pairs.everything(&round.generator)?;
    Ok(round.pairs.done.len())
}

impl Round<'_, '_> {
    /// Sends a command or a transaction, and returns how many commands it had.
    fn step(&mut self) -> Result<usize, String> {
        if self.rng.random_ratio(1, 60) {
            self.jump();
        }
        match self.rng.random_range(0..300) {
            0..5 => {
                let version = if self.rng.random() { "2" } else { "3" };
                self.pairs.both(0, &Command::exact(&["HELLO", version]).args);
                Ok(1)
            }
            5 => {
                self.pairs.command(0, &Generator::on_all_keys(&mut self.rng))?;
                Ok(1)
            }
            6..90 => self.transaction(),
            90..110 => self.one_by(1),
            110..140 => self.interactive(),
            _ => self.one_by(0),
        }
    }

    fn jump(&mut self) {
        let by = self.generator.times.jump(&mut self.rng);
        self.pairs.note(format!("{by} ms later:"));
        self.clocks.jump(by);
    }

    fn draw(&mut self) -> Command {
        if self.rng.random_ratio(1, 6) {
            self.generator.script(&mut self.rng)
        } else {
            self.generator.command(&mut self.rng)
        }
    }

    fn one_by(&mut self, who: usize) -> Result<usize, String> {
        let command = self.draw();
        self.pairs.command(who, &command)?;
        Ok(1)
    }

    /// Sends a transaction, perhaps after WATCH. Between its commands, the second connection may write, or the clocks may jump.
    fn transaction(&mut self) -> Result<usize, String> {
        if self.rng.random_ratio(1, 3) {
            let mut watch = Command::exact(&["WATCH"]);
            for _ in 0..self.rng.random_range(1..4) {
                watch.args.push(self.generator.any_key(&mut self.rng));
            }
            // Sometimes a watched key expires.
            let soon = self.rng.random_ratio(1, 8);
            if soon {
                let mut expire = Command::exact(&["PEXPIRE", "", times::BEFORE_A_JUMP_MS]);
                expire.args[1].clone_from(&watch.args[1]);
                self.pairs.command(0, &expire)?;
            }
            self.pairs.command(0, &watch)?;
            if soon && self.rng.random_ratio(2, 3) {
                self.jump();
            } else {
                self.meanwhile()?;
            }
        }
        let count = self.rng.random_range(1..6);
        let mut commands: Vec<Command> = (0..count).map(|_| self.draw()).collect();
        // After such a command the test deletes its key, which it can't do within a transaction.
        commands.retain(|command| command.order != Order::Number);
        self.pairs.queue(&commands)?;
        self.meanwhile()?;
        if self.rng.random_ratio(1, 20) {
            self.pairs.command(0, &Command::exact(&["DISCARD"]))?;
        } else {
            self.pairs.exec(commands)?;
        }
        Ok(count)
    }

    /// Only Quorate gets BEGIN and COMMIT. Its replies and values must be those that Redis has without a transaction.
    fn interactive(&mut self) -> Result<usize, String> {
        let count = self.rng.random_range(1..25);
        self.pairs.only_ours("BEGIN PINNED")?;
        for _ in 0..count {
            let command = self.draw();
            // The others would make the transaction fail.
            if !may_wait(&command.args) && has_right_arity(&command.args) {
                self.pairs.command(0, &command)?;
            }
        }
        self.pairs.only_ours("COMMIT")?;
        Ok(count)
    }

    fn meanwhile(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..30) {
            0 => self.jump(),
            1..10 => {
                let command = self.draw();
                if !changes_groups(&command.args) {
                    self.pairs.command(1, &command)?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

fn has_right_arity(args: &[Vec<u8>]) -> bool {
    let rest: Vec<Bytes> = args[1..].iter().cloned().map(Bytes::from).collect();
    commands::find(&args[0]).is_some_and(|spec| commands::check_arity(spec, &rest).is_ok())
}

/// Only in Quorate does WATCH notice these commands, if the stream had no group.
fn changes_groups(args: &[Vec<u8>]) -> bool {
    let names: [&[u8]; 6] = [
        b"XREADGROUP",
        b"XACK",
        b"XCLAIM",
        b"XAUTOCLAIM",
        b"XGROUP",
        b"XSETID",
    ];
    args.iter().any(|arg| names.contains(&&arg[..]))
}

fn either_protocol(rng: &mut StdRng) -> Protocol {
    if rng.random() {
        Protocol::Resp3
    } else {
        Protocol::Resp2
    }
}

/// Runs rounds with consecutive seeds until the time is over.
fn rounds(mut round: impl FnMut(u64) -> Result<usize, String>) {
    let limit = Duration::from_secs(count_from("QUORATE_DIFF_SECONDS").unwrap_or(8));
    let first = number_from("QUORATE_DIFF_SEED").unwrap_or(1);
    let (begin, mut seed, mut commands) = (Instant::now(), first, 0);
    let mut differences = Vec::new();
    while begin.elapsed() < limit && differences.len() < DIFFERENCES_MAX {
        match round(seed) {
            Ok(done) => commands += done,
            Err(difference) => differences.push(format!("seed {seed}, {difference}")),
        }
        seed += 1;
    }
    eprintln!(
        "{} rounds from seed {first} on, {commands} commands",
        seed - first
    );
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn the_state_machine_replies_and_stores_like_redis() {
    let Some(server) = Server::start() else { return };
    rounds(|seed| machine_round(&server, seed));
}

#[test]
fn a_cluster_replies_and_stores_like_redis() {
    let Some(server) = Server::start() else { return };
    let cluster = in_process::start(3, 4);
    let mut clocks = Clocks {
        server: &server,
        cluster: &cluster,
        ahead: 0,
    };
    rounds(|seed| cluster_round(&mut clocks, seed));
}
