//! The commands and subcommands that access lists can name, with their categories: all of Redis 7.0, whether Quorate has them or not, so
//! that an ACL file of Redis can be used; and those that came later or that only Quorate has.

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;

use crate::catalogue::facts::{self, Fact};
use quorate_base::Names;

/// In Redis's order.
pub(crate) const CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "json",
];

const ADMIN: &[&str] = &["admin", "slow", "dangerous"];
/// As `INFO`: they tell what not every client should know.
const TELLS: &[&str] = &["slow", "dangerous"];

/// Commands without a line in `facts.txt` and `newer.txt`.
const OTHERS: &[(&str, &[&str])] = &[
    ("client|setinfo", &["slow", "connection"]),
    ("quorate", &["slow"]),
    ("quorate|backup", ADMIN),
    ("quorate|call", &["fast", "connection"]),
    ("quorate|cancel", ADMIN),
    ("quorate|digest", TELLS),
    ("quorate|hotkeys", ADMIN),
    ("quorate|keep", ADMIN),
    ("quorate|nodes", TELLS),
    ("quorate|once", &["fast", "connection"]),
    ("quorate|pipeline", &["fast", "connection"]),
    ("quorate|plan", TELLS),
    ("quorate|remove", ADMIN),
    ("quorate|replicas", ADMIN),
    ("quorate|routes", &["fast", "connection"]),
    ("quorate|settings", ADMIN),
    ("quorate|shards", ADMIN),
    ("quorate|slowlog", ADMIN),
    ("quorate|status", TELLS),
    ("quorate|upgrade", ADMIN),
    ("txn", &["slow"]),
    ("txn|info", TELLS),
    ("txn|list", TELLS),
    ("txn|resolve", ADMIN),
    ("txn|status", &["slow", "transaction"]),
    ("txn|wait", &["slow", "transaction"]),
];

/// A command or subcommand.
#[derive(Debug)]
pub(crate) struct Entry {
    /// A subcommand's has the command in front: `client|id`.
    pub name: &'static str,
    /// Its place among all entries.
    pub place: usize,
    /// The places of its subcommands.
    pub subcommands: Range<usize>,
    /// `None` for commands that Redis 7.0 doesn't have.
    pub fact: Option<&'static Fact>,
    /// A bit for each of [`CATEGORIES`].
    categories: u32,
}

impl Entry {
    #[must_use]
    pub(crate) fn is_in(&self, category: usize) -> bool {
        (self.categories >> category) & 1 == 1
    }

    #[must_use]
    pub(crate) fn is_subcommand(&self) -> bool {
        self.name.contains('|')
    }

    /// Whether clients may send it before they have authenticated.
    #[must_use]
    pub(crate) fn is_for_strangers(&self) -> bool {
        self.fact.is_some_and(|fact| fact.flags.contains(&"no_auth"))
    }

    /// Its subcommand of this name, in upper or lower case.
    fn subcommand(&self, name: &[u8]) -> Option<&'static Entry> {
        let subcommands = &entries()[self.subcommands.clone()];
        let is = |entry: &&Entry| {
            let own = entry.name.as_bytes().get(self.name.len() + 1..);
            own.is_some_and(|own| own.eq_ignore_ascii_case(name))
        };
        subcommands.iter().find(is)
    }
}

fn bits(categories: &[&str]) -> u32 {
    let places = (0..).zip(CATEGORIES);
    let bits = places.filter(|(_, category)| categories.contains(category));
    bits.map(|(place, _)| 1_u32 << place).sum()
}

/// All entries. Those of a command's subcommands follow it.
#[must_use]
pub(crate) fn entries() -> &'static [Entry] {
    static ENTRIES: LazyLock<Vec<Entry>> = LazyLock::new(|| {
        let known = facts::all().map(|fact| (fact.name, &fact.categories[..], Some(fact)));
        let others = OTHERS.iter().map(|(name, categories)| (*name, *categories, None));
        let mut all: Vec<_> = known.chain(others).collect();
        let parts = |name: &'static str| name.split_once('|').unwrap_or((name, ""));
        all.sort_by_key(|entry| parts(entry.0));
        let count_of = |command: &str| {
            let names = all.iter().map(|entry| parts(entry.0));
            names
                .filter(|(of, sub)| *of == command && !sub.is_empty())
                .count()
        };
        let mut entries = Vec::with_capacity(all.len());
        for (place, &(name, categories, fact)) in all.iter().enumerate() {
            let first = place + 1;
            entries.push(Entry {
                name,
                place,
                subcommands: first..first + count_of(name),
                fact,
                categories: bits(categories),
            });
        }
        entries
    });
    &ENTRIES
}

/// Finds a command by its name, or a subcommand by a name such as `client|id`.
#[must_use]
pub(crate) fn find(name: &[u8]) -> Option<&'static Entry> {
    static BY_NAME: LazyLock<Names<Entry>> = LazyLock::new(|| Names::of(entries(), |entry| entry.name));
    BY_NAME.find(name)
}

/// The command or subcommand that a request calls.
#[must_use]
pub(crate) fn called(request: &[Bytes]) -> Option<&'static Entry> {
    let (name, args) = request.split_first()?;
    let command = find(name)?;
    let subcommand = args.first().and_then(|name| command.subcommand(name));
    Some(subcommand.unwrap_or(command))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::table::{GATEWAY_COMMANDS, SUBCOMMANDS};
    use quorate_machine::commands::COMMANDS;

    #[test]
    fn every_command_can_be_named_in_rules() {
        let data = COMMANDS.iter().map(|spec| spec.name.to_owned());
        let own = GATEWAY_COMMANDS.iter().map(|own| own.name.to_owned());
        let subcommands = SUBCOMMANDS.iter().map(|sub| format!("{}|{}", sub.of, sub.name));
        for name in data.chain(own).chain(subcommands) {
            let entry = find(name.to_uppercase().as_bytes());
            let entry = entry.unwrap_or_else(|| panic!("{name} is in no list"));
            assert_eq!(entry.name, name);
            assert!(entry.categories > 0, "{name} is in no category");
        }
    }

    #[test]
    fn a_request_calls_a_subcommand_if_there_is_one() {
        let called = |request: &str| {
            let request: Vec<Bytes> = request.split(' ').map(|word| word.to_owned().into()).collect();
            called(&request).map(|entry| entry.name)
        };
        for (request, name) in [
            ("GET k", Some("get")),
            ("Client ID", Some("client|id")),
            ("CLIENT NOSUCH", Some("client")),
            ("CLIENT", Some("client")),
            ("QUORATE once 1 2 3", Some("quorate|once")),
            ("MEMORY USAGE k", Some("memory|usage")),
            ("NOSUCH", None),
        ] {
            assert_eq!(called(request), name, "{request}");
        }
    }
}
