//! Clients that rely on what can't go wrong in Redis, beside the faults of `pipelines.rs`.

use std::time::Duration;

use rand::RngExt;
use redis_protocol::resp2::types::BytesFrame as Frame;

use crate::client::{Sent, command};
use crate::workload::Worker;

/// Enough keys to have one on each shard.
const KEYS: usize = 12;
const PAUSE: Duration = Duration::from_millis(20);

impl Worker {
    /// Sends transactions without waiting for the reply to their `WATCH`.
    pub async fn trust_watch(mut self) {
        while !self.stop.get() {
            let key = format!("watched:{}", self.rng.random_range(0..KEYS));
            let commands = [command(&["WATCH", &key]), command(&["MULTI"]), command(&["EXEC"])];
            if let Sent::Replied(replies) = self.send(&commands).await
                && let [Frame::Error(why), _, executed] = &replies[..]
            {
                assert!(
                    !matches!(executed, Frame::Array(_)),
                    "EXEC has run after WATCH got {why}"
                );
                self.history.count("transactions whose WATCH was refused");
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits for the entries of streams that have one all the time.
    pub async fn trust_nil(mut self) {
        let mut filled = [false; KEYS];
        while !self.stop.get() {
            let at = self.rng.random_range(0..KEYS);
            let key = format!("stream:{}:{at}", self.id);
            let request: &[&str] = if filled[at] {
                &["XREAD", "COUNT", "1", "BLOCK", "200", "STREAMS", &key, "0"]
            } else {
                &["XADD", &key, "*", "f", "v"]
            };
            if let Sent::Replied(replies) = self.send(&[command(request)]).await {
                assert!(replies[0] != Frame::Null, "XREAD has found nothing in {key}");
                filled[at] |= !matches!(replies[0], Frame::Error(_));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }
}
