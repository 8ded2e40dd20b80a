//! The locks that a connection has taken with `LOCK … SESSION`. They are released when it ends. If its node dies, their leases end them.

use std::collections::VecDeque;

use crate::burst::{self, Item};
use quorate_base::bounds::{SESSION_LOCKS_BYTES_MAX, SESSION_LOCKS_MAX};
use quorate_cluster::Node;
use quorate_machine::Command;
use quorate_machine::commands::Spec;

/// Dropping it releases the locks.
pub(crate) struct Leases {
    node: Node,
    /// The commands that release the locks, the oldest first.
    releases: VecDeque<Command>,
    /// Those of them that the client hasn't sent itself since it has asked for the lock.
    unsent: Vec<Command>,
}

impl Leases {
    pub(crate) fn new(node: &Node) -> Leases {
        Leases {
            node: node.clone(),
            releases: VecDeque::new(),
            unsent: Vec::new(),
        }
    }

    pub(crate) fn may_hold_any(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Notes a command that the connection is about to run, or to queue in `MULTI`. Whether it will get the lock doesn't matter: a release
    /// leaves other owners alone. Beyond the limits, the oldest locks are left to their leases.
    pub(crate) fn note(&mut self, spec: &Spec, command: &Command) {
        if spec.group != "lock" {
            return;
        }
        let Some(release) = command.at_end_of_session() else {
            return self.unsent.retain(|release| release != command);
        };
        self.releases.retain(|other| *other != release);
        self.unsent.retain(|other| *other != release);
        self.unsent.push(release.clone());
        self.releases.push_back(release);
        let mut bytes: usize = self.releases.iter().map(Command::weight).sum();
        while SESSION_LOCKS_MAX.is_exceeded(self.releases.len()) || SESSION_LOCKS_BYTES_MAX.is_exceeded(bytes)
        {
            let Some(oldest) = self.releases.pop_front() else {
                break;
            };
            bytes -= oldest.weight();
            self.unsent.retain(|other| *other != oldest);
        }
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let releases: Vec<Item> = self.releases.drain(..).map(Item::Run).collect();
        if !releases.is_empty() {
            let node = self.node.clone();
            quorate_host::spawn_unless_ending(async move { drop(burst::run_all(&node, releases).await) });
        }
    }
}
