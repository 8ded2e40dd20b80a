//! Faults in applying entries, only for test builds. They make one replica differ from the others (failpoint `apply-loses-writes`, mutant
//! `OneReplicaDiffers`), or let an entry kill its replicas (failpoints `apply-panics` and `apply-aborts`).

use quorate_base::{GroupId, Mutant, NodeId, fail_point, mutant};
use quorate_machine::{Batch, Body, Command, Fate, Machine, Request, Touches};

/// The mutant spoils one entry of this many.
const ONE_IN: u64 = 32;

/// The prefix of the keys whose commands this replica drops from the entry. `None`: it drops nothing.
fn lost_prefix(group: GroupId, node: NodeId, index: u64) -> Option<String> {
    fail_point!("apply-loses-writes", |prefix| prefix);
    if !mutant::is(Mutant::OneReplicaDiffers) {
        return None;
    }
    let spoils = group == GroupId::Shard(0) && node == 2 && index.is_multiple_of(ONE_IN);
    spoils.then(String::new)
}

/// Removes commands from an entry before it is applied, like a bug or a flipped bit.
pub(crate) fn lose_writes(group: GroupId, node: NodeId, index: u64, batch: &mut Batch) {
    let Some(prefix) = lost_prefix(group, node, index) else {
        return;
    };
    for request in &mut batch.requests {
        if let Body::Run { commands, .. } = &mut request.body {
            commands.retain(|command| !has_key_with(command, &prefix));
        }
    }
}

fn has_key_with(command: &Command, prefix: &str) -> bool {
    match command.touches() {
        Touches::Keys(keys) => keys.iter().any(|key| key.starts_with(prefix.as_bytes())),
        Touches::Everything | Touches::Shard(_) => false,
    }
}

/// The prefix of the keys on which this replica dies, and whether by a panic.
fn fatal_prefix() -> Option<(String, bool)> {
    fail_point!("apply-panics", |prefix: Option<String>| prefix.zip(Some(true)));
    fail_point!("apply-aborts", |prefix: Option<String>| prefix.zip(Some(false)));
    None
}

/// Dies like a command with a bug, or like one that takes all memory. The prefix `users` also stands for changes of the users, which
/// reach a coordinator. A request that is answered by its number doesn't run, so it is harmless.
pub(crate) fn die(machine: &Machine, batch: &Batch) {
    let Some((prefix, panics)) = fatal_prefix() else {
        return;
    };
    let is_fatal = |request: &Request| match request.body {
        Body::Users(_) => prefix == "users",
        _ => request
            .commands()
            .iter()
            .any(|command| has_key_with(command, &prefix)),
    };
    let is_new = |id| match machine {
        Machine::Shard(shard) => shard.fate(id) == Fate::Unknown,
        Machine::Coordinator(coordinator) => coordinator.decision(id).is_none(),
    };
    let kills = |request: &Request| is_fatal(request) && request.id.is_none_or(is_new);
    if batch.requests.iter().any(kills) {
        assert!(!panics, "failpoint apply-panics");
        std::process::abort();
    }
}

/// Simulations have small values, so they treat some entries as long in order to test forks of the state.
pub(crate) fn seems_long(batch: &Batch) -> bool {
    batch.seed % (2 * ONE_IN) == 1 && quorate_host::is_simulated()
}
