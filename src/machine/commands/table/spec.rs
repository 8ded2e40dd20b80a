//! What a command declares about itself. No field has a default, so a declaration that lacks a fact doesn't compile.
//!
//! Replicas decide by `access` and `reply` whether a logged command runs, so a change of these for a released command needs new [`Rules`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::keys::{KeySpec, Keys};
use crate::commands::again::Effect;
use crate::commands::args::Args;
use crate::commands::blocking::WaitsFromArguments;
use crate::commands::call::Run;
use crate::commands::events::{Event, Misses};
use crate::commands::sharing::Sharing;
use crate::commands::transfer::Transfer;
use crate::commands::work::Work;
use crate::overlay::Overlay;
use crate::{Command, Condition, Rules};
use quorate_base::Reply;

/// The declaration of a data command.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// In lower case. A subcommand of one of the gateway's commands has both names, as in `memory|usage`.
    pub name: &'static str,
    pub summary: &'static str,
    pub(crate) run: Form,
    /// Number of arguments including the name; a negative one is a minimum.
    pub arity: i64,
    pub keys: Keys,
    pub across: Across,
    pub(crate) access: Access,
    pub(crate) misses: Misses,
    pub(crate) reply: Replies,
    pub(crate) work: Work,
    /// Arguments for tests and benchmarks, with Redis's order of growth; `test-support/examples.rs` describes the format. Together they
    /// must grow each input of the command: the size of its values, the number of keys and the number of arguments.
    pub examples: &'static str,
    /// The first rules under which logs may contain it. Never [`Rules::NEWEST`], which rises with each release.
    pub since: Rules,
    /// The release of Redis, Valkey or Quorate that has introduced it.
    pub version: &'static str,
    /// The group in Redis's documentation.
    pub group: &'static str,
    /// Without `read`, `write` and `blocking`, which follow from the other facts.
    pub acl: &'static [Category],
    pub tags: &'static [Tag],
    /// Fields for `COMMAND DOCS` that differ from Redis 7.0's, or [`AS_REDIS`]. `tests/golden/facts.py` describes the format.
    pub docs: &'static str,
}

/// `COMMAND DOCS` says the same as in Redis 7.0.
pub const AS_REDIS: &str = "";

/// A question about a command's arguments.
pub(crate) type Test = fn(&[Bytes]) -> bool;

/// How a command is parsed, stored and run.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    /// As a variant of [`Command`], which this function parses. New commands need none.
    Own(fn(&mut Args<'_>) -> Result<Command, Reply>),
    /// As its name and arguments, like all that follow.
    Called(Run),
    /// May block outside of `MULTI` and scripts.
    Waits(Run, WaitsFromArguments),
    /// Reads keys that patterns name. If it has such patterns, the second function makes a script of it.
    Scripted(Run, fn(&'static str, &[Bytes]) -> Option<Command>),
    /// The first argument is one of these subcommands.
    Container(Run, &'static [Subcommand]),
    /// Replies with a cursor: see [`Command::Page`].
    Paged(Run),
    /// Is a condition of its whole transaction.
    Check(Run, fn(&[Bytes]) -> Option<Condition>),
    /// The second function may refuse it, whatever else is wrong with the arguments.
    Guarded(Run, fn(&Overlay<'_>, &str, &[Bytes]) -> Result<(), Reply>),
    /// Takes options in any order. The gateway calls the second function, which puts them into the order that all releases know.
    Reordered(Run, fn(&mut [Bytes])),
}

/// The arguments for each key alone, by the key's position.
pub(crate) type Shares = BTreeMap<usize, Vec<Bytes>>;

/// How a command runs if its keys are on several shards.
#[derive(Debug, Clone, Copy)]
pub enum Across {
    /// It has only one.
    OneKey,
    /// It names no keys, and the shards answer for theirs.
    AllKeys,
    /// Each shard gets the same variant of [`Command`] with its own keys (`txn/plan.rs`).
    ByShard,
    /// It is split into a command for each key. If the function returns `None`, it runs as with [`Across::WholeValues`].
    ByKey(fn(&[Bytes]) -> Option<Shares>, Join),
    /// Only the elements that it pops or moves are read (`split.rs`).
    Elements(fn(&[Bytes]) -> Option<Transfer<'_>>),
    /// The gateway reads the values, runs the command, and sends the result to its shard.
    WholeValues,
}

/// How the replies for single keys make the command's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Join {
    Concat,
    Ok,
    Keyed,
}

/// What a command does with its keys.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access {
    Reads,
    /// Reads, and that doesn't count as a use for eviction.
    Looks,
    Writes(Memory, Event, Effect),
    /// Only reads unless the function says otherwise.
    WritesIf(Test, Memory, Event, Effect),
}

/// How much memory a write may add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Memory {
    /// Hardly any, so it runs when memory is full.
    Shrinks,
    /// About as much as its arguments take. The leader checks that before it logs the command.
    Grows,
    /// Far more than its arguments take. The function has to claim that from its view before it writes (`overlay/room.rs`).
    Amplifies,
}

/// How large the reply can be, whatever the keys hold (`shard/replies.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replies {
    /// Short, or about as long as the arguments.
    Short,
    /// Short, but it may be the error that a value would exceed a limit, which rolls back the transaction.
    ShortOrLimit,
    /// One string or element.
    OneValue,
    /// One element unless there is a count.
    OneOrCount,
    /// Always safe. A transaction with such a command writes to a buffer first.
    AnySize,
    /// Of any size, and with other contents in RESP3.
    ByProtocol,
}

/// A category of access lists, in the order in which Redis lists them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Category {
    Keyspace,
    Read,
    Write,
    Sets,
    SortedSets,
    Lists,
    Hashes,
    Strings,
    Bitmaps,
    HyperLogLog,
    Geo,
    Streams,
    PubSub,
    Admin,
    Fast,
    Slow,
    Blocking,
    Dangerous,
    Connection,
    Transaction,
    Scripting,
    Json,
}

/// A property that few commands have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// Scripts may not call it.
    NoScript,
    /// Redis Cluster accepts it for a slot that is being imported.
    Asking,
    /// A tip for clients in `COMMAND INFO`.
    Tip(&'static str),
    /// Adds an element to its first key, for which a blocked client may wait.
    Pushes,
    /// Takes and replaces no element unless it has an option to trim, so it never waits for blocked clients.
    TakesNothing,
    /// Options from this argument on compare the key's value, so they need the right to read it. The name is argument 0.
    ComparesFrom(usize),
    /// The second argument after each key is a payload of `DUMP`.
    Restores,
    /// It shares fewer commits than its other facts suggest.
    Shares(Sharing),
}

/// The declaration of a subcommand.
#[derive(Debug, Clone, Copy)]
pub struct Subcommand {
    /// With its command's name, as in `xgroup|create`.
    pub name: &'static str,
    /// Counts both names.
    pub arity: i64,
    pub role: Role,
    pub keys: &'static [KeySpec],
    pub version: &'static str,
    pub acl: &'static [Category],
    pub tags: &'static [Tag],
    pub docs: &'static str,
}

/// What a subcommand does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Help,
    Reads,
    Writes(Memory),
    /// Gateways use it, and `COMMAND` doesn't list it.
    Internal,
}

impl Subcommand {
    /// Whether this word names the subcommand.
    pub(crate) fn is(&self, word: &[u8]) -> bool {
        let own = self.name.split_once('|');
        own.is_some_and(|(_, own)| word.eq_ignore_ascii_case(own.as_bytes()))
    }
}

impl Spec {
    pub(crate) fn function(&self) -> Option<Run> {
        match self.run {
            Form::Own(_) => None,
            Form::Called(run)
            | Form::Waits(run, _)
            | Form::Scripted(run, _)
            | Form::Container(run, _)
            | Form::Paged(run)
            | Form::Check(run, _)
            | Form::Guarded(run, _)
            | Form::Reordered(run, _) => Some(run),
        }
    }

    /// The function that determines what the command waits for; `None` if it never blocks.
    #[must_use]
    pub fn waiting(&self) -> Option<WaitsFromArguments> {
        match self.run {
            Form::Waits(_, waiting) => Some(waiting),
            _ => None,
        }
    }

    #[must_use]
    pub fn subcommands(&self) -> &'static [Subcommand] {
        match self.run {
            Form::Container(_, all) => all,
            _ => &[],
        }
    }

    /// Whether neither Redis nor Valkey has the command.
    #[must_use]
    pub fn is_only_in_quorate(&self) -> bool {
        self.version.starts_with("quorate-")
    }

    /// Whether the command is a condition of its whole transaction.
    #[must_use]
    pub fn is_check(&self) -> bool {
        matches!(self.run, Form::Check(..))
    }

    /// Whether its arguments may have patterns that name further keys, as in `SORT`.
    #[must_use]
    pub fn has_patterns(&self) -> bool {
        matches!(self.run, Form::Scripted(..))
    }

    pub(crate) fn write(&self) -> Option<(Memory, &Event, &Effect)> {
        match &self.access {
            Access::Reads | Access::Looks => None,
            Access::Writes(memory, event, effect) | Access::WritesIf(_, memory, event, effect) => {
                Some((*memory, event, effect))
            }
        }
    }

    /// Whether the command writes with some arguments.
    #[must_use]
    pub fn may_write(&self) -> bool {
        self.write().is_some()
    }

    /// Whether the audit log has it, since it changes whole databases.
    #[must_use]
    #[inline]
    pub fn is_audited(&self) -> bool {
        matches!(self.across, Across::AllKeys) && self.may_write()
    }

    /// `None` if it never writes.
    #[must_use]
    pub fn memory(&self) -> Option<Memory> {
        self.write().map(|(memory, ..)| memory)
    }
}
