//! Remembers what was sent to groups for a command, so that the slow log can tell where the time went.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use quorate_base::limits::SENT_MAX;
use quorate_base::{GroupId, TxnId};

/// Something that a command has waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sent {
    /// A write or a transaction of its own.
    Write(TxnId),
    /// One that it shares with other clients' commands.
    Shared(TxnId),
    Read(GroupId),
    /// A run of scripts.
    Ran(Duration),
    /// A wait at the gateway, or at the home of its keys. Nodes know it since wire version 20.
    Waited(Wait, Duration),
}

/// What a request has waited for before it was sent to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    Turn,
    Batch,
    Reservation,
    Check,
    Retry,
}

impl Wait {
    /// The name of the wait in the slow log and in traces.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Wait::Turn => "wait for a turn",
            Wait::Batch => "wait for a batch",
            Wait::Reservation => "wait for a reservation",
            Wait::Check => "wait for watched keys",
            Wait::Retry => "wait to retry",
        }
    }
}

/// Shorter waits explain no slow command.
const NOTED_FROM: Duration = Duration::from_millis(1);

/// What was sent for a connection's current command, or for a batch.
#[derive(Default)]
pub struct SentLog(Mutex<SmallVec<Sent, 1>>);

impl SentLog {
    pub(crate) fn note(&self, sent: Sent) {
        self.add(&[sent]);
    }

    /// As [`SentLog::note`], for a wait. Those of one kind add up, so that retries leave room for the rest.
    pub(crate) fn note_wait(&self, wait: Wait, took: Duration) {
        if took >= NOTED_FROM {
            self.note(Sent::Waited(wait, took));
        }
    }

    /// As [`SentLog::note`], for what a batch or another node has done for the command.
    pub(crate) fn add(&self, more: &[Sent]) {
        let mut sent = self.0.lock();
        for one in more {
            if let Sent::Waited(wait, more) = one
                && let Some(Sent::Waited(_, took)) = sent
                    .iter_mut()
                    .find(|other| matches!(other, Sent::Waited(other, _) if other == wait))
            {
                *took += *more;
                continue;
            }
            // A request that is sent again, for example because its keys have moved, may keep its number.
            if sent.len() < SENT_MAX && !sent.contains(one) {
                sent.push(*one);
            }
        }
    }

    /// What was sent since the last [`SentLog::forget`].
    #[must_use]
    pub fn all(&self) -> Vec<Sent> {
        self.0.lock().to_vec()
    }

    /// As [`SentLog::all`], for several commands that have run together.
    pub(crate) fn shared(&self) -> Arc<[Sent]> {
        let shared = |sent: &Sent| match *sent {
            Sent::Write(txn) => Sent::Shared(txn),
            other => other,
        };
        self.0.lock().iter().map(shared).collect()
    }

    /// To be called after each command.
    pub fn forget(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_requests_of_a_command_are_remembered() {
        let (log, txn) = (SentLog::default(), TxnId { session: 1, seq: 2 });
        log.note(Sent::Write(txn));
        assert_eq!(*log.shared(), [Sent::Shared(txn)]);
        log.note(Sent::Write(txn));
        assert_eq!(log.all(), [Sent::Write(txn)], "it was sent again");
        let reads = (0..).map(|shard| Sent::Read(GroupId::Shard(shard)));
        log.add(&reads.take(SENT_MAX).collect::<Vec<_>>());
        assert_eq!((log.all().len(), log.all()[0]), (SENT_MAX, Sent::Write(txn)));
        log.forget();
        assert_eq!(log.all(), []);
        for times in [0, 2, 3] {
            log.note_wait(Wait::Retry, times * NOTED_FROM);
        }
        assert_eq!(log.all(), [Sent::Waited(Wait::Retry, 5 * NOTED_FROM)]);
    }
}
