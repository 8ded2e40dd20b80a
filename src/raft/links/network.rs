//! Sends openraft's calls to other replicas over the links. `groups.rs` answers them at the other end.

use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, Stream, StreamExt, TryFutureExt};
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, OptionalSend, RaftNetworkFactory, RaftNetworkV2, Snapshot};

use super::commit_index::{CommitSteps, with_fewer_bare_commits};
use super::framing::time_for;
use super::link::Links;
use super::wire::{Call, LinkError, Return, SnapshotPart};
use crate::log_store::PurgedReads;
use crate::state::pace::Copying;
use crate::state::shared::Shared;
use crate::state::snapshot::SnapshotHandle;
use crate::{TypeConfig, Vote};
use quorate_base::bounds::APPENDS_IN_FLIGHT_MAX;
use quorate_base::limits::{LARGE_BYTES, SNAPSHOT_FRAME_BYTES};
use quorate_base::{GroupId, NodeId};
use quorate_host::{blocking, elsewhere, random_u64};

type OurSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;
type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type BoxStream<'s, T> = std::pin::Pin<Box<dyn Stream<Item = T> + Send + 's>>;

/// How long an append may take, in addition to the time for its bytes. After that, openraft starts a new stream.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// What an append or an entry has besides payloads.
const HEADER_BYTES_MAX: u64 = 128;
/// How long a peer may take to install a snapshot that it has received.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Creates openraft's clients for the replicas of one group.
pub(crate) struct Factory {
    pub group: GroupId,
    pub links: Links,
    pub purged_reads: PurgedReads,
    pub shared: Arc<Shared>,
}

/// A group's client for one peer. Each follower is sent each entry at once. Sending to a quorum first, and to the others every 5 ms,
/// would save a tenth of the messages but gain no throughput.
pub(crate) struct Network {
    group: GroupId,
    target: NodeId,
    links: Links,
    purged_reads: PurgedReads,
    shared: Arc<Shared>,
    sends_heartbeats: bool,
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, _node: &openraft::impls::EmptyNode) -> Network {
        Network {
            group: self.group,
            target,
            links: self.links.clone(),
            purged_reads: self.purged_reads.clone(),
            shared: Arc::clone(&self.shared),
            sends_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &openraft::impls::EmptyNode) -> Network {
        Network {
            sends_heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

/// `Unreachable` instead of `NetworkError`, because only that makes openraft back off.
fn unreachable(error: &LinkError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn unexpected(target: NodeId, answer: &Return) -> RPCError<TypeConfig> {
    unreachable(&LinkError::unexpected(target, answer))
}

/// Takes the link for broken if `work` doesn't end in time.
fn within<F: Future>(target: NodeId, limit: Duration, work: F) -> impl Future<Output = Rpc<F::Output>> {
    tokio::time::timeout(limit, work).map_err(move |_| unreachable(&LinkError::Broken(target)))
}

/// An upper bound for the encoded size of an append with ordinary entries.
pub(super) fn append_bytes(request: &AppendEntriesRequest<TypeConfig>) -> u64 {
    let entries = request
        .entries
        .iter()
        .map(|entry| payload_bytes(entry) + HEADER_BYTES_MAX);
    entries.sum::<u64>() + HEADER_BYTES_MAX
}

/// Size of the data that an entry has for the state machine.
pub(crate) fn payload_bytes(entry: &crate::Entry) -> u64 {
    match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

impl Network {
    async fn ask(&self, call: Call, limit: Duration) -> Rpc<Return> {
        let answer = self.links.call(self.target, call).map_err(|e| unreachable(&e))?;
        within(self.target, limit, answer)
            .await?
            .map_err(|e| unreachable(&e))
    }

    async fn ask_for_vote(&self, call: Call, option: &RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        match self.ask(call, option.hard_ttl()).await? {
            Return::Vote(response) => Ok(response),
            other => Err(unexpected(self.target, &other)),
        }
    }

    /// Sends an append at once, because one that overtakes another has to be repeated. Returns a future for the result. A large append is
    /// sent only when that is polled, and by another thread, since encoding it would hold up the heartbeats of all groups.
    fn send_append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = Rpc<AppendResult<TypeConfig>>> + Send + use<> {
        let (target, group, shared) = (self.target, self.group, &self.shared);
        let prev = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let bytes = request.entries.iter().map(payload_bytes).sum();
        let (vote, index) = (request.vote, last.map_or(0, |id| id.index));
        let (links, holders) = (self.links.clone(), Arc::clone(&shared.leases.holders));
        holders.tell(request.leader_commit);
        let sent = if request.entries.is_empty() && self.purged_reads.take() {
            let why = "the log entries that it needs are purged".into();
            Err(LinkError::Refused { node: target, why })
        } else if !request.entries.is_empty()
            && !shared.room.takes_append(target, &shared.members.now(), bytes)
        {
            // The peer would refuse the entries, and openraft would send them again and again.
            let why = "its disk is full".into();
            Err(LinkError::Refused { node: target, why })
        } else if bytes > LARGE_BYTES as u64 {
            let (links, call) = (links.clone(), Call::Append(group, request));
            Ok(elsewhere(async move { links.call(target, call)?.await })
                .boxed()
                .left_future())
        } else {
            links
                .call(target, Call::Append(group, request))
                .map(FutureExt::right_future)
        };
        holders.ask(&links, group, target, vote, index);
        async move {
            let answer = sent.map_err(|e| unreachable(&e))?;
            let limit = APPEND_TIMEOUT + time_for(usize::try_from(bytes).unwrap_or(usize::MAX));
            let answer = within(target, limit, answer)
                .await?
                .map_err(|e| unreachable(&e))?;
            let result = match &answer {
                Return::Append(appended) => appended.result(prev, last),
                _ => None,
            };
            let result = result.ok_or_else(|| unexpected(target, &answer))?;
            if result.is_ok() {
                holders.wait(&links, group, target, vote, index).await;
            }
            Ok(result)
        }
    }

    /// Sends appends without waiting for the answers to earlier ones, and returns the answers in their order.
    ///
    /// openraft takes an answer as one to all requests that end at the same log id, also to those that the peer has yet to receive. So its
    /// read index and its leases must not be used: a deposed leader could answer a read (`tests/sim/late.rs`).
    fn send_appends<S>(&self, input: S) -> BoxStream<'_, Rpc<AppendResult<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let mut input = Box::pin(with_fewer_bare_commits(input).fuse());
        let (mut in_flight, mut is_long) = (FuturesOrdered::new(), false);
        let mut commits = CommitSteps::default();
        let fragment_bytes = self.links.inner.options.network.fragment_bytes() as u64;
        Box::pin(futures::stream::poll_fn(move |context| {
            // The next append would overtake one that is sent in pieces.
            while (!is_long || in_flight.is_empty())
                && !APPENDS_IN_FLIGHT_MAX.is_reached(in_flight.len())
                && let Poll::Ready(Some(mut request)) = input.poll_next_unpin(context)
            {
                commits.pace(&mut request, || self.shared.leases.holders.has_lease(self.target));
                is_long = append_bytes(&request) > fragment_bytes;
                in_flight.push_back(self.send_append(request));
            }
            match in_flight.poll_next_unpin(context) {
                Poll::Ready(None) if !input.is_done() => Poll::Pending,
                polled => polled,
            }
        }))
    }

    /// Whether the group has too few working replicas until the peer has caught up. Otherwise a replica only moves there.
    fn is_needed_soon(&self) -> bool {
        let (voters, linked) = (self.shared.members.now().voters(), self.links.connected());
        let is_away = |node: &NodeId| *node != self.shared.node && !linked.contains(node);
        voters.contains(&self.target) || voters.iter().any(is_away)
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: OurSnapshot,
    ) -> Result<Return, StreamingError<TypeConfig>> {
        let broken = |e: io::Error| {
            let error = LinkError::Refused {
                node: self.target,
                why: format!("snapshot: {e}"),
            };
            StreamingError::Unreachable(Unreachable::new(&error))
        };
        let Snapshot { meta, snapshot } = snapshot;
        let reading = blocking(move || snapshot.claim.read()).await;
        let mut reader = reading.map_err(broken)?;
        let transfer = random_u64();
        for seq in 0.. {
            let (next, back) = blocking(move || Ok((reader.next(SNAPSHOT_FRAME_BYTES)?, reader)))
                .await
                .map_err(broken)?;
            reader = back;
            let last = next.is_none().then(|| (vote, meta.clone()));
            let done = last.is_some();
            let part = SnapshotPart {
                transfer,
                seq,
                data: next.unwrap_or_default().into(),
                last,
            };
            let limit = if done { INSTALL_TIMEOUT } else { APPEND_TIMEOUT };
            let answer = self.ask(Call::Snapshot(self.group, Box::new(part)), limit);
            let answer = if done || self.is_needed_soon() {
                answer.await
            } else {
                self.shared.pace.step(Copying::Move, answer).await
            };
            let answer = answer.map_err(|e| broken(io::Error::other(e)))?;
            if done {
                return Ok(answer);
            }
        }
        Err(broken(io::Error::other("a snapshot without end")))
    }
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        within(self.target, option.hard_ttl(), self.send_append(rpc)).await?
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.sends_heartbeats {
            // openraft sends no further heartbeat while one is unanswered. With the long timeout of appends, one late answer would cause an
            // election.
            return stream_append_sequential(self, input, option);
        }
        let results = self.send_appends(input);
        // The stream ends with the first failure or conflict, and openraft starts a new one from where the peer is. The old one must take
        // no further request, because the entries for it may already be purged.
        let until_failure = futures::stream::unfold(Some(results), |results| async move {
            let mut results = results?;
            let item = results.next().await?;
            let rest = matches!(item, Ok(Ok(_))).then_some(results);
            Some((item, rest))
        });
        let stream: BoxStream<'s, _> = Box::pin(until_failure);
        Box::pin(std::future::ready(Ok(stream)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_for_vote(Call::Vote(self.group, rpc), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.ask_for_vote(Call::PreVote(self.group, rpc), &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: OurSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let (shared, target) = (Arc::clone(&self.shared), self.target);
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        shared.with(|state| state.snapshots_sent.insert(target, index));
        let answer = tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            answer = self.send_snapshot(vote, snapshot) => answer,
        };
        match answer {
            Ok(Return::Snapshot(response)) => Ok(response),
            Err(e) => {
                shared.with(|state| state.snapshots_sent.remove(&target));
                Err(e)
            }
            Ok(other) => {
                let error = LinkError::unexpected(target, &other);
                Err(StreamingError::Unreachable(Unreachable::new(&error)))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        // After this wait has timed out, the followers hold an election, whose winner knows that messages may be missing.
        let last = req.last_log_id().map_or(0, |id| id.index);
        let limit = option.hard_ttl();
        within(self.target, limit, self.shared.wait_until_delivered(last)).await?;
        match self.ask(Call::TransferLeader(self.group, req), limit).await? {
            Return::TransferLeader(response) => Ok(response),
            other => Err(unexpected(self.target, &other)),
        }
    }
}
