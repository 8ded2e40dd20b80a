//! One change, and the feeds that it concerns.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Filter;
use quorate_base::database::{name_of, split};

/// What a name or an argument weighs besides its bytes.
pub(super) const WORD_BYTES: usize = 48;

/// A Redis command that repeats an effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub database: u16,
    /// In upper case, with the subcommand if there is one.
    pub command: Cow<'static, str>,
    /// The key's name, or a message's channel. `None`: the change is about whole databases, or about libraries of functions.
    pub name: Option<Bytes>,
    /// The arguments behind the key.
    pub args: Vec<Bytes>,
    pub cause: Option<Cause>,
    /// Matters only until the change is in a queue.
    #[serde(skip)]
    pub(super) audience: Audience,
}

/// The feeds for which a change is meant, where they are told of the same effect in different ways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Audience {
    #[default]
    All,
    Consumers,
    /// Redis replicas and standbys.
    Replicas,
    RedisReplicas,
    Standbys,
}

/// Why a key was removed without a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    Expired,
    Evicted,
}

impl Change {
    pub(super) fn new(database: u16, command: &'static str, args: Vec<Bytes>) -> Change {
        Change {
            database,
            command: command.into(),
            name: None,
            args,
            cause: None,
            audience: Audience::All,
        }
    }

    pub(super) fn of_key(key: &Bytes, command: &'static str, args: Vec<Bytes>) -> Change {
        Change {
            name: Some(name_of(key)),
            ..Change::new(split(key).0, command, args)
        }
    }

    /// About the memory that it takes, in bytes.
    #[must_use]
    pub fn weight(&self) -> usize {
        let words = self.name.iter().chain(&self.args);
        128 + words.map(|word| word.len() + WORD_BYTES).sum::<usize>()
    }

    pub(super) fn concerns(&self, filter: &Filter) -> bool {
        let is_named = |arg: &Bytes| filter.database.is_none_or(|only| *arg == only.to_string());
        match (&self.name, &*self.command) {
            _ if self.audience == Audience::Standbys => filter.is_for_standbys(),
            _ if self.audience == Audience::RedisReplicas => filter.is_for_redis(),
            _ if self.audience == Audience::Replicas => filter.is_for_replicas(),
            _ if self.audience == Audience::Consumers && filter.is_for_replicas() => false,
            (Some(name), _) => filter.matches(self.database, name),
            (None, "FLUSHDB") => filter.has_database(self.database),
            (None, "SWAPDB") => self.args.iter().any(is_named),
            (None, "FUNCTION DELETE" | "FUNCTION LOAD") => filter.is_for_replicas(),
            (None, _) => true,
        }
    }
}
