//! Redis 7.0's metadata of its commands: version, flags, ACL categories, positions of keys. `facts.txt` has a line for each of Redis's
//! commands, so it needs no change when Quorate gets one more of them. `tests/golden/facts.py` records it and describes its format.
//!
//! `newer.txt` has lines in the same format for commands that came later, in Redis or Valkey, for those that have got another arity, for
//! `SENTINEL`, which a Redis server has only in its Sentinel mode, and for data commands that only Quorate has. Each new command needs one
//! there: without it, `COMMAND GETKEYS` finds no keys.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::LazyLock;

use bytes::Bytes;

use quorate_machine::commands::parse_i64;

/// A command of Redis, or a subcommand (`name|sub`).
#[derive(Debug)]
pub struct Fact {
    pub name: &'static str,
    pub since: &'static str,
    pub group: &'static str,
    pub arity: i64,
    /// First key, last key, step.
    pub keys: (i64, i64, i64),
    pub flags: Vec<&'static str>,
    /// Categories of Redis's access lists.
    pub categories: Vec<&'static str>,
    pub tips: Vec<&'static str>,
    pub specs: Vec<KeySpec>,
}

/// Where to find some of a command's keys: `begin` gives the first, `find` the others.
#[derive(Debug)]
pub struct KeySpec {
    pub flags: Vec<&'static str>,
    pub begin: Begin,
    pub find: Find,
}

#[derive(Debug)]
pub enum Begin {
    /// At this argument; the command's name is number 0.
    Index(i64),
    /// After this word. The search begins at this argument, or, if negative, that far from the end and goes backwards.
    Keyword(&'static str, i64),
    Unknown,
}

#[derive(Debug)]
pub enum Find {
    /// Every `step`th argument. If `last` isn't negative, it is the distance from the first key to the last one. Otherwise it counts from
    /// the end of the arguments or, with a `limit` above 1, from the end of the first of that many equal parts of them.
    Range {
        last: i64,
        step: i64,
        limit: i64,
    },
    /// As many keys as the argument `at` says, beginning at `first`. Both are relative to the position that `begin` gives.
    Counted {
        at: i64,
        first: i64,
        step: i64,
    },
    Unknown,
}

const NEWER: &str = include_str!("newer.txt");

static FACTS: LazyLock<BTreeMap<&str, Fact>> = LazyLock::new(|| {
    // Of two lines for a command the later one counts.
    let lines = include_str!("facts.txt").lines().chain(NEWER.lines());
    lines.filter_map(fact).map(|fact| (fact.name, fact)).collect()
});

/// Finds a command by its name in lower case.
#[must_use]
pub fn find(name: &str) -> Option<&'static Fact> {
    FACTS.get(name)
}

/// All commands and subcommands.
pub fn all() -> impl Iterator<Item = &'static Fact> {
    FACTS.values()
}

/// Whether the metadata isn't that of a Redis 7.0 server, but from `newer.txt`.
#[must_use]
pub fn is_newer(name: &str) -> bool {
    NEWER.lines().any(|line| line.split(' ').next() == Some(name))
}

/// Whether a command has subcommands.
pub(super) fn is_container(name: &str) -> bool {
    matches!(
        name,
        "acl"
            | "client"
            | "cluster"
            | "command"
            | "config"
            | "feed"
            | "function"
            | "json.debug"
            | "latency"
            | "memory"
            | "module"
            | "object"
            | "pubsub"
            | "script"
            | "sentinel"
            | "slowlog"
            | "xgroup"
            | "xinfo"
    )
}

/// The command's name with its subcommand (`client|list`), if there is one.
#[must_use]
pub(crate) fn full_name(name: &'static str, args: &[Bytes]) -> &'static str {
    let sub = args.first().filter(|_| is_container(name));
    let whole = sub.map(|sub| format!("{name}|{}", String::from_utf8_lossy(sub).to_lowercase()));
    whole
        .and_then(|whole| find(&whole))
        .map_or(name, |fact| fact.name)
}

/// A command's subcommands.
pub fn subcommands(name: &str) -> impl Iterator<Item = &'static Fact> {
    let prefix = format!("{name}|");
    let from = FACTS.range::<str, _>((Bound::Included(name), Bound::Unbounded));
    // Skips the command itself and names such as `client2`, which sort before `client|`.
    let facts = from.map(|(_, fact)| fact).skip_while({
        let prefix = prefix.clone();
        move |fact| fact.name < &*prefix
    });
    facts.take_while(move |fact| fact.name.starts_with(&prefix))
}

fn fact(line: &'static str) -> Option<Fact> {
    let parts: Vec<&str> = line.split(' ').collect();
    let &[name, since, group, arity, keys, flags, categories, tips, specs] = &parts[..] else {
        return None;
    };
    let [first, last, step] = numbers(keys)?;
    Some(Fact {
        name,
        since,
        group,
        arity: number(arity)?,
        keys: (first, last, step),
        flags: list(flags, ','),
        categories: list(categories, ','),
        tips: list(tips, ','),
        specs: list(specs, ';').into_iter().map(spec).collect::<Option<_>>()?,
    })
}

fn list(text: &'static str, mark: char) -> Vec<&'static str> {
    match text {
        "-" => Vec::new(),
        items => items.split(mark).collect(),
    }
}

fn number(text: &str) -> Option<i64> {
    text.parse().ok()
}

fn numbers<const N: usize>(text: &str) -> Option<[i64; N]> {
    let all: Vec<i64> = text.split(',').map(number).collect::<Option<_>>()?;
    all.try_into().ok()
}

fn spec(text: &'static str) -> Option<KeySpec> {
    let (flags, places) = text.split_once(':')?;
    let (begin, find) = places.split_once(':')?;
    let begin = match begin.split_at_checked(1)? {
        ("i", at) => Begin::Index(number(at)?),
        ("k", word) => {
            let (word, from) = word.split_once(',')?;
            Begin::Keyword(word, number(from)?)
        }
        _ => Begin::Unknown,
    };
    let find = match find.split_at_checked(1)? {
        ("r", range) => {
            let [last, step, limit] = numbers(range)?;
            Find::Range { last, step, limit }
        }
        ("n", counted) => {
            let [at, first, step] = numbers(counted)?;
            Find::Counted { at, first, step }
        }
        _ => Find::Unknown,
    };
    Some(KeySpec {
        flags: list(flags, ','),
        begin,
        find,
    })
}

/// Why a key spec finds no keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nowhere {
    /// Its word is absent, or Redis doesn't describe the positions. Other key specs may find keys.
    NotHere,
    /// The arguments are invalid for the command.
    Invalid,
}

impl KeySpec {
    /// Whether it finds channels, which aren't keys.
    #[must_use]
    pub(crate) fn is_of_channels(&self) -> bool {
        self.flags.contains(&"not_key")
    }

    /// The positions of the keys in `args`, which begins with the command's name.
    ///
    /// # Errors
    /// No keys were found.
    pub fn places(&self, args: &[Bytes]) -> Result<Vec<usize>, Nowhere> {
        let count = i64::try_from(args.len()).unwrap_or(i64::MAX);
        let begin = self.begin(args, count)?;
        let (first, last, step) = match self.find {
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

    fn begin(&self, args: &[Bytes], count: i64) -> Result<i64, Nowhere> {
        let (word, from) = match self.begin {
            Begin::Index(at) => return Ok(at),
            Begin::Keyword(word, from) => (word, from),
            Begin::Unknown => return Err(Nowhere::NotHere),
        };
        let start = if from > 0 { from } else { count + from };
        let mut places: Vec<i64> = (1..count).collect();
        if from > 0 {
            places.retain(|at| *at >= start);
        } else {
            places.retain(|at| *at <= start);
            places.reverse();
        }
        let is_word = |at: &i64| {
            let arg = usize::try_from(*at).ok().and_then(|at| args.get(at));
            arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
        };
        let found = places.into_iter().find(is_word);
        found.map(|at| at + 1).ok_or(Nowhere::NotHere)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_lines_are_parsed_and_subcommands_are_found() {
        let older = include_str!("facts.txt").lines();
        let added = NEWER.lines().filter(|line| {
            let name = line.split(' ').next();
            older.clone().all(|other| other.split(' ').next() != name)
        });
        assert!(NEWER.lines().all(|line| fact(line).is_some()));
        assert_eq!(FACTS.len(), older.clone().count() + added.count());
        let containers = FACTS.keys().filter_map(|name| name.split_once('|'));
        for (name, sub) in containers {
            assert!(find(name).is_some(), "{name}");
            assert!(subcommands(name).any(|fact| fact.name.ends_with(sub)));
        }
        assert_eq!(subcommands("xinfo").count(), 4);
        assert_eq!(subcommands("get").count(), 0);
    }
}
