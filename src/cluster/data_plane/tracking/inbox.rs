//! Collects the invalidations that a connection has to send, for its own client and for clients that redirect
//! theirs to it. If there are too many, they are replaced by one that covers everything, so a slow client takes
//! a bounded amount of memory.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use quorate_base::bounds::{PUSHES_BYTES_MAX, PUSHES_MAX};

/// What a client has to remove from its cache.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Invalidations {
    /// Everything; the lists are empty then.
    pub all: bool,
    /// Keys that the client has read.
    pub keys: Vec<Bytes>,
    /// Keys with a prefix that the client tracks (`BCAST`).
    pub by_prefix: Vec<Bytes>,
    bytes: usize,
}

/// One invalidation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Invalidation {
    Key(Bytes),
    ByPrefix(Bytes),
    All,
}

impl Invalidations {
    fn add(&mut self, invalidation: Invalidation) {
        if self.all {
            return;
        }
        match invalidation {
            Invalidation::All => return self.become_all(),
            Invalidation::Key(key) => {
                self.bytes += key.len();
                self.keys.push(key);
            }
            Invalidation::ByPrefix(key) => {
                self.bytes += key.len();
                self.by_prefix.push(key);
            }
        }
        if PUSHES_MAX.is_exceeded(self.keys.len() + self.by_prefix.len())
            || PUSHES_BYTES_MAX.is_exceeded(self.bytes)
        {
            self.become_all();
        }
    }

    fn become_all(&mut self) {
        *self = Invalidations {
            all: true,
            ..Invalidations::default()
        };
    }
}

/// Everything that a connection has to send.
#[derive(Debug, Default)]
pub struct PendingInvalidations {
    pub own: Invalidations,
    /// For clients that redirect their invalidations to this connection.
    pub redirected: Invalidations,
    /// Set if the connection to which this one's client redirects is closed.
    pub gone: Option<u64>,
}

/// The inbox of one connection.
#[derive(Debug, Default)]
pub struct Inbox {
    gathered: Mutex<PendingInvalidations>,
    /// Whether there is anything to send; can be read without the lock.
    some: AtomicBool,
    /// Wakes the connection's task, which waits for its client at the same time.
    /// The connection's task.
    pub owner: AtomicWaker,
    closed: AtomicBool,
}

impl Inbox {
    /// False if the connection is closed, so that nothing will be sent.
    pub(super) fn put(&self, invalidation: Invalidation, redirected: bool) -> bool {
        self.change(|gathered| {
            let stale = if redirected {
                &mut gathered.redirected
            } else {
                &mut gathered.own
            };
            stale.add(invalidation);
        })
    }

    pub(super) fn note_gone(&self, redirect: u64) {
        self.change(|gathered| gathered.gone = Some(redirect));
    }

    fn change(&self, change: impl FnOnce(&mut PendingInvalidations)) -> bool {
        let mut gathered = self.gathered.lock();
        if self.is_closed() {
            return false;
        }
        change(&mut gathered);
        self.some.store(true, Ordering::Release);
        drop(gathered);
        self.owner.wake();
        true
    }

    /// Whether there is anything to send.
    #[must_use]
    pub fn has_some(&self) -> bool {
        self.some.load(Ordering::Acquire)
    }

    #[must_use]
    pub fn take(&self) -> PendingInvalidations {
        let mut gathered = self.gathered.lock();
        self.some.store(false, Ordering::Release);
        std::mem::take(&mut gathered)
    }

    /// The connection is closed.
    pub fn close(&self) {
        let mut gathered = self.gathered.lock();
        self.closed.store(true, Ordering::Relaxed);
        self.some.store(false, Ordering::Release);
        *gathered = PendingInvalidations::default();
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }
}
