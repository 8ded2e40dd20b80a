//! The scenario in which transactions over shards overlap all the time, so that some key of a shard is always locked. Reads of all these
//! keys must be answered, and must not starve the transactions.

use std::cell::Cell;

use futures::future::{join, join_all};
use rand::rngs::SmallRng;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Client, Sent, command};
use crate::profile::{Profile, Scenario, draw_reads};
use crate::world::{World, client_address};

const WRITERS: usize = 18;
/// By each reader.
const READS: usize = 10;

impl Profile {
    pub fn draw_busy(seed: u64, rng: &mut SmallRng) -> Profile {
        Profile {
            scenario: Scenario::Busy,
            reads: draw_reads(rng),
            latency_ms: 40,
            ..Profile::draw_unpublished(seed, rng)
        }
    }
}

impl World<'_> {
    pub fn read_busy_keys(&mut self) {
        let [one, other, ..] = &self.tags()[..] else {
            panic!("there are several shards");
        };
        let keys = [one, other].map(|tag| (0..WRITERS).map(|n| format!("{tag}{n}")).collect::<Vec<_>>());
        self.run_client("busy", async move {
            let is_over = Cell::new(false);
            let write = async |n: usize| {
                let mut client = Client::new(client_address(n % 3));
                let transaction = [
                    command(&["MULTI"]),
                    command(&["MSET", &keys[0][n], "1", &keys[1][n], "1"]),
                    // So that the transactions share no batch, in which all would begin and end together.
                    command(&["LOCK", &format!("{}:lock", keys[0][n]), "owner", "60000"]),
                    command(&["EXEC"]),
                ];
                while !is_over.get() {
                    let sent = client.send(&transaction).await;
                    let is_done =
                        matches!(&sent, Sent::Replied(replies) if matches!(replies[3], Frame::Array(_)));
                    assert!(is_done, "a transaction starves: {sent:?}");
                }
            };
            let read = async |n: usize| {
                let mut client = Client::new(client_address(n % 3));
                let mut words = vec!["MGET"];
                words.extend(keys[n % 2].iter().map(String::as_str));
                for _ in 0..READS {
                    assert!(client.done(&words).await.is_some(), "a read starves");
                }
            };
            let readers = async {
                join_all((0..6).map(&read)).await;
                is_over.set(true);
            };
            join(join_all((0..WRITERS).map(&write)), readers).await;
        });
        self.history.count("busy keys read");
    }
}
