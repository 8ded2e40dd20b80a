//! The wait queues (`wait_queues.rs`) of the shards that this node leads, in which clients of all nodes wait for
//! keys. Calls them when the keys are written.
//!
//! The queues are only in memory. A call just means that there may be something for the client, which then runs its
//! command like any other. So a client that dies takes no element with it. Until then, the leader holds back
//! writes that would take the client's element (`txn/sequencer/precedence.rs`). When the leader changes, clients join the
//! queues of the next one, in the order in which they began to wait.
//!
//! Queues in the replicated state would save a round. But they would pop elements for clients that are gone, since only the gateway knows
//! whether a client lives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::wait_queues::WaitQueues;
use crate::rpc::messages::{Failure, PeerReply};
use crate::rpc::payloads::WaiterId;
use quorate_base::{GroupId, Millis, NodeId};
use quorate_host::Clock;
use quorate_machine::commands::Need;
use quorate_raft::{Group, Groups};

/// A client that doesn't react to its call within this time is removed, so that it doesn't hold up the others.
const CALLED_MAX: Duration = Duration::from_secs(10);

type Queues = WaitQueues<oneshot::Sender<()>>;

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct BlockedClients {
    clock: Clock,
    queues: Arc<Mutex<BTreeMap<GroupId, Queues>>>,
}

impl BlockedClients {
    #[must_use]
    pub(crate) fn new(clock: Clock) -> BlockedClients {
        let queues = Arc::default();
        BlockedClients { clock, queues }
    }

    /// Calls clients when the keys that they wait for are written, as long as the group runs.
    pub(crate) async fn run(self, group: Group) {
        loop {
            group.written().await;
            let written = group.interest(|interest, _| interest.take_written());
            self.serve(&group, &written.unwrap_or_default());
        }
    }

    fn serve(&self, group: &Group, keys: &BTreeSet<Bytes>) {
        let mut all = self.queues.lock();
        if let Some(queues) = all.get_mut(&group.id()) {
            serve(queues, group, keys, (self.clock)());
        }
    }

    /// Adds a client to the wait queues of these keys, and returns when it is called. `waited` is how long it has
    /// waited already. With `anew`, the client is called at once if one of the keys [answers](quorate_machine::Shard::answers) it.
    pub(crate) async fn wait(
        &self,
        group: Group,
        id: WaiterId,
        mut keys: Vec<(Bytes, Need)>,
        waited: Duration,
        anew: bool,
    ) -> PeerReply {
        let not_leader = || PeerReply::Failed(Failure::NotLeader(group.leader().0));
        if !group.is_leader() {
            return not_leader();
        }
        let (call, called) = oneshot::channel();
        let now = Instant::now();
        let since = now.checked_sub(waited).unwrap_or(now);
        {
            let mut all = self.queues.lock();
            let queues = all.entry(group.id()).or_default();
            let time = (self.clock)();
            let ready = group.peek(|machine| {
                let shard = machine.as_shard().filter(|_| anew)?;
                keys.iter()
                    .position(|(key, need)| shard.answers(key, need, time, || queues.clients(key).is_empty()))
            });
            // If its command finds nothing after all, the client joins all queues then.
            if let Some(at) = ready {
                keys = vec![keys.swap_remove(at)];
            }
            let changed = queues.join(id, keys, since, call);
            serve(queues, &group, &changed, time);
            if ready.is_some()
                && let Some(call) = queues.call_now(id, now)
            {
                // Fails if the client is just leaving. Its `Leave` request follows.
                let _ = call.send(());
            }
        }
        group.note_blocked_client();
        match called.await {
            Ok(()) => PeerReply::Turn,
            // Removed from the queues: this node doesn't lead the shard any more, or the client has left.
            Err(_) => not_leader(),
        }
    }

    /// Number of clients, of all nodes, that wait here and have not been called.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        let all = self.queues.lock();
        let waits = |queues: &WaitQueues<_>| queues.waiters().filter(|(_, called)| called.is_none()).count();
        all.values().map(waits).sum()
    }

    /// Removes a client from the queues, whether it got something or not.
    pub(crate) fn leave(&self, group: &Group, id: WaiterId) {
        let mut all = self.queues.lock();
        if let Some(queues) = all.get_mut(&group.id()) {
            send_away(queues, group, [id], (self.clock)());
        }
    }

    /// Removes clients that wait for a group that this node doesn't lead any more, whose node is not linked, or that
    /// haven't reacted to a call in time. `here` tells whether a node is linked. Also calls clients for which time alone has made something
    /// available.
    pub(crate) fn tidy(&self, groups: &Groups, here: impl Fn(NodeId) -> bool) {
        let now = (self.clock)();
        let mut all = self.queues.lock();
        all.retain(|&id, queues| {
            let Some(group) = groups.get(id) else { return false };
            let leads = group.is_leader();
            let lost = |(id, called): (WaiterId, Option<Instant>)| {
                let late = called.is_some_and(|at| at.elapsed() > CALLED_MAX);
                (!leads || late || !here(id.node)).then_some(id)
            };
            let lost: Vec<WaiterId> = queues.waiters().filter_map(lost).collect();
            send_away(queues, &group, lost, now);
            let timed = queues.depend_on_time();
            serve(queues, &group, &timed, now);
            call_owners(queues, &group, now);
            !queues.is_empty()
        });
    }
}

fn serve(queues: &mut Queues, group: &Group, keys: &BTreeSet<Bytes>, now: Millis) {
    for key in keys {
        let (called, clients) = (Instant::now(), queues.clients(key));
        if clients.is_empty() {
            group.interest(|interest, _| interest.forget(key));
            continue;
        }
        // Before the key is looked at, so that no write is missed.
        group.interest(|interest, _| interest.want(key, clients));
        let calls = group.peek(|machine| {
            let shard = machine.as_shard();
            queues.serve(key, called, |need| {
                shard.map_or(0, |shard| shard.serves(key, need, now))
            })
        });
        for call in calls {
            // Fails if the client is just leaving. Its `Leave` request follows.
            let _ = call.send(());
        }
    }
}

/// Calls the clients that wait for a lock which they hold, because the transaction that was to release it has been aborted.
fn call_owners(queues: &mut Queues, group: &Group, now: Millis) {
    let owners = group.peek(|machine| {
        let shard = machine.as_shard()?;
        Some(queues.waiting_for(|key, need| shard.is_held_for(key, need, now)))
    });
    for owner in owners.into_iter().flatten() {
        // Fails if the client is just leaving. Its `Leave` request follows.
        let _ = queues.call_now(owner, Instant::now()).map(|call| call.send(()));
    }
}

fn send_away(queues: &mut Queues, group: &Group, ids: impl IntoIterator<Item = WaiterId>, now: Millis) {
    for id in ids {
        let changed = queues.leave(id);
        serve(queues, group, &changed, now);
    }
}
