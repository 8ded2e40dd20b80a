//! The clients of swarm runs that hear of others' writes: subscribers, a Redis replica, and clients with a cache.

use std::time::Duration;

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Sent, command, text};
use crate::shape::one_of;
use crate::verify::until;
use crate::workload::{Ended, Worker};

/// The pause before an observer connects again.
const PAUSE: Duration = Duration::from_millis(300);
/// Longer than the faults of a run and the greatest delay of an invalidation together.
const INVALIDATED: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub enum Observer {
    Messages,
    Events,
    Replica,
}

impl Worker {
    pub async fn observe(mut self, observer: Observer) {
        while !self.stop.get() {
            let node = self.rng.random_range(0..self.nodes.len());
            let client = Client::new(self.nodes[node]);
            match observer {
                Observer::Messages => self.listen(node).await,
                Observer::Events => self.until_stopped(self.check_events(client)).await,
                Observer::Replica => self.until_stopped(self.check_replication(client)).await,
            }
            sleep(PAUSE).await;
        }
    }

    async fn until_stopped(&self, work: impl Future<Output = Option<()>>) {
        tokio::select! {
            biased;
            () = until(PAUSE, async || self.stop.get().then_some(())) => {}
            _ = work => {}
        }
    }

    /// A strict transaction that fails has no events. Returns when the connection ends.
    async fn check_events(&self, mut client: Client) -> Option<()> {
        client
            .done(&["SUBSCRIBE", "__keyevent@0__:set", "__keyevent@0__:append"])
            .await?;
        // The confirmation of the second channel.
        client.receive().await.ok()?;
        loop {
            self.check_not_rolled_back(next_words(&mut client).await?.last()?);
            self.history.count("keyspace events");
        }
    }

    /// Each pair of keys comes whole, in a `MULTI` with no other pair. Returns when the connection ends.
    async fn check_replication(&self, mut client: Client) -> Option<()> {
        client.become_replica().await?;
        let (mut keys, mut is_in_multi) = (Vec::new(), false);
        loop {
            let words = next_words(&mut client).await?;
            match words[0].as_str() {
                "MULTI" => is_in_multi = true,
                "EXEC" => is_in_multi = false,
                "SELECT" => {}
                _ => keys.extend(words.get(1).cloned()),
            }
            if is_in_multi || keys.is_empty() {
                continue;
            }
            let [firsts, seconds] =
                ["u:", "m:"].map(|prefix| keys.iter().filter(|key| key.starts_with(prefix)).count());
            assert!(
                firsts == seconds && firsts <= 1,
                "a replica gets {keys:?} as one transaction"
            );
            for key in keys.drain(..) {
                self.check_not_rolled_back(&key);
            }
            self.history.count("transactions at a replica");
        }
    }

    fn check_not_rolled_back(&self, key: &str) {
        if let Some(("u" | "m", element)) = key.split_once(':')
            && let Ok(element) = element.parse::<u64>()
        {
            let has_failed = self.history.rolled_back.borrow().contains(&element);
            assert!(
                !has_failed,
                "a write of {key} is reported, but its transaction fails"
            );
        }
    }

    /// Writes a key that another client has cached. That one gets an invalidation, or loses its connection.
    pub async fn write_cached_key(&mut self) {
        let (key, node) = (
            format!("cached:{}", self.fresh()),
            one_of(&mut self.rng, &self.nodes),
        );
        let (mut reader, mut listener) = (Client::new(node), Client::new(node));
        if cache(&key, &mut reader, &mut listener).await.is_none() {
            return sleep(PAUSE).await;
        }
        let write = command(&["MSET", &key, "1", "beside:0", "1"]);
        if !matches!(self.exec(vec![write]).await, Ended::Committed(_)) {
            return;
        }
        match timeout(INVALIDATED, listener.receive()).await {
            Ok(Ok(_)) => self.history.count("invalidations"),
            Ok(Err(_)) => {}
            Err(_) => assert!(
                reader.done(&["PING"]).await.is_none(),
                "{key} is never invalidated"
            ),
        }
    }
}

async fn cache(key: &str, reader: &mut Client, listener: &mut Client) -> Option<()> {
    let id = text(&listener.done(&["CLIENT", "ID"]).await?)?;
    listener.done(&["SUBSCRIBE", "__redis__:invalidate"]).await?;
    let commands = [
        command(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id]),
        command(&["GET", key]),
    ];
    let Sent::Replied(replies) = reader.send(&commands).await else {
        return None;
    };
    matches!(replies[..], [Frame::SimpleString(_), Frame::Null]).then_some(())
}

/// `None` if the connection has ended.
async fn next_words(client: &mut Client) -> Option<Vec<String>> {
    match client.receive().await {
        Ok(Frame::Array(words)) => Some(words.iter().filter_map(text).collect()),
        _ => None,
    }
}
