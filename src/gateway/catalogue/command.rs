//! `COMMAND`: describes all commands, and finds the keys among a command's arguments.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::docs::{self, words};
use super::errors;
use super::facts::{self, CATEGORIES, Fact};
use super::help::titled;
use super::keys::{is_of_channels, range};
use super::table::fits;
use quorate_base::Reply;
use quorate_base::limits::COMMAND_NAMES_MAX;
use quorate_machine::commands::{self, Begin, Find, KeySpec};
use quorate_machine::gateway_commands::{Flag, Listed};
use quorate_machine::glob;

/// All listed commands, each followed by its subcommands.
fn entries_and_subcommands() -> impl Iterator<Item = &'static Fact> {
    facts::all().iter().filter(|fact| fact.is_listed())
}

fn entries() -> impl Iterator<Item = &'static Fact> {
    entries_and_subcommands().filter(|fact| !fact.is_subcommand())
}

fn subcommands(command: &Fact) -> impl Iterator<Item = &'static Fact> {
    let all = &facts::all()[command.subcommands.clone()];
    all.iter().filter(|fact| fact.is_listed())
}

/// The names of the commands and subcommands in a category of access lists.
#[must_use]
pub(crate) fn in_category(category: &str) -> Vec<&'static str> {
    let category = CATEGORIES.iter().position(|known| *known == category);
    let inside = entries_and_subcommands().filter(|entry| category.is_some_and(|at| entry.is_in(at)));
    inside.map(|entry| entry.name).collect()
}

/// Finds a listed command by its name, or a subcommand by a name such as `client|id`.
fn entry(name: &[u8]) -> Option<&'static Fact> {
    facts::find(name).filter(|fact| fact.is_listed())
}

fn map<const N: usize>(pairs: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(pairs.map(|(key, value)| (Reply::bulk(key), value)).into())
}

impl Fact {
    fn is_listed(&self) -> bool {
        matches!(self.listed, Listed::Since(_))
    }

    /// The format of `COMMAND INFO`.
    fn row(&self) -> Reply {
        let categories = CATEGORIES.iter().enumerate().filter(|(at, _)| self.is_in(*at));
        let categories = categories.map(|(_, category)| Reply::Simple(format!("@{category}").into()));
        let (first, last, step) = range(&self.specs);
        Reply::Array(vec![
            Reply::bulk(self.name),
            Reply::Int(self.arity),
            words(self.flags.iter().copied().map(Flag::name)),
            Reply::Int(first),
            Reply::Int(last),
            Reply::Int(step),
            Reply::Set(categories.collect()),
            Reply::Set(self.tips.iter().map(|tip| Reply::bulk(*tip)).collect()),
            Reply::Set(self.specs.iter().map(key_spec).collect()),
            Reply::Set(subcommands(self).map(Fact::row).collect()),
        ])
    }

    /// The format of `COMMAND DOCS`.
    fn documented(&self) -> (Reply, Reply) {
        let summary = self.summary.or_else(|| docs::summary(self));
        let mut pairs = Vec::from_iter(summary.map(|summary| ("summary", Reply::bulk(summary))));
        if let Listed::Since(version) = self.listed {
            pairs.push(("since", Reply::bulk(version)));
        }
        pairs.push(("group", Reply::bulk(self.group)));
        pairs.extend(docs::fields(self));
        let subs: Vec<_> = subcommands(self).map(Fact::documented).collect();
        if !subs.is_empty() {
            pairs.push(("subcommands", Reply::Map(subs)));
        }
        let pairs = pairs.into_iter().map(|(key, value)| (Reply::bulk(key), value));
        (Reply::bulk(self.name), Reply::Map(pairs.collect()))
    }
}

fn key_spec(spec: &KeySpec) -> Reply {
    let typed = |kind: &'static str, about| map([("type", Reply::bulk(kind)), ("spec", about)]);
    let begin = match spec.begin {
        Begin::Index(at) => typed("index", map([("index", Reply::Int(at))])),
        Begin::Keyword(word, from) => {
            let about = [("keyword", Reply::bulk(word)), ("startfrom", Reply::Int(from))];
            typed("keyword", map(about))
        }
        Begin::Unknown => typed("unknown", map([])),
    };
    let find = match spec.find {
        Find::Range { last, step, limit } => typed(
            "range",
            map([
                ("lastkey", Reply::Int(last)),
                ("keystep", Reply::Int(step)),
                ("limit", Reply::Int(limit)),
            ]),
        ),
        Find::Counted { at, first, step } => typed(
            "keynum",
            map([
                ("keynumidx", Reply::Int(at)),
                ("firstkey", Reply::Int(first)),
                ("keystep", Reply::Int(step)),
            ]),
        ),
        Find::Unknown => typed("unknown", map([])),
    };
    map([
        ("flags", words(spec.flags.split(' '))),
        ("begin_search", begin),
        ("find_keys", find),
    ])
}

/// `COMMAND` and its subcommands.
#[must_use]
pub fn command(args: &[Bytes]) -> Reply {
    let all = || Reply::Array(entries().map(Fact::row).collect());
    let Some((given, rest)) = args.split_first() else {
        return all();
    };
    let sub = String::from_utf8_lossy(given).to_ascii_lowercase();
    let Some(fact) = facts::find(format!("command|{sub}").as_bytes()) else {
        return errors::unknown_subcommand("COMMAND", &String::from_utf8_lossy(given));
    };
    if !fits(fact.arity, args.len()) {
        return errors::arity(fact.name);
    }
    if matches!(sub.as_str(), "info" | "docs") && rest.len() > COMMAND_NAMES_MAX {
        return Reply::err(format!(
            "ERR COMMAND {} names {} commands, and may name {COMMAND_NAMES_MAX}",
            sub.to_ascii_uppercase(),
            rest.len()
        ));
    }
    match sub.as_str() {
        "count" => Reply::count(entries().count()),
        "list" => list(rest),
        "info" if rest.is_empty() => all(),
        "info" => {
            let row = |name: &Bytes| entry(name).map_or(Reply::Nil, Fact::row);
            Reply::Array(rest.iter().map(row).collect())
        }
        "docs" if rest.is_empty() => Reply::Map(entries().map(Fact::documented).collect()),
        "docs" => {
            // Once each, since it is a map: so the reply is never much longer than that for all commands.
            let mut seen = BTreeSet::new();
            let known = rest.iter().filter_map(|name| entry(name));
            let known = known.filter(|entry| seen.insert(entry.name));
            Reply::Map(known.map(Fact::documented).collect())
        }
        "getkeys" => keys(rest, |key, _| Reply::Bulk(key.clone())),
        "getkeysandflags" => keys(rest, |key, flags| {
            Reply::Array(vec![Reply::Bulk(key.clone()), words(flags.split(' '))])
        }),
        _ => help(),
    }
}

/// Whether a command's arguments are `HELP` alone.
#[must_use]
pub(crate) fn is_help(args: &[Bytes]) -> bool {
    matches!(args, [word] if word.eq_ignore_ascii_case(b"help"))
}

/// The reply to a command's `HELP`: a list of its subcommands.
#[must_use]
pub(crate) fn help_on(name: &str) -> Reply {
    let subs = entry(name.as_bytes()).into_iter().flat_map(subcommands);
    let subs = subs.filter_map(|sub| sub.name.split_once('|'));
    titled(name, subs.map(|(_, sub)| sub.to_ascii_uppercase()))
}

fn help() -> Reply {
    let lines = [
        "(no subcommand)",
        "    Return the arity, flags and key positions of all commands.",
        "COUNT",
        "    Return the number of commands.",
        "LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]",
        "    Return the names of all commands, or of those that match the filter.",
        "INFO [<command-name> ...]",
        "    Return the arity, flags and key positions of these commands.",
        "DOCS [<command-name> ...]",
        "    Return what these commands do, their arguments, and in which version they appeared.",
        "GETKEYS <full-command>",
        "    Return the keys of a command.",
        "GETKEYSANDFLAGS <full-command>",
        "    Return the keys of a command, with the access to each.",
        "HELP",
        "    Print this help.",
    ];
    titled("command", lines.into_iter().map(String::from))
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`.
fn list(args: &[Bytes]) -> Reply {
    let all = || entries_and_subcommands().map(|entry| entry.name);
    let names: Vec<&'static str> = match args {
        [] => all().collect(),
        [filter, by, wanted] if filter.eq_ignore_ascii_case(b"filterby") => {
            let wanted = wanted.to_ascii_lowercase();
            match by.to_ascii_lowercase().as_slice() {
                b"module" if wanted == b"rejson" => in_category("json"),
                b"module" => Vec::new(),
                b"aclcat" => in_category(&String::from_utf8_lossy(&wanted)),
                b"pattern" => all()
                    .filter(|name| glob::matches(&wanted, name.as_bytes()))
                    .collect(),
                _ => return Reply::syntax(),
            }
        }
        _ => return Reply::syntax(),
    };
    Reply::Array(names.into_iter().map(Reply::bulk).collect())
}

/// The reply to `ACL DRYRUN` for a user who may do everything: whether there is such a command with so many arguments.
#[must_use]
pub(crate) fn dry_run(request: &[Bytes]) -> Reply {
    let Some(entry) = called(request) else {
        let name = request.first().map(|name| errors::text(name)).unwrap_or_default();
        return Reply::err(format!("ERR Command '{name}' not found"));
    };
    if fits(entry.arity, request.len() - 1) {
        Reply::ok()
    } else {
        errors::arity(entry.name)
    }
}

/// `COMMAND GETKEYS` and `GETKEYSANDFLAGS`. `shown` formats a key.
fn keys(args: &[Bytes], shown: impl Fn(&Bytes, &'static str) -> Reply) -> Reply {
    let Some(entry) = called(args) else {
        return Reply::err("ERR Invalid command specified");
    };
    if entry.specs.iter().all(is_of_channels) {
        return Reply::err("ERR The command has no key arguments");
    }
    if !fits(entry.arity, args.len() - 1) {
        return Reply::err("ERR Invalid number of arguments specified for command");
    }
    match entry.keys(args) {
        Ok(found) if !found.is_empty() || entry.flags.contains(&Flag::NoMandatoryKeys) => {
            let keys = found
                .iter()
                .filter_map(|&(at, flags)| Some(shown(args.get(at)?, flags)));
            Reply::Array(keys.collect())
        }
        _ => Reply::err("ERR Invalid arguments specified for command"),
    }
}

/// The command or subcommand that a request calls. Without a subcommand's name it is the command that has them.
fn called(args: &[Bytes]) -> Option<&'static Fact> {
    let (name, rest) = args.split_first()?;
    let command = entry(name).filter(|fact| !fact.is_subcommand() || commands::find(name).is_some())?;
    match rest.first() {
        Some(sub) if subcommands(command).next().is_some() => {
            command.subcommand(sub).filter(|fact| fact.is_listed())
        }
        _ => Some(command),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_names_is_limited() {
        for sub in ["INFO", "docs"] {
            let named = |count| {
                let names = std::iter::repeat_n(Bytes::from_static(b"client"), count);
                command(
                    &std::iter::once(Bytes::from_static(sub.as_bytes()))
                        .chain(names)
                        .collect::<Vec<_>>(),
                )
            };
            assert!(!named(COMMAND_NAMES_MAX).is_error());
            let too_many = format!(
                "names {} commands, and may name {COMMAND_NAMES_MAX}",
                COMMAND_NAMES_MAX + 1
            );
            assert!(matches!(named(COMMAND_NAMES_MAX + 1), Reply::Error(why) if why.contains(&too_many)));
        }
    }
}
