//! The table of hot keys: remembers the keys on which transactions have lately lost. After several losses a key is *disputed*, and whoever
//! reads and then writes it takes a turn for that (`executor/turns.rs`). No result depends on it.
//!
//! Keys are known by their hashes. A whole shard has an entry like a key, for losses on too many keys to list.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use quorate_base::bounds::CONTENDED_KEYS_MAX;
use quorate_machine::key_table::KeyTable;

/// A key is disputed after so many losses at one node, each within [`REMEMBERED`] of the last. Rarer ones cost less than turns would.
const LOSSES: u8 = 3;
const REMEMBERED: Duration = Duration::from_secs(1);
/// How long it stays so, unless that is renewed.
const LASTS: Duration = Duration::from_secs(3);

/// The entry that is disputed while the cluster is crowded (`executor/batches/crowding.rs`). Nobody takes turns for it.
pub(crate) const CROWDED: u64 = 1 << 63;

/// The entry that stands for all keys of a shard.
pub(crate) fn of_shard(shard: u16) -> u64 {
    u64::from(shard)
}

/// The entry that counts the turns on a key which have run out, as if they were losses.
pub(crate) fn of_overruns(key: u64) -> u64 {
    !key
}

#[derive(Debug, Default)]
pub(crate) struct Disputes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    keys: KeyTable<u64, Losses>,
    /// When the last dispute ends.
    ends: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct Losses {
    count: u8,
    until: Instant,
}

impl State {
    fn losses(&self, key: u64, now: Instant) -> Option<Losses> {
        self.keys.get(&key).copied().filter(|losses| losses.until > now)
    }

    /// Returns false if the table is full.
    fn set(&mut self, key: u64, count: u8, now: Instant) -> bool {
        // Shards always have room, since they stand in for the keys that have none.
        let has_room = u16::try_from(key).is_ok() || key == CROWDED;
        if !has_room && !self.keys.contains_key(&key) && CONTENDED_KEYS_MAX.is_reached(self.keys.len()) {
            return false;
        }
        let until = now + if count < LOSSES { REMEMBERED } else { LASTS };
        self.keys.insert(key, Losses { count, until });
        if count >= LOSSES && key != CROWDED {
            self.ends = Some(until);
        }
        true
    }

    fn make_room(&mut self, count: usize, now: Instant) {
        if CONTENDED_KEYS_MAX.is_exceeded(self.keys.len() + count) {
            self.keys.retain(|_, losses| losses.until > now);
        }
    }

    /// Begins or renews a dispute. Returns false if it has long to last anyway.
    fn renew(&mut self, key: u64, now: Instant) -> bool {
        let lasts = |losses: Losses| losses.count >= LOSSES && losses.until > now + LASTS / 2;
        !self.losses(key, now).is_some_and(lasts) && self.set(key, LOSSES, now)
    }
}

impl Disputes {
    /// Counts a loss on each of these keys. Returns the disputes of which other nodes have to be told.
    pub(crate) fn note_loss(&self, mut keys: Vec<u64>) -> Vec<u64> {
        let (mut known, now) = (self.0.lock(), Instant::now());
        known.make_room(keys.len(), now);
        keys.retain(|&key| {
            let count = known.losses(key, now).map_or(0, |losses| losses.count) + 1;
            if count >= LOSSES {
                return known.renew(key, now);
            }
            known.set(key, count, now);
            false
        });
        keys
    }

    /// Makes these keys disputed for a while. Returns those for which that is news.
    pub(crate) fn renew(&self, mut keys: Vec<u64>) -> Vec<u64> {
        let (mut known, now) = (self.0.lock(), Instant::now());
        known.make_room(keys.len(), now);
        keys.retain(|&key| known.renew(key, now));
        keys
    }

    /// Whether no key is disputed.
    pub(crate) fn are_over(&self) -> bool {
        let ends = &mut self.0.lock().ends;
        ends.take_if(|ends| *ends <= Instant::now());
        ends.is_none()
    }

    fn losses(&self, key: u64) -> u8 {
        let losses = self.0.lock().keys.get(&key).copied();
        let current = losses.filter(|losses| losses.until > Instant::now());
        current.map_or(0, |losses| losses.count)
    }

    pub(crate) fn has_lost_on(&self, key: u64) -> bool {
        self.losses(key) > 0
    }

    pub(crate) fn is_disputed(&self, key: u64) -> bool {
        self.losses(key) >= LOSSES
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_frequent_losses_begin_a_dispute() {
        let disputes = Disputes::default();
        for _ in 0..5 {
            assert!(disputes.note_loss(vec![1]).is_empty());
            advance(REMEMBERED).await;
        }
        assert!(disputes.are_over());
        let told = [1, 2, 3, 4].map(|other| disputes.note_loss(vec![1, 10 + other]));
        assert_eq!(told, [vec![], vec![], vec![1], vec![]]);
        assert!(!disputes.are_over() && disputes.is_disputed(1) && !disputes.is_disputed(11));
    }

    #[tokio::test(start_paused = true)]
    async fn a_dispute_is_renewed_in_the_second_half_of_its_time_or_ends() {
        let disputes = Disputes::default();
        assert_eq!(disputes.renew(vec![1, 2]), [1, 2]);
        assert!(disputes.renew(vec![1]).is_empty());
        advance(LASTS * 2 / 3).await;
        assert_eq!(disputes.renew(vec![1]), [1]);
        advance(LASTS * 2 / 3).await;
        assert!(disputes.is_disputed(1) && !disputes.is_disputed(2));
        advance(LASTS).await;
        assert!(disputes.are_over());
    }
}
