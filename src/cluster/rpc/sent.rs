//! Remembers what the current task has sent to groups for the command that it runs, so that the slow log can tell where the time went. A
//! task-local value, so that the code that executes requests doesn't have to pass it on.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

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
    /// A run of scripts at the gateway.
    Ran(Duration),
}

tokio::task_local! {
    static SENT: RefCell<Vec<Sent>>;
}

/// Runs `what` as a task that remembers what it sends.
pub fn remembering<F: Future>(what: F) -> impl Future<Output = F::Output> {
    // Not an async function, whose future would have room for `what` twice.
    SENT.scope(RefCell::default(), what)
}

/// Adds to what the current task remembers. Does nothing in a task that doesn't.
pub fn note(sent: Sent) {
    add(&[sent]);
}

/// As [`note`], for what another task has done for this one.
pub fn add(more: &[Sent]) {
    // An error means that the task remembers nothing.
    let _ = SENT.try_with(|sent| {
        let mut sent = sent.borrow_mut();
        for one in more {
            // A request that is sent again, for example because its keys have moved, may keep its number.
            if sent.len() < SENT_MAX && !sent.contains(one) {
                sent.push(*one);
            }
        }
    });
}

/// What the task has sent since it was last told to [`forget`].
#[must_use]
pub fn all() -> Vec<Sent> {
    SENT.try_with(|sent| sent.borrow().clone()).unwrap_or_default()
}

/// As [`all`], for several commands that the task has run together.
#[must_use]
pub fn shared() -> Arc<[Sent]> {
    let shared = |sent| match sent {
        Sent::Write(txn) => Sent::Shared(txn),
        other => other,
    };
    all().into_iter().map(shared).collect()
}

/// To be called after each command.
pub fn forget() {
    let _ = SENT.try_with(|sent| sent.borrow_mut().clear());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_remembers_the_first_requests_of_its_command() {
        note(Sent::Read(GroupId::Shard(0)));
        assert_eq!(all(), [], "this task remembers nothing");
        let txn = TxnId { session: 1, seq: 2 };
        remembering(async {
            note(Sent::Write(txn));
            assert_eq!(*shared(), [Sent::Shared(txn)]);
            note(Sent::Write(txn));
            assert_eq!(all(), [Sent::Write(txn)], "it was sent again");
            let reads = (0..).map(|shard| Sent::Read(GroupId::Shard(shard)));
            add(&reads.take(SENT_MAX).collect::<Vec<_>>());
            assert_eq!((all().len(), all()[0]), (SENT_MAX, Sent::Write(txn)));
            forget();
            assert_eq!(all(), []);
        })
        .await;
    }
}
