//! Commits transactions over several shards that come at the same time as one, if they have no conditions. A transaction costs about the
//! same however many commands it has, and on busy keys they would run one after another.
//!
//! ```text
//!  few under way ──▶ runs at once
//!  many ───────────▶ waits until one of them has ended ─▶ all that wait are one transaction
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::time::Instant;

use super::{Ran, WriteOptions};
use crate::batches::Merged;
use crate::node::Node;
use crate::rpc::{sent, traces};
use quorate_base::{GroupId, NodeId, Reply, Result};
use quorate_machine::Mode;
use quorate_txn::Work;

/// Most bytes of replies from one shard to transactions that run together.
const VOTE_BYTES_MAX: u64 = 2 << 20;

/// A transaction's place among those under way. When it is dropped, the waiting ones follow.
struct Place(Node);

impl Drop for Place {
    fn drop(&mut self) {
        let waiting = self.0.batches().end_plain();
        // There is no runtime when the process ends.
        if let (false, Ok(runtime)) = (waiting.is_empty(), Handle::try_current()) {
            runtime.spawn(sent::remembering(self.0.clone().transact_merged(waiting)));
        }
    }
}

impl Node {
    /// Whether the shard has a leader, as far as this node knows.
    pub(super) fn has_leader(&self, shard: u16) -> bool {
        let group = self.group(GroupId::Shard(shard));
        group.is_none_or(|group| group.leader().0.is_some())
    }

    /// Whether a transaction over these shards can be expected to end soon: they have leaders, and this node reaches a majority of each and
    /// of their coordinator.
    #[must_use]
    pub fn can_transact(&self, shards: &BTreeSet<u16>) -> bool {
        let (linked, map) = (self.router().linked(), self.router().map().get());
        let has_majority = |group: GroupId| {
            let replicas = map.groups.get(&group).map_or(&[][..], Vec::as_slice);
            let is_there = |node: &&NodeId| **node == self.id() || linked.contains(node);
            2 * replicas.iter().filter(is_there).count() > replicas.len()
        };
        let serves = |&shard: &u16| self.has_leader(shard) && has_majority(GroupId::Shard(shard));
        shards.iter().all(serves) && has_majority(self.coordinator_of(None, shards.iter().copied()))
    }

    /// Commits a transaction, together with others if many are under way.
    pub(super) async fn transact_together(
        &self,
        work: &BTreeMap<u16, Work>,
        asked: WriteOptions,
    ) -> Result<Ran> {
        let waits = self.batches().begin_plain(|answer| Merged {
            work: work.clone(),
            more: asked.more,
            deadline: asked.deadline,
            answer,
        });
        let Some(answer) = waits else {
            let _place = Place(self.clone());
            return self.transact(work, asked).await;
        };
        match answer.await {
            Ok(Some((replies, sent))) => {
                sent::add(&sent);
                Ok(Ran::Replies(replies?))
            }
            // They could not be committed together.
            Ok(None) | Err(_) => self.transact(work, asked).await,
        }
    }

    async fn transact_merged(self, waiting: Vec<Merged>) {
        let _place = Place(self.clone());
        let mut all: BTreeMap<u16, Work> = BTreeMap::new();
        for merged in &waiting {
            for (&shard, work) in &merged.work {
                let commands = &mut all.entry(shard).or_default().commands;
                commands.extend(work.commands.iter().cloned());
            }
        }
        self.limit_replies(&mut all, VOTE_BYTES_MAX);
        let latest = waiting.iter().map(|merged| merged.deadline).max();
        let Some(deadline) = latest else { return };
        let asked = WriteOptions {
            id: None,
            mode: Mode::Together,
            more: waiting.iter().map(|merged| merged.more).sum(),
            deadline,
        };
        let began = Instant::now();
        let ran = self.transact(&all, asked).await;
        traces::command(b"batch", began.elapsed());
        let sent = sent::shared();
        let mut replies = match ran {
            Ok(Ran::Replies(replies)) => replies
                .into_iter()
                .map(|(shard, replies)| (shard, replies.into_iter()))
                .collect::<BTreeMap<_, _>>(),
            Err(error) if !error.is_definite() => {
                for merged in waiting {
                    // Fails if the client has gone.
                    let _ = merged.answer.send(Some((Err(error.clone()), Arc::clone(&sent))));
                }
                return;
            }
            // Each finds out by itself what is wrong.
            _ => return,
        };
        for merged in waiting {
            let own = merged.work.iter().map(|(&shard, work)| {
                let of_shard = replies.get_mut(&shard).into_iter().flatten();
                (shard, of_shard.take(work.commands.len()).collect::<Vec<Reply>>())
            });
            let own = own.collect();
            // Fails if the client has gone.
            let _ = merged.answer.send(Some((Ok(own), Arc::clone(&sent))));
        }
    }
}
