//! At the gateway: the subscription to the writes of some shards, at one source. The source is a node with
//! replicas of all of them; this node, if it has them.
//!
//! ```text
//!  open ─┬▶ next, next …        new writes          ─┬─ no answer ─▶ clients invalidate everything ─▶ open at the next node
//!        └▶ confirm, confirm …  nothing is missing? ─┘
//! ```
//!
//! A source reports each write once, so if an answer is lost, its writes are missing, too.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Inner;
use super::source::{CONFIRM, NEXT};
use crate::rpc::messages::{PeerReply, PeerRequest};
use crate::rpc::payloads::{TrackReply, TrackRequest};
use crate::rpc::router::Router;
use quorate_base::{GroupId, NodeId};
use quorate_machine::TrackerId;

/// Time for an answer, in addition to the time for which the source may wait.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Pause between two confirmations that no write is missing.
const CONFIRM_EVERY: Duration = Duration::from_millis(500);
/// Pause before the next node is asked.
const PAUSE: Duration = Duration::from_millis(50);

/// Some shards and their source.
#[derive(Debug, Clone)]
pub(crate) struct Feed {
    /// Nodes that can be the source.
    pub members: Vec<NodeId>,
    pub groups: Vec<GroupId>,
    /// The current source, and the id of the subscription there.
    pub at: Option<(NodeId, TrackerId)>,
    /// Version of the prefixes that the source knows; 0 if it knows none.
    pub version: u64,
}

/// Sends a request to a source, which may wait for `wait` before it answers. `None` if no answer comes in time.
pub(crate) async fn ask(
    router: &Router,
    node: NodeId,
    request: TrackRequest,
    wait: Duration,
) -> Option<TrackReply> {
    let limit = Instant::now() + wait + TIMEOUT;
    let request = PeerRequest::Track(request);
    match router.ask_node(node, &request, limit).await {
        Some(PeerReply::Track(reply)) => Some(reply),
        _ => None,
    }
}

/// The task of one feed.
pub(crate) struct Following {
    pub router: Router,
    pub me: NodeId,
    pub inner: Arc<Inner>,
    /// Index of the feed.
    pub number: usize,
}

impl Following {
    pub(crate) async fn run(self) {
        let members = self.feed(|feed| feed.members.clone()).unwrap_or_default();
        for &node in members.iter().cycle() {
            if let Some(id) = self.open(node).await {
                tokio::select! {
                    biased;
                    () = self.listen(node, id) => {}
                    () = self.make_sure(node, id) => {}
                }
                tracing::debug!(
                    node,
                    "lost the source of invalidations: clients are told to invalidate everything"
                );
                self.lost();
                let _ = ask(&self.router, node, TrackRequest::Close(id), Duration::ZERO).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn feed<T>(&self, look: impl FnOnce(&mut Feed) -> T) -> Option<T> {
        self.inner.state.lock().feeds.get_mut(self.number).map(look)
    }

    async fn open(&self, node: NodeId) -> Option<TrackerId> {
        let (open, version) = {
            let state = self.inner.state.lock();
            let (version, prefixes) = (state.table.version, state.table.prefixes().into_iter().collect());
            let open = TrackRequest::Open {
                name: (self.me, u32::try_from(self.number).unwrap_or(u32::MAX)),
                groups: state.feeds.get(self.number)?.groups.clone(),
                prefixes: (version, prefixes),
            };
            (open, version)
        };
        let Some(TrackReply::Opened(id)) = ask(&self.router, node, open, Duration::ZERO).await else {
            return None;
        };
        self.feed(|feed| feed.at = Some((node, id)));
        self.prefixes_told(version);
        Some(id)
    }

    /// Records that the source knows this version of the prefixes. Clients with newer prefixes than it knew
    /// before may have missed writes, so they are told to invalidate everything.
    fn prefixes_told(&self, version: u64) {
        let mut state = self.inner.state.lock();
        let Some(feed) = state.feeds.get_mut(self.number) else {
            return;
        };
        let before = std::mem::replace(&mut feed.version, version);
        state.table.prefixes_told(before);
        drop(state);
        self.inner.progress.notify_waiters();
    }

    fn lost(&self) {
        let mut state = self.inner.state.lock();
        let Some(feed) = state.feeds.get_mut(self.number) else {
            return;
        };
        feed.at = None;
        feed.version = 0;
        let groups = feed.groups.clone();
        state.table.forgotten(&groups);
        for group in groups {
            state.table.flush(group);
        }
    }

    async fn listen(&self, node: NodeId, id: TrackerId) {
        while let Some(TrackReply::Changes(changes)) =
            ask(&self.router, node, TrackRequest::Next(id), NEXT).await
        {
            let mut state = self.inner.state.lock();
            for (group, changes) in changes {
                state.table.changed(group, changes);
            }
        }
    }

    async fn make_sure(&self, node: NodeId, id: TrackerId) {
        while self.tell_prefixes(node, id).await {
            let groups = self.feed(|feed| feed.groups.clone()).unwrap_or_default();
            let given_up = self.inner.state.lock().table.forget(&groups);
            let confirm = TrackRequest::Confirm { id, given_up };
            let Some(TrackReply::Confirmed { changes, unsure }) =
                ask(&self.router, node, confirm, CONFIRM).await
            else {
                return;
            };
            {
                let mut state = self.inner.state.lock();
                state.table.forgotten(&groups);
                for (group, changes) in changes {
                    state.table.changed(group, changes);
                }
                for group in unsure {
                    state.table.flush(group);
                }
            }
            let until = Instant::now() + CONFIRM_EVERY;
            loop {
                let changed = self.inner.changed.notified();
                if !self.tell_prefixes(node, id).await {
                    return;
                }
                tokio::select! {
                    biased;
                    () = changed => {}
                    () = tokio::time::sleep_until(until) => break,
                }
            }
        }
    }

    /// Sends the prefixes if the source doesn't know the current version. False if it did not accept them.
    async fn tell_prefixes(&self, node: NodeId, id: TrackerId) -> bool {
        let (version, prefixes) = {
            let state = self.inner.state.lock();
            let reply = state.feeds.get(self.number).map_or(0, |feed| feed.version);
            if reply >= state.table.version {
                return true;
            }
            (state.table.version, state.table.prefixes().into_iter().collect())
        };
        let tell = TrackRequest::Prefixes {
            id,
            version,
            prefixes,
        };
        let reply = ask(&self.router, node, tell, Duration::ZERO).await;
        if !matches!(reply, Some(TrackReply::Done)) {
            return false;
        }
        self.prefixes_told(version);
        true
    }
}
