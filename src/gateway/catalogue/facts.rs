//! All commands and subcommands in one table, for `COMMAND` and access lists. It is derived from the declarations of the data commands
//! ([`Spec`]) and of the gateway's own ([`Usage`]).

use std::ops::Range;
use std::sync::LazyLock;

use bytes::Bytes;

use super::conditions;
use super::keys::{self, KeyPosition, Nowhere};
use quorate_base::Names;
use quorate_machine::commands::{
    self, AS_REDIS, Begin, COMMANDS, Category, KeySpec, Memory, Role, Spec, Subcommand,
};
use quorate_machine::gateway_commands::{Flag, GATEWAY_COMMANDS, LACKING, Listed, Subcommands, Tag, Usage};

/// The name of each [`Category`], in its order.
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
const _: () = assert!(CATEGORIES.len() == Category::Json as usize + 1);

/// A command or subcommand.
#[derive(Debug)]
pub struct Fact {
    /// A subcommand's has the command in front: `client|id`.
    pub name: &'static str,
    /// Counts both names of a subcommand, as the positions in `specs` do.
    pub arity: i64,
    pub listed: Listed,
    pub group: &'static str,
    /// Subcommands have theirs among their docs.
    pub(super) summary: Option<&'static str>,
    pub(super) docs: &'static str,
    pub(super) flags: Vec<Flag>,
    pub(super) tips: Vec<&'static str>,
    pub(super) specs: Vec<KeySpec>,
    /// A bit for each of [`CATEGORIES`].
    categories: u32,
    /// The data command that runs it.
    pub(crate) data: Option<&'static Spec>,
    /// Its declaration, if the gateway answers it.
    pub(crate) own: Option<&'static Usage>,
    /// Its index in [`all`].
    pub(crate) place: usize,
    /// The places of its subcommands.
    pub(crate) subcommands: Range<usize>,
}

fn bit(category: Category) -> u32 {
    1 << (category as u32)
}

impl Fact {
    /// A name that only access lists know.
    fn named(name: &'static str, acl: &[Category]) -> Fact {
        Fact {
            name,
            arity: -1,
            listed: Listed::Unlisted,
            group: "",
            summary: None,
            docs: AS_REDIS,
            flags: Vec::new(),
            tips: Vec::new(),
            specs: Vec::new(),
            categories: acl.iter().fold(0, |all, category| all | bit(*category)),
            data: None,
            own: None,
            place: 0,
            subcommands: 0..0,
        }
    }

    fn of_own(usage: &'static Usage, group: &'static str, summary: Option<&'static str>) -> Fact {
        let tips = usage.tags.iter().filter_map(|tag| match tag {
            Tag::Tip(tip) => Some(*tip),
            _ => None,
        });
        Fact {
            arity: usage.arity,
            listed: usage.listed,
            group,
            summary,
            docs: usage.docs,
            flags: usage.flags.to_vec(),
            tips: tips.collect(),
            specs: usage.keys.to_vec(),
            own: Some(usage),
            ..Fact::named(usage.name, usage.acl)
        }
    }

    fn of_data(spec: &'static Spec) -> Fact {
        let mut fact = Fact {
            arity: spec.arity,
            listed: Listed::Since(spec.version),
            group: spec.group,
            summary: Some(spec.summary),
            docs: spec.docs,
            data: Some(spec),
            ..Fact::named(spec.name, spec.acl)
        };
        fact.add_tags(spec.tags);
        if !spec.subcommands().is_empty() {
            return fact;
        }
        fact.specs.extend_from_slice(spec.keys.specs());
        if spec.acl.contains(&Category::Scripting) {
            // The commands that the script calls are checked themselves.
            fact.flags
                .extend([Flag::Stale, Flag::SkipMonitor, Flag::NoMandatoryKeys]);
            fact.flags.extend((!spec.may_write()).then_some(Flag::ReadOnly));
        } else {
            fact.add_access(spec.memory());
        }
        if spec.waiting().is_some() {
            fact.categories |= bit(Category::Blocking);
        }
        if fact.is_subcommand() {
            // Its declaration counts both names as one word.
            fact.summary = None;
            fact.arity += spec.arity.signum();
            for key in &mut fact.specs {
                if let Begin::Index(at) = &mut key.begin {
                    *at += 1;
                }
            }
        }
        fact
    }

    fn of_subcommand(spec: &'static Spec, sub: &Subcommand) -> Option<Fact> {
        let mut fact = Fact {
            arity: sub.arity,
            listed: Listed::Since(sub.version),
            group: spec.group,
            docs: sub.docs,
            specs: sub.keys.to_vec(),
            data: Some(spec),
            ..Fact::named(sub.name, sub.acl)
        };
        fact.add_tags(sub.tags);
        match sub.role {
            Role::Internal => return None,
            Role::Help if sub.acl.contains(&Category::Json) => {}
            Role::Help => fact.flags.extend([Flag::Loading, Flag::Stale]),
            Role::Reads => fact.add_access(None),
            Role::Writes(memory) => fact.add_access(Some(memory)),
        }
        Some(fact)
    }

    fn add_tags(&mut self, tags: &[commands::Tag]) {
        for &tag in tags {
            match tag {
                commands::Tag::NoScript => self.flags.push(Flag::NoScript),
                commands::Tag::Asking => self.flags.push(Flag::Asking),
                commands::Tag::Tip(tip) => self.tips.push(tip),
                _ => {}
            }
        }
    }

    /// `memory` is `None` for a read.
    fn add_access(&mut self, memory: Option<Memory>) {
        let (category, flags): (Category, &[Flag]) = match memory {
            None => (Category::Read, &[Flag::ReadOnly]),
            Some(Memory::Shrinks) => (Category::Write, &[Flag::Write]),
            Some(Memory::Grows | Memory::Amplifies) => (Category::Write, &[Flag::Write, Flag::DenyOom]),
        };
        self.categories |= bit(category);
        self.flags.extend_from_slice(flags);
    }

    /// Adds what follows from its categories and keys.
    fn complete(&mut self) {
        for (category, flag) in [
            (Category::Json, Flag::Module),
            (Category::PubSub, Flag::PubSub),
            (Category::Blocking, Flag::Blocking),
            (Category::Fast, Flag::Fast),
        ] {
            if self.is_in(category as usize) {
                self.flags.push(flag);
            }
        }
        if keys::are_movable(&self.specs) {
            self.flags.push(Flag::MovableKeys);
        }
        self.flags.sort_unstable();
        // The JSON module counts containers and their help as reads, too.
        if self.flags.contains(&Flag::Module) && !self.flags.contains(&Flag::Write) {
            self.categories |= bit(Category::Read);
        }
    }

    /// `category` is an index of [`CATEGORIES`].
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
        self.flags.contains(&Flag::NoAuth)
    }

    /// Whether the gateway answers it, and its declaration has this tag.
    #[must_use]
    pub(crate) fn has(&self, tag: Tag) -> bool {
        self.own.is_some_and(|own| own.tags.contains(&tag))
    }

    /// The positions of the keys in a request that calls it, with the flags of each.
    ///
    /// # Errors
    /// The arguments are invalid.
    pub(crate) fn keys(&self, request: &[Bytes]) -> Result<Vec<KeyPosition>, Nowhere> {
        let mut all = keys::described(&self.specs, request)?;
        // No spec finds this destination, since a pattern may be the word `STORE`, too.
        if self
            .data
            .is_some_and(|spec| spec.has_patterns() && spec.may_write())
        {
            all.extend(keys::sort_store(request).map(|at| (at, "OW update")));
        }
        if self.has(Tag::HasConditions) {
            let found = conditions::parse(&request[1..]).unwrap_or_default();
            all.extend(found.into_iter().map(|(at, _)| (at + 1, "RO access")));
        }
        Ok(all)
    }

    /// Its subcommand of this name, in upper or lower case.
    pub(super) fn subcommand(&self, name: &[u8]) -> Option<&'static Fact> {
        all()[self.subcommands.clone()].iter().find(|sub| {
            let own = sub.name.as_bytes().get(self.name.len() + 1..);
            own.is_some_and(|own| own.eq_ignore_ascii_case(name))
        })
    }
}

/// The names of the command and of the subcommand. The second is empty for a command.
fn names(fact: &Fact) -> (&'static str, &'static str) {
    fact.name.split_once('|').unwrap_or((fact.name, ""))
}

fn derived() -> Vec<Fact> {
    let mut all: Vec<Fact> = LACKING
        .iter()
        .map(|&(name, acl, _)| Fact::named(name, acl))
        .collect();
    for spec in COMMANDS {
        all.push(Fact::of_data(spec));
        all.extend(
            spec.subcommands()
                .iter()
                .filter_map(|sub| Fact::of_subcommand(spec, sub)),
        );
    }
    for own in GATEWAY_COMMANDS {
        all.push(Fact::of_own(&own.usage, own.group, Some(own.summary)));
        if let Subcommands::Checked(subs) | Subcommands::Unchecked(subs) = own.subcommands {
            all.extend(subs.iter().map(|sub| Fact::of_own(sub, own.group, None)));
        }
    }
    all.sort_by_cached_key(names);
    for (place, fact) in all.iter_mut().enumerate() {
        fact.place = place;
        fact.complete();
    }
    for family in all.chunk_by_mut(|one, next| names(one).0 == names(next).0) {
        let (first, end) = (family[0].place + 1, family[0].place + family.len());
        family[0].subcommands = first..end;
    }
    all
}

/// All commands in alphabetical order, each followed by its subcommands.
#[must_use]
pub fn all() -> &'static [Fact] {
    static ALL: LazyLock<Vec<Fact>> = LazyLock::new(derived);
    &ALL
}

/// Finds a command by its name, or a subcommand by a name such as `client|id`, in upper or lower case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static Fact> {
    static BY_NAME: LazyLock<Names<Fact>> = LazyLock::new(|| Names::of(all(), |fact| fact.name));
    BY_NAME.find(name)
}

/// The command or subcommand that a request calls.
#[must_use]
pub(crate) fn called(request: &[Bytes]) -> Option<&'static Fact> {
    let (name, args) = request.split_first()?;
    let command = find(name)?;
    let subcommand = args.first().and_then(|name| command.subcommand(name));
    Some(subcommand.unwrap_or(command))
}

/// The name in `CLIENT LIST` of a command with these arguments, such as `client|list`.
#[must_use]
pub(super) fn full_name(name: &'static str, args: &[Bytes]) -> &'static str {
    let sub = args
        .first()
        .and_then(|sub| find(name.as_bytes())?.subcommand(sub));
    sub.filter(|sub| sub.listed != Listed::Hidden)
        .map_or(name, |sub| sub.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_is_declared_once_with_a_category_and_below_its_command() {
        for fact in all() {
            let found = find(fact.name.to_uppercase().as_bytes()).unwrap();
            assert_eq!(found.place, fact.place, "{} is declared twice", fact.name);
            assert!(fact.categories > 0, "{} is in no category", fact.name);
            assert!(
                fact.flags.is_sorted_by(|one, next| one < next),
                "{} declares a derived flag",
                fact.name
            );
            let command = find(names(fact).0.as_bytes()).unwrap();
            assert_eq!(command.subcommands.contains(&fact.place), fact.is_subcommand());
        }
        assert_eq!(find(b"xinfo").unwrap().subcommands.len(), 4);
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
