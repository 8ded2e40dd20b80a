//! How many entries the commands on streams use, for estimates of their work. Most use a few entries of a long stream. A stream can't tell
//! the size of a range, so entries are counted, but only as far as it matters.

use bytes::Bytes;

use super::reading;
use crate::Command;
use crate::commands::work::{items_for, magnitude, option};
use crate::keyspace::Keyspace;
use crate::values::ValueRef;
use crate::values::stream::{self, Group, Id};
use quorate_base::limits::{CHORE_ENTRIES_MAX, LONG_WORK_ITEMS};

/// A limit up to this is taken as it is.
const FEW: usize = 128;

fn count<I: Iterator>(limit: Option<usize>, value: ValueRef<'_>, entries: impl FnOnce() -> I) -> usize {
    let most = limit
        .filter(|limit| *limit > 0)
        .unwrap_or(usize::MAX)
        .min(value.len());
    if most <= FEW {
        return most;
    }
    let counted = entries().take(most.min(LONG_WORK_ITEMS)).count();
    if counted < LONG_WORK_ITEMS { counted } else { most }
}

/// Parses an id leniently. `seq` stands in for a missing second part.
fn id(text: &[u8], seq: u64) -> Option<Id> {
    let text = std::str::from_utf8(text).ok()?.trim_start_matches('(');
    let (ms, given) = text.split_once('-').unwrap_or((text, ""));
    Some(Id {
        ms: ms.parse().ok()?,
        seq: given.parse().unwrap_or(seq),
    })
}

fn is(arg: &Bytes, word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// `XRANGE` and `XREVRANGE`, whose bounds are the arguments at these positions.
pub(super) fn between(low: usize, high: usize, args: &[Bytes], value: ValueRef<'_>) -> usize {
    let Some(stream) = stream::of(value) else { return 0 };
    let bound = |at: usize, seq| {
        args.get(at)
            .and_then(|text| id(text, seq))
            .unwrap_or(Id { ms: seq, seq })
    };
    let high = bound(high, u64::MAX);
    count(option(args, "count"), value, || {
        stream
            .range(bound(low, 0)..)
            .take_while(move |(id, _)| *id <= high)
    })
}

/// `XADD` and `XTRIM`
pub(super) fn trimmed(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let mut words = args
        .iter()
        .skip(1)
        .skip_while(|arg| !is(arg, "maxlen") && !is(arg, "minid"));
    let (Some(strategy), Some(stream)) = (words.next(), stream::of(value)) else {
        return 0;
    };
    let threshold = words.find(|word| *word != "~" && *word != "=");
    if is(strategy, "maxlen") {
        return magnitude(threshold).map_or(0, |kept| stream.len().saturating_sub(kept));
    }
    let first_kept = threshold.and_then(|text| id(text, 0));
    first_kept.map_or(0, |kept| {
        count(option(args, "limit"), value, || stream.range(..kept))
    })
}

fn pending(group: Option<&Bytes>, value: ValueRef<'_>) -> usize {
    let group = group.and_then(|name| stream::of(value)?.group(name));
    group.map_or(0, Group::pending_len)
}

/// `XPENDING`. Its summary lists the consumers. With `IDLE`, it may skip any number of entries.
pub(super) fn listed(args: &[Bytes], value: ValueRef<'_>) -> usize {
    if let [_, name] = args {
        let group = stream::of(value).and_then(|stream| stream.group(name));
        return group.map_or(0, |group| group.consumers().len());
    }
    let skips = args.get(2).is_some_and(|word| is(word, "idle"));
    pending(args.get(1), value).min(if skips {
        usize::MAX
    } else {
        magnitude(args.get(4)).unwrap_or(0)
    })
}

/// `XAUTOCLAIM`, which looks at ten entries for each that it may claim.
pub(super) fn claimed(args: &[Bytes], value: ValueRef<'_>) -> usize {
    pending(args.get(1), value).min(option(args, "count").unwrap_or(100).saturating_mul(10))
}

/// `XGROUP`, which may drop all pending entries.
pub(super) fn dropped(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let drops = args
        .first()
        .is_some_and(|word| is(word, "destroy") || is(word, "delconsumer"));
    pending(args.get(2).filter(|_| drops), value)
}

/// `XQUEUEINFO`
pub(super) fn groups(_: &[Bytes], value: ValueRef<'_>) -> usize {
    stream::of(value).map_or(0, |stream| stream.groups().len())
}

/// The items of `XPROMOTE`, if all delayed entries are due.
pub(super) fn promoted(command: &Command, keyspace: &Keyspace) -> usize {
    let stream = command.values(keyspace).find_map(stream::of);
    stream.map_or(0, |stream| stream.delayed().len().min(CHORE_ENTRIES_MAX))
}

/// `XINFO`
pub(super) fn described(args: &[Bytes], value: ValueRef<'_>) -> usize {
    let (Some(stream), Some(word)) = (stream::of(value), args.first()) else {
        return 0;
    };
    match args.get(2) {
        None if is(word, "groups") => stream.groups().len(),
        None => 1,
        Some(name) if is(word, "consumers") => stream.group(name).map_or(0, |group| group.consumers().len()),
        // `STREAM key FULL`
        Some(_) => {
            let most = match option(args, "count") {
                Some(0) => usize::MAX,
                count => count.unwrap_or(10),
            };
            let groups = stream.groups().take(LONG_WORK_ITEMS + 1).map(|(_, group)| {
                let lists = 1 + group.consumers().len();
                lists + group.pending_len().min(most.saturating_mul(lists))
            });
            stream.len().min(most) + groups.sum::<usize>()
        }
    }
}

/// The items of `XREAD` and `XREADGROUP`.
pub(super) fn delivered(command: &Command, keyspace: &Keyspace) -> usize {
    let Some((options, keys, ids)) = reading::parts(command.args()) else {
        return 0;
    };
    let limit = option(options, "count").filter(|limit| *limit > 0);
    let group = options.iter().skip_while(|word| !is(word, "group")).nth(1);
    let of_stream = |(key, from): (&Bytes, &Bytes)| {
        let value = keyspace.get(key)?.value();
        let stream = stream::of(value)?;
        let after = match group {
            Some(name) if from == ">" => Some(stream.group(name)?.delivered),
            Some(_) => None,
            None => Some(id(from, 0)?),
        };
        let new = after.map_or(0, |after| count(limit, value, || stream.after(after)));
        let repeats = after.is_none() || reading::selects_by_time(options);
        let old = pending(group.filter(|_| repeats), value).min(limit.unwrap_or(usize::MAX));
        Some(items_for(new + old, value))
    };
    keys.iter().zip(ids).filter_map(of_stream).sum()
}
