//! Encodes replies and messages for the client, unless `CLIENT REPLY` suppresses them. A client that reads very much must not hold up
//! others: large values aren't copied, and between many replies other tasks have their turn.

use tokio::task::yield_now;

use super::requests::Session;
use crate::connections::output::VALUE_BYTES_MIN;
use quorate_base::Reply;
use quorate_base::resp::{encode, header};

/// All replies are suppressed (`CLIENT REPLY OFF`).
pub(crate) const ALWAYS: u8 = u8::MAX;

impl Session {
    pub(super) async fn reply_to_all(&mut self, replies: Vec<Reply>) {
        for reply in replies {
            self.reply(&reply);
            if self.out.set_aside() {
                yield_now().await;
            }
        }
    }

    /// Replies to a request, unless `CLIENT REPLY` suppresses that.
    pub(super) fn reply(&mut self, reply: &Reply) {
        let mut explained = None;
        if let Reply::Error(why) = reply {
            self.shared.stats.error(why);
            explained = self.node.explain(why).map(Reply::Error);
        }
        let reply = explained.as_ref().unwrap_or(reply);
        match self.muted {
            // Confirmations of subscriptions are always sent.
            _ if matches!(reply, Reply::Push(_)) => {
                self.send(reply);
                self.muted -= u8::from((1..ALWAYS).contains(&self.muted));
            }
            0 => self.send(reply),
            ALWAYS => {}
            _ => self.muted -= 1,
        }
    }

    /// Adds a reply or a push message to the output buffer.
    pub(super) fn send(&mut self, reply: &Reply) {
        match reply {
            Reply::Bulk(value) if value.len() >= VALUE_BYTES_MIN => {
                header(&mut self.out.fresh, '$', value.len());
                self.out.add_value(value);
                self.out.fresh.extend_from_slice(b"\r\n");
            }
            // This includes large values inside the replies to `MGET` and `EXEC`.
            Reply::Array(items) => {
                header(&mut self.out.fresh, '*', items.len());
                for item in items {
                    self.send(item);
                    self.out.set_aside();
                }
            }
            _ => {
                if let Err(e) = encode(reply, self.state.protocol, &mut self.out.fresh) {
                    tracing::error!("a reply cannot be encoded: {e}");
                    self.closing = true;
                }
            }
        }
    }
}
