//! A set of commands that a user may call, and the shortest rules that give it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::ordered::Ordered;
use crate::catalogue::facts::{self, CATEGORIES, Fact};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Allowed {
    /// For each of [`facts::all`], whether it is allowed.
    each: Vec<bool>,
    /// Whether commands that come with later releases are allowed, too.
    future: bool,
    /// First arguments with which a command is allowed that is not allowed otherwise (`+select|0`), by the command's place.
    first_args: BTreeMap<usize, Ordered<Bytes>>,
}

impl Allowed {
    /// `+@all` or `-@all`.
    #[must_use]
    pub(crate) fn all(allow: bool) -> Allowed {
        Allowed {
            each: vec![allow; facts::all().len()],
            future: allow,
            first_args: BTreeMap::new(),
        }
    }

    /// Whether every command is allowed.
    #[must_use]
    pub(crate) fn is_all(&self) -> bool {
        self.future && self.each.iter().all(|allowed| *allowed)
    }

    /// Whether its rules begin with `+@all`, and so allow what they don't name.
    #[must_use]
    pub(crate) fn begins_with_all(&self) -> bool {
        self.future
    }

    #[must_use]
    pub(crate) fn has(&self, entry: &Fact) -> bool {
        self.each[entry.place]
    }

    /// Whether a request that calls this command is allowed.
    #[must_use]
    pub(crate) fn allows(&self, entry: &Fact, request: &[Bytes]) -> bool {
        let with_arg = self.first_args.get(&entry.place).zip(request.get(1));
        let is_listed = |(listed, given): (&Ordered<Bytes>, &Bytes)| {
            listed.iter().any(|arg| arg.eq_ignore_ascii_case(given))
        };
        self.has(entry) || with_arg.is_some_and(is_listed)
    }

    /// Allows or forbids a command with all its subcommands.
    pub(crate) fn set(&mut self, entry: &Fact, allow: bool) {
        self.each[entry.place] = allow;
        self.each[entry.subcommands.clone()].fill(allow);
        self.first_args.remove(&entry.place);
    }

    /// Allows or forbids the commands of a category.
    pub(crate) fn set_category(&mut self, category: usize, allow: bool) {
        for entry in facts::all().iter().filter(|entry| entry.is_in(category)) {
            self.set(entry, allow);
        }
    }

    /// Allows a command with this first argument.
    pub(crate) fn add_first_arg(&mut self, entry: &Fact, arg: &[u8]) {
        let listed = self.first_args.entry(entry.place).or_default();
        listed.add(&arg.to_ascii_lowercase(), Bytes::copy_from_slice(arg));
    }

    /// Rules that give this set. As in Redis 7.0, they begin with `+@all` or `-@all`, go on with the categories that fit best, and end with
    /// single commands.
    #[must_use]
    pub(crate) fn rules(&self) -> Vec<Bytes> {
        let adds = !self.future;
        let sign = |allow: bool| if allow { '+' } else { '-' };
        let mut rules = vec![Bytes::from(format!("{}@all", sign(self.future)))];
        // What the rules so far give, and this set without what they explain.
        let (mut given, mut left) = (Allowed::all(self.future), self.clone());
        let mut used = Vec::new();
        while let Some(category) = left.best_category(adds, &used) {
            given.set_category(category, adds);
            left.set_category(category, !adds);
            used.push(category);
            rules.push(format!("{}@{}", sign(adds), CATEGORIES[category]).into());
        }
        for entry in facts::all() {
            let allowed = self.has(entry);
            if given.has(entry) != allowed {
                given.set(entry, allowed);
                rules.push(format!("{}{}", sign(allowed), entry.name).into());
            }
            let listed = self.first_args.get(&entry.place).filter(|_| !allowed);
            let with = |arg: &Bytes| Bytes::from([&b"+"[..], entry.name.as_bytes(), b"|", arg].concat());
            rules.extend(listed.into_iter().flat_map(Ordered::iter).map(with));
        }
        rules
    }

    /// The category that explains most of this set: more of its commands are in the set than not, and as few as possible are not. Without
    /// `adds`, the same for the commands that are not in the set.
    fn best_category(&self, adds: bool, used: &[usize]) -> Option<usize> {
        let mut best: Option<(usize, usize, usize)> = None;
        for category in (0..CATEGORIES.len()).filter(|category| !used.contains(category)) {
            // Redis 7.0 lacks this category, so it could not load such a rule from an ACL file.
            if !adds && CATEGORIES[category] == "json" {
                continue;
            }
            let inside = facts::all().iter().filter(|entry| entry.is_in(category));
            let (mut same, mut different) = (0, 0);
            for entry in inside {
                if self.has(entry) == adds {
                    same += 1;
                } else {
                    different += 1;
                }
            }
            let is_better =
                best.is_none_or(|(least, most, _)| different < least || different == least && same > most);
            if same > different && is_better {
                best = Some((different, same, category));
            }
        }
        best.map(|(_, _, category)| category)
    }
}
