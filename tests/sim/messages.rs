//! The scenario in which scripts publish the numbers that they count, and subscribers check their order (P15). Links are held up for a
//! while, so that a message that isn't waited for is overtaken.
//!
//! A subscriber may miss a message or get one late, if its connection ends afterwards. No node crashes here: `unpublished.rs` has that.

use std::time::Duration;

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::{Client, command, number};
use crate::workload::Worker;
use crate::world::World;

/// A node disconnects a subscriber within this time after a missed message.
const DISCONNECTS: Duration = Duration::from_secs(8);

const COUNT: &str = "for i = 2, #KEYS do redis.call('set', KEYS[i], 1) end
    redis.call('publish', 'counted', redis.call('incr', KEYS[1]))";

impl World<'_> {
    /// The scenario, up to the point where all faults are repaired.
    pub fn have_clients_publish(&mut self) {
        let end = self.sim.elapsed() + Duration::from_millis(self.profile.fault_ms);
        while self.sim.elapsed() < end {
            let pause = self.rng.random_range(50..300);
            self.run_for(Duration::from_millis(pause));
            let node = self.rng.random_range(0..self.hosts.len());
            let other = (node + self.rng.random_range(1..self.hosts.len())) % self.hosts.len();
            // Mostly shorter than the timeout of a delivery.
            let longest = if self.rng.random_bool(0.1) { 2500 } else { 400 };
            let lasts = Duration::from_millis(self.rng.random_range(0..longest));
            self.pause_reading(node, other);
            self.run_for(lasts);
            self.resume_reading(node, other);
        }
    }
}

/// The number in the next message. `None`: the connection has ended, or nothing has come by `limit`, which `Err` tells.
async fn hear(subscriber: &mut Client, limit: Instant) -> Result<Option<i64>, ()> {
    match timeout_at(limit, subscriber.receive()).await {
        Ok(Ok(Frame::Array(parts))) => Ok(parts.last().and_then(number)),
        Ok(_) => Ok(None),
        Err(_) => Err(()),
    }
}

impl Worker {
    /// The first clients subscribe, one at each node. The others publish.
    pub async fn publish_or_listen(mut self) {
        let place = usize::try_from(self.id - 1).expect("few clients");
        while !self.stop.get() {
            match place {
                _ if place < self.nodes.len() => self.listen(place).await,
                _ if place == self.nodes.len() => self.subscribe_and_publish().await,
                _ => self.count_aloud().await,
            }
            sleep(Duration::from_millis(self.rng.random_range(0..20))).await;
        }
    }

    pub async fn count_aloud(&mut self) {
        let other = format!("beside:{}", self.rng.random_range(0..8));
        let keys: &[&str] = if self.rng.random_bool(0.5) {
            &["1", "aloud"]
        } else {
            &["2", "aloud", &other]
        };
        self.history.count("numbers asked for");
        self.send(&[command(&[&["EVAL", COUNT], keys].concat())]).await;
    }

    pub async fn listen(&mut self, node: usize) {
        let mut subscriber = Client::new(self.nodes[node]);
        if subscriber.done(&["SUBSCRIBE", "counted"]).await.is_none() {
            return;
        }
        // It may get some of the messages that were published before its subscription was confirmed, and miss others.
        let (mut last, early) = (None, self.history.counted("numbers asked for").cast_signed());
        while !self.stop.get() {
            let heard = match hear(&mut subscriber, Instant::now() + Duration::from_millis(500)).await {
                Ok(Some(heard)) => heard,
                Ok(None) => return self.history.count("subscribers disconnected"),
                Err(()) => continue,
            };
            let follows = |last: &i64| (last + 1..=early.max(*last) + 1).contains(&heard);
            if let Some(last) = last.replace(heard).filter(|last| !follows(last)) {
                let limit = Instant::now() + DISCONNECTS;
                while let Ok(next) = hear(&mut subscriber, limit).await {
                    if next.is_none() {
                        return self.history.count("subscribers disconnected");
                    }
                }
                panic!("a message is out of order: {heard} came after {last}");
            }
            self.history.count("messages in order");
        }
    }

    /// Publishes on a channel that a client at another node has just subscribed to.
    async fn subscribe_and_publish(&mut self) {
        let (channel, node) = (
            self.fresh().to_string(),
            self.rng.random_range(0..self.nodes.len()),
        );
        let mut subscriber = Client::new(self.nodes[node]);
        let mut publisher = Client::new(self.nodes[(node + 1) % self.nodes.len()]);
        if publisher.done(&["PING"]).await.is_none()
            || subscriber.done(&["SUBSCRIBE", &channel]).await.is_none()
            || publisher.done(&["PUBLISH", &channel, "1"]).await.is_none()
        {
            return;
        }
        let heard = hear(&mut subscriber, Instant::now() + DISCONNECTS).await;
        assert!(
            heard.is_ok(),
            "a message is lost, although its subscription was confirmed"
        );
        self.history.count("new subscriptions");
    }
}
