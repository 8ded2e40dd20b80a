//! What rules about commands mean: which of Redis's commands they allow. Redis itself tells its categories.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate::resp::Protocol;

use test_support::redis::Connection;
use test_support::resp::Reply;

type Commands = BTreeSet<String>;

pub struct Meaning {
    pub categories: BTreeMap<String, Commands>,
    /// With subcommands, such as `client|id`.
    pub commands: Commands,
}

impl Meaning {
    /// Asks Redis.
    pub fn of(redis: SocketAddr) -> Meaning {
        let mut redis = Connection::open(redis, Protocol::Resp2);
        let mut names = |request: &[&str]| {
            let args: Vec<Vec<u8>> = request.iter().map(|word| word.as_bytes().to_vec()).collect();
            texts(redis.call(&args))
        };
        let all = names(&["ACL", "CAT"]);
        let categories: BTreeMap<String, Commands> = all
            .into_iter()
            .map(|category| {
                let commands = names(&["ACL", "CAT", &category]);
                (category, commands.into_iter().collect())
            })
            .collect();
        let commands: Commands = categories.values().flatten().cloned().collect();
        assert!(commands.contains("client|id"), "{} commands", commands.len());
        Meaning { categories, commands }
    }

    /// A user's description with the meaning of its rules about commands in their place: `-@all: get mget`, or what `+@all` doesn't allow.
    pub fn shown(&self, description: &str) -> String {
        let (mut shown, mut rules) = (Vec::new(), Vec::new());
        for word in description.split(' ') {
            let bare = word.trim_end_matches(')');
            let is_rule = bare.starts_with(['+', '-']);
            if is_rule {
                rules.push(bare);
            }
            if !is_rule || bare != word {
                shown.extend(self.explained(&std::mem::take(&mut rules)));
                shown.push(if is_rule { ")" } else { word }.to_owned());
            }
        }
        shown.extend(self.explained(&rules));
        shown.join(" ")
    }

    fn explained(&self, rules: &[&str]) -> Option<String> {
        let first = rules.first()?;
        let begins_with = if *first == "+@all" {
            self.commands.clone()
        } else {
            Commands::new()
        };
        let allowed = self.allowed(rules);
        let others = begins_with.symmetric_difference(&allowed);
        let others: Vec<&str> = others.map(String::as_str).collect();
        Some(format!("{first}: {}", others.join(" ")))
    }

    fn allowed(&self, rules: &[&str]) -> Commands {
        let mut allowed = Commands::new();
        for rule in rules {
            let (sign, name) = rule.split_at(1);
            let named = self.named(name);
            if sign == "+" {
                allowed.extend(named);
            } else {
                allowed.retain(|command| !named.contains(command));
            }
        }
        allowed
    }

    /// The commands that a rule is about. None of them, if only Quorate has it.
    fn named(&self, name: &str) -> Commands {
        match name.strip_prefix('@') {
            Some("all") => self.commands.clone(),
            Some(category) => {
                let inside = self.categories.get(category).into_iter().flatten();
                inside
                    .flat_map(|command| self.with_subcommands(command))
                    .collect()
            }
            None => {
                let commands = self.with_subcommands(name);
                let is_plain = |command: &str| self.with_subcommands(command).len() == 1;
                match name.split_once('|') {
                    // `+select|0` allows a command with this first argument.
                    Some((command, _)) if commands.is_empty() && is_plain(command) => {
                        Commands::from([name.to_owned()])
                    }
                    _ => commands.into_iter().collect(),
                }
            }
        }
    }

    /// The command and its subcommands; nothing if Redis doesn't have it.
    fn with_subcommands(&self, name: &str) -> Vec<String> {
        let is_of = |command: &&String| {
            let rest = command.strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.commands.iter().filter(is_of).cloned().collect()
    }
}

fn texts(reply: Reply) -> Vec<String> {
    let Reply::List(_, items) = reply else {
        return Vec::new();
    };
    let text = |item| match item {
        Reply::Bulk(text) => String::from_utf8(text).ok(),
        _ => None,
    };
    items.into_iter().filter_map(text).collect()
}
