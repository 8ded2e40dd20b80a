//! Whole copies of remote values, which a cross-shard `RENAME` needs. Their memory is bounded however many clients send one, and runs that
//! need the same value at the same time fetch it once.
//!
//! A run counts a shared copy too, since it mostly encodes the value again: for its log entry, or for a third node.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use quorate_base::bounds::COPIES_BYTES_MAX;
use quorate_base::{GroupId, Millis};
use quorate_host::free;
use quorate_machine::values::Value;

/// Bytes for each permit of the semaphore.
const PIECE_BYTES: usize = 1 << 10;

/// Where a value was read. Values with the same origin are equal, since each write gives its key a new version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub shard: GroupId,
    pub key: Bytes,
    pub version: u64,
    /// A read leaves out the fields that have expired, so this tells which are left.
    pub next_expiry: Option<Millis>,
    /// Whether it has got another key since, which turns a lock into a plain string.
    pub is_moved: bool,
}

#[derive(Default)]
struct SharedCopy(OnceCell<Value>);

impl Drop for SharedCopy {
    fn drop(&mut self) {
        free(self.0.take());
    }
}

/// A run's share of its node's copies. It is released when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Copies {
    all: Arc<Semaphore>,
    by_origin: Arc<Mutex<BTreeMap<Origin, Weak<SharedCopy>>>>,
    own: Arc<Mutex<Option<OwnedSemaphorePermit>>>,
    /// By the ids of the run's references.
    by_id: Arc<Mutex<BTreeMap<u64, Arc<SharedCopy>>>>,
}

/// The memory of a node, of which nothing is taken.
impl Default for Copies {
    fn default() -> Copies {
        Copies {
            all: Arc::new(Semaphore::new(COPIES_BYTES_MAX.get() / PIECE_BYTES)),
            by_origin: Arc::default(),
            own: Arc::default(),
            by_id: Arc::default(),
        }
    }
}

fn pieces(bytes: usize) -> u32 {
    (bytes.min(COPIES_BYTES_MAX.get()) / PIECE_BYTES) as u32
}

impl Copies {
    /// An empty share of the same memory.
    pub(crate) fn for_run(&self) -> Copies {
        Copies {
            own: Arc::default(),
            by_id: Arc::default(),
            ..self.clone()
        }
    }

    /// Whether the run may make a copy of this size at once. One that has a copy always may, since two runs could wait for each other.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let mut own = self.own.lock();
        match (
            Arc::clone(&self.all).try_acquire_many_owned(pieces(bytes)),
            &mut *own,
        ) {
            (Ok(more), Some(own)) => own.merge(more),
            (Ok(more), None) => *own = Some(more),
            (Err(_), _) => COPIES_BYTES_MAX.note_reached(),
        }
        own.is_some()
    }

    /// As [`Copies::try_add`], but waits for other runs until the deadline.
    pub(crate) async fn add(&self, bytes: usize, deadline: Instant) -> bool {
        if self.try_add(bytes) {
            return true;
        }
        let taken = timeout_at(deadline, Arc::clone(&self.all).acquire_many_owned(pieces(bytes))).await;
        let mut own = self.own.lock();
        *own = taken.ok().and_then(Result::ok);
        own.is_some()
    }

    /// Lets [`Copies::get`] use the copy that other runs have or are fetching for this origin.
    pub(super) fn share(&self, id: u64, origin: &Origin) {
        let (mut by_origin, mut by_id) = (self.by_origin.lock(), self.by_id.lock());
        if by_id.is_empty() {
            by_origin.retain(|_, copy| copy.strong_count() > 0);
        }
        let copy = by_origin.get(origin).and_then(Weak::upgrade).unwrap_or_default();
        by_origin.insert(origin.clone(), Arc::downgrade(&copy));
        by_id.insert(id, copy);
    }

    /// The value of the reference with this id. Only one run at a time awaits its `fetch`, and the next one does if that fails.
    pub(super) async fn get<E>(
        &self,
        id: u64,
        fetch: impl Future<Output = Result<Value, E>>,
    ) -> Result<Value, E> {
        let copy = Arc::clone(self.by_id.lock().entry(id).or_default());
        copy.0.get_or_try_init(|| fetch).await.cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_run_waits_for_its_first_copy_and_never_for_further_ones() {
        let (node, most) = (Copies::default(), COPIES_BYTES_MAX.get());
        let (first, second) = (node.for_run(), node.for_run());
        assert!(first.try_add(2 * most) && first.try_add(most));
        let soon = || Instant::now() + Duration::from_secs(1);
        assert!(!second.add(most / 2, soon()).await);
        COPIES_BYTES_MAX.assert_reached();
        let (has_room, ()) = tokio::join!(second.add(most / 2, soon()), async { drop(first) });
        assert!(has_room && node.for_run().try_add(most / 2));
    }

    #[tokio::test]
    async fn runs_share_the_copy_of_one_version_while_one_of_them_lasts() {
        let (node, fetches) = (Copies::default(), Cell::new(0));
        let copy = async |id: u64, version: u64, is_lost: bool| {
            let (run, value) = (node.for_run(), Value::Str(version.to_string().as_bytes().into()));
            let origin = Origin {
                shard: GroupId::Shard(0),
                key: "key".into(),
                version,
                next_expiry: None,
                is_moved: false,
            };
            run.share(id, &origin);
            let fetch = async {
                fetches.update(|count| count + 1);
                tokio::task::yield_now().await;
                if is_lost { Err(()) } else { Ok(value.clone()) }
            };
            assert_eq!(run.get(id, fetch).await.ok(), (!is_lost).then_some(value));
            run
        };
        let runs =
            tokio::join!(biased; copy(1, 7, true), copy(2, 7, false), copy(3, 7, false), copy(4, 8, false));
        assert_eq!(fetches.get(), 3);
        drop(runs);
        copy(5, 7, false).await;
        assert_eq!(fetches.get(), 4);
    }
}
