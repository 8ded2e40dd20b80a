//! This node's part in halting (`raft/halting/`): tells all nodes of its replicas that are out of service, answers the drivers of
//! `status/halted.rs`, and saves how far its replicas have got.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::replicas::Replicas;
use crate::rpc::absences::{Absence, EntryCall, EntryReply, EntryRequest, Halt};
use crate::rpc::messages::PeerRequest;
use quorate_base::GroupId;
use quorate_host::{blocking, until_beat};
use quorate_raft::halting::{EntryId, Gates, HaltReason, Ruling, Step, contents};

const TELL_EVERY: Duration = Duration::from_millis(250);
const SAVE_EVERY: Duration = Duration::from_secs(1);

struct Halting {
    replicas: Replicas,
    gates: Arc<Gates>,
    own: Vec<Absence>,
}

pub(super) fn start(replicas: &Replicas) {
    let Some(gates) = replicas.gates.clone() else {
        return;
    };
    let calls = replicas.router.absence_table().receive_calls();
    quorate_host::spawn(save_progress(Arc::clone(&gates)));
    let halting = Halting {
        replicas: replicas.clone(),
        gates,
        own: Vec::new(),
    };
    quorate_host::spawn(halting.run(calls));
}

/// An old entry may kill a node that replays it with less memory. The notes show that it was applied before, so it can't be skipped.
async fn save_progress(gates: Arc<Gates>) {
    loop {
        sleep(until_beat(SAVE_EVERY)).await;
        for gate in gates.unsaved() {
            gate.save().await;
        }
    }
}

impl Halting {
    async fn run(mut self, mut calls: mpsc::Receiver<EntryCall>) {
        self.tell().await;
        loop {
            match timeout(until_beat(TELL_EVERY), calls.recv()).await {
                Ok(Some((group, request, answer))) => {
                    let reply = self.answer(group, request).await;
                    // First, so that no node refuses the group's requests after the operator's command has returned.
                    self.tell().await;
                    // Fails if the driver has given up.
                    drop(answer.send(reply.unwrap_or_else(EntryReply::Refused)));
                }
                Ok(None) => return,
                Err(_) => self.tell().await,
            }
        }
    }

    async fn answer(&self, group: GroupId, request: EntryRequest) -> Result<EntryReply, String> {
        let gate = self.gates.of(group);
        let entry = match request {
            EntryRequest::Find(index) => return Ok(EntryReply::Found(gate.known_at(index))),
            EntryRequest::Look(entry) => entry,
            EntryRequest::Retry(entry) => {
                gate.retry(entry);
                entry
            }
            EntryRequest::Take(entry, step) => {
                self.take(group, entry, step).await?;
                entry
            }
        };
        Ok(EntryReply::Stands {
            standing: gate.standing(entry),
            nodes: self.replicas.router.map().get().nodes.keys().copied().collect(),
        })
    }

    async fn take(&self, group: GroupId, entry: EntryId, step: Step) -> Result<(), String> {
        let gates = Arc::clone(&self.gates);
        let taken = blocking(move || gates.take(group, entry, step)).await;
        if !taken.map_err(|e| format!("cannot write to its data directory: {e}"))? {
            return Err("has got another command about this entry meanwhile".into());
        }
        if matches!(step, Step::Decide(_, Ruling::Skip)) {
            tracing::warn!(%group, "log entry {} is skipped by an operator's command", entry.index);
        }
        Ok(())
    }

    async fn tell(&mut self) {
        let (router, node) = (&self.replicas.router, self.replicas.node);
        let mut own = Vec::new();
        for group in router.map().get().groups_of(node) {
            let halt = match self.gates.of(group).obstacle() {
                Some((entry, obstacle)) => Some(self.halt(group, entry, obstacle).await),
                None if self.replicas.is_late(group) => None,
                None => continue,
            };
            own.push(Absence { node, group, halt });
        }
        if own.is_empty() && self.own.is_empty() {
            return;
        }
        own.iter().filter(|one| !self.own.contains(one)).for_each(log);
        self.own.clone_from(&own);
        let (request, limit) = (PeerRequest::Absences(node, own), Instant::now() + TELL_EVERY);
        let all = router.linked().into_iter().chain([node]);
        // A node that misses this gets the next list, or forgets the last one.
        router.ask_nodes(all, &request, limit).await;
    }

    async fn halt(&self, group: GroupId, entry: EntryId, obstacle: HaltReason) -> Halt {
        let before = self
            .own
            .iter()
            .find(|one| one.group == group)
            .and_then(|one| one.halt.as_ref());
        let contents = match before.filter(|before| before.entry == entry) {
            Some(before) => before.contents.clone(),
            None => contents(group, entry, &self.replicas.journal)
                .await
                .inspect_err(|e| tracing::info!(%group, "cannot show log entry {}: {e}", entry.index))
                .ok(),
        };
        Halt {
            entry,
            obstacle,
            contents,
        }
    }
}

fn log(absence: &Absence) {
    match &absence.halt {
        Some(halt) if halt.obstacle == HaltReason::CrashLoop => {
            let commands = halt.contents.as_ref().map(|all| all.commands.join(", "));
            tracing::error!(
                commands,
                "{absence}. The node runs without this replica. See `quorate halted`, and \"A replica is halted\" in docs/runbook.md"
            );
        }
        _ => tracing::info!("{absence}"),
    }
}
