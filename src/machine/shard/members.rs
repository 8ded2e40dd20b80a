//! Records the numbered jobs of a batch that needs only this shard, in the log entry that commits it. So the batch needs no coordinator,
//! which does the same for batches over shards (`machine/members.rs`).
//!
//! The check and the records are part of one run, so nothing can come between them. Each record moves with the slot of its job's commands.

use std::collections::BTreeSet;

use super::Shard;
use crate::sessions::NumberState;
use crate::{Command, Failed, Member, Response};
use quorate_base::{Mutant, Reply, mutant};

impl Failed {
    /// The positions of the members whose numbers have been used, if that is why a run has failed.
    #[must_use]
    pub fn used_members(&self) -> Option<Vec<usize>> {
        // A command fails with an error, never with an array.
        let Reply::Array(places) = &self.reply else {
            return None;
        };
        let place = |place: &Reply| match place {
            Reply::Int(place) => usize::try_from(*place).ok(),
            _ => None,
        };
        places.iter().map(place).collect()
    }
}

impl Shard {
    /// The failure of a run, unless all its members are new. It names all that aren't, so that the others need only one more try.
    pub(super) fn used_among(&mut self, members: &[Member]) -> Option<Failed> {
        let (now, rules, mut seen) = (self.head.time, self.keyspace.rules, BTreeSet::new());
        let mut is_new = |member: &Member| {
            let state = self.head.sessions.look_up(member.id, member.below, now, rules);
            seen.insert(member.id) && state == NumberState::New || mutant::is(Mutant::ShardMembersUnchecked)
        };
        let used = (0..).zip(members).filter(|(_, member)| !is_new(member));
        let used: Vec<Reply> = used.map(|(place, _)| Reply::Int(place)).collect();
        (!used.is_empty()).then(|| Failed {
            at: 0,
            reply: Reply::Array(used),
        })
    }

    /// Records each member as if its share of the commands had been a request of its own.
    pub(super) fn record_members(&mut self, members: &[Member], commands: &[Command], replies: &[Reply]) {
        for member in members {
            let share = member
                .share
                .first()
                .map(|(_, range)| range.clone())
                .unwrap_or_default();
            let replies = replies.get(share.clone()).unwrap_or_default().to_vec();
            let commands = commands.get(share).unwrap_or_default();
            self.keep(Some(member.id), commands, Response::Replies(replies));
        }
    }
}
