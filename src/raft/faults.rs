//! Makes one replica differ from the others, to test that digests find it. Active only in test builds (failpoint `apply-loses-writes`)
//! and in builds with the mutant `OneReplicaDiffers`.

use quorate_base::fail_point;
use quorate_base::{GroupId, Mutant, NodeId, mutant};
use quorate_machine::{Batch, Body, Command, Touches};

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
    let is_lost = |command: &Command| match command.touches() {
        Touches::Keys(keys) => keys.iter().any(|key| key.starts_with(prefix.as_bytes())),
        Touches::Everything | Touches::Shard(_) => false,
    };
    for request in &mut batch.requests {
        if let Body::Run { commands, .. } = &mut request.body {
            commands.retain(|command| !is_lost(command));
        }
    }
}
