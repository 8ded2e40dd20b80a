//! What nodes know of loans (`machine/commands/loans.rs`) that their shards' logs don't say yet.
//!
//! ```text
//!  the client has its reply ─┬─ at once: the gateway tells the shard's replicas, which keep that in memory
//!                            └─ later, for many loans together: `Confirm` in the log
//!  a loan is overdue ─▶ the leader asks all nodes ─▶ delivered: confirm ── still on its way: claim ── unknown to all: recall
//! ```
//!
//! All of this only prevents second deliveries. A loan counts as delivered only on its gateway's word, so a message that is lost or a node
//! that forgets can lose no element.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::router::Router;
use quorate_base::bounds::HEARD_DELIVERIES_MAX;
use quorate_base::{GroupId, Mutant, NodeId, mutant};

/// Pause between two messages to the replicas. The elements that a node delivers in its last pause come twice.
const PAUSE: Duration = Duration::from_millis(1);
/// Time for a node's answer.
const ANSWER: Duration = Duration::from_secs(1);
/// What a process has told is dropped when it has been silent for so long.
const HEARD_FOR: Duration = Duration::from_secs(600);

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Deliveries(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// The loans of this node's clients, by id.
    open: Mutex<BTreeMap<u64, Open>>,
    /// The deliveries to tell, by shard. `Some` while a task is going to take them.
    untold: Mutex<Option<BTreeMap<GroupId, Vec<u64>>>>,
    /// By process, so that neither a busy node nor a restart displaces what a dead one has told last.
    heard: Mutex<BTreeMap<u64, ReportedLoans>>,
    /// A random name of this process.
    name: OnceLock<u64>,
}

#[derive(Default)]
struct Open {
    /// The loans of a step share their id.
    count: usize,
    is_delivered: bool,
}

struct ReportedLoans {
    at: Instant,
    ids: VecDeque<u64>,
}

/// While this exists and its node answers, no leader recalls the loan.
pub struct OpenLoan {
    deliveries: Deliveries,
    id: u64,
}

/// What is known of some loans.
#[derive(Default)]
pub(crate) struct LoanFates {
    pub delivered: BTreeSet<u64>,
    /// A gateway may still send their replies.
    pub on_their_way: BTreeSet<u64>,
}

impl OpenLoan {
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Notes that the client has the reply, and tells the replicas of the key's shard.
    pub(crate) fn deliver(&self, key: &Bytes, router: &Router) {
        let inner = &self.deliveries.0;
        inner.open.lock().entry(self.id).or_default().is_delivered = true;
        if mutant::is(Mutant::DeliveriesUntold) {
            return;
        }
        let shard = GroupId::Shard(router.map().ring().shard_of(key));
        let mut untold = inner.untold.lock();
        let has_task = untold.is_some();
        let ids = untold.get_or_insert_default().entry(shard).or_default();
        ids.push(self.id);
        drop(untold);
        if !has_task {
            quorate_host::spawn_unless_ending(self.deliveries.clone().tell(router.clone()));
        }
    }
}

impl Drop for OpenLoan {
    fn drop(&mut self) {
        let mut all = self.deliveries.0.open.lock();
        let open = all.entry(self.id).or_default();
        open.count = open.count.saturating_sub(1);
        if open.count == 0 {
            all.remove(&self.id);
        }
    }
}

impl Deliveries {
    #[must_use]
    pub fn open(&self, id: u64) -> OpenLoan {
        self.0.open.lock().entry(id).or_default().count += 1;
        OpenLoan {
            deliveries: self.clone(),
            id,
        }
    }

    /// Whether any of these loans is still [open](OpenLoan) here.
    #[must_use]
    pub fn has_open(&self, ids: Range<u64>) -> bool {
        self.0.open.lock().range(ids).next().is_some()
    }

    /// Tells deliveries until there are no more. It waits for no answer, so a slow replica delays nothing.
    async fn tell(self, router: Router) {
        let process = *self.0.name.get_or_init(quorate_host::random_u64);
        while let Some(shards) = self.take_untold() {
            let mut nodes: BTreeMap<NodeId, (GroupId, Vec<u64>)> = BTreeMap::new();
            for (shard, ids) in shards {
                let replicas = router.map().replicas(shard).into_iter();
                for node in replicas.filter(|&node| node != router.me()) {
                    nodes.entry(node).or_insert((shard, Vec::new())).1.extend(&ids);
                }
            }
            for (node, (shard, ids)) in nodes {
                let (router, notice) = (router.clone(), PeerRequest::Delivered { process, ids });
                quorate_host::spawn_unless_ending(async move {
                    router
                        .ask_member(node, shard, &notice, Instant::now() + ANSWER)
                        .await;
                });
            }
            sleep(PAUSE).await;
        }
    }

    /// `None` ends the task.
    fn take_untold(&self) -> Option<BTreeMap<GroupId, Vec<u64>>> {
        let mut untold = self.0.untold.lock();
        let shards = untold.take().filter(|shards| !shards.is_empty())?;
        *untold = Some(BTreeMap::new());
        Some(shards)
    }

    /// Answers [`PeerRequest::Delivered`].
    pub(crate) fn hear(&self, process: u64, ids: &[u64]) {
        let (at, mut all) = (Instant::now(), self.0.heard.lock());
        if !all.contains_key(&process) {
            all.retain(|_, heard| at < heard.at + HEARD_FOR);
        }
        let heard = all.entry(process).or_insert(ReportedLoans {
            at,
            ids: VecDeque::new(),
        });
        heard.at = at;
        for &id in ids {
            if HEARD_DELIVERIES_MAX.is_reached(heard.ids.len()) {
                heard.ids.pop_front();
            }
            heard.ids.push_back(id);
        }
    }

    /// Answers [`PeerRequest::Loans`].
    pub(crate) fn answer(&self, ids: &BTreeSet<u64>) -> PeerReply {
        let (mut delivered, mut on_their_way) = (Vec::new(), Vec::new());
        for heard in self.0.heard.lock().values() {
            delivered.extend(heard.ids.iter().filter(|id| ids.contains(id)));
        }
        let open = self.0.open.lock();
        for &id in ids {
            match open.get(&id) {
                Some(open) if open.is_delivered => delivered.push(id),
                Some(_) => on_their_way.push(id),
                None => {}
            }
        }
        PeerReply::Loans {
            delivered,
            on_their_way,
        }
    }
}

/// What this node and all that answer know of these loans. Not only the replicas are asked, since gateways know their own loans best, and
/// the key may have moved to another shard.
pub(crate) async fn ask_all(router: &Router, shard: GroupId, ids: BTreeSet<u64>) -> LoanFates {
    let mut fates = LoanFates::default();
    if ids.is_empty() {
        return fates;
    }
    let (question, limit) = (PeerRequest::Loans(ids), Instant::now() + ANSWER);
    let nodes: BTreeSet<NodeId> = router.linked().into_iter().chain([router.me()]).collect();
    let asked = nodes
        .into_iter()
        .map(|node| router.ask_member(node, shard, &question, limit));
    for reply in join_all(asked).await {
        if let Some(PeerReply::Loans {
            delivered,
            on_their_way,
        }) = reply
        {
            fates.delivered.extend(delivered);
            fates.on_their_way.extend(on_their_way);
        }
    }
    fates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_deliveries_of_each_process_are_kept() {
        HEARD_DELIVERIES_MAX.set(2);
        let deliveries = Deliveries::default();
        deliveries.hear(1, &[1]);
        deliveries.hear(2, &[2, 3, 4]);
        let _open = deliveries.open(5);
        drop(deliveries.open(6));
        let PeerReply::Loans {
            delivered,
            on_their_way,
        } = deliveries.answer(&(1..=6).collect())
        else {
            panic!("another reply");
        };
        assert_eq!((delivered, on_their_way), (vec![1, 3, 4], vec![5]));
        HEARD_DELIVERIES_MAX.assert_reached();
    }
}
