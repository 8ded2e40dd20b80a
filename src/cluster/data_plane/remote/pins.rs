//! Pins values for the transactions of other gateways, and runs their commands on them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::table::{Lease, PinTable};
use crate::data_plane::memory::Memory;
use crate::data_plane::spare;
use crate::rpc::messages::{Failure, PeerReply};
use crate::rpc::remote::{Content, Operand, RemoteReply, RemoteRequest};
use crate::rpc::router::Router;
use crate::settings::Settings;
use quorate_base::limits::{LARGE_BYTES, LONG_WORK_ITEMS, REPLIES_BYTES_MAX};
use quorate_base::{Events, GroupId, Mutant, NodeId, mutant};
use quorate_host::{elsewhere, free};
use quorate_machine::overlay::{Circumstances, Overlay};
use quorate_machine::values::Value;
use quorate_machine::{Command, KeyContent, Read, Seen};

/// Long commands that run at the same time. They don't take the threads of scripts, or those of two nodes could all wait for each other.
const THREADS: usize = 2;
/// A command waits for a thread for this long. Its gateway has probably given up by then.
const QUEUED: Duration = Duration::from_secs(10);

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pins {
    table: Arc<PinTable>,
    threads: Arc<Semaphore>,
    settings: Settings,
    memory: Memory,
}

impl Pins {
    pub(crate) fn new(settings: Settings, memory: Memory) -> Pins {
        Pins {
            table: Arc::default(),
            threads: Arc::new(Semaphore::new(THREADS)),
            settings,
            memory,
        }
    }

    pub(crate) async fn answer(&self, router: &Router, shard: GroupId, request: RemoteRequest) -> PeerReply {
        let reply = match request {
            RemoteRequest::Pin {
                gateway,
                keys,
                lasts_ms,
            } => {
                let until = Instant::now() + Duration::from_millis(lasts_ms);
                match self.read(router, shard, keys, Lease { gateway, until }).await {
                    Ok(reply) => reply,
                    Err(refusal) => return *refusal,
                }
            }
            RemoteRequest::Run {
                command,
                circumstances,
                values,
            } => {
                let ran = self.run(command, circumstances, values).await;
                ran.unwrap_or(RemoteReply::Gone)
            }
            RemoteRequest::Copy(id) => {
                let pinned = self.table.get(id);
                pinned.map_or(RemoteReply::Gone, |(value, _)| RemoteReply::Copied(value))
            }
            RemoteRequest::Unpin(id) => {
                self.table.unpin(id);
                RemoteReply::Gone
            }
        };
        if reply.weight() <= REPLIES_BYTES_MAX {
            return PeerReply::Remote(Box::new(reply));
        }
        for (operand, _) in reply.contents().into_iter().flatten() {
            if let Operand::Pinned(id, _) = operand {
                self.table.unpin(*id);
            }
        }
        free(reply);
        PeerReply::Remote(Box::new(RemoteReply::TooLarge))
    }

    /// See [`PinTable::tidy`].
    pub(crate) fn tidy(&self, is_linked: impl Fn(NodeId) -> bool) {
        self.table.tidy(Instant::now(), is_linked);
    }

    async fn read(
        &self,
        router: &Router,
        shard: GroupId,
        keys: Vec<Bytes>,
        lease: Lease,
    ) -> Result<RemoteReply, Box<PeerReply>> {
        let group = router.group(shard).ok_or_else(|| router.not_here(shard))?;
        // Only new transactions are refused, and try again. Those under way may still pin what they write, so that they can end.
        if self.table.is_full() {
            return Err(PeerReply::Failed(Failure::Busy).into());
        }
        match group.read(Read::Values { keys, most: u64::MAX }).await {
            Ok(Seen::Values { held, touched }) => Ok(RemoteReply::Pinned {
                node: router.me(),
                values: held
                    .into_iter()
                    .map(|one| self.table.pin_if_large(one, lease))
                    .collect(),
                touched,
            }),
            Ok(other) => Err(PeerReply::Seen(other).into()),
            Err(error) => Err(PeerReply::Failed(error.into()).into()),
        }
    }

    /// `None` if one of the values is gone.
    async fn run(
        &self,
        command: Command,
        mut circumstances: Circumstances,
        operands: Vec<(Bytes, Content)>,
    ) -> Option<RemoteReply> {
        let (mut values, mut lease) = (Vec::new(), None);
        for (key, content) in operands {
            let Some((operand, expires)) = content else {
                continue;
            };
            let value = match operand {
                Operand::Whole(value) => value,
                Operand::Pinned(id, _) => {
                    let (value, own) = self.table.get(id)?;
                    // What it writes is needed by the same transaction, and so for as long.
                    lease = Some(own);
                    value
                }
            };
            values.push((key, Some((value, expires))));
        }
        // The result has to fit here, too.
        circumstances.room.hard = circumstances.room.hard.min(self.memory.room_on(&[]).hard);
        let work = Work {
            command,
            circumstances,
            values,
            lease: lease?,
        };
        if let Some(reply) = self.perform(&work, false) {
            return Some(reply);
        }
        let _thread = timeout(QUEUED, self.threads.acquire()).await.ok()?.ok()?;
        let pins = self.clone();
        elsewhere(async move { pins.perform(&work, true) }).await
    }

    /// `None` if the command takes long, and doesn't have a thread of its own.
    fn perform(&self, work: &Work, has_thread: bool) -> Option<RemoteReply> {
        let mut keyspace = spare::take();
        let reply = self.perform_on(work.circumstances.overlay(&mut keyspace), work, has_thread);
        spare::give_back(keyspace, work.values.iter().map(|(key, _)| key));
        reply
    }

    fn perform_on(&self, mut view: Overlay<'_>, work: &Work, has_thread: bool) -> Option<RemoteReply> {
        for (key, content) in &work.values {
            // A write may copy all of a string. Fields that have expired may be many.
            let is_slow = |(value, _): &(Value, _)| {
                work.command.is_write() && value.as_str().is_some() && value.weight() > LARGE_BYTES
                    || value.view().next_expiry().is_some_and(|at| at <= view.now())
            };
            if !has_thread && content.as_ref().is_some_and(is_slow) {
                return None;
            }
            view.hold(key, quorate_machine::as_of(content.clone(), view.now()));
        }
        if !has_thread && view.work_of(&work.command) > LONG_WORK_ITEMS {
            return None;
        }
        let reply = work.command.run(&mut view);
        let events = self.settings.selected_events().unwrap_or(Events::from_code(0));
        let (aftermath, mut written) = view.into_aftermath(events);
        if mutant::is(Mutant::RemoteWritesUnseen) {
            written.clone_from(&work.values);
        }
        let pin = |(key, content)| (key, self.table.pin_if_large(content, work.lease));
        Some(RemoteReply::Ran {
            reply,
            aftermath,
            written: written.into_iter().map(pin).collect(),
        })
    }
}

/// A command with the values of its keys.
struct Work {
    command: Command,
    circumstances: Circumstances,
    values: Vec<(Bytes, KeyContent)>,
    /// For what it writes.
    lease: Lease,
}
