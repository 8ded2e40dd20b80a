//! Estimates the work of commands from their declarations, their arguments and the sizes of their values. The unit is an *item*: about
//! the time to write one key, which is a microsecond or two. An estimate only chooses the thread, so replicas needn't agree on it.

use bytes::Bytes;

use super::{Call, Command, Memcached, Touches, json, parse_i64};
use crate::Writes;
use crate::key_table::{KeySet, KeyTable};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::values::{Text, Value, ValueRef, hash};
use quorate_base::Millis;
use quorate_base::bounds::EXPIRE_KEYS_MAX;
use quorate_base::limits::LONG_WORK_ITEMS;

/// Bytes that take about as long to copy a few times as a key takes to be written.
pub(crate) const ITEM_BYTES: usize = 1 << 10;
/// Elements that can be visited in that time.
const ITEM_VISITS: usize = 8;

/// What a command's time depends on, besides its arguments.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Work {
    /// On nothing else, or only on the logarithm of a value's size.
    Arguments,
    /// It gives a value another key. That costs nothing, unless a feed has to describe the value.
    Renames,
    /// It walks over elements.
    Visits(Extent),
    /// It looks up, sorts, adds or removes elements.
    Handles(Extent),
    /// It removes the elements of its only value that are beyond a limit. The next such command doesn't find them any more.
    Trims(Extent),
    /// It writes into a string, which it may have to extend to this length.
    Extends(fn(&Command) -> usize),
    /// The function returns the items.
    Computed(fn(&Command, &Keyspace) -> usize),
    /// It evaluates paths in documents. They are every `step`th argument from the one at `first`, which counts from the end if negative.
    Paths { first: isize, step: usize },
}

/// The argument after the key is the only path.
pub(crate) const ONE_PATH: Work = Work::Paths {
    first: 1,
    step: usize::MAX,
};

/// How many elements of each of its values a command uses.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Extent {
    Whole,
    /// As many as the argument after the key says. A negative count may exceed the size.
    Count,
    /// As many as the option `COUNT` says, of the first value that exists. Without it, only a few.
    CountOption,
    /// The function gets the arguments, and a value that may have any type.
    Part(fn(&[Bytes], ValueRef<'_>) -> usize),
}

/// The size of a number among the arguments.
pub(super) fn magnitude(arg: Option<&Bytes>) -> Option<usize> {
    usize::try_from(parse_i64(arg?)?.unsigned_abs()).ok()
}

/// The number after the last occurrence of a word.
pub(super) fn option(args: &[Bytes], word: &str) -> Option<usize> {
    let at = args
        .iter()
        .rposition(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))?;
    magnitude(args.get(at + 1))
}

/// The items for handling so many average elements of a value.
pub(crate) fn items_for(elements: usize, value: ValueRef<'_>) -> usize {
    elements.saturating_add(bytes_of(elements, value) / ITEM_BYTES)
}

/// The items for walking over so many average elements of a value.
pub(super) fn visits_for(elements: usize, value: ValueRef<'_>) -> usize {
    elements / ITEM_VISITS + bytes_of(elements, value) / ITEM_BYTES
}

/// The items for handling each of a command's sets. `skipped` keys come before them.
fn sizes(command: &Command, keyspace: &Keyspace, skipped: usize) -> Vec<usize> {
    let Touches::Keys(keys) = command.touches() else {
        return Vec::new();
    };
    let sets = keys
        .iter()
        .skip(skipped)
        .map(|key| Some(keyspace.get(key)?.value()));
    sets.map(|set| set.map_or(0, |set| items_for(set.len(), set)))
        .collect()
}

/// The items for an intersection, which looks up the members of its smallest set.
pub(super) fn intersecting(command: &Command, keyspace: &Keyspace, skipped: usize) -> usize {
    let sizes = sizes(command, keyspace, skipped);
    sizes
        .iter()
        .min()
        .map_or(0, |smallest| smallest.saturating_mul(skipped + sizes.len()))
}

/// The items for a difference, in which no set costs more than the first.
pub(super) fn subtracting(command: &Command, keyspace: &Keyspace, skipped: usize) -> usize {
    let sizes = sizes(command, keyspace, skipped);
    sizes
        .iter()
        .map(|&size| size.min(sizes[0]))
        .fold(0, usize::saturating_add)
}

fn bytes_of(elements: usize, value: ValueRef<'_>) -> usize {
    elements.saturating_mul(value.weight() / value.len().max(1))
}

impl Extent {
    fn of(self, args: &[Bytes], value: ValueRef<'_>) -> usize {
        match self {
            // An empty stream may have large groups.
            Extent::Whole => value.len().max(1),
            Extent::Count => magnitude(args.get(1)).unwrap_or(1).min(value.len()),
            Extent::CountOption => option(args, "count").unwrap_or(1).min(value.len()),
            Extent::Part(part) => part(args, value),
        }
    }
}

impl Command {
    /// The items for the arguments alone: to parse, plan, encode and look up each.
    #[must_use]
    pub fn items(&self) -> usize {
        match self.plain() {
            Command::MGet { keys }
            | Command::Del { keys }
            | Command::Exists { keys }
            | Command::Touch { keys }
            | Command::Fetch { keys } => keys.len(),
            Command::MSet { pairs } | Command::MSetNx { pairs } => {
                pairs.iter().map(|(_, value)| 1 + value.len() / ITEM_BYTES).sum()
            }
            Command::Redo(redo) => redo.commands.iter().map(Command::items).sum(),
            Command::Call(call) | Command::Page(call) => call.items(),
            Command::Loan { step, .. } => step.items() + step.weight() / ITEM_BYTES,
            Command::Eval(eval) => eval.keys.len(),
            Command::Set(set) => 1 + set.value.len() / ITEM_BYTES,
            Command::Append { value, .. } | Command::SetRange { value, .. } => 1 + value.len() / ITEM_BYTES,
            Command::Put {
                value: Some((value @ Value::Large(_), _)),
                ..
            } => items_for(value.len().max(1), value.view()),
            Command::Put {
                value: Some((value, _)),
                ..
            } => 1 + value.weight() / ITEM_BYTES,
            Command::Memcached(memcached) => match &**memcached {
                Memcached::Get { keys, .. } => keys.len(),
                other => 1 + other.weight() / ITEM_BYTES,
            },
            _ => 1,
        }
    }

    /// The values of its keys that exist.
    pub(super) fn values<'a>(&'a self, keyspace: &'a Keyspace) -> impl Iterator<Item = ValueRef<'a>> {
        let keys = match self.touches() {
            Touches::Keys(keys) => Some(keys),
            Touches::Everything | Touches::Shard(_) => None,
        };
        keys.into_iter()
            .flatten()
            .filter_map(|key| Some(keyspace.get(key)?.value()))
    }
}

impl Call {
    fn items(&self) -> usize {
        let is_parsed = matches!(self.spec().work, Work::Paths { .. });
        self.parts().1.len() + self.weight() / if is_parsed { json::ITEM_BYTES } else { ITEM_BYTES }
    }
}

/// Adds up the work that values cause for commands which run one after another. It knows only the state before the first of them.
#[derive(Debug)]
pub struct Estimate<'a> {
    keyspace: &'a Keyspace,
    /// The items for the largest value that an earlier command may have created or renamed. Any later key may have that value.
    unseen: usize,
    /// The items that prepared writes add to these keys.
    grown: KeyTable<Bytes, usize>,
    /// The items that were counted for trimming these keys.
    trimmed: KeyTable<Bytes, usize>,
    /// The time at which the commands run, if any field of a hash has expired by then.
    expired_by: Option<Millis>,
    /// The hashes whose expired fields were counted. Only the first command drops them.
    refreshed: KeySet,
}

impl<'a> Estimate<'a> {
    #[must_use]
    pub fn new(keyspace: &'a Keyspace) -> Estimate<'a> {
        Estimate {
            keyspace,
            unseen: 0,
            grown: KeyTable::default(),
            trimmed: KeyTable::default(),
            expired_by: None,
            refreshed: KeySet::default(),
        }
    }

    /// Also counts the fields of hashes that have expired by this time, since they are dropped before a command runs.
    #[must_use]
    pub fn at(mut self, now: Millis) -> Estimate<'a> {
        self.expired_by = self.keyspace.has_expired_fields(now).then_some(now);
        self
    }

    /// The items for dropping the expired fields of these keys. They are counted only until that is known to take long.
    pub(crate) fn of_expired<'k>(&mut self, keys: impl IntoIterator<Item = &'k Bytes>) -> usize {
        let Some(now) = self.expired_by else { return 0 };
        let (keyspace, mut items) = (self.keyspace, 0);
        for key in keys {
            if let Some(stored) = keyspace.get(key)
                && stored.value().next_expiry().is_some_and(|at| at <= now)
                && self.refreshed.insert(key.clone())
            {
                items += hash::count_expired(stored.value(), now, LONG_WORK_ITEMS + 1 - items);
            }
            if items > LONG_WORK_ITEMS {
                self.expired_by = None;
                break;
            }
        }
        items
    }

    /// The same for the hashes of a sweep.
    pub(crate) fn of_sweep(&mut self) -> usize {
        let Some(now) = self.expired_by else { return 0 };
        let hashes = self.keyspace.expiring_fields(now).take(EXPIRE_KEYS_MAX.get());
        let keys: Vec<Bytes> = hashes.map(|(_, key)| key).collect();
        self.of_expired(&keys)
    }

    /// Takes note of prepared writes that are committed before the next commands.
    pub(crate) fn after(&mut self, writes: &Writes) {
        let size = |value: ValueRef<'_>| items_for(value.len(), value);
        if !writes.databases.is_unchanged() {
            self.unseen = usize::MAX;
        }
        for (key, write) in &writes.keys {
            if let Some((value, _)) = write
                && value.weight() > ITEM_BYTES
            {
                let seen = self.keyspace.get(key).map_or(0, |old| size(old.value()));
                self.grown
                    .insert(key.clone(), size(value.view()).saturating_sub(seen));
            }
        }
    }

    /// The items of the next commands, beyond [`Command::items`].
    pub fn of(&mut self, commands: &[Command]) -> usize {
        commands
            .iter()
            .map(|command| self.of_one(command))
            .fold(0, usize::saturating_add)
    }

    fn of_one(&mut self, command: &Command) -> usize {
        let expired = match self.expired_by.map(|_| command.touches()) {
            Some(Touches::Keys(keys)) => self.of_expired(keys),
            _ => 0,
        };
        self.declared(command).saturating_add(expired)
    }

    fn declared(&mut self, command: &Command) -> usize {
        let work = match command {
            Command::Redo(redo) => return self.of(&redo.commands),
            Command::Loan { key, step } if step.reads_ledger() => {
                let ledger = self.keyspace.get(&super::loans::ledger_of(key));
                return ledger.map_or(0, |it| items_for(it.value().len(), it.value()));
            }
            Command::Arrange(_) => {
                self.unseen = usize::MAX;
                return 0;
            }
            _ => command.spec().map_or(Work::Arguments, |spec| spec.work),
        };
        let (keyspace, args) = (self.keyspace, command.args());
        let sum = |each: &dyn Fn(ValueRef<'_>) -> usize| {
            command.values(keyspace).map(each).fold(0, usize::saturating_add)
        };
        let within = |extent: Extent, items: fn(usize, ValueRef<'_>) -> usize| {
            let each = |value: ValueRef<'_>| items(extent.of(args, value), value);
            match extent {
                Extent::CountOption => command.values(keyspace).next().map_or(0, each),
                _ => sum(&each),
            }
        };
        let own = match work {
            Work::Arguments => {
                self.unseen = self.unseen.max(command.items() / ITEM_VISITS);
                return 0;
            }
            Work::Renames => {
                self.creates(sum(&|value| items_for(value.len(), value)), command);
                return if keyspace.queues.is_empty() {
                    0
                } else {
                    self.unseen
                };
            }
            // It draws so many even from a key that an earlier command creates.
            Work::Handles(Extent::Count) if args.get(1).is_some_and(|count| count.starts_with(b"-")) => {
                let count = magnitude(args.get(1)).unwrap_or(0);
                count.max(sum(&|value| items_for(count, value)))
            }
            Work::Visits(extent) => within(extent, visits_for),
            Work::Handles(extent) | Work::Trims(extent) => within(extent, items_for),
            // A flat string is copied. Of one in chunks, only the new ones are written.
            Work::Extends(end) => match command.values(keyspace).find_map(ValueRef::as_str) {
                Some(text @ Text::Chunks(_)) => end(command).saturating_sub(text.len()) / ITEM_BYTES,
                text => end(command).max(text.map_or(0, Text::len)) / ITEM_BYTES,
            },
            Work::Computed(items) => items(command, keyspace),
            Work::Paths { first, step } => json::work(command, first, step, sum(&|value| value.weight())),
        };
        let all = own
            .saturating_add(self.growth(command))
            .saturating_add(self.unseen.saturating_mul(command.keys()));
        if command.amplifies() {
            self.creates(own, command);
        }
        match (work, args.first()) {
            (Work::Trims(_), Some(key)) => self.not_yet_trimmed(key, all),
            _ => all,
        }
    }

    /// The items that prepared writes add to the keys of a command.
    fn growth(&self, command: &Command) -> usize {
        match (!self.grown.is_empty()).then(|| command.touches()) {
            Some(Touches::Keys(keys)) => keys.into_iter().filter_map(|key| self.grown.get(key)).sum(),
            _ => 0,
        }
    }

    /// Notes that a command makes a value of so many items out of those of its keys. It may replace one that was trimmed.
    fn creates(&mut self, items: usize, command: &Command) {
        self.unseen = self.unseen.max(items.saturating_add(self.growth(command)));
        self.trimmed.clear();
    }

    fn not_yet_trimmed(&mut self, key: &Bytes, items: usize) -> usize {
        let more = items.saturating_sub(self.trimmed.get(key).copied().unwrap_or(0));
        if more > 0 {
            self.trimmed.insert(key.clone(), items);
        }
        more
    }
}

impl Overlay<'_> {
    /// The items of a command, by the values below the buffered writes.
    #[must_use]
    pub fn work_of(&self, command: &Command) -> usize {
        Estimate::new(self.base())
            .at(self.now())
            .of_one(command)
            .saturating_add(command.items())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;

    /// The estimate for commands that follow a transaction which has added so many entries to the stream `s`.
    fn after_adding(entries: usize, lines: &[&str]) -> usize {
        let keyspace = Keyspace::default();
        let mut view = Overlay::new(&keyspace, 1, 1);
        for _ in 0..entries {
            parsed("XADD s * event completed").run(&mut view);
        }
        let mut estimate = Estimate::new(&keyspace);
        estimate.after(&view.writes);
        estimate.of(&lines.iter().copied().map(parsed).collect::<Vec<_>>())
    }

    #[test]
    fn the_batches_of_a_job_queue_are_short() {
        let job = ["XADD s MAXLEN ~ 10000 * event active", "LREM active -1 7"];
        assert!(after_adding(100, &job.repeat(50)) < LONG_WORK_ITEMS);
    }

    #[test]
    fn elements_of_a_prepared_write_count_under_any_name() {
        for lines in [
            vec!["XRANGE s - +"; 3],
            vec!["RENAME s t", "XRANGE t - +", "XRANGE t - +", "XRANGE t - +"],
            ["COPY s t REPLACE", "XTRIM t MAXLEN 0"].repeat(3),
        ] {
            assert!(after_adding(1000, &lines) > LONG_WORK_ITEMS, "{lines:?}");
        }
    }
}
