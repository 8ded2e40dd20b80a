//! Reads of a pipeline, which a gateway sends to all their shards at once. The shards answer at different moments, so a later read might
//! show an older state than an earlier one. That can't be if the keys have not changed since before the reads were sent: then all replies
//! were right at that moment. So a shard tells how many of its reads are like that (`gateway/burst/shards.rs`).

use super::Seen;
use crate::shard::{Shard, replies};
use crate::{Command, Touches};
use quorate_base::Millis;

impl Shard {
    /// A version up to which this replica has applied all writes. The writes of a prepared transaction will get the version of its
    /// prepare, so it is below that.
    #[must_use]
    pub fn settled(&self) -> u64 {
        let prepared = self.head.prepared.values();
        let before = prepared.map(|intent| (intent.at + self.slots().ahead).saturating_sub(1));
        before.fold(self.last_write(), u64::min)
    }

    pub(super) fn read_pipeline(
        &self,
        commands: &[Command],
        seed: u64,
        misses: bool,
        since: Option<u64>,
        now: Millis,
    ) -> Seen {
        let (replies, missed) = self.look(seed, misses, now, |view| replies::of_first(commands, view, false));
        let (answered, now) = (&commands[..replies.len()], now.max(self.time()));
        let checked = since.map(|since| (self.unchanged(answered, since, now), self.settled()));
        let (unchanged, settled) = checked.unwrap_or_default();
        Seen::Pipeline {
            unchanged,
            settled,
            replies,
            missed,
        }
    }

    /// How many of the first commands read only keys that were not written after the version `since`, and have not expired.
    fn unchanged(&self, commands: &[Command], since: u64, now: Millis) -> usize {
        if self.last_write() <= since && !self.keyspace().has_expired(now) {
            return commands.len();
        }
        let unchanged = commands.iter().take_while(|command| match command.touches() {
            Touches::Keys(keys) => keys.into_iter().all(|key| self.is_unchanged(key, since, now)),
            Touches::Everything | Touches::Shard(_) => false,
        });
        unchanged.count()
    }

    /// Whether this replica knows of no write of the key after the version `since`, and nothing of it has expired.
    #[must_use]
    pub fn is_unchanged(&self, key: &[u8], since: u64, now: Millis) -> bool {
        match self.keyspace().get_versioned(key) {
            Some((object, version)) => {
                let has_expired_fields = object.value().next_expiry().is_some_and(|at| at <= now);
                version <= since && !object.expired(now) && !has_expired_fields
            }
            None => self.last_removal(key) <= since,
        }
    }
}
