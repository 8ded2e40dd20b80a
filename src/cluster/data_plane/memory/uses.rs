//! Brings together what the replicas of a shard know about the uses of its keys.
//!
//! Any replica answers reads, so each has its own record of them in memory. Uses are also reported through the log and kept in snapshots,
//! but digests leave them out.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::Memory;
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::MemoryRequest;
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_host::until_beat;
use quorate_machine::{Body, Counted, Machine, Request, Use};
use quorate_raft::Group;

/// Longest wait for other replicas' answers to `OBJECT IDLETIME` and `OBJECT FREQ`.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Time between two reports of a replica's reads.
const REPORT_EVERY: Duration = Duration::from_secs(1);

impl Memory {
    /// What the current policy needs to know about keys.
    pub(super) fn counted(&self) -> Counted {
        let settings = &self.inner.settings;
        let small = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
        match settings.maxmemory_policy() {
            policy if policy.is_lfu() => Counted::Often {
                log_factor: small(settings.lfu_log_factor()),
                decay_minutes: small(settings.lfu_decay_time()),
            },
            policy if policy.is_lru() => Counted::Last,
            policy if policy.is_lrm() => Counted::Written,
            policy if policy.is_s3fifo() => Counted::Hits,
            _ => Counted::Idle,
        }
    }

    pub(super) fn uses_here(&self, group: Option<&Group>, keys: &[Bytes], for_clients: bool) -> Vec<Use> {
        let now = (self.inner.clock)();
        let uses = |machine: &Machine| Some(machine.as_shard()?.uses(keys, now, for_clients));
        group.and_then(|group| group.peek(uses)).unwrap_or_default()
    }

    /// The shortest idle time in seconds and the largest counter among all replicas. A replica that doesn't answer may have
    /// used the key until it was last connected.
    pub(crate) async fn access_of(
        &self,
        group: GroupId,
        key: &Bytes,
        router: &Router,
        me: NodeId,
    ) -> (u32, u8) {
        let (keys, replicas) = (vec![key.clone()], self.inner.map.replicas(group));
        let others: Vec<NodeId> = replicas.iter().copied().filter(|node| *node != me).collect();
        let request = MemoryRequest::Accesses(keys.clone());
        let mut replies = ask(router, group, &others, request, CLIENTS_TIMEOUT).await;
        replies.insert(me, self.uses_here(router.group(group).as_ref(), &keys, true));
        let all = replicas.into_iter().map(|node| {
            let reply = replies.get(&node).and_then(|uses| uses.first());
            reply.copied().unwrap_or_else(|| Use {
                idle: u32::try_from(self.unlinked_for(node).as_secs()).unwrap_or(u32::MAX),
                counter: 0,
            })
        });
        all.reduce(Use::merge).map_or((0, 0), |it| (it.idle, it.counter))
    }

    /// Puts the reads that this node's replicas have answered into their logs, until the runtime ends.
    pub(super) async fn report_reads(self, router: Router) {
        loop {
            tokio::time::sleep(until_beat(REPORT_EVERY)).await;
            let groups = router.groups().into_iter();
            let reports = groups.filter_map(|group| {
                let reads = group.tend(|shard| shard.access().take_unreported())?;
                (!reads.is_empty()).then(|| {
                    (
                        group.id(),
                        PeerRequest::Propose(Request::anonymous(Body::Used(reads))),
                    )
                })
            });
            let router = &router;
            let sent = reports.map(|(group, report)| async move {
                if let Err(e) = router.ask(group, &report, Instant::now() + REPORT_EVERY).await {
                    tracing::debug!(%group, "reads are not reported: {e:?}");
                }
            });
            join_all(sent).await;
        }
    }
}

/// Asks replicas of a group for uses. The result lacks those that don't answer in time.
pub(super) async fn ask(
    router: &Router,
    group: GroupId,
    nodes: &[NodeId],
    request: MemoryRequest,
    timeout: Duration,
) -> BTreeMap<NodeId, Vec<Use>> {
    let (request, limit) = (&PeerRequest::Memory(request), Instant::now() + timeout);
    let asked = nodes.iter().map(|&node| async move {
        let PeerReply::Accesses(all) = router.ask_member(node, group, request, limit).await? else {
            return None;
        };
        Some((
            node,
            all.into_iter()
                .map(|(idle, counter)| Use { idle, counter })
                .collect(),
        ))
    });
    join_all(asked).await.into_iter().flatten().collect()
}
