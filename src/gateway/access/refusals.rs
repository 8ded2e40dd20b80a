//! `ACL LOG`: the refusals of this node's clients, the newest first. Equal ones within a minute share an entry.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::ACL_LOG_ENTRIES_MAX;
use quorate_base::{Millis, Reply};

/// The values of [`Refusal::reason`].
const REASONS: [&str; 4] = ["auth", "command", "key", "channel"];

/// As in Redis: only the newest entries are compared with a new one, and only for this time.
const COMPARED: usize = 10;
const SAME_FOR: Duration = Duration::from_secs(60);

/// Bytes of a name that an entry keeps.
const NAME_BYTES_MAX: usize = 1024;

/// A name as entries keep it. A slice would keep the client's whole buffer in memory.
#[must_use]
pub(crate) fn kept(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)])
}

/// Where a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Context {
    TopLevel,
    Multi,
    Script,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// One of [`REASONS`].
    pub reason: &'static str,
    pub context: Context,
    /// The command, key or channel.
    pub object: Bytes,
    pub user: Bytes,
}

#[derive(Debug)]
struct Entry {
    refusal: Refusal,
    id: i64,
    count: i64,
    created: Instant,
    at: Instant,
    /// The client's line in `CLIENT LIST`.
    client: String,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals {
    entries: Mutex<VecDeque<Entry>>,
    next_id: AtomicI64,
    /// How many there were since the node has started, for each of [`REASONS`].
    counts: [AtomicU64; REASONS.len()],
}

impl Refusals {
    pub(crate) fn note(&self, refusal: Refusal, client: String) {
        if let Some(count) = self.counter(refusal.reason) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let is_same = |entry: &Entry| entry.refusal == refusal && now - entry.at <= SAME_FOR;
        let known = entries.iter().take(COMPARED).position(is_same);
        let before = known.and_then(|at| entries.remove(at));
        let (id, created, count) = match before {
            Some(before) => (before.id, before.created, before.count + 1),
            None => (self.next_id.fetch_add(1, Ordering::Relaxed), now, 1),
        };
        entries.push_front(Entry {
            refusal,
            id,
            count,
            created,
            at: now,
            client,
        });
        if ACL_LOG_ENTRIES_MAX.is_exceeded(entries.len()) {
            entries.pop_back();
        }
    }

    fn counter(&self, reason: &str) -> Option<&AtomicU64> {
        let at = REASONS.iter().position(|known| *known == reason)?;
        self.counts.get(at)
    }

    /// How many refusals there were for this reason.
    #[must_use]
    pub(crate) fn count(&self, reason: &str) -> u64 {
        let counter = self.counter(reason);
        counter.map_or(0, |count| count.load(Ordering::Relaxed))
    }

    pub(crate) fn clear(&self) {
        self.entries.lock().clear();
    }

    /// The newest entries, up to `most`.
    #[must_use]
    pub(crate) fn shown(&self, most: usize, now: Millis) -> Reply {
        let time = |at: Instant| {
            Reply::Int(
                now.saturating_sub(at.elapsed().as_millis() as Millis)
                    .cast_signed(),
            )
        };
        let shown = |entry: &Entry| {
            let context = match entry.refusal.context {
                Context::TopLevel => "toplevel",
                Context::Multi => "multi",
                Context::Script => "lua",
            };
            let fields = [
                ("count", Reply::Int(entry.count)),
                ("reason", Reply::bulk(entry.refusal.reason)),
                ("context", Reply::bulk(context)),
                ("object", Reply::Bulk(entry.refusal.object.clone())),
                ("username", Reply::Bulk(entry.refusal.user.clone())),
                ("age-seconds", Reply::Double(entry.at.elapsed().as_secs_f64())),
                ("client-info", Reply::bulk(entry.client.clone())),
                ("entry-id", Reply::Int(entry.id)),
                ("timestamp-created", time(entry.created)),
                ("timestamp-last-updated", time(entry.at)),
            ];
            Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
        };
        Reply::Array(self.entries.lock().iter().take(most).map(shown).collect())
    }
}
