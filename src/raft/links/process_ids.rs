//! Keeps a second process of a node out of the cluster, such as one that was started on a copy of the node's data directory.
//!
//! Both would vote and acknowledge entries under one id, so two quorums might share no process. Each process therefore has a random id, and
//! a node keeps the link that it has: it refuses other processes of that peer. This also hits a node that restarts before its old link has
//! timed out. But a link to a dead process ends within 1.5 s, so refusals that go on for longer prove that another process is alive.

use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::affiliation::Introduction;
use super::link::Links;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::random_u64;

/// How long the refusals have to go on.
const PROOF: Duration = Duration::from_secs(4);
/// The longest pause between two of them. After a longer one, the peer may have been paused, and not yet have noticed that its link is dead.
const GAP: Duration = Duration::from_secs(3);

/// One run of a node's program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub id: u64,
    /// The peer address in its config.
    pub address: String,
}

pub(super) struct Copies {
    pub process: Process,
    /// The first and the last of the present refusals.
    refused: Mutex<Option<(Instant, Instant)>>,
    proven: Notify,
}

impl Copies {
    pub(super) fn new(address: String) -> Copies {
        Copies {
            process: Process {
                id: random_u64(),
                address,
            },
            refused: Mutex::default(),
            proven: Notify::new(),
        }
    }
}

impl Links {
    pub(super) fn process_of(&self, peer: NodeId) -> Option<Process> {
        Some(self.inner.conns.read().get(&peer)?.process.clone())
    }

    /// The peer address at which this node or a linked one runs, by its own account.
    #[must_use]
    pub fn running_at(&self, node: NodeId) -> Option<String> {
        if node == self.inner.options.node {
            return Some(self.inner.copies.process.address.clone());
        }
        self.process_of(node).map(|process| process.address)
    }

    /// Notes that a peer has refused this process in favour of another one with the same node id.
    pub fn note_other_process(&self) {
        let (copies, now) = (&self.inner.copies, Instant::now());
        let mut refused = copies.refused.lock();
        let ongoing = refused.filter(|(_, last)| now - *last < GAP);
        let first = ongoing.map_or(now, |(first, _)| first);
        *refused = Some((first, now));
        if now - first >= PROOF {
            copies.proven.notify_one();
        }
    }

    /// Waits until it is certain that another process runs as this node.
    pub async fn other_process(&self) {
        let copies = &self.inner.copies;
        loop {
            copies.proven.notified().await;
            // An empty node may have waited here until the other process has ended.
            if copies
                .refused
                .lock()
                .is_some_and(|(_, last)| last.elapsed() < GAP)
            {
                return;
            }
        }
    }

    /// Whether this process has ever had a link.
    #[must_use]
    pub fn was_linked(&self) -> bool {
        !self.connected().is_empty() || !self.losses().borrow().is_empty()
    }

    /// Fails if either node has a link with another process of the other.
    pub(super) fn refuse_copies(
        &self,
        peer: NodeId,
        mine: &Introduction,
        theirs: &Introduction,
    ) -> io::Result<()> {
        let is_second = |node: &Introduction, peer: &Introduction| {
            peer.linked.is_some_and(|id| id != node.process.id) && !mutant::is(Mutant::CopyLinked)
        };
        let why = if is_second(mine, theirs) {
            self.note_other_process();
            format!("node {peer} is still connected to another process with this node's id")
        } else if is_second(theirs, mine) {
            format!(
                "node {peer} is already connected, so a second process with its id, at {}, is refused",
                theirs.process.address
            )
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::AlreadyExists, why))
    }
}
