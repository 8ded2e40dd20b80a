//! Runs a node's counts of keys one at a time, and keeps their results for all viewers with the same scope.
//!
//! A count goes on when its request has been answered, so a viewer of a large shard gets it by asking again. A result stays fresh for
//! [`REST`] times as long as it took, times the number of counts in the table. So repeating them takes at most that share of one thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::rpc::activity::{ActivityReply, KeyCount, KeyScope};
use quorate_base::GroupId;
use quorate_base::bounds::KEY_COUNTS_MAX;

/// For how long a request waits for a count.
pub(super) const WAIT: Duration = Duration::from_millis(1500);
/// The shortest time for which a result is fresh.
const FRESH: Duration = Duration::from_secs(5);
const REST: u32 = 10;
/// For so long after that, it is still the answer while the next count is under way.
const STALE: Duration = Duration::from_secs(60);

type Id = (GroupId, KeyScope);

#[derive(Default)]
pub(super) struct Counts {
    table: Mutex<BTreeMap<Id, Entry>>,
    /// Held by the count that runs.
    turn: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Entry {
    last: Option<Counted>,
    /// Closed when the count that is under way ends.
    running: Option<watch::Receiver<()>>,
}

struct Counted {
    result: Result<Arc<KeyCount>, String>,
    /// When the keys were copied.
    at: Instant,
    fresh_until: Instant,
    /// How many slots the shard had.
    slots: usize,
}

impl Counts {
    /// The count of a shard's keys. Runs `walk` unless that count is fresh or under way. With another number of `slots` it isn't fresh,
    /// since it would be added to counts of shards that have the same keys now.
    pub(super) async fn get(
        self: &Arc<Self>,
        (shard, slots): (GroupId, usize),
        scope: KeyScope,
        walk: impl Future<Output = Result<KeyCount, String>> + Send + 'static,
    ) -> Result<ActivityReply, String> {
        let id = (shard, scope);
        if let Some(mut running) = self.begin(&id, slots, walk)? {
            // Whether it ends in time or not, the table has the answer.
            let _ = timeout(WAIT, running.changed()).await;
        }
        let table = self.table.lock();
        let Some(last) = table.get(&id).and_then(|entry| entry.last.as_ref()) else {
            return Ok(ActivityReply::Counting);
        };
        Ok(ActivityReply::Keys {
            count: last.result.clone()?,
            age_ms: last.at.elapsed().as_millis() as u64,
        })
    }

    /// Returns what to wait for, unless there is a fresh result.
    fn begin(
        self: &Arc<Self>,
        id: &Id,
        slots: usize,
        walk: impl Future<Output = Result<KeyCount, String>> + Send + 'static,
    ) -> Result<Option<watch::Receiver<()>>, String> {
        let (now, mut table) = (Instant::now(), self.table.lock());
        let lasts = |entry: &Entry, more| {
            entry
                .last
                .as_ref()
                .is_some_and(|last| now < last.fresh_until + more)
        };
        table.retain(|_, entry| entry.running.is_some() || lasts(entry, STALE));
        if !table.contains_key(id) && KEY_COUNTS_MAX.is_reached(table.len()) {
            return Err("too many users with different rights have had keys counted lately".into());
        }
        let entry = table.entry(id.clone()).or_default();
        let has_moved = entry.last.as_ref().is_some_and(|last| last.slots != slots);
        if entry.running.is_none() && (has_moved || !lasts(entry, Duration::ZERO)) {
            let (ended, running) = watch::channel(());
            entry.running = Some(running);
            let (counts, id) = (Arc::clone(self), id.clone());
            quorate_host::spawn(async move {
                counts.run(id, slots, walk).await;
                drop(ended);
            });
        }
        Ok(entry.running.clone())
    }

    async fn run(&self, id: Id, slots: usize, walk: impl Future<Output = Result<KeyCount, String>>) {
        let _turn = self.turn.lock().await;
        let at = Instant::now();
        let result = walk.await.map(Arc::new);
        let mut table = self.table.lock();
        let rest = at.elapsed() * REST * table.len() as u32;
        let last = Some(Counted {
            result,
            at,
            slots,
            fresh_until: Instant::now() + rest.max(FRESH),
        });
        table.insert(id, Entry { last, running: None });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Asks for a count that takes so many seconds and finds so many keys. `None`: it is under way.
    async fn ask(counts: &Arc<Counts>, shard: u16, seconds: u64, keys: u64) -> Result<Option<u64>, String> {
        let walk = async move {
            sleep(Duration::from_secs(seconds)).await;
            Ok(KeyCount {
                keys,
                ..KeyCount::default()
            })
        };
        Ok(
            match counts
                .get((GroupId::Shard(shard), 1), KeyScope::All, walk)
                .await?
            {
                ActivityReply::Keys { count, .. } => Some(count.keys),
                _ => None,
            },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn viewers_share_a_count_and_a_long_one_is_seldom_repeated() {
        let counts = Arc::default();
        let both = tokio::join!(biased; ask(&counts, 0, 4, 1), ask(&counts, 0, 0, 2));
        assert_eq!(both, (Ok(None), Ok(None)));
        sleep(Duration::from_secs(40)).await;
        assert_eq!(ask(&counts, 0, 0, 3).await, Ok(Some(1)), "it is still fresh");
        sleep(Duration::from_secs(4)).await;
        assert_eq!(
            ask(&counts, 0, 2, 4).await,
            Ok(Some(1)),
            "the next one is under way"
        );
        assert_eq!(ask(&counts, 0, 0, 5).await, Ok(Some(4)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_shard_is_counted_again_when_slots_have_moved() {
        let counts = Arc::default();
        assert_eq!(ask(&counts, 0, 0, 9).await, Ok(Some(9)));
        let again = counts.get((GroupId::Shard(0), 2), KeyScope::All, async {
            Ok(KeyCount::default())
        });
        assert!(matches!(again.await, Ok(ActivityReply::Keys { count, .. }) if count.keys == 0));
    }

    #[tokio::test(start_paused = true)]
    async fn counts_run_one_at_a_time_and_their_number_is_bounded() {
        KEY_COUNTS_MAX.set(2);
        let counts = Arc::default();
        let both = tokio::join!(biased; ask(&counts, 0, 1, 1), ask(&counts, 1, 1, 2));
        assert_eq!(both, (Ok(Some(1)), Ok(None)));
        assert!(ask(&counts, 2, 0, 3).await.is_err());
        sleep(2 * STALE).await;
        assert_eq!(ask(&counts, 2, 0, 3).await, Ok(Some(3)));
        KEY_COUNTS_MAX.assert_reached();
    }
}
