//! The scenario in which a cluster chooses its number of shards: it splits by load, by size and for a new node, and merges after each.
//! Meanwhile a client at each node transfers money, and must see no error.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate::machine::map::ClusterMap;
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::interval;

use crate::client::{Client, Sent, command};
use crate::profile::{Profile, Scenario};
use crate::workload::ACCOUNTS;
use crate::world::{World, client_address};

const STEP: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(500);
/// Longer than it takes to measure a load and to split for it.
const NOTICED: Duration = Duration::from_secs(6);
const SEND_EVERY: Duration = Duration::from_millis(100);
/// Together 12,000 writes a second.
const WRITERS: usize = 8;
const PIPELINE: usize = 150;

impl Profile {
    pub fn draw_sharding(_: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            snapshot_log_bytes: 1 << 20,
            scenario: Scenario::Sharding,
            ..Profile::draw_members(0, rng)
        }
    }
}

async fn send(client: &mut Client, commands: &[Frame]) -> Vec<Frame> {
    match client.send(commands).await {
        Sent::Replied(replies) if !replies.iter().any(|reply| matches!(reply, Frame::Error(_))) => replies,
        other => panic!("a client sees an error: {other:?}"),
    }
}

async fn transfer(host: usize, stop: Rc<Cell<bool>>) -> turmoil::Result {
    let (mut client, mut ticks, mut done) = (Client::new(client_address(host)), interval(SEND_EVERY), 0_u64);
    while !stop.get() {
        ticks.tick().await;
        let [from, to] = [done, done + 1].map(|account| format!("a:{}", account % ACCOUNTS));
        let commands = [
            command(&["MULTI"]),
            command(&["DECR", &from]),
            command(&["INCR", &to]),
            command(&["INCR", &format!("transfers:{host}")]),
            command(&["EXEC"]),
        ];
        let replies = send(&mut client, &commands).await;
        done += 1;
        assert!(
            matches!(&replies[4], Frame::Array(all) if all[2] == Frame::Integer(done.cast_signed())),
            "transfer {done}: {replies:?}"
        );
    }
    Ok(())
}

/// Writes to so many keys, until they are 0.
async fn flood(keys: Rc<Cell<usize>>) -> turmoil::Result {
    let (mut client, mut ticks) = (Client::new(client_address(0)), interval(SEND_EVERY));
    while keys.get() > 0 {
        let set = |n: usize| command(&["SET", &format!("hot:{}", n % keys.get()), "1"]);
        send(&mut client, &(0..PIPELINE).map(set).collect::<Vec<_>>()).await;
        ticks.tick().await;
    }
    Ok(())
}

impl World<'_> {
    fn operate(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        assert!(self.succeeds(0, &[&words[..]]), "{line}");
    }

    fn await_map(&mut self, what: &str, is_wanted: impl Fn(&ClusterMap) -> bool) {
        let end = self.sim.elapsed() + STEP;
        while !is_wanted(&self.map()) {
            assert!(self.sim.elapsed() < end, "no {what} within {STEP:?}");
            self.run_for(LOOK);
        }
        self.tell(what);
    }

    /// Waits until several shards have the slots, and after the command, until one has.
    fn split_and_merge(&mut self, line: &str) {
        self.await_map("split", |map| {
            map.slots.wanted > 1 && map.slots.spreading.is_none()
        });
        assert!(self.map().slots.owners.contains(&1));
        self.operate(line);
        self.await_map("merge", |map| map.slots.owners.iter().all(|owner| *owner == 0));
        self.history.count("splits and merges");
    }

    pub fn have_shards_follow_the_load(&mut self) {
        self.await_map("first map", |map| map.epoch > 0);
        self.heal();
        for host in 0..3 {
            self.sim
                .client(format!("bank-{host}"), transfer(host, Rc::clone(&self.stop)));
        }
        self.operate("QUORATE SHARDS SET AUTO");

        let keys = Rc::new(Cell::new(1));
        for writer in 0..WRITERS {
            self.sim
                .client(format!("flood-{writer}"), flood(Rc::clone(&keys)));
        }
        self.run_for(NOTICED);
        assert_eq!(self.map().slots.wanted, 0, "a hot key causes a split");
        keys.set(PIPELINE);
        self.await_map("split by load", |map| map.slots.wanted > 1);
        keys.set(0);
        self.split_and_merge("CONFIG SET shard-merge-after 2");

        for key in 0..50 {
            self.operate(&format!("SET large:{key} {}", "v".repeat(3000)));
        }
        self.operate("CONFIG SET shard-max-size 140kb");
        self.split_and_merge("CONFIG SET shard-max-size 1gb");

        self.begin(3);
        self.split_and_merge("QUORATE REMOVE 4");

        self.operate("QUORATE SHARDS SET 1");
        self.operate("CONFIG SET shard-max-size 140kb");
        self.run_for(NOTICED);
        assert_eq!(self.map().slots.wanted, 1, "the operator's number is changed");
        self.stop.set(true);
        self.run_client("reasons", async {
            for host in 0..3 {
                let rows = Client::new(client_address(host))
                    .done(&["QUORATE", "SHARDS"])
                    .await;
                let rows = format!("{rows:?}");
                for reason in ["bottleneck", "too large", "fair shares", "quiet"] {
                    assert!(rows.contains(reason), "{reason}: {rows}");
                }
            }
        });
    }
}
