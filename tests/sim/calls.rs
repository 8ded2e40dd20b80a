//! A client that sends single commands under its own numbers (`QUORATE CALL`) and never declares one finished. It sends them again and
//! again, through any node. The key's shard records the reply, so the record has to move with the slot.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::client::{Client, number};
use crate::verify::until;
use crate::world::{World, gateways};

const SESSION: &str = "ca11";
/// How many commands there are. Each has a key of its own, so that some are in slots that move.
const COMMANDS: usize = 24;
const PAUSE: Duration = Duration::from_millis(100);

/// Sends a copy of a command. Returns whether it was answered.
async fn call(node: SocketAddr, at: usize) -> bool {
    let (key, seq) = (format!("n:{at}"), (at + 1).to_string());
    let words = ["QUORATE", "CALL", SESSION, &seq, "1", "INCR", &key];
    let Some(reply) = Client::new(node).done(&words).await else {
        return false;
    };
    assert_eq!(
        number(&reply),
        Some(1),
        "a numbered INCR of {key} is executed again"
    );
    true
}

impl World<'_> {
    /// Has the client send random commands for so long. Doesn't wait for that.
    pub fn call_for(&mut self, span: Duration) {
        let history = Rc::clone(&self.history);
        let mut rng = SmallRng::seed_from_u64(self.rng.random());
        self.sim.client("caller", async move {
            let (nodes, start) = (gateways(), Instant::now());
            let mut was_answered = [false; COMMANDS];
            until(PAUSE, async || {
                let node = nodes[rng.random_range(0..nodes.len())];
                let at = rng.random_range(0..COMMANDS);
                if call(node, at).await && std::mem::replace(&mut was_answered[at], true) {
                    history.count("numbered commands sent again");
                }
                (start.elapsed() >= span).then_some(())
            })
            .await;
            Ok(())
        });
    }

    /// Has the client send each command once more. Doesn't wait for that. A number that a shard has refused stays refused.
    pub fn call_all(&mut self) {
        self.sim.client("last-caller", async move {
            for (at, node) in (0..COMMANDS).zip(gateways().into_iter().cycle()) {
                call(node, at).await;
            }
            Ok(())
        });
    }
}
