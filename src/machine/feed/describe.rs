//! Turns the states of a transaction's keys into changes.
//!
//! Consumers of JSON feeds are promised changes of single keys. A replica has all keys, so where a key ends up with the value that another
//! one had, it gets `RENAME`, `MOVE` or `COPY` instead of the value. These commands come first. What is left to do is found by comparing
//! the states that they lead to with the final ones, so the result is right whichever commands the client has sent.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::change::Audience;
use super::{Cause, Change};
use crate::changes::{State, between, beyond_redis, removal_near_end};
use crate::keyspace::Keyspace;
use crate::values::ValueRef;
use crate::{KeyContent, Rules};
use quorate_base::database::{name_of, split};
use quorate_base::{Millis, Mutant, mutant};

/// Smaller values are often equal by chance, and cost no more than a `COPY`.
const COPIED_BYTES_MIN: usize = 256;

/// A key that a transaction may have written or copied.
#[derive(Clone, Copy)]
pub(super) struct Compared<'a> {
    key: &'a Bytes,
    before: State<'a>,
    after: State<'a>,
    is_written: bool,
}

impl<'a> Compared<'a> {
    pub(super) fn new(
        key: &'a Bytes,
        before: &'a KeyContent,
        after: State<'a>,
        is_written: bool,
    ) -> Compared<'a> {
        let before = before.as_ref().map(|(value, expires)| (value.view(), *expires));
        Compared {
            key,
            before,
            after,
            is_written,
        }
    }

    fn has_expired(&self, time: Millis) -> bool {
        self.before
            .is_some_and(|(_, expires)| expires.is_some_and(|at| at <= time))
    }

    fn describe(
        &self,
        rules: Rules,
        time: Millis,
        cause: Option<Cause>,
        audience: Audience,
        changes: &mut Vec<Change>,
    ) {
        if !self.is_written {
            return;
        }
        let mut add = |command, args, cause| {
            changes.push(Change {
                cause,
                audience,
                ..Change::of_key(self.key, command, args)
            });
        };
        // A consumer's own copy of the key may have expired, too.
        if self.has_expired(time) && !mutant::is(Mutant::FeedLosesChange) {
            add("DEL", Vec::new(), Some(Cause::Expired));
        }
        let before = self.before.filter(|_| !self.has_expired(time));
        if rules >= Rules::LEAN_FEEDS
            && let Some(args) = removal_near_end(before, self.after)
        {
            return add("LREM", args, cause);
        }
        between(before, self.after, rules, &mut |command, args| {
            add(command, args, cause);
        });
    }

    /// Adds what only standbys get. The key's other changes begin at `from`.
    fn describe_native(&self, rules: Rules, from: usize, changes: &mut Vec<Change>) {
        let Some((after, _)) = self.after.filter(|_| self.is_written) else {
            return;
        };
        let is_kept = changes[from..].iter().all(|change| change.command != "DEL");
        let before = self.before.filter(|_| is_kept).map(|(value, _)| value);
        beyond_redis(split(self.key).1, before, after, rules, &mut |command, args| {
            changes.push(Change {
                audience: Audience::Standbys,
                ..Change::of_key(self.key, command, args)
            });
        });
    }
}

impl Keyspace {
    /// Whether a feed gets `RENAME`, `MOVE` and `COPY`.
    pub(crate) fn tells_transfers(&self) -> bool {
        self.rules >= Rules::LEAN_FEEDS && self.queues.feeds().any(|(filter, _)| filter.is_for_replicas())
    }

    /// Adds the changes of a transaction at this time.
    pub(super) fn describe(
        &self,
        keys: &mut [Compared<'_>],
        time: Millis,
        cause: Option<Cause>,
        changes: &mut Vec<Change>,
    ) {
        let mut audience = Audience::All;
        if keys.len() > 1 && self.tells_transfers() {
            let sources = sources(keys, time);
            if !sources.is_empty() {
                for one in keys.iter().filter(|one| self.queues.consumers_want(one.key)) {
                    one.describe(self.rules, time, cause, Audience::Consumers, changes);
                }
                transfer_all(keys, &sources, changes);
                audience = Audience::Replicas;
            }
        }
        let has_standbys =
            self.rules >= Rules::STANDBYS && self.queues.feeds().any(|(filter, _)| filter.is_for_standbys());
        for one in keys {
            let from = changes.len();
            one.describe(self.rules, time, cause, audience, changes);
            if has_standbys {
                one.describe_native(self.rules, from, changes);
            }
        }
    }
}

/// Cheap for large collections: their hashes are kept up to date, and one that is shared equals itself without a walk.
fn has(state: State<'_>, value: ValueRef<'_>) -> bool {
    state.is_some_and(|(own, _)| own.hash() == value.hash() && own == value)
}

/// For each key that has got the earlier value of another one, that other key. Both are positions in `keys`.
fn sources(keys: &[Compared<'_>], time: Millis) -> BTreeMap<usize, usize> {
    let offered = keys.iter().enumerate().filter_map(|(at, one)| {
        let (value, _) = one.before.filter(|_| !one.has_expired(time))?;
        (one.after.is_none() || value.weight() >= COPIED_BYTES_MIN).then(|| (value.hash(), at))
    });
    let by_hash: BTreeMap<u64, usize> = offered.collect();
    let found = keys.iter().enumerate().filter_map(|(to, one)| {
        let (value, _) = one.after.filter(|_| !by_hash.is_empty())?;
        let from = *by_hash.get(&value.hash())?;
        (!has(one.before, value) && has(keys[from].before, value)).then_some((to, from))
    });
    found.collect()
}

/// Adds the commands that pass the values on, and lets `before` be the states after them. A key is overwritten only after it has passed
/// its own value on, so keys that exchange their values are left out.
fn transfer_all(keys: &mut [Compared<'_>], sources: &BTreeMap<usize, usize>, changes: &mut Vec<Change>) {
    let mut takers = vec![0_usize; keys.len()];
    for &from in sources.values() {
        takers[from] += 1;
    }
    let mut ready: Vec<usize> = sources.keys().copied().filter(|&to| takers[to] == 0).collect();
    while let Some(to) = ready.pop() {
        let from = sources[&to];
        takers[from] -= 1;
        let is_next = takers[from] == 0 && sources.contains_key(&from);
        ready.extend(is_next.then_some(from));
        let may_go = is_next || takers[from] == 0 && keys[from].after.is_none();
        let is_gone = transfer(keys[from].key, &keys[to], may_go, changes);
        keys[to].before = keys[from].before;
        keys[to].is_written = keys[to].before.map(|it| it.1) != keys[to].after.map(|it| it.1);
        keys[from].before.take_if(|_| is_gone);
    }
}

/// Adds the commands that give one key the value and expiry of another. Returns whether they remove that.
fn transfer(from: &Bytes, to: &Compared<'_>, may_go: bool, changes: &mut Vec<Change>) -> bool {
    let mut add = |key, command, args| {
        changes.push(Change {
            audience: Audience::Replicas,
            ..Change::of_key(key, command, args)
        });
    };
    let (database, name) = (split(to.key).0, name_of(to.key));
    let number = Bytes::from(database.to_string());
    if may_go && split(from).0 == database {
        add(from, "RENAME", vec![name]);
    } else if may_go && name_of(from) == name {
        if to.before.is_some() {
            add(to.key, "DEL", Vec::new());
        }
        add(from, "MOVE", vec![number]);
    } else {
        add(from, "COPY", vec![name, "DB".into(), number, "REPLACE".into()]);
        return false;
    }
    true
}
