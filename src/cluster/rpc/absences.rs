//! The replicas that are out of service although their nodes run: halted at a log entry (`raft/halting/`), or still replaying their logs.
//! A node that has any keeps telling all others (`start/halting.rs`), so a healthy cluster sends nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use quorate_base::bounds::ENTRY_CALLS_MAX;
use quorate_base::{GroupId, NodeId};
use quorate_raft::halting::{Contents, EntryId, HaltReason, Standing, Step};

/// For how long a peer's list counts.
const LASTS: Duration = Duration::from_secs(3);

/// A replica that is out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    pub node: NodeId,
    pub group: GroupId,
    /// `None`: it is replaying its log.
    pub halt: Option<Halt>,
}

/// The entry at which a replica is halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    pub entry: EntryId,
    pub obstacle: HaltReason,
    /// `None`: the node can't read the entry.
    pub contents: Option<Contents>,
}

/// Names no keys, since health checks and errors show this to anybody.
impl fmt::Display for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Absence { node, group, halt } = self;
        let Some(halt) = halt else {
            return write!(f, "{group} is replaying its log on node {node}");
        };
        write!(
            f,
            "{group} is halted on node {node} at log entry {}",
            halt.entry.index
        )?;
        let names: Vec<&str> = halt
            .contents
            .iter()
            .flat_map(|all| &all.names)
            .map(String::as_str)
            .collect();
        if !names.is_empty() {
            write!(f, " ({})", names.join(", "))?;
        }
        f.write_str(match halt.obstacle {
            HaltReason::CrashLoop => ", on which the node has crashed repeatedly",
            HaltReason::Hold => ", because a command to skip or retry it has not finished",
        })
    }
}

/// A request to any node about an entry of the envelope's group.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum EntryRequest {
    /// Which entry with this index is halted at, held or skipped there?
    Find(u64),
    Look(EntryId),
    Take(EntryId, Step),
    Retry(EntryId),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum EntryReply {
    Found(Option<EntryId>),
    Stands {
        standing: Standing,
        /// The nodes in its cluster map.
        nodes: Vec<NodeId>,
    },
    Refused(String),
}

pub(crate) type EntryCall = (GroupId, EntryRequest, oneshot::Sender<EntryReply>);

#[derive(Default)]
pub(crate) struct Absences {
    told: Mutex<BTreeMap<NodeId, (Instant, Vec<Absence>)>>,
    /// Leads to the task that answers. It owns the store, which a router must not keep open after the node's end.
    pub calls: OnceLock<mpsc::Sender<EntryCall>>,
}

impl Absences {
    /// Replaces the list of a node.
    pub(crate) fn hear(&self, node: NodeId, all: Vec<Absence>) {
        self.told.lock().insert(node, (Instant::now(), all));
    }

    /// The absences of node `me`, and of all nodes that it hears from.
    pub(super) fn current(&self, me: NodeId) -> Vec<Absence> {
        let told = self.told.lock();
        let recent = told
            .iter()
            .filter(|(node, (at, _))| **node == me || at.elapsed() < LASTS);
        recent.flat_map(|(_, (_, all))| all.iter().cloned()).collect()
    }

    pub(crate) fn receive_calls(&self) -> mpsc::Receiver<EntryCall> {
        let (calls, received) = mpsc::channel(ENTRY_CALLS_MAX.get());
        // Can't fail: this is called once.
        let _ = self.calls.set(calls);
        received
    }

    /// Passes a request to the task that answers. `None` if that is busy or doesn't run.
    pub(crate) async fn call(&self, group: GroupId, request: EntryRequest) -> Option<EntryReply> {
        let (answer, reply) = oneshot::channel();
        let calls = self.calls.get()?;
        ENTRY_CALLS_MAX.note_if(calls.capacity() == 0);
        calls.try_send((group, request, answer)).ok()?;
        reply.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_about_entries_are_refused_while_too_many_wait() {
        use futures::FutureExt;

        let absences = Absences::default();
        let mut waiting = absences.receive_calls();
        let call = || {
            absences
                .call(GroupId::Shard(0), EntryRequest::Find(1))
                .now_or_never()
        };
        assert!((0..ENTRY_CALLS_MAX.get()).all(|_| call().is_none()));
        assert!(matches!(call(), Some(None)));
        ENTRY_CALLS_MAX.assert_reached();
        assert!(waiting.try_recv().is_ok() && call().is_none());
    }
}
