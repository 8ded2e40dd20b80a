//! Records writes that this node wants to hear of: of keys that blocking commands wait for, of keys that clients cache, and keyspace
//! events. It isn't part of the replicated state. Replicas differ in it, and digests and snapshots leave it out.
//!
//! Events couldn't be replicated state, because nodes learn of the setting for them at different moments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Key;
use super::absent::AbsentKeys;
use super::tracked::Tracked;
use crate::commands::Need;
use crate::notices::Notices;
use quorate_base::bounds::PUSHES_MAX;
use quorate_base::{Mutant, RequestId, mutant};

/// The blocked clients at a key.
#[derive(Debug, Clone, Default)]
pub(crate) struct Wanted {
    /// How many wait for the key or were called to it, by their need.
    pub clients: Vec<(Need, usize)>,
    /// How many have left since there was none.
    pub left: usize,
}

/// The recorded writes; see the module.
#[derive(Debug, Clone, Default)]
pub struct WriteWatch {
    /// Keys that blocking commands wait for.
    pub(crate) wanted: BTreeMap<Bytes, Wanted>,
    /// Those of them that were written since [`WriteWatch::take_written`].
    written: BTreeSet<Bytes>,
    /// Keys that clients cache (`CLIENT TRACKING`).
    pub tracked: Tracked,
    /// Keyspace events.
    pub notices: Notices,
    /// Absent keys under `WATCH`. Other writes count for them than for [`WriteWatch::note`].
    pub(crate) absent: AbsentKeys,
    /// Only in a fork of the state (`fork.rs`).
    listed: Option<Listed>,
}

/// The writes of a fork.
#[derive(Debug, Clone)]
enum Listed {
    /// Each key with the request that has written it.
    Keys(Vec<(Key, Option<RequestId>)>),
    /// Any key may have been written, or they were too many to be reported one by one.
    All,
}

impl WriteWatch {
    /// Records writes of a key from now on. `clients` are those that wait for it or were called to it.
    pub fn want(&mut self, key: &Bytes, clients: Vec<(Need, usize)>) {
        let count = |clients: &[(Need, usize)]| clients.iter().map(|(_, count)| count).sum::<usize>();
        let wanted = self.wanted.entry(key.clone()).or_default();
        wanted.left += count(&wanted.clients).saturating_sub(count(&clients));
        wanted.clients = clients;
    }

    pub fn forget(&mut self, key: &[u8]) {
        self.wanted.remove(key);
        self.written.remove(key);
    }

    /// To be called for each key that is written.
    pub fn note(&mut self, key: &[u8]) {
        if !self.wanted.is_empty()
            && let Some((key, _)) = self.wanted.get_key_value(key)
        {
            self.written.insert(key.clone());
        }
        self.tracked.note(key);
        match &mut self.listed {
            Some(Listed::Keys(keys)) if !PUSHES_MAX.is_reached(keys.len()) => {
                keys.push((Key::from(key), self.tracked.writer()));
            }
            Some(listed) => *listed = Listed::All,
            None => {}
        }
    }

    pub(crate) fn fork(&self) -> WriteWatch {
        WriteWatch {
            notices: self.notices.fork(),
            absent: AbsentKeys::for_fork(),
            listed: Some(Listed::Keys(Vec::new())),
            ..WriteWatch::default()
        }
    }

    /// Records the writes and messages of a fork.
    pub(crate) fn join(&mut self, fork: &mut WriteWatch) {
        self.notices.join(&mut fork.notices);
        self.absent.join(&mut fork.absent);
        if mutant::is(Mutant::ForkHidesWrites) {
            return;
        }
        let Some(Listed::Keys(keys)) = &fork.listed else {
            return self.note_all();
        };
        for (key, writer) in keys {
            self.tracked.by(*writer);
            self.note(key);
        }
    }

    /// To be called when a snapshot has replaced the state.
    pub fn note_other_state(&mut self) {
        self.note_all();
        self.absent.note_all();
        self.notices.forget_prepared();
    }

    /// To be called when any key may have been written.
    pub(crate) fn note_all(&mut self) {
        self.written = self.wanted.keys().cloned().collect();
        self.tracked.note_all();
        if let Some(listed) = &mut self.listed {
            *listed = Listed::All;
        }
    }

    #[must_use]
    pub fn has_written(&self) -> bool {
        !self.written.is_empty()
    }

    /// The wanted keys that were written since the last call.
    #[must_use]
    pub fn take_written(&mut self) -> BTreeSet<Bytes> {
        std::mem::take(&mut self.written)
    }
}
