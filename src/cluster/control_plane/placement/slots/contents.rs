//! What a shard sends of the slots that it gives away, in pieces of limited size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;

use quorate_base::SessionId;
use quorate_base::bounds::MOVED_ITEMS_MAX;
use quorate_host::{Urgency, background, is_simulated};
use quorate_machine::{Arrival, Forgotten, SessionRow, SlotsCopy};

const BYTES_MAX: usize = 1 << 20;

/// Puts items together, up to [`MOVED_ITEMS_MAX`] or little more than [`BYTES_MAX`]. A large value comes in several items.
pub(crate) fn chunks(items: impl Iterator<Item = Arrival>) -> impl Iterator<Item = Vec<Arrival>> {
    let mut items = items.peekable();
    std::iter::from_fn(move || {
        items.peek()?;
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while !MOVED_ITEMS_MAX.is_reached(chunk.len())
            && bytes < BYTES_MAX
            && let Some(item) = items.next()
        {
            bytes += item.weight();
            chunk.push(item);
        }
        Some(chunk)
    })
}

/// The differences between two copies, found by another thread. That goes on only when a chunk is taken, so few are in memory.
pub(crate) fn changes(before: Arc<SlotsCopy>, now: Arc<SlotsCopy>) -> mpsc::Receiver<Vec<Arrival>> {
    if is_simulated() {
        // In a simulation there is no other thread.
        let all: Vec<_> = chunks(now.changes_since(&before)).collect();
        let (sender, receiver) = mpsc::channel(all.len().max(1));
        for chunk in all {
            // The channel has room for all chunks.
            let _ = sender.try_send(chunk);
        }
        return receiver;
    }
    let (sender, receiver) = mpsc::channel(1);
    quorate_host::spawn(async move {
        let finding = move || {
            for chunk in chunks(now.changes_since(&before)) {
                if sender.blocking_send(chunk).is_err() {
                    break;
                }
            }
            Ok(())
        };
        // Some contents are missing then. The digests differ, so the move is called off.
        if let Err(e) = background("quorate-slots", Urgency::Lower, finding).await {
            tracing::warn!("the contents of slots can't be read: {e}");
        }
    });
    receiver
}

/// The sessions and recorded replies that were sent, so that each is sent once.
#[derive(Debug, Default)]
pub(crate) struct SentReplies {
    /// By session: its watermark, and the numbers above it.
    sessions: BTreeMap<SessionId, (u64, BTreeSet<u64>)>,
    rows: BTreeMap<SessionId, SessionRow>,
    forgotten: Forgotten,
}

impl SentReplies {
    /// Whether this has to be sent. Notes that it is.
    pub(crate) fn is_news(&mut self, item: &Arrival) -> bool {
        match item {
            Arrival::Reply { id, .. } => self.sessions.entry(id.session).or_default().1.insert(id.seq),
            Arrival::Finished { session, below } => self.finish(*session, *below),
            Arrival::Session(row) => {
                self.finish(row.session, row.below);
                self.rows.insert(row.session, *row) != Some(*row)
            }
            Arrival::Forgotten(now) => std::mem::replace(&mut self.forgotten, now.clone()) != *now,
            _ => true,
        }
    }

    /// Returns whether the watermark is new.
    fn finish(&mut self, session: SessionId, below: u64) -> bool {
        let (known, numbers) = self.sessions.entry(session).or_default();
        *numbers = numbers.split_off(&below);
        std::mem::replace(known, below) != below
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use quorate_base::RequestId;
    use quorate_machine::Response;

    #[test]
    fn chunks_have_limited_numbers_of_items_and_bytes() {
        let remove = |len: usize| Arrival::Remove {
            key: Bytes::from(vec![b'k'; len]),
        };
        let sizes = |items: Vec<Arrival>| {
            chunks(items.into_iter())
                .map(|chunk| chunk.len())
                .collect::<Vec<_>>()
        };
        assert_eq!(sizes(vec![remove(1); 2500]), [1000, 1000, 500]);
        assert_eq!(sizes(vec![remove(BYTES_MAX / 2); 5]), [2, 2, 1]);
        assert_eq!(sizes(Vec::new()), [0_usize; 0]);
    }

    #[test]
    fn each_reply_is_sent_once() {
        let reply = |seq| Arrival::Reply {
            id: RequestId { session: 7, seq },
            below: 1,
            response: Response::Done,
        };
        let finished = |below| Arrival::Finished { session: 7, below };
        let mut sent = SentReplies::default();
        let news = [
            finished(1),
            reply(1),
            reply(2),
            finished(1),
            reply(1),
            reply(3),
            finished(3),
        ];
        let news = news.map(|item| sent.is_news(&item));
        assert_eq!(news, [true, true, true, false, false, true, true]);
        assert_eq!(
            sent.sessions[&7],
            (3, [3].into()),
            "finished numbers are forgotten"
        );
    }
}
