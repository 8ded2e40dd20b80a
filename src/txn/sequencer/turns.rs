//! Lets transactions that read keys and then write them take turns, instead of making each other fail. Plain writes wait in the same queue.
//!
//! ```text
//!  join ─▶ earlier turns and writes on its keys have ended ─▶ granted: the gateway reads and commits ─▶ leave ─▶ later turns and writes
//! ```
//!
//! A turn gets all its keys of this shard at once, and gateways ask shards in ascending order, so turns form no cycle. Only plain writes
//! are held. A commit with conditions may be the holder's own, and a prepare may have locks on another shard for which the holder waits.
//! So the gateways of those take turns themselves (`cluster/data_plane/executor/turns.rs`).
//!
//! A script that has read all keys and lost makes a *reservation* instead. That holds all writes, until the next commit which has read all keys.
//!
//! Keys are known by their hashes. No result depends on turns, since the conditions of a commit decide whether it is valid.

use std::time::Duration;

use smallvec::SmallVec;

use quorate_base::bounds::TURNS_MAX;
use quorate_base::limits::TURN_WAIT_MS;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_machine::commands::Touches;
use quorate_machine::key_table::{KeyTable, key_hash};
use quorate_machine::{Body, Command, Preview, Request, RequestOption, Scope, Terms, scope_of};

/// For so long after a turn has begun to wait, the keys of all writes are noted. Other shards don't pay for that.
const NOTED_FOR: Duration = Duration::from_secs(3);

/// Whose turn it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    pub node: NodeId,
    pub boot: u32,
    pub number: u64,
}

/// The hashes of keys. `None`: all keys.
type Keys = Option<SmallVec<u64, 4>>;

struct Turn {
    holder: Holder,
    keys: Keys,
    /// Its place in the queue. `None` once it is granted, which is before all others.
    since: Option<Duration>,
    until: Duration,
    has_waited: bool,
}

/// A write that has to be applied before later turns on its keys begin. Otherwise they would read too early.
struct Write {
    keys: Keys,
    /// Its place in the queue. `None` once it is on its way into the log.
    since: Option<Duration>,
    /// The number of the next log entry when it was examined.
    entry: u64,
}

/// For each key, the first place in the queue that has it, and when that ends.
#[derive(Default)]
struct Firsts {
    by_key: KeyTable<u64, Place>,
    of_all: Option<Place>,
    of_any: Option<Place>,
}

type Place = (Option<Duration>, Duration);

impl Firsts {
    fn add(&mut self, keys: &Keys, place: Place) {
        let earlier = |other: Option<Place>| Some(other.map_or(place, |other| other.min(place)));
        self.of_any = earlier(self.of_any);
        let Some(keys) = keys else {
            self.of_all = earlier(self.of_all);
            return;
        };
        for key in keys {
            let first = self.by_key.entry(*key).or_insert(place);
            *first = place.min(*first);
        }
    }

    fn of(&self, keys: &Keys) -> Option<Place> {
        let Some(keys) = keys else { return self.of_any };
        let firsts = keys.iter().filter_map(|key| self.by_key.get(key).copied());
        firsts.chain(self.of_all).min()
    }
}

/// The turns at one shard's leader. Times are those of [`View::now`](super::View::now).
#[derive(Default)]
pub struct Turns {
    queue: Vec<Turn>,
    firsts: Firsts,
    writes: Vec<Write>,
    /// The last log entry in flight that has writes whose keys were not noted.
    unnoted: Option<u64>,
    noted_until: Duration,
    reserved_until: Option<Duration>,
    granted: Vec<(Holder, bool)>,
}

fn keys_of(commands: &[Command]) -> Keys {
    let mut all = SmallVec::new();
    for command in commands {
        let Touches::Keys(keys) = command.touches() else {
            return None;
        };
        all.extend(keys.into_iter().map(|key| key_hash(key)));
    }
    Some(all)
}

/// Whether these are the terms of plain commands or transactions, or of a pipeline of them.
fn is_plain(terms: &Terms) -> bool {
    use RequestOption::{RepliesWithin, Segments, Yield};
    let is_of_pipeline = |option: &RequestOption| matches!(option, Segments(_) | RepliesWithin(_) | Yield(_));
    terms.conditions.is_empty() && terms.options.iter().all(is_of_pipeline)
}

impl Turns {
    /// Queues a turn that began to wait at `since`, perhaps elsewhere. It ends at `until` at the latest, granted or not. Returns false if
    /// the queue is full.
    pub fn join(
        &mut self,
        holder: Holder,
        keys: &[u64],
        since: Duration,
        until: Duration,
        now: Duration,
    ) -> bool {
        if TURNS_MAX.is_reached(self.queue.len()) {
            return false;
        }
        self.noted_until = now + NOTED_FOR;
        let place = self.queue.partition_point(|turn| turn.since <= Some(since));
        let turn = Turn {
            holder,
            keys: Some(keys.into()),
            since: Some(since),
            until,
            has_waited: false,
        };
        self.queue.insert(place, turn);
        self.grant();
        true
    }

    /// Begins a reservation, or changes the time at which it ends at the latest.
    pub fn reserve(&mut self, until: Duration) {
        self.reserved_until = Some(until);
    }

    /// Ends the turns of those that have left, granted or not.
    pub fn leave(&mut self, has_left: impl Fn(Holder) -> bool) {
        self.end(|turn| has_left(turn.holder));
    }

    pub fn expire(&mut self, now: Duration) {
        self.end(|turn| turn.until <= now);
    }

    /// To be called when a log entry is applied, or has failed.
    pub fn entry_ended(&mut self, entry: u64) {
        let before = (self.writes.len(), self.unnoted);
        self.writes
            .retain(|write| write.since.is_some() || write.entry > entry);
        self.unnoted.take_if(|unnoted| *unnoted <= entry);
        if before != (self.writes.len(), self.unnoted) {
            self.grant_waiting();
        }
    }

    /// The turns that were granted since the last call, and whether each has had to wait.
    pub fn take_granted(&mut self) -> impl Iterator<Item = (Holder, bool)> {
        self.granted.drain(..)
    }

    /// When to call [`Turns::expire`].
    #[must_use]
    pub fn next_end(&self) -> Option<Duration> {
        self.queue.iter().map(|turn| turn.until).min()
    }

    /// Whether the sequencer has to examine its queue again when a turn has changed.
    #[must_use]
    pub fn hold_writes(&self) -> bool {
        self.writes.iter().any(|write| write.since.is_some())
    }

    /// Forgets the writes that are about to be examined again, because no entry has taken them.
    pub(super) fn begin_examining(&mut self, next_entry: u64, now: Duration) {
        // Before that, so that no turn passes them.
        self.expire(now);
        self.reserved_until.take_if(|until| *until <= now);
        self.writes
            .retain(|write| write.since.is_none() && write.entry < next_entry);
    }

    /// Whether a reservation ends with this request.
    pub(super) fn is_awaited(&self, request: &Request) -> bool {
        let has_read_all = |terms: &Terms| matches!(scope_of(&[], &terms.conditions), Scope::All);
        self.reserved_until.is_some() && request.terms().is_some_and(has_read_all)
    }

    /// Until when a request that has `arrived` then is held at the most. `None`: it may go into the log.
    pub(super) fn hold_until(
        &mut self,
        request: &Request,
        arrived: Duration,
        entry: u64,
        now: Duration,
    ) -> Option<Duration> {
        if self.is_awaited(request) {
            self.reserved_until = None;
        }
        let Body::Run { commands, terms, .. } = &request.body else {
            return None;
        };
        if self.queue.is_empty() && self.noted_until <= now && self.reserved_until.is_none() {
            self.unnoted = Some(entry);
            return None;
        }
        let (keys, overdue) = (keys_of(commands), arrived + Duration::from_millis(TURN_WAIT_MS));
        // Turns that have waited elsewhere may keep joining ahead of a write. So once it is overdue, it waits only for the one that runs.
        let (place, look_again) = if now < overdue {
            (arrived, overdue)
        } else {
            (Duration::ZERO, Duration::MAX)
        };
        // Transactions yield to a blocked client that was called, also while they have a turn.
        let may_wait = is_plain(terms)
            && !Preview::is_of_called_client(request)
            && !mutant::is(Mutant::WritesOvertakeTurns);
        let first = self
            .firsts
            .of(&keys)
            .filter(|(since, _)| may_wait && *since < Some(place));
        let until = self
            .reserved_until
            .or(first.map(|(_, until)| until.min(look_again)));
        let since = until.map(|_| place);
        // Joined writes fail instead of waiting, so no turn has to wait for them then.
        if since.is_none() || !request.is_joined() {
            self.writes.push(Write { keys, since, entry });
        }
        until
    }

    pub(super) fn end_examining(&mut self) {
        self.grant_waiting();
    }

    fn end(&mut self, has_ended: impl Fn(&Turn) -> bool) {
        let before = self.queue.len();
        self.queue.retain(|turn| !has_ended(turn));
        if self.queue.len() < before {
            self.grant();
        }
    }

    fn grant_waiting(&mut self) {
        if self.queue.last().is_some_and(|turn| turn.since.is_some()) {
            self.grant();
        }
    }

    /// Grants each turn that is the first on all its keys.
    fn grant(&mut self) {
        let mut ahead = Firsts::default();
        for write in &self.writes {
            ahead.add(&write.keys, (write.since, Duration::ZERO));
        }
        for turn in &mut self.queue {
            let place = turn.since;
            let is_behind = || ahead.of(&turn.keys).is_some_and(|(since, _)| since <= place);
            if place.is_some() && self.unnoted.is_none() && !is_behind() {
                turn.since = None;
                self.granted.push((turn.holder, turn.has_waited));
            }
            turn.has_waited = true;
            ahead.add(&turn.keys, (turn.since, turn.until));
        }
        self.queue.sort_by_key(|turn| turn.since);
        self.firsts = Firsts::default();
        for turn in &self.queue {
            self.firsts.add(&turn.keys, (turn.since, turn.until));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_turns_until_one_leaves() {
        let holder = |number| Holder {
            node: 1,
            boot: 0,
            number,
        };
        let (mut turns, now) = (Turns::default(), Duration::ZERO);
        let most = TURNS_MAX.get() as u64;
        for number in 0..=most {
            assert_eq!(
                turns.join(holder(number), &[7], now, NOTED_FOR, now),
                number < most
            );
        }
        TURNS_MAX.assert_reached();
        turns.leave(|left| left == holder(0));
        assert!(turns.join(holder(most), &[7], now, NOTED_FOR, now));
        assert!(turns.take_granted().eq([(holder(0), false), (holder(1), true)]));
    }
}
