//! `BEGIN` … `COMMIT` and the conditions of `EXEC`, as scripts of a few clients. Each line has a client, its commands and their replies:
//!
//! ```text
//! a: BEGIN PINNED; INCR $x -> OK; 11
//! ```
//!
//! The clients `a`, `b` and `c` are at different nodes. `$x` and `$y` begin as 10 and 20, and `$z` is absent. Each script runs with these
//! keys on one shard, and on three. `…` stands for any text.

mod anomalies;
mod conditions;
mod interactive;

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate::testing::Cluster;
use test_support::resp::{read_reply, render};
use test_support::resumable::pipeline;
use test_support::wire::TIMEOUT;

use crate::in_process;
use crate::resumable::check;

static CLUSTER: LazyLock<Cluster> = LazyLock::new(|| in_process::start(3, 4));

struct Client(BufReader<TcpStream>);

impl Client {
    fn at(cluster: &Cluster, node: usize) -> Client {
        let stream = TcpStream::connect(cluster.addrs()[node]).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
        Client(BufReader::new(stream))
    }

    /// Sends the commands as a pipeline.
    fn run(&mut self, lines: &str) -> String {
        self.0
            .get_mut()
            .write_all(&pipeline(lines))
            .expect("the node reads");
        let replies = lines.split("; ").map(|_| self.receive());
        replies.collect::<Vec<_>>().join("; ")
    }

    fn receive(&mut self) -> String {
        let reply = render(&read_reply(&mut self.0).expect("the node replies"));
        reply.replace("(integer) ", "").replace('"', "")
    }
}

/// Three keys that no other script uses, on these shards.
fn keys_on(cluster: &Cluster, shards: [u16; 3]) -> [String; 3] {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let ring = cluster.config().ring();
    shards.map(|shard| {
        let mut keys = std::iter::repeat_with(|| format!("key:{}", NEXT.fetch_add(1, Ordering::Relaxed)));
        let key = keys.find(|key| ring.shard_of(key.as_bytes()) == shard);
        key.expect("there is no end of numbers")
    })
}

fn play(script: &str) {
    play_in(&CLUSTER, script);
}

fn play_in(cluster: &Cluster, script: &str) {
    for shards in [[1, 1, 1], [0, 1, 2]] {
        let [x, y, z] = keys_on(cluster, shards);
        let mut clients = [0, 1, 2].map(|node| Client::at(cluster, node % cluster.addrs().len()));
        assert_eq!(clients[0].run(&format!("MSET {x} 10 {y} 20")), "OK");
        let script = script.replace("$x", &x).replace("$y", &y).replace("$z", &z);
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (commands, expected) = line[3..].split_once(" -> ").expect("a line has replies");
            let replies = clients[usize::from(line.as_bytes()[0] - b'a')].run(commands.trim());
            println!("{} -> {replies}", &line[..3 + commands.len()]);
            check(&replies, expected);
        }
    }
}
