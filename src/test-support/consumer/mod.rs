//! A consumer of a change feed that rebuilds the cluster's state from a backup and the entries after it, and checks that state after every
//! entry. It knows strings in database 0 that never expire.
//!
//! Not here: connections. The caller fetches backups and entries.

mod backup;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

pub use self::backup::{Backup, sync_request};

/// What holds after every transaction for the keys with some prefix.
#[derive(Debug, Clone, Copy)]
pub enum Rule {
    /// Their values have this sum.
    Total(i64),
    /// A change adds one.
    Counts,
    /// A change appends something.
    Grows,
    /// Each equals the key that has this prefix instead.
    Equals(&'static str),
    Any,
}

/// The prefixes of a feed, none of which begins with another.
pub type Rules = Vec<(String, Rule)>;

/// The request that creates the feed for these rules.
pub fn create_request<'a>(feed: &'a str, rules: &'a Rules) -> Vec<&'a str> {
    let mut words = vec!["FEED", "CREATE", feed, "PREFIX"];
    words.extend(rules.iter().map(|(prefix, _)| prefix.as_str()));
    words
}

pub struct Consumer {
    rules: Rules,
    keys: BTreeMap<String, String>,
    /// The id of the last entry that `keys` include.
    position: String,
    /// How many it has applied.
    pub transactions: u64,
}

/// The second part of an id, which counts the entries.
fn number_of(id: &str) -> u64 {
    let number = id.split_once('-').and_then(|(_, number)| number.parse().ok());
    number.expect("the id of an entry")
}

impl Consumer {
    /// # Errors
    /// The backup breaks a rule.
    pub fn new(rules: Rules, backup: Backup) -> Result<Consumer, String> {
        let consumer = Consumer {
            rules,
            keys: backup.keys,
            position: backup.position,
            transactions: 0,
        };
        let mut keys = consumer.keys.keys();
        keys.try_for_each(|key| consumer.check_state(key))
            .map_err(|why| format!("a backup is inconsistent: {why}"))?;
        Ok(consumer)
    }

    pub fn position(&self) -> &str {
        &self.position
    }

    /// How many entries lie between the consumer and a later backup.
    ///
    /// # Errors
    /// The backup is earlier.
    pub fn entries_until(&self, backup: &Backup) -> Result<u64, String> {
        let (own, its) = (&self.position, &backup.position);
        let left = number_of(its).checked_sub(number_of(own));
        left.ok_or_else(|| format!("the feed is at {own}, and a later backup at {its}"))
    }

    /// Applies the next entry, whose fields are names and values in turn.
    ///
    /// # Errors
    /// An entry is missing before it, or it breaks a rule.
    pub fn apply(&mut self, id: &str, fields: &[String]) -> Result<(), String> {
        let applied = match fields {
            _ if number_of(id) != number_of(&self.position) + 1 => {
                Err(format!("it follows {}", self.position))
            }
            [_, changes, mark, _] if changes == "[]" && mark == "mark" => Ok(()),
            [name, changes] if name == "changes" => self.apply_transaction(changes),
            _ => Err("it has unknown fields".into()),
        };
        self.position = id.into();
        applied.map_err(|why| format!("the feed has a wrong entry: {why}; {id} is {fields:?}"))
    }

    fn apply_transaction(&mut self, changes: &str) -> Result<(), String> {
        let changes: Vec<Value> = serde_json::from_str(changes).map_err(|e| e.to_string())?;
        let mut before = BTreeMap::new();
        for change in &changes {
            let key = change["key"].as_str().ok_or("a change has no key")?;
            let old = self.keys.remove(key);
            before.entry(key).or_insert_with(|| old.clone());
            let new = changed(old, change).ok_or_else(|| format!("{key} cannot take its change"))?;
            self.keys.extend(new.map(|new| (key.into(), new)));
        }
        self.transactions += 1;
        before.iter().try_for_each(|(key, old)| {
            self.check_state(key)?;
            self.check_step(key, old.as_deref())
        })
    }

    fn rule_of(&self, key: &str) -> Result<&(String, Rule), String> {
        let found = self.rules.iter().find(|(prefix, _)| key.starts_with(prefix));
        found.ok_or_else(|| format!("{key} has none of the feed's prefixes"))
    }

    fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(String::as_str)
    }

    /// Checks the rule that relates a key to others.
    fn check_state(&self, key: &str) -> Result<(), String> {
        match self.rule_of(key)? {
            (prefix, Rule::Total(total)) => {
                let from = self.keys.range(prefix.clone()..);
                let accounts = from.take_while(|(key, _)| key.starts_with(prefix));
                let sum: Result<i64, _> = accounts.map(|(_, value)| value.parse::<i64>()).sum();
                match sum.map_err(|e| format!("an account holds no number: {e}"))? {
                    sum if sum == *total => Ok(()),
                    sum => Err(format!("the total is {sum}, not {total}")),
                }
            }
            (prefix, Rule::Equals(other)) => match key.replacen(prefix, other, 1) {
                other if self.get(&other) == self.get(key) => Ok(()),
                other => Err(format!("{key} differs from {other}")),
            },
            _ => Ok(()),
        }
    }

    /// Checks the rule that relates a changed key to its value before. Feeds leave out writes that change nothing.
    fn check_step(&self, key: &str, old: Option<&str>) -> Result<(), String> {
        let new = self.get(key);
        let count = |value: Option<&str>| value.unwrap_or("0").parse::<u64>().ok();
        let is_lawful = match self.rule_of(key)?.1 {
            Rule::Counts => count(old).is_some_and(|old| count(new) == Some(old + 1)),
            Rule::Grows => new.is_some_and(|new| new.starts_with(old.unwrap_or_default())),
            _ => true,
        };
        if is_lawful && old != new {
            return Ok(());
        }
        Err(format!("{key} goes from {old:?} to {new:?}"))
    }

    /// Compares the state with a later backup, up to whose position all entries are applied.
    ///
    /// # Errors
    /// They differ.
    pub fn compare(&self, backup: &Backup) -> Result<(), String> {
        let at = &backup.position;
        if *at != self.position {
            return Err(format!("the feed has {} where a backup has {at}", self.position));
        }
        let keys: BTreeSet<&String> = self.keys.keys().chain(backup.keys.keys()).collect();
        let mut all = keys
            .into_iter()
            .map(|key| (key, self.keys.get(key), backup.keys.get(key)));
        match all.find(|(_, own, real)| own != real) {
            Some((key, own, real)) => Err(format!(
                "the feed gives another state than the cluster had: at {at}, {key} is {own:?}, not {real:?}"
            )),
            None => Ok(()),
        }
    }
}

/// A key's value after a change. `None` if the change is none of a string.
#[expect(clippy::option_option, reason = "the key may be gone")]
fn changed(old: Option<String>, change: &Value) -> Option<Option<String>> {
    let args: Option<Vec<&str>> = change["args"].as_array()?.iter().map(Value::as_str).collect();
    match (change["db"].as_u64()?, change["op"].as_str()?, &args?[..]) {
        (0, "SET", [value]) => Some(Some((*value).into())),
        (0, "DEL", []) => Some(None),
        (0, "SETRANGE", [at, part]) => {
            let (old, at) = (old?, at.parse::<usize>().ok()?);
            let rest = old.get(at + part.len()..).unwrap_or_default();
            Some(Some([old.get(..at)?, part, rest].concat()))
        }
        _ => None,
    }
}
