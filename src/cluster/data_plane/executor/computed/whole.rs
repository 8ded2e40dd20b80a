//! The keys of all shards, for scripts with commands such as `KEYS` and `DBSIZE`. The keys of shards with a replica here are shared,
//! not copied, so that costs no more than a list of the slots.

use quorate_base::Millis;
use quorate_machine::keyspace::{Keyspace, Object};
use quorate_machine::{Condition, KeyContent, as_of, soonest};

/// All keys, and the conditions that no shard has changed.
#[derive(Default)]
pub(crate) struct Whole {
    pub keyspace: Keyspace,
    /// One for each shard, in order: [`Plan`](quorate_txn::Plan) relies on that.
    pub touched: Vec<Condition>,
    /// When the first key or field expires.
    pub next_expiry: Option<Millis>,
    /// Keys and fields that expire by this time are left out.
    pub as_of: Option<Millis>,
}

impl Whole {
    pub(crate) fn add_shard(&mut self, shard: &Keyspace) {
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

    pub(crate) fn set(&mut self, key: &[u8], mut held: KeyContent) {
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
