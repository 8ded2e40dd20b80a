//! Names the simulation's keys so that a key of any kind and number can be placed on a given shard of a real ring.

use std::sync::OnceLock;

use bytes::Bytes;
use quorate_ring::{Ring, slot_of};

/// The largest number of shards in any run.
pub const SHARDS_MAX: u16 = 4;
/// Points of each shard on the ring: few, since an even distribution does not matter here.
const VIRTUAL_NODES: u32 = 64;
/// How many slots of each shard the keys use.
const TAGS: usize = 3;

/// The purpose of a key. It determines the first letter of the key's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    Account,
    Pair,
    /// A counter that a transaction increments on each of its shards, to show that it ran there once.
    Mark,
    List,
    Register,
    Counter,
    /// An element of the unique set.
    Element,
    /// A key that expires.
    Lease,
    /// A key that `RENAME` moves.
    Wanderer,
    /// A key that may or may not hold a number.
    Fickle,
    /// One of two keys of which exactly one always exists.
    Token,
    /// A counter by which a numbered operation chooses the keys that it writes to.
    Trail,
    /// A lock with fencing tokens.
    Lock,
    /// A key that is only written under a lock.
    Fenced,
    /// A key that never exists.
    Absent,
}

#[derive(Debug)]
pub struct Keys {
    ring: Ring,
    /// By shard: hash tags whose slots are on that shard.
    tags: Vec<Vec<String>>,
}

impl Keys {
    /// The keys for a cluster with this many shards.
    pub fn of(shards: u16) -> &'static Keys {
        static ALL: [OnceLock<Keys>; SHARDS_MAX as usize + 1] =
            [const { OnceLock::new() }; SHARDS_MAX as usize + 1];
        ALL[usize::from(shards)].get_or_init(|| Keys::new(shards))
    }

    fn new(shards: u16) -> Keys {
        let ring = Ring::new(1, shards, VIRTUAL_NODES);
        let mut tags = vec![Vec::new(); usize::from(shards)];
        let mut next = 0;
        while tags.iter().any(|tags| tags.len() < TAGS) {
            let tag = format!("{{{next}}}");
            let of_shard = &mut tags[usize::from(ring.shard_of(tag.as_bytes()))];
            if of_shard.len() < TAGS {
                of_shard.push(tag);
            }
            next += 1;
        }
        Keys { ring, tags }
    }

    /// All slots that have keys.
    pub fn slots(&self) -> Vec<u16> {
        let tags = self.tags.iter().flatten();
        tags.map(|tag| slot_of(tag.as_bytes())).collect()
    }

    /// In each slot that has keys, one that never exists.
    pub fn absent(&self) -> Vec<Bytes> {
        let of_shard = |shard| (0..TAGS as u64).map(move |n| self.key(Use::Absent, n, shard));
        (0..self.shards()).flat_map(of_shard).collect()
    }

    /// The first shard of a slot.
    pub fn shard_of_slot(&self, slot: u16) -> u16 {
        self.ring.shard_of_slot(slot)
    }

    pub fn shards(&self) -> u16 {
        self.ring.shards()
    }

    pub fn shard_of(&self, key: &[u8]) -> u16 {
        self.ring.shard_of(key)
    }

    pub fn key(&self, what: Use, n: u64, shard: u16) -> Bytes {
        let letter = match what {
            Use::Account => 'a',
            Use::Pair => 'p',
            Use::Mark => 'm',
            Use::List => 'l',
            Use::Register => 'r',
            Use::Counter => 'c',
            Use::Element => 'e',
            Use::Lease => 'x',
            Use::Wanderer => 'w',
            Use::Fickle => 'f',
            Use::Token => 't',
            Use::Trail => 'n',
            Use::Lock => 'k',
            Use::Fenced => 'g',
            Use::Absent => 'z',
        };
        let tags = &self.tags[usize::from(shard)];
        let tag = &tags[usize::try_from(n).expect("a small number") % tags.len()];
        Bytes::from(format!("{letter}{n}{tag}"))
    }

    /// The `n`th key of a kind that has only one key of each number in the whole cluster.
    pub fn nth(&self, what: Use, n: u64) -> Bytes {
        let shard = u16::try_from(n % u64::from(self.shards())).expect("below the number of shards");
        self.key(what, n, shard)
    }
}
