//! The locks that a connection has taken with `LOCK … SESSION`. They are released when it ends. If its node dies, their leases end them.
//!
//! A node may notice the end late, when the owner has taken the lock again: on a new connection, or in a later step of a resumable one at
//! its next node. So a lock stores the connection and the step that have last taken it, and a release leaves later ones alone. What this node
//! has taken, it may release at any time. So a resumable connection with such a lock doesn't outlive its node (`steps/locks.rs`).

use std::collections::VecDeque;

use bytes::Bytes;

use crate::burst::{self, Item};
use quorate_base::bounds::{SESSION_LOCKS_BYTES_MAX, SESSION_LOCKS_MAX};
use quorate_base::{Mutant, Reply, RequestId, mutant};
use quorate_cluster::Node;
use quorate_host::random_u64;
use quorate_machine::commands::Spec;
use quorate_machine::{Command, Rules};

/// A lock that the connection may hold.
struct Lease {
    lock_and_owner: [Bytes; 2],
    release: Command,
    /// Whether the connection has asked for it or unlocked it since [`Leases::forget_free_ones`].
    is_in_doubt: bool,
    /// Whether the client has sent `UNLOCK` for it, which may not have run.
    has_unlock: bool,
}

/// Dropping it releases the locks.
pub(crate) struct Leases {
    node: Node,
    /// The open step of a resumable connection. A plain one draws an id for its first lock.
    pub holder: Option<RequestId>,
    /// The oldest first.
    all: VecDeque<Lease>,
}

impl Leases {
    pub(crate) fn new(node: &Node) -> Leases {
        Leases {
            node: node.clone(),
            holder: None,
            all: VecDeque::new(),
        }
    }

    pub(crate) fn may_hold_any(&self) -> bool {
        let counts = |lease: &Lease| !(lease.has_unlock && mutant::is(Mutant::QueuedUnlockTrusted));
        self.all.iter().any(counts)
    }

    /// Notes a command that the connection is about to run, or to queue in `MULTI`. Whether it will get the lock doesn't matter: a release
    /// leaves other holders alone.
    ///
    /// # Errors
    /// The client has named a holder itself.
    pub(crate) fn note(&mut self, spec: &Spec, command: &mut Command) -> Result<(), Reply> {
        let Some(named) = (spec.group == "lock").then(|| command.lock_and_owner()).flatten() else {
            return Ok(());
        };
        if command.names_holder() {
            return Err(Reply::syntax());
        }
        let is_named = |lease: &Lease| lease.lock_and_owner.each_ref() == named;
        let place = self.all.iter().position(is_named);
        if spec.name == "unlock" {
            if let Some(at) = place {
                (self.all[at].is_in_doubt, self.all[at].has_unlock) = (true, true);
            }
        } else if place.and_then(|at| self.all.remove(at)).is_some() || command.locks_for_session() {
            // Copied: slices would keep the request's whole buffer in memory.
            let lock_and_owner = named.map(|word| Bytes::copy_from_slice(word));
            self.add(lock_and_owner, command);
        }
        Ok(())
    }

    /// Beyond the limits, the oldest locks are left to their leases, first those that the client has unlocked.
    fn add(&mut self, lock_and_owner: [Bytes; 2], lock: &mut Command) {
        let Some(mut release) = Command::unlock(&lock_and_owner) else {
            return;
        };
        if self.node.follows(Rules::LOCK_HOLDERS) {
            let holder = *self.holder.get_or_insert_with(|| RequestId {
                session: u128::from(random_u64()) << 64 | u128::from(random_u64()),
                seq: 0,
            });
            lock.name_holder(holder);
            release.name_holder(holder);
        }
        self.all.push_back(Lease {
            lock_and_owner,
            release,
            is_in_doubt: true,
            has_unlock: false,
        });
        let weight = |lease: &Lease| {
            lease
                .lock_and_owner
                .iter()
                .map(|word| word.len() + 8)
                .sum::<usize>()
        };
        let mut bytes: usize = self.all.iter().map(weight).sum();
        while (SESSION_LOCKS_MAX.is_exceeded(self.all.len()) || SESSION_LOCKS_BYTES_MAX.is_exceeded(bytes))
            && let at = self.all.iter().position(|lease| lease.has_unlock)
            && let Some(oldest) = self.all.remove(at.unwrap_or(0))
        {
            bytes -= weight(&oldest);
        }
    }

    pub(crate) fn has_doubts(&self) -> bool {
        self.all.iter().any(|lease| lease.is_in_doubt)
    }

    /// Forgets the locks that the connection hasn't got, or has unlocked. It reads them, since a command may have failed or been discarded
    /// with its transaction. To be called when none of the connection's commands is queued or running.
    pub(crate) async fn forget_free_ones(&mut self) {
        let read = |lease: &Lease| {
            let key = lease.lock_and_owner[0].clone();
            Item::Run(Command::Get { key })
        };
        let reads = self.all.iter().filter(|lease| lease.is_in_doubt).map(read);
        let mut owners = burst::run_all(&self.node, reads.collect()).await.into_iter();
        self.all.retain_mut(|lease| {
            if !std::mem::take(&mut lease.is_in_doubt) {
                return true;
            }
            match owners.next() {
                Some(Reply::Bulk(owner)) => owner == lease.lock_and_owner[1],
                other => other != Some(Reply::Nil),
            }
        });
    }
}

impl Drop for Leases {
    fn drop(&mut self) {
        let releases: Vec<Item> = self.all.drain(..).map(|lease| Item::Run(lease.release)).collect();
        if !releases.is_empty() {
            let node = self.node.clone();
            quorate_host::spawn_unless_ending(async move { drop(burst::run_all(&node, releases).await) });
        }
    }
}
