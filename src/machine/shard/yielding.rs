//! How a transaction lets blocked clients go first. The leader can't hold it back like a plain write (`txn/sequencer/precedence.rs`): it
//! has keys in a scheduler, a coordinator or another shard, which the woken client's command may need. So it is refused, and frees them
//! all.
//!
//! ```text
//!  gateway: Offered ─▶ leader: it would take a woken client's element ─┬─ Later ─▶ the gateway tries again after a pause
//!                                                                      └─ Apart ─▶ the gateway runs its parts one by one
//! ```
//!
//! Only the leader knows who waits, so it writes its verdict into the request.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::keyspace::{Keyspace, Stored};
use crate::overlay::Overlay;
use crate::values::ValueRef;
use crate::values::stream::{self, Id};
use crate::{Failed, Options, RequestOption};
use quorate_base::{Mutant, Reply, mutant};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Yield {
    /// The leader may refuse the request. Gateways offer that only for the first tries, so that none starves.
    Offered,
    /// Between two independent jobs or scripts, this list or sorted set had more elements than their effects leave. For a stream, `len`
    /// of them added entries of which a group has since read some; it is `usize::MAX` if one was deleted.
    Peak { key: Bytes, len: usize },
    /// The request has to be sent again.
    Later,
    /// The request fails as if its replies were too large. One of its independent parts may have pushed what another takes.
    Apart,
    /// The commands are plain writes of several clients, of which none may wait for another's key. So whatever would hold up the request
    /// makes it fail, as [`Yield::Apart`] does: blocked clients, a turn or a lock.
    Joined,
}

impl Yield {
    #[must_use]
    pub fn is_in(&self, options: &Options) -> bool {
        options
            .iter()
            .any(|one| matches!(one, RequestOption::Yield(one) if one == self))
    }

    pub(super) fn failure(options: &Options) -> Option<Failed> {
        Yield::Apart.is_in(options).then(Yield::apart)
    }

    pub(super) fn apart() -> Failed {
        Failed {
            at: 0,
            reply: Reply::too_large(0),
        }
    }
}

/// The number of elements that can be popped from a value.
pub(super) fn elements(value: Option<ValueRef<'_>>) -> usize {
    value.map_or(0, ValueRef::poppable)
}

/// The `len` of a [`Yield::Peak`] for a stream that has lost a new entry.
pub(super) const ENTRY_DELETED: usize = usize::MAX;

/// Finds the [`Yield::Peak`]s of a batch that runs outside the log.
#[derive(Debug, Default)]
pub struct Peaks {
    lengths: BTreeMap<Bytes, usize>,
    /// For each step that has added to a stream, its number and the newest entry.
    added: BTreeMap<Bytes, Vec<(usize, Id)>>,
    steps: usize,
}

impl Peaks {
    /// Ends a step. To be called wherever Redis would serve blocked clients.
    pub fn note(&mut self, view: &Overlay<'_>) {
        self.steps += 1;
        for (key, write) in &view.writes.keys {
            let value = write.as_ref().map(|(value, _)| value.view());
            let len = elements(value);
            if len > 0 && len > self.lengths.get(key).copied().unwrap_or(0) {
                self.lengths.insert(key.clone(), len);
            }
            if let Some(id) = value.and_then(newest) {
                let added = self.added.entry(key.clone()).or_default();
                let before = added.last().map(|(_, id)| *id);
                if Some(id) > before.or_else(|| newest(view.kept(key)?.value())) {
                    added.push((self.steps, id));
                }
            }
        }
    }

    /// The keys that have less for blocked clients in the end, with the `len` of their peaks.
    #[must_use]
    pub fn above(mut self, end: &Keyspace) -> BTreeMap<Bytes, usize> {
        let value = |key: &Bytes| end.get(key).map(Stored::value);
        self.lengths.retain(|key, len| *len > elements(value(key)));
        for (key, added) in self.added {
            // The last step may take its own entries.
            let Some(&(_, first)) = added.first().filter(|(step, _)| *step < self.steps) else {
                continue;
            };
            let len = match value(&key).and_then(|value| delivered_of(value, &added)) {
                None => ENTRY_DELETED,
                Some(delivered) if delivered >= first => added.len(),
                Some(_) => continue,
            };
            self.lengths.insert(key, len);
        }
        self.lengths
    }
}

/// The largest id that a group of this stream has read. `None` if it may lack one of the entries that were `added`.
fn delivered_of(value: ValueRef<'_>, added: &[(usize, Id)]) -> Option<Id> {
    let (first, last) = (added.first()?.1, added.last()?.1);
    if let Some(remote) = value.remote() {
        let stream = remote.outline.stream?;
        let has_all = stream.oldest <= first && stream.newest >= last && stream.deleted < first;
        return has_all.then_some(stream.delivered.unwrap_or_default());
    }
    let stream = stream::of(value)?;
    let mut entries = stream.range(first..);
    let has_all = added.iter().all(|(_, id)| entries.any(|(found, _)| found == *id));
    let delivered = stream.groups().map(|(_, group)| group.delivered).max();
    has_all.then_some(delivered.unwrap_or_default())
}

fn newest(value: ValueRef<'_>) -> Option<Id> {
    let id = match value.remote() {
        Some(remote) => remote.outline.stream?.newest,
        None => stream::of(value)?.newest_id()?,
    };
    (!mutant::is(Mutant::BatchesHideEntries)).then_some(id)
}
