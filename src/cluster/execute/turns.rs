//! Orders transactions that run at gateways and keep changing each other's keys, and protects them from plain writes. Without that, those
//! on busy keys would fail again and again. Correctness doesn't depend on it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::blocking::queued_client::QueuedClient;
use crate::node::Node;
use crate::rpc::messages::PeerRequest;
use quorate_base::GroupId;
use quorate_machine::Condition;
use quorate_machine::commands::{Need, Waits};

/// Time for other nodes to hear of contended keys.
const TELL: Duration = Duration::from_millis(200);
/// Time for shards to reserve keys. That takes up to two log entries.
const RESERVE: Duration = Duration::from_secs(2);
/// A reservation lasts twice as long as the last run, and this.
const MORE: Duration = Duration::from_millis(20);

impl Node {
    /// Waits for a turn among all transactions of the cluster on this group of contended keys, but not longer than
    /// until `deadline`. The turn ends when the returned value is dropped.
    pub(super) async fn take_turn(&self, group: &Bytes, deadline: Instant) -> QueuedClient {
        // Blocking commands wait for the same key in queues of their own.
        let key = group.clone();
        let has_queue = self.has_leader(self.ring().shard_of(&key));
        let waits = Waits {
            keys: vec![(key, Need::Turn)],
            timeout_ms: None,
        };
        let mut client = self.join_wait_queues(&waits, Instant::now());
        if !has_queue {
            return client;
        }
        // Without a turn, the transaction runs as if its keys weren't contended.
        let _ = timeout_at(deadline, client.turn()).await;
        client
    }

    /// Lets the transactions on these keys take turns, on all nodes.
    pub(super) fn note_contention(&self, keys: Vec<Bytes>) {
        if self.contention().note(&keys) {
            self.tell_contention(keys);
        }
    }

    /// As [`Node::note_contention`], also if this node knows of it: the others may have forgotten it, or be about to.
    pub(super) fn renew_contention(&self, mut keys: Vec<Bytes>) {
        keys.sort_unstable();
        keys.dedup();
        if !keys.is_empty() {
            self.contention().note(&keys);
            self.tell_contention(keys);
        }
    }

    fn tell_contention(&self, keys: Vec<Bytes>) {
        let router = self.router().clone();
        quorate_host::spawn(async move {
            let request = PeerRequest::Contended(keys);
            let limit = Instant::now() + TELL;
            // Any group will do, because the request isn't about one.
            let told = router.linked().into_iter().map(|node| {
                let (router, request) = (&router, &request);
                async move {
                    router
                        .ask_member(node, GroupId::Coordinator(0), request, limit)
                        .await
                }
            });
            join_all(told).await;
        });
    }

    /// Holds back plain writes of what a transaction has read, until it has run again. `took`: how long its last run took.
    pub(super) async fn reserve(&self, touched: &[Condition], took: Duration) {
        let ring = self.ring();
        let mut shards: BTreeMap<u16, Option<Vec<Bytes>>> = BTreeMap::new();
        for condition in touched {
            if let Some(key) = condition.key() {
                let keys = shards.entry(ring.shard_of(key));
                keys.or_insert_with(|| Some(Vec::new()))
                    .iter_mut()
                    .for_each(|keys| keys.push(key.clone()));
            }
        }
        if touched.iter().any(|condition| condition.key().is_none()) {
            shards = (0..ring.shards()).map(|shard| (shard, None)).collect();
        }
        let ms = u64::try_from((took * 2 + MORE).as_millis()).unwrap_or(u64::MAX);
        let limit = Instant::now() + RESERVE;
        let reserved = shards.into_iter().map(|(shard, keys)| async move {
            let request = PeerRequest::Reserve { keys, ms };
            // Without a reservation, the next run may fail as the last one did.
            let _ = self.router().ask(GroupId::Shard(shard), &request, limit).await;
        });
        join_all(reserved).await;
    }
}
