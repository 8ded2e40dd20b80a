//! Tells the wait queues of blocking commands (`cluster/data_plane/blocking/blocked_clients.rs`) whether a key has something for them, and the
//! leader which writes would take that away ([`Preview`]).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use super::Shard;
use super::yielding::{ENTRY_DELETED, Yield, elements};
use crate::commands::{CALLED_MAX, Call, Command, Estimate, Need, Tag, Touches};
use crate::keyspace::Stored;
use crate::overlay::Overlay;
use crate::request::{Body, Condition, Mode, Request, RequestOption, Terms};
use crate::rules::Rules;
use crate::values::ValueRef;
use crate::writes::{Writes, Written};
use quorate_base::limits::LONG_WORK_ITEMS;
use quorate_base::{Millis, Mutant, mutant};

/// A key that expires sooner may be gone before a woken client has run its command.
const SERVED_WITHIN_MS: Millis = 500;

impl Shard {
    /// How many blocking commands with this need could now run on the key one after another.
    #[must_use]
    pub fn serves(&self, key: &[u8], need: &Need, now: Millis) -> usize {
        need.served_by(self.live(key, now), now.max(self.head.time))
    }

    /// Whether a command with this need doesn't wait: the key has a value of the wrong type, is a lock that its owner holds already, or has
    /// something for it while it `is_first` in the queue.
    #[must_use]
    pub fn answers(&self, key: &[u8], need: &Need, now: Millis, is_first: impl Fn() -> bool) -> bool {
        let serves = |value| need.served_by(Some(value), now.max(self.head.time)) > 0;
        let answers = |value| !need.suits(value) || serves(value) && is_first();
        self.live(key, now).is_some_and(answers) && !self.may_be_released(key, need)
    }

    /// Whether this is a lock that its waiter holds, and no transaction is about to change that.
    #[must_use]
    pub fn is_held_for(&self, key: &[u8], need: &Need, now: Millis) -> bool {
        let is_own = |value: ValueRef<'_>| value.as_str().is_some() && !need.suits(value);
        matches!(need, Need::Lock(_))
            && self.live(key, now).is_some_and(is_own)
            && !self.may_be_released(key, need)
    }

    /// A client gets the reply to a transaction before the shards have applied it. If that releases a lock, its former owner must not pass
    /// the queue as if it still held it.
    fn may_be_released(&self, key: &[u8], need: &Need) -> bool {
        let intent = || self.head.prepared.get(&self.head.locks.owner(key)?);
        matches!(need, Need::Lock(_))
            && intent().is_some_and(|intent| intent.writes.keys.get(key).is_some_and(Option::is_none))
            && !mutant::is(Mutant::OwnerOvertakesWaiters)
    }

    /// Whether requests or blocked clients wait for a key that a transaction has locked.
    #[must_use]
    pub fn are_locks_awaited(&self) -> bool {
        let wanted = &self.keyspace.interest.wanted;
        let is_awaited = |key: &Bytes| wanted.get(key).is_some_and(|wanted| !wanted.clients.is_empty());
        let written = self
            .head
            .prepared
            .values()
            .flat_map(|intent| intent.writes.keys.keys());
        // Only a few are looked at, since this is done for each log entry. With more, there is soon another entry anyway.
        self.parked() > 0 || !wanted.is_empty() && written.take(64).any(is_awaited)
    }

    /// `None` if no client waits for any key.
    #[must_use]
    pub fn preview(&self) -> Option<Preview<'_>> {
        (!self.keyspace.interest.wanted.is_empty()).then(|| Preview {
            shard: self,
            view: Overlay::new(&self.keyspace, self.head.time, 0),
            served: BTreeMap::new(),
            sources: BTreeSet::new(),
            estimate: Estimate::new(&self.keyspace).at(self.head.time),
            work: 0,
        })
    }

    fn live(&self, key: &[u8], now: Millis) -> Option<ValueRef<'_>> {
        let found = self.keyspace.get(key);
        let found = found.filter(|object| !object.expired(now.max(self.head.time)));
        found.map(Stored::value)
    }
}

/// Runs the requests of the next log entry on the keys that clients wait for, without any effect. It only decides the order of requests, so
/// it may expect prepared transactions to commit.
pub struct Preview<'a> {
    shard: &'a Shard,
    view: Overlay<'a>,
    /// How many called clients have run their commands on each key.
    served: BTreeMap<Bytes, usize>,
    /// All keys of the commands that write a wanted key, such as the source of an `LMOVE`.
    sources: BTreeSet<Bytes>,
    estimate: Estimate<'a>,
    /// The items that values have caused in the current request.
    work: usize,
}

/// The clients that a write has to let go first: it waits until the number of those that have left the key is no longer in the range.
#[derive(Debug)]
pub struct Ahead {
    key: Bytes,
    left: Range<usize>,
}

/// What a key has for its blocked clients.
struct Due {
    /// How many of them would find something, by their need.
    clients: Vec<usize>,
    /// How many elements the key has for them, by their need.
    elements: Vec<usize>,
    /// When the key expires, if that is within [`SERVED_WITHIN_MS`].
    until: Millis,
}

impl Due {
    fn is_any(&self) -> bool {
        self.clients.iter().any(|&due| due > 0)
    }

    fn is_less_than(&self, before: &Due) -> bool {
        let mut each = self.clients.iter().zip(&before.clients);
        each.any(|(&now, &then)| now < then || then > 0 && self.until < before.until)
    }

    /// Whether a push has left woken clients no more elements than they had, so it has replaced one. In Redis they would have taken that
    /// before. A stream's entries are counted only up to [`CALLED_MAX`].
    fn has_not_grown(&self, before: &Due) -> bool {
        let mut each = before.clients.iter().zip(&before.elements).zip(&self.elements);
        each.any(|((&due, &then), &now)| due > 0 && then < CALLED_MAX && now <= then)
            && !mutant::is(Mutant::PushesReplaceElements)
    }
}

/// Whether the command can't take or replace an element.
fn only_adds(command: &Command) -> bool {
    let trims = |word: &Bytes| word.eq_ignore_ascii_case(b"maxlen") || word.eq_ignore_ascii_case(b"minid");
    command.has(Tag::TakesNothing) && !command.args().iter().any(trims)
}

/// Whether the command adds an element to this key, unless the key has it already.
fn pushes_to(command: &Command, key: &Bytes) -> bool {
    command.has(Tag::Pushes) && command.args().first() == Some(key)
}

/// The command of a blocked client that was called, if this is one. It never waits for others.
fn called(commands: &[Command], mode: Mode) -> Option<&Call> {
    match (mode, commands) {
        (Mode::Each, [Command::Call(call)]) => call.blocks().then_some(call),
        (_, [Command::Lend(lend)]) => called(std::slice::from_ref(&lend.pop), mode),
        _ => None,
    }
}

impl Preview<'_> {
    /// Whether [`Preview::add`] may hold back or change this request. Requests behind the last such one needn't be added.
    #[must_use]
    pub fn may_stop(request: &Request) -> bool {
        match &request.body {
            Body::Run {
                commands,
                terms,
                mode,
            } if terms.is_empty() => called(commands, *mode).is_none() && !commands.iter().all(only_adds),
            Body::Run { commands, terms, .. } if Yield::Joined.is_in(&terms.options) => {
                !commands.iter().all(only_adds)
            }
            Body::Run { terms, .. } => Yield::Offered.is_in(&terms.options),
            Body::Prepare(prepare) => Yield::Offered.is_in(&prepare.terms.options),
            _ => false,
        }
    }

    /// Whether this is the command of a blocked client that was called.
    #[must_use]
    pub fn is_of_called_client(request: &Request) -> bool {
        matches!(&request.body, Body::Run { commands, terms, mode } if terms.is_empty() && called(commands, *mode).is_some())
    }

    /// Whether these clients have left.
    #[must_use]
    pub fn has_passed(&self, ahead: &Ahead) -> bool {
        let wanted = self.view.base().interest.wanted.get(&ahead.key);
        wanted.is_none_or(|wanted| !ahead.left.contains(&wanted.left))
    }

    /// Adds the next request, unless it would take something that is due to blocked clients: these are returned then. Of independent
    /// commands, those before the first such one are added, and the request loses the others: its gateway sends them again.
    ///
    /// A prepare or a request with terms never waits. It gets a [`Yield`] that refuses it, if its gateway has offered that.
    pub fn add(&mut self, request: &mut Request) -> Option<Ahead> {
        if request.is_long() {
            return None;
        }
        self.work = 0;
        match &mut request.body {
            Body::Run {
                commands,
                terms,
                mode,
            } if terms.is_empty() => return self.add_plain(commands, *mode),
            Body::Run { commands, terms, .. } => self.add_transaction(commands, terms),
            Body::Prepare(prepare) => self.add_transaction(&prepare.commands, &mut prepare.terms),
            _ => {}
        }
        None
    }

    fn add_plain(&mut self, commands: &mut Vec<Command>, mode: Mode) -> Option<Ahead> {
        if !self.note_sources(commands) {
            return None;
        }
        if let Some(waits) = called(commands, mode).and_then(Call::waits) {
            let is_due = |(key, _): &(Bytes, Need)| self.due(key).is_any();
            if let Some((key, _)) = waits.keys.into_iter().find(is_due) {
                *self.served.entry(key).or_default() += 1;
            }
            return self.run(commands, false);
        }
        let may_wait = !mutant::is(Mutant::WritesOvertakeBlocked);
        if mode != Mode::Each || self.view.rules() < Rules::WHOLE_REPLIES {
            return self.run(commands, may_wait);
        }
        let (count, ahead) = commands
            .chunks(1)
            .enumerate()
            .find_map(|(at, step)| Some((at, self.run(step, may_wait)?)))?;
        if count > 0 {
            commands.truncate(count);
        }
        (count == 0).then_some(ahead)
    }

    fn add_transaction(&mut self, commands: &[Command], terms: &mut Terms) {
        let Terms { conditions, options } = terms;
        if !self.note_sources(commands) || self.is_outdated(conditions) {
            return;
        }
        let wanted = &self.shard.keyspace.interest.wanted;
        for key in conditions
            .iter()
            .filter_map(Condition::key)
            .filter(|key| wanted.contains_key(*key))
        {
            self.expect_commit(key, true);
        }
        let is_joined = Yield::Joined.is_in(options);
        if !(is_joined || Yield::Offered.is_in(options)) || mutant::is(Mutant::TransactionsOvertakeBlocked) {
            // What it takes stays due, as in `expect_commit`.
            self.run(commands, true);
            return;
        }
        let before = self.view.writes.clone();
        // Only pipelines and merged jobs have this limit, and their gateways can run them apart.
        let has_parts = is_joined || options.replies_within().is_some();
        let verdict = if has_parts && !mutant::is(Mutant::PipelinesHidePushes) {
            commands
                .chunks(1)
                .find_map(|step| self.run(step, true))
                .map(|_| Yield::Apart)
        } else if self.run(commands, true).is_some() {
            Some(Yield::Later)
        } else {
            options
                .iter()
                .any(|one| self.is_missed_peak(one))
                .then_some(Yield::Apart)
        };
        if let Some(verdict) = verdict {
            self.view.writes = before;
            options.add(RequestOption::Yield(verdict));
        }
    }

    /// Whether a condition is going to fail. That on a locked key may be about what the owner of the lock leaves.
    fn is_outdated(&self, conditions: &[Condition]) -> bool {
        let is_free = |key: &Bytes| self.shard.head.locks.owner(key).is_none();
        conditions
            .chunks(1)
            .any(|one| one[0].key().is_some_and(is_free) && !self.shard.hold(one))
    }

    /// Whether this is a [`Yield::Peak`] at which more clients would have been served than now.
    fn is_missed_peak(&self, option: &RequestOption) -> bool {
        let RequestOption::Yield(Yield::Peak { key, len }) = option else {
            return false;
        };
        let value = self.view.get(key).map(|(value, _)| value);
        let misses = |(need, clients): &(Need, usize)| match need {
            Need::Unused | Need::Lock(_) => false,
            Need::List | Need::SortedSet => elements(value) < *clients.min(len),
            _ => *len == ENTRY_DELETED || need.served_by(value, self.view.now()) < *clients.min(len),
        };
        let wanted = self.view.base().interest.wanted.get(key);
        wanted.is_some_and(|wanted| wanted.clients.iter().any(misses))
            && !mutant::is(Mutant::BatchesHidePushes)
    }

    /// Runs commands that are atomic. If they `may_wait` and take or replace what is due, takes them back and returns whom they wait for.
    fn run(&mut self, commands: &[Command], may_wait: bool) -> Option<Ahead> {
        if !commands.iter().any(|command| self.matters(command)) {
            return None;
        }
        let keys: Vec<Bytes> = commands
            .iter()
            .flat_map(|command| self.wanted_by(command))
            .collect();
        for key in &keys {
            self.expect_commit(key, false);
        }
        let before = keys
            .into_iter()
            .filter(|_| may_wait)
            .map(|key| (self.due(&key), key));
        let before: Vec<(Due, Bytes)> = before.filter(|(due, _)| due.is_any()).collect();
        // While this copy exists, the commands have to copy what they change.
        let writes = (!before.is_empty()).then(|| self.view.writes.clone());
        let unseen = self.run_short(commands);
        let has_lost = |(before, key): &(Due, Bytes)| {
            let due = self.due(key);
            unseen.contains(key)
                || due.is_less_than(before)
                || due.has_not_grown(before) && commands.iter().any(|one| pushes_to(one, key))
        };
        let (due, key) = before.into_iter().find(has_lost)?;
        self.view.writes = writes?;
        let left = self.view.base().interest.wanted.get(&key)?.left;
        let served = self.served.get(&key).copied().unwrap_or(0);
        Some(Ahead {
            key,
            left: left..left + served + due.clients.iter().sum::<usize>(),
        })
    }

    /// Runs the commands that matter. This is the node's own thread, so it leaves out those that would take long, and returns the wanted
    /// keys from which these may take something.
    fn run_short(&mut self, commands: &[Command]) -> BTreeSet<Bytes> {
        let mut unseen = BTreeSet::new();
        for command in commands {
            if !self.matters(command) {
                continue;
            }
            let work = self
                .work
                .saturating_add(self.estimate.of(std::slice::from_ref(command)));
            if work <= LONG_WORK_ITEMS {
                self.work = work;
                command.run(&mut self.view);
            } else if !only_adds(command) {
                unseen.extend(self.wanted_by(command));
            }
        }
        unseen
    }

    /// Shows the key as the transaction that has locked it will leave it. But one that takes something is mostly a woken client's, and may
    /// have to try again. So that counts only for a request that `depends` on the key's version.
    fn expect_commit(&mut self, key: &Bytes, depends: bool) {
        let head = &self.shard.head;
        let intent = head.locks.owner(key).and_then(|owner| head.prepared.get(&owner));
        let Some(write) = intent.and_then(|intent| self.written_by(&intent.writes, key)) else {
            return;
        };
        let held = write.as_ref().map(|(value, expires)| (value.view(), *expires));
        if depends || !self.due_in(key, held).is_less_than(&self.due(key)) {
            self.view.writes.keys.entry(key.clone()).or_insert(write);
        }
    }

    /// What these writes leave at the key, also by way of whole databases. `None`: they don't change it.
    fn written_by(&self, writes: &Writes, key: &Bytes) -> Option<Written> {
        writes.keys.get(key).cloned().or_else(|| {
            (!writes.databases.is_unchanged() && !mutant::is(Mutant::SwapsHideElements)).then(|| {
                let stored = self.shard.keyspace.get_after(&writes.databases, key)?;
                Some((stored.value().to_value(), stored.expires()))
            })
        })
    }

    /// Returns whether any of the commands may write a wanted key.
    fn note_sources(&mut self, commands: &[Command]) -> bool {
        let mut any = false;
        for command in commands {
            if !self.wanted_by(command).is_empty() {
                any = true;
                if let Touches::Keys(keys) = command.touches() {
                    self.sources.extend(keys.into_iter().cloned());
                }
            }
        }
        any
    }

    /// Whether the command may write a wanted key or one of the sources.
    fn matters(&self, command: &Command) -> bool {
        command.is_write()
            && match command.touches() {
                Touches::Keys(keys) => keys.into_iter().any(|key| self.sources.contains(key)),
                Touches::Everything | Touches::Shard(_) => true,
            }
    }

    /// The keys that the command may write and that clients wait for.
    fn wanted_by(&self, command: &Command) -> Vec<Bytes> {
        let wanted = &self.view.base().interest.wanted;
        match command.touches() {
            Touches::Keys(keys) if command.is_write() => keys
                .into_iter()
                .filter(|&key| wanted.contains_key(key))
                .cloned()
                .collect(),
            Touches::Everything if command.is_write() => wanted.keys().cloned().collect(),
            _ => Vec::new(),
        }
    }

    fn due(&self, key: &[u8]) -> Due {
        self.due_in(key, self.view.get(key))
    }

    /// What would be due if the key had this value and expiry.
    fn due_in(&self, key: &[u8], held: Option<(ValueRef<'_>, Option<Millis>)>) -> Due {
        let (value, now) = (held.map(|(value, _)| value), self.view.now());
        let served = self.served.get(key).copied().unwrap_or(0);
        let count = |(need, _): &(Need, usize)| match (need, need.served_by(value, now)) {
            // Locks are granted by their own rules, and the clients of a missing group only get an error.
            (Need::Unused | Need::Lock(_), _)
            | (Need::Undelivered(_) | Need::Claimable { .. }, usize::MAX) => 0,
            (_, elements) => elements,
        };
        let wanted = self.view.base().interest.wanted.get(key);
        let needs = || wanted.iter().flat_map(|wanted| &wanted.clients);
        let elements: Vec<usize> = needs().map(count).collect();
        let due = |((_, clients), &elements): (&(Need, usize), &usize)| {
            elements.min(clients.saturating_sub(served))
        };
        Due {
            clients: needs().zip(&elements).map(due).collect(),
            elements,
            until: held
                .and_then(|(_, expires)| expires)
                .unwrap_or(Millis::MAX)
                .min(now + SERVED_WITHIN_MS),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;

    #[test]
    fn only_requests_that_can_take_something_need_a_preview() {
        for (lines, expected) in [
            ("RPUSH q a; XADD s * f v; XACK s g 1-1", false),
            ("BLPOP q 0", false),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", false),
            ("XREADGROUP GROUP g c STREAMS s >", true),
            ("RPUSH q a; BLPOP q 0", true),
            ("RPUSH q a; DEL q", true),
            ("ZADD z 1 a", true),
            ("XADD s NOMKSTREAM maxlen ~ 0 * f v", true),
            ("XADD s MINID 9 * f v", true),
        ] {
            let request = Request::anonymous(Body::Run {
                commands: lines.split("; ").map(parsed).collect(),
                terms: Terms::default(),
                mode: Mode::Each,
            });
            assert_eq!(Preview::may_stop(&request), expected, "{lines}");
        }
    }
}
