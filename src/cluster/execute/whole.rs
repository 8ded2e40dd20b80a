//! Reads the keys of all shards, for scripts with commands such as `KEYS` and `DBSIZE`. The keys of shards with a replica here are shared,
//! not copied, so that costs no more than a list of the slots.

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::{Instant, timeout_at};

use super::fetching::{as_of, soonest};
use super::reads::ReadOptions;
use crate::node::Node;
use quorate_base::database::key_in;
use quorate_base::{Error, GroupId, Millis, Reply, Result};
use quorate_machine::keyspace::{Keyspace, Object};
use quorate_machine::{Command, Condition, Held, Shard};
use quorate_raft::Group;
use quorate_txn::Work;

/// All keys, and the conditions that no shard has changed.
#[derive(Default)]
pub(super) struct Whole {
    pub keyspace: Keyspace,
    /// One for each shard, in order: [`Plan`](quorate_txn::Plan) relies on that.
    pub touched: Vec<Condition>,
    /// When the first key or field expires.
    pub next_expiry: Option<Millis>,
    /// Keys and fields that expire by this time are left out.
    as_of: Option<Millis>,
}

impl Whole {
    fn add_shard(&mut self, shard: &Keyspace) {
        self.keyspace.add_shard(shard);
        let first = shard.expiring(Millis::MAX).take(1);
        for (at, _) in first.chain(shard.expiring_fields(Millis::MAX).take(1)) {
            self.note_expiry(Some(at));
        }
        let Some(time) = self.as_of else { return };
        for (_, key) in shard.expiring(time).chain(shard.expiring_fields(time)) {
            self.set(
                &key,
                shard.get(&key).map(|it| (it.value().to_value(), it.expires())),
            );
        }
    }

    fn set(&mut self, key: &[u8], mut held: Held) {
        self.note_expiry(soonest(&held));
        if let Some(time) = self.as_of {
            held = as_of(held, time);
        }
        self.keyspace
            .set(key, held.map(|(value, expires)| Object::new(value, expires, 1)));
    }

    fn note_expiry(&mut self, expires: Option<Millis>) {
        self.next_expiry = self.next_expiry.into_iter().chain(expires).min();
    }
}

impl Node {
    /// Leaves out the keys and fields that expire by `as_of`.
    ///
    /// # Errors
    /// As for a read of all shards.
    pub(super) async fn read_whole(&self, as_of: Option<Millis>, deadline: Instant) -> Result<Whole> {
        let mut whole = Whole {
            as_of,
            ..Whole::default()
        };
        let ring = self.ring();
        let shards = || (0..ring.shards()).map(|shard| (shard, ring.given(shard)));
        for (shard, given) in shards() {
            // Also logs the expiry of keys that have expired.
            let size = vec![Command::DbSize];
            let (_, version) = self.look_at_shard(shard, given, size, deadline).await?;
            match self.router().live_replica(GroupId::Shard(shard)) {
                Some(group) => {
                    caught_up(&group, version, deadline).await?;
                    let version = group.peek(|machine| {
                        let shard = machine.as_shard()?;
                        whole.add_shard(shard.keyspace());
                        Some(shard.last_write())
                    });
                    let version = version.unwrap_or_default();
                    whole.touched.push(Condition::Whole { version });
                }
                None => self.copy_shard(shard, given, &mut whole, deadline).await?,
            }
        }
        // Slots may have moved between two shards since the first of them was read.
        let looks =
            shards().map(|(shard, given)| self.look_at_shard(shard, given, vec![Command::DbSize], deadline));
        try_join_all(looks).await?;
        Ok(whole)
    }

    /// Runs commands that read a whole shard, from which `given` moves have taken slots. Also returns the version of the shard's last
    /// write.
    async fn look_at_shard(
        &self,
        shard: u16,
        given: u64,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<(Vec<Reply>, u64)> {
        let given = (given > 0).then_some(Condition::Given(given));
        let work = Work {
            commands,
            conditions: given.into_iter().collect(),
        };
        let read = self
            .read_one(shard, work, ReadOptions::VERSIONS, deadline)
            .await?;
        match read {
            Some((replies, touched)) => match touched[..] {
                [Condition::Whole { version }] => Ok((replies, version)),
                _ => Err(Error::Stopped(format!("shard {shard} returned no version"))),
            },
            None => Err(Error::Stopped(format!("shard {shard} did not answer"))),
        }
    }

    /// Copies the keys of a shard that has no replica here.
    async fn copy_shard(&self, shard: u16, given: u64, whole: &mut Whole, deadline: Instant) -> Result<()> {
        let all = |database| Command::Within {
            database,
            command: Box::new(Command::Keys {
                pattern: Bytes::from_static(b"*"),
            }),
        };
        let all = (0..self.databases()).map(all).collect();
        let (listed, version) = self.look_at_shard(shard, given, all, deadline).await?;
        let mut keys = Vec::new();
        for (database, names) in (0..).zip(listed) {
            let Reply::Array(names) = names else {
                return Err(Error::Stopped(format!("shard {shard} returned no keys")));
            };
            keys.extend(names.into_iter().filter_map(|name| match name {
                Reply::Bulk(name) => Some(key_in(database, &name)),
                _ => None,
            }));
        }
        let seen = self.fetch_of(GroupId::Shard(shard), &keys, deadline).await?;
        for (key, (held, _)) in keys.iter().zip(seen) {
            whole.set(key, held);
        }
        whole.touched.push(Condition::Whole { version });
        Ok(())
    }
}

/// Waits until the replica has applied all writes up to the log entry `version`.
async fn caught_up(group: &Group, version: u64, deadline: Instant) -> Result<()> {
    let mut applied = group.watch_applied();
    let wait = async {
        while group.peek(|machine| machine.as_shard().map_or(0, Shard::last_write)) < version {
            if applied.changed().await.is_err() {
                return;
            }
        }
    };
    let late = |_| {
        Error::Unavailable(format!(
            "timed out waiting for the local replica of {} to catch up",
            group.id()
        ))
    };
    timeout_at(deadline, wait).await.map_err(late)
}
