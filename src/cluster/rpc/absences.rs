//! The replicas that are out of service although their nodes run: halted at a log entry (`raft/halting/`), or still replaying their logs.
//! A node that has any keeps telling all others (`start/halting.rs`), so a healthy cluster sends nothing.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::messages::{Failure, PeerReply};
use super::router::Router;
use quorate_base::bounds::ENTRY_CALLS_MAX;
use quorate_base::{Error, GroupId, NodeId};
use quorate_raft::halting::{Contents, EntryId, HaltReason, Standing, Step};

/// For how long a peer's list counts.
const LASTS: Duration = Duration::from_secs(3);
/// A request to a halted group takes this long to fail, so that callers that try again at once don't spin.
const FAILS_AFTER: Duration = Duration::from_millis(100);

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

impl Router {
    pub(crate) fn hear_of_absences(&self, node: NodeId, all: Vec<Absence>) {
        self.inner
            .absences
            .told
            .lock()
            .insert(node, (Instant::now(), all));
    }

    /// Those of all nodes that this one hears from.
    pub(crate) fn absences(&self) -> Vec<Absence> {
        let told = self.inner.absences.told.lock();
        let recent = told
            .iter()
            .filter(|(node, (at, _))| **node == self.me() || at.elapsed() < LASTS);
        recent.flat_map(|(_, (_, all))| all.iter().cloned()).collect()
    }

    pub(crate) fn is_absent(&self, node: NodeId, group: GroupId) -> bool {
        self.absences()
            .iter()
            .any(|one| (one.node, one.group) == (node, group))
    }

    /// One of the group's halted replicas, if the others are too few for a quorum.
    pub(crate) fn blocker(&self, group: GroupId) -> Option<Absence> {
        let (mut halted, map) = (self.absences(), self.map().get());
        let voters = map.groups.get(&group)?;
        halted.retain(|one| one.group == group && one.halt.is_some() && voters.contains(&one.node));
        let blocks = halted.len() * 2 >= voters.len();
        halted.into_iter().next().filter(|_| blocks)
    }

    /// Fails if one of these shards has no quorum until an operator acts.
    pub(crate) fn check_not_halted<'a>(
        &self,
        mut shards: impl Iterator<Item = &'a u16>,
    ) -> Result<(), Error> {
        if self.absences().is_empty() {
            return Ok(());
        }
        let halted = shards.find_map(|&shard| self.blocker(GroupId::Shard(shard)));
        halted.map_or(Ok(()), |halted| {
            Err(Error::Unavailable(format!("{halted}. See `quorate halted`")))
        })
    }

    /// Why a request gets no further try, after one has failed with `last`.
    pub(super) async fn gives_up(&self, group: GroupId, deadline: Instant, last: &str) -> Option<String> {
        if let Some(halted) = self.blocker(group) {
            sleep_until(deadline.min(Instant::now() + FAILS_AFTER)).await;
            return Some(format!("{halted}. See `quorate halted`"));
        }
        if Instant::now() < deadline {
            return None;
        }
        Some(match self.absences().iter().find(|one| one.group == group) {
            Some(absence) => format!("{group}: {last}; {absence}"),
            None => format!("{group}: {last}"),
        })
    }

    pub(crate) fn receive_entry_calls(&self) -> mpsc::Receiver<EntryCall> {
        self.inner.absences.receive_calls()
    }

    pub(crate) async fn answer_about_entry(&self, group: GroupId, request: EntryRequest) -> PeerReply {
        self.inner.absences.call(group, request).await
    }
}

impl Absences {
    fn receive_calls(&self) -> mpsc::Receiver<EntryCall> {
        let (calls, received) = mpsc::channel(ENTRY_CALLS_MAX.get());
        // Can't fail: this is called once.
        let _ = self.calls.set(calls);
        received
    }

    async fn call(&self, group: GroupId, request: EntryRequest) -> PeerReply {
        let (answer, reply) = oneshot::channel();
        let calls = self.calls.get();
        let busy = PeerReply::Failed(Failure::Busy);
        ENTRY_CALLS_MAX.note_if(calls.is_some_and(|calls| calls.capacity() == 0));
        if calls.is_none_or(|calls| calls.try_send((group, request, answer)).is_err()) {
            return busy;
        }
        reply.await.map_or(busy, PeerReply::Entry)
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
        assert!(matches!(call(), Some(PeerReply::Failed(Failure::Busy))));
        ENTRY_CALLS_MAX.assert_reached();
        assert!(waiting.try_recv().is_ok() && call().is_none());
    }
}
