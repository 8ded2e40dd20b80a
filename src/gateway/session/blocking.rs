//! Commands that wait until their keys have something for them.

use bytes::Bytes;
use tokio::time::Instant;

use super::requests::Session;
use crate::burst::{self, Item};
use crate::connections::tracking_options::ToRemember;
use crate::observe::stats::StatsSlot;
use quorate_base::{Mutant, Reply, mutant};
use quorate_cluster::Node;
use quorate_machine::commands::{Need, Spec, Waits};
use quorate_machine::{Command, Condition};

/// A blocking command, and the keys that it waits for.
pub(crate) struct Blocking {
    pub place: StatsSlot,
    pub command: Command,
    pub waits: Waits,
    /// Redis's name of the command. It tells whether the command reads, for `CLIENT TRACKING`.
    pub name: &'static str,
    /// The client's place in the wait queues counts from then. The commands before this one may still have to run.
    pub arrived: Instant,
}

impl Blocking {
    pub(crate) fn of(spec: &'static Spec, command: &Command) -> Option<Blocking> {
        Some(Blocking {
            place: StatsSlot::of(spec),
            waits: command.waits()?,
            command: command.clone(),
            name: spec.name,
            arrived: Instant::now(),
        })
    }

    /// Replaces `$` in `XREAD` by the streams' last ids, so that it means the same moment each time the command is run.
    pub(super) async fn resolve(self, node: &Node) -> Result<Blocking, Reply> {
        let looks = self.command.looks_before_waiting();
        if looks.is_empty() {
            return Ok(self);
        }
        let replies = burst::run_all(node, looks.into_iter().map(Item::Run).collect()).await;
        let command = self.command.resolved(replies)?;
        let waits = command.waits().ok_or_else(Reply::syntax)?;
        Ok(Blocking {
            command,
            waits,
            ..self
        })
    }
}

impl Session {
    /// Runs a blocking command once.
    pub(super) async fn run_waiting(&mut self, name: &str, command: &Command) -> Reply {
        if let Err(reply) = self.permit_again() {
            return reply;
        }
        let mut remember = ToRemember::default();
        remember.add(self.tracker.on(), name, command);
        let mut items = vec![Item::Run(command.clone())];
        let began = Instant::now();
        let mut replies = Box::pin(self.run_items(&mut items, &remember)).await;
        self.claim_if_late(command, replies.pop().unwrap_or(Reply::Nil), began)
            .await
    }

    /// Runs it for the last time. A pop whose keys are absent needs only a read, so that idle workers cause no log entries.
    pub(super) async fn run_at_timeout(&mut self, name: &str, command: &Command, waits: &Waits) -> Reply {
        if mutant::is(Mutant::NilUnasked) {
            return Reply::NilArray;
        }
        let pops = |(_, need): &(Bytes, Need)| matches!(need, Need::List | Need::SortedSet);
        if waits.keys.iter().all(pops) {
            let keys: Vec<Bytes> = waits.keys.iter().map(|(key, _)| key.clone()).collect();
            match Box::pin(self.node.versions(&self.context, &keys, false)).await {
                Ok(seen) if seen.iter().all(Condition::is_of_absent_key) => return Reply::NilArray,
                Ok(_) => {}
                Err(error) => return self.order.reply_to(&error, None),
            }
        }
        self.run_waiting(name, command).await
    }
}
