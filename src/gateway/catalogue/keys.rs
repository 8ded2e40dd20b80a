//! Finds a request's keys, and what it does with each, by its command's key specs. Requests begin with the command's name.

use bytes::Bytes;

use quorate_machine::commands::{Begin, Find, KeySpec, parse_i64};

/// Why a key spec finds no keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nowhere {
    /// Its word is absent, or Redis doesn't describe the positions. Other key specs may find keys.
    NotHere,
    /// The arguments are invalid for the command.
    Invalid,
}

/// The position of a key, and its flags as in [`KeySpec::flags`].
pub(crate) type KeyPosition = (usize, &'static str);

#[must_use]
pub(crate) fn has_flag(flags: &str, flag: &str) -> bool {
    flags.split(' ').any(|other| other == flag)
}

/// Whether a spec finds channels, which aren't keys.
pub(super) fn is_of_channels(spec: &KeySpec) -> bool {
    has_flag(spec.flags, "not_key")
}

/// The first key, the last key and the step, if the arguments don't change them.
fn fixed(spec: &KeySpec) -> Option<(i64, i64, i64)> {
    let (Begin::Index(first), Find::Range { last, step, .. }) = (spec.begin, spec.find) else {
        return None;
    };
    Some((first, if last < 0 { last } else { first + last }, step))
}

/// The first key, the last key and the step in `COMMAND INFO`. Specs with fixed positions follow each other without gaps.
pub(super) fn range(specs: &[KeySpec]) -> (i64, i64, i64) {
    let ranges = specs.iter().filter_map(fixed);
    ranges
        .reduce(|(first, _, step), (_, last, _)| (first, last, step))
        .unwrap_or_default()
}

/// Whether there may be keys outside of the [`range`].
pub(super) fn are_movable(specs: &[KeySpec]) -> bool {
    specs.iter().any(|spec| fixed(spec).is_none())
}

/// The keys that the specs of a request's command find.
///
/// # Errors
/// The arguments are invalid.
pub(super) fn described(specs: &[KeySpec], args: &[Bytes]) -> Result<Vec<KeyPosition>, Nowhere> {
    let mut all = Vec::new();
    for spec in specs.iter().filter(|spec| !is_of_channels(spec)) {
        let flags = if has_flag(spec.flags, "variable_flags") {
            flags_by_arguments(args)
        } else {
            spec.flags
        };
        match places(spec, args) {
            Ok(places) => all.extend(places.into_iter().map(|at| (at, flags))),
            Err(Nowhere::NotHere) => {}
            Err(Nowhere::Invalid) => return Err(Nowhere::Invalid),
        }
    }
    Ok(all)
}

/// The flags of a key with `variable_flags`. It is read and written, unless the arguments are known to do less.
fn flags_by_arguments(args: &[Bytes]) -> &'static str {
    let has = |from: usize, word: &[u8]| args.iter().skip(from).any(|arg| arg.eq_ignore_ascii_case(word));
    match args[0].to_ascii_lowercase().as_slice() {
        b"set" if !has(3, b"get") => "OW update",
        b"bitfield" if !has(2, b"set") && !has(2, b"incrby") => "RO access",
        _ => "RW access update",
    }
}

/// The positions of the keys that one spec finds.
///
/// # Errors
/// No keys were found.
pub(crate) fn places(spec: &KeySpec, args: &[Bytes]) -> Result<Vec<usize>, Nowhere> {
    let count = i64::try_from(args.len()).unwrap_or(i64::MAX);
    let begin = begin(spec, args, count)?;
    let (first, last, step) = match spec.find {
        Find::Unknown => return Err(Nowhere::NotHere),
        Find::Range { last, step, .. } if last >= 0 => (begin, begin + last, step),
        Find::Range {
            last,
            step,
            limit: ..=1,
        } => (begin, count + last, step),
        Find::Range { last, step, limit } => (begin, begin + (count - begin) / limit + last, step),
        Find::Counted { at, first, step } => {
            let given = usize::try_from(begin + at).ok().and_then(|at| args.get(at));
            let keys = given.and_then(|given| parse_i64(given)).filter(|keys| *keys >= 0);
            let keys = keys.ok_or(Nowhere::Invalid)?;
            let begin = begin + first;
            (begin, begin.saturating_add((keys - 1).saturating_mul(step)), step)
        }
    };
    if last >= count {
        return Err(Nowhere::Invalid);
    }
    let step = usize::try_from(step).unwrap_or(1).max(1);
    Ok((first..=last)
        .step_by(step)
        .filter_map(|at| usize::try_from(at).ok())
        .collect())
}

fn begin(spec: &KeySpec, args: &[Bytes], count: i64) -> Result<i64, Nowhere> {
    let (word, from) = match spec.begin {
        Begin::Index(at) => return Ok(at),
        Begin::Keyword(word, from) => (word, from),
        Begin::Unknown => return Err(Nowhere::NotHere),
    };
    let is_word = |at: &i64| {
        let arg = usize::try_from(*at).ok().and_then(|at| args.get(at));
        arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let found = if from > 0 {
        (from..count).find(is_word)
    } else {
        (1..=count + from).rfind(is_word)
    };
    found.map(|at| at + 1).ok_or(Nowhere::NotHere)
}

/// The position of `SORT`'s destination: after the last `STORE` that isn't the argument of another option.
pub(super) fn sort_store(args: &[Bytes]) -> Option<usize> {
    let (mut at, mut found) = (2, None);
    while let Some(word) = args.get(at) {
        at += match word.to_ascii_lowercase().as_slice() {
            b"limit" => 3,
            b"get" | b"by" => 2,
            b"store" if at + 1 < args.len() => {
                found = Some(at + 1);
                1
            }
            _ => 1,
        };
    }
    found
}
