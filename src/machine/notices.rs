//! Collects keyspace events, for clients that subscribe to `__keyspace@0__:…` or `__keyevent@0__:…`.
//!
//! The replica that proposed a log entry publishes its events when it applies the entry. So each event is published at most once, and is
//! lost if the leader dies. Events of a prepared transaction wait at each replica for the decision.
//!
//! Like the rest of [`super::keyspace::interest`], this isn't part of the replicated state: each node's settings decide which events it collects.

use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_base::AttemptId;
use quorate_base::events::Events;
use quorate_base::limits::{PUSHES_BYTES_MAX, PUSHES_MAX};

/// A keyspace event: what a command has done to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub class: Events,
    pub event: &'static str,
    pub key: Bytes,
}

/// The state of a key before a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Before {
    Absent,
    /// The key had expired, but there was no event for that yet.
    Expired,
    There,
}

/// A write of one key, by one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Touched {
    pub key: Bytes,
    pub before: Before,
    /// Whether the key exists after the write.
    pub after: bool,
}

impl Touched {
    /// The events if expired fields of a hash were removed.
    pub(super) fn expired_fields(self) -> Vec<Notice> {
        let notice = |class, event, key| Notice { class, event, key };
        let mut notices = vec![notice(Events::HASH, "hexpired", self.key.clone())];
        if !self.after {
            notices.push(notice(Events::GENERIC, "del", self.key));
        }
        notices
    }
}

/// What is recorded while commands run on a view of the keys (`machine/overlay.rs`).
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// Writes of the current command, from which its events are derived.
    pub touched: Vec<Touched>,
    /// Events of all commands so far.
    pub notices: Vec<Notice>,
}

/// The events of one replica.
#[derive(Debug, Clone, Default)]
pub struct Notices {
    /// Whether events are collected at all.
    on: bool,
    /// Whether this node has proposed the entry that is being applied.
    own: bool,
    /// Events to publish.
    out: Vec<Notice>,
    /// Approximate size of `out`.
    bytes: usize,
    /// Number of events that didn't fit into `out`.
    lost: usize,
    /// Events of transactions that wait for their decision.
    prepared: BTreeMap<AttemptId, Vec<Notice>>,
}

impl Notices {
    /// Starts or stops collecting events.
    pub fn switch(&mut self, on: bool) {
        self.on = on;
        if !on {
            self.prepared.clear();
        }
    }

    /// To be called before each entry. `own`: this node has proposed it.
    pub fn applies_own(&mut self, own: bool) {
        self.own = own;
    }

    /// Whether events of the current entry have to be published here.
    #[must_use]
    pub fn publishes(&self) -> bool {
        self.on && self.own
    }

    /// Whether events of a transaction that prepares now have to be collected: any replica may have to publish them at the commit.
    #[must_use]
    pub(crate) fn collects(&self) -> bool {
        self.on
    }

    /// Queues events to publish. Counts those that exceed the limits as lost.
    pub(super) fn tell(&mut self, notices: Vec<Notice>) {
        for notice in notices {
            self.bytes += notice.key.len() + 64;
            if self.out.len() >= PUSHES_MAX || self.bytes > PUSHES_BYTES_MAX {
                self.lost += 1;
            } else {
                self.out.push(notice);
            }
        }
    }

    /// Keeps the events of a prepared transaction until [`Notices::decided`].
    pub(super) fn prepared(&mut self, attempt: AttemptId, notices: Vec<Notice>) {
        if self.on && !notices.is_empty() {
            self.prepared.insert(attempt, notices);
        }
    }

    /// Publishes or drops the events of a transaction that has ended.
    pub(super) fn decided(&mut self, attempt: AttemptId, commit: bool) {
        let notices = self.prepared.remove(&attempt).unwrap_or_default();
        if commit && self.publishes() {
            self.tell(notices);
        }
    }

    /// To be called when a snapshot has replaced the state, because prepared transactions may have ended meanwhile.
    pub(super) fn forget_prepared(&mut self) {
        self.prepared.clear();
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.out.is_empty() && self.lost == 0
    }

    /// Takes the events to publish, and the number of lost ones.
    #[must_use]
    pub fn take(&mut self) -> (Vec<Notice>, usize) {
        self.bytes = 0;
        (std::mem::take(&mut self.out), std::mem::take(&mut self.lost))
    }
}
