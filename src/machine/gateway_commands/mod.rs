//! The declarations of the commands that the gateway answers itself, since they are about the connection or the server. They are in this
//! layer because scripts need them, too. The state machine doesn't use them.
//!
//! No field has a default, so a declaration that lacks a fact doesn't compile.

#[macro_use]
mod prelude;

mod clients;
mod list;
mod nodes;
mod server;

use std::sync::LazyLock;

pub use self::list::{GATEWAY_COMMANDS, LACKING};
use crate::commands::{Category, KeySpec};
use quorate_base::Names;

/// The declaration of a command that the gateway answers itself.
#[derive(Debug)]
pub struct GatewayCommand {
    /// In lower case.
    pub name: &'static str,
    pub summary: &'static str,
    /// The group in Redis's documentation.
    pub group: &'static str,
    pub in_multi: InMulti,
    pub in_scripts: InScripts,
    /// Whether `MONITOR` shows it. False if it may contain a secret.
    pub monitored: bool,
    pub subcommands: Subcommands,
    /// Holds for the requests that name none of its subcommands.
    pub usage: Usage,
}

/// What both commands and subcommands declare.
#[derive(Debug)]
pub struct Usage {
    /// A subcommand has both names, as in `client|id`.
    pub name: &'static str,
    /// Number of arguments including the names; a negative one is a minimum.
    pub arity: i64,
    /// Without `fast`, `pubsub` and `blocking`, which follow from the categories.
    pub flags: &'static [Flag],
    pub acl: &'static [Category],
    pub keys: &'static [KeySpec],
    pub effect: Effect,
    pub cut_off: CutOff,
    pub listed: Listed,
    pub tags: &'static [Tag],
    /// As [`Spec::docs`](crate::commands::Spec::docs).
    pub docs: &'static str,
}

/// What happens to a command between `MULTI` and `EXEC`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InMulti {
    Queued,
    AtOnce,
    /// It is refused, and `EXEC` fails.
    Aborts,
}

/// What happens if a script calls a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InScripts {
    /// The interpreter runs it (`script/calls.rs`).
    BuiltIn,
    /// The interpreter passes it on to the gateway.
    PassedOn,
    Forbidden,
    /// It gets the error for an unknown command.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub enum Subcommands {
    NoSubcommands,
    /// A wrong name or arity is refused before the command runs or is queued. Each has its own counters in `INFO`.
    Checked(&'static [Usage]),
    /// The command finds such mistakes when it runs, and is counted as a whole.
    Unchecked(&'static [Usage]),
}

/// The effects that transactions and pauses have to know of, since they can't be undone. The audit log has all the changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// None of the following.
    Ordinary,
    /// Sends a message to the channel in argument 1. That counts as a write, and is part of a transaction's commit.
    Publishes,
    /// Counts as a write, and `MULTI STRICT` refuses it.
    ChangesFunctions,
    /// Counts as a write. No transaction may have it.
    ChangesFeeds,
    /// `MULTI STRICT` refuses it.
    ChangesServer,
    /// As [`Effect::ChangesServer`] if the subcommand has arguments, unless they begin with one of these words.
    ArgumentsChangeServer { except: &'static [&'static str] },
}

impl Effect {
    /// Whether `CLIENT PAUSE WRITE` holds it up, and an earlier failure in its pipeline prevents it.
    #[must_use]
    pub fn is_write(self) -> bool {
        matches!(
            self,
            Effect::Publishes | Effect::ChangesFunctions | Effect::ChangesFeeds
        )
    }
}

/// What a node does with a request while it is cut off, and can't confirm that its users are current.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutOff {
    Refuses,
    /// Operators must know how the nodes are also without a majority, and clients log in to ask for another node. The reply must have no
    /// data of clients then.
    Answers,
    /// For a subcommand that only tells unless it has arguments.
    AnswersWithoutArguments,
    /// It shows no data of clients and changes only its connection. So clients can connect, check the node's health and find other nodes.
    AnswersWithoutUsers,
}

/// Whether `COMMAND` and `ACL CAT` list it. The rules of access lists can name it in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listed {
    /// With the release of Redis, Valkey or Quorate that has introduced it.
    Since(&'static str),
    Unlisted,
    /// Unlisted, and `CLIENT LIST` shows only the name of its command.
    Hidden,
}

/// A property that few commands have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tag {
    /// A tip for clients in `COMMAND INFO`.
    Tip(&'static str),
    /// The most arguments of a subcommand, including both names.
    ArityMax(usize),
    /// A RESP2 connection with subscriptions may send it.
    WhileListening,
    /// Its arguments are channels.
    Subscribes,
    /// Its arguments are patterns of channels.
    SubscribesToPatterns,
    Unsubscribes,
    /// Changes what the connection is sent.
    SetsMode,
    /// Doesn't count towards the limits of its user.
    Unlimited,
    /// Reads keys of the selected database.
    UsesDatabase,
    /// The same, if its first argument is one of these words.
    UsesDatabaseWith(&'static [&'static str]),
    /// The arguments after its key are the options of a feed, which gets the changes of other keys.
    CreatesFeed,
    /// Its arguments are conditions, which read their keys.
    HasConditions,
    /// Sets no state, so its connection stays open if a starting node has refused it.
    Probe,
    /// The audit log has it, although its [`Effect`] is ordinary.
    Audited,
    /// The same for a subcommand whose first argument is one of these words.
    AuditedWith(&'static [&'static str]),
    /// Logs hide the arguments from this position on.
    SecretFrom(usize),
    /// Logs hide all arguments after one of these words.
    SecretAfter(&'static [&'static str]),
}

/// A flag of `COMMAND INFO`, in the order in which Redis lists them. Only [`Flag::NoAuth`] decides anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flag {
    Write,
    ReadOnly,
    DenyOom,
    Module,
    Admin,
    PubSub,
    NoScript,
    Blocking,
    Loading,
    Stale,
    SkipMonitor,
    SkipSlowlog,
    Asking,
    Fast,
    /// Clients may send it before they have authenticated.
    NoAuth,
    NoMandatoryKeys,
    NoAsyncLoading,
    NoMulti,
    MovableKeys,
    AllowBusy,
}

impl Flag {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Flag::Write => "write",
            Flag::ReadOnly => "readonly",
            Flag::DenyOom => "denyoom",
            Flag::Module => "module",
            Flag::Admin => "admin",
            Flag::PubSub => "pubsub",
            Flag::NoScript => "noscript",
            Flag::Blocking => "blocking",
            Flag::Loading => "loading",
            Flag::Stale => "stale",
            Flag::SkipMonitor => "skip_monitor",
            Flag::SkipSlowlog => "skip_slowlog",
            Flag::Asking => "asking",
            Flag::Fast => "fast",
            Flag::NoAuth => "no_auth",
            Flag::NoMandatoryKeys => "no_mandatory_keys",
            Flag::NoAsyncLoading => "no_async_loading",
            Flag::NoMulti => "no_multi",
            Flag::MovableKeys => "movablekeys",
            Flag::AllowBusy => "allow_busy",
        }
    }
}

impl GatewayCommand {
    /// Its subcommands, if they are [`Subcommands::Checked`].
    #[must_use]
    pub fn checked(&self) -> &'static [Usage] {
        match self.subcommands {
            Subcommands::Checked(all) => all,
            Subcommands::NoSubcommands | Subcommands::Unchecked(_) => &[],
        }
    }

    /// The index in [`GatewayCommand::checked`] of the subcommand that this word names.
    #[must_use]
    pub fn position(&self, word: &[u8]) -> Option<usize> {
        self.checked().iter().position(|sub| {
            let own = sub.name.as_bytes().get(self.name.len() + 1..);
            own.is_some_and(|own| own.eq_ignore_ascii_case(word))
        })
    }

    #[must_use]
    pub fn has(&self, tag: Tag) -> bool {
        self.usage.tags.contains(&tag)
    }

    /// Whether it begins subscriptions.
    #[must_use]
    pub fn subscribes(&self) -> bool {
        self.has(Tag::Subscribes) || self.has(Tag::SubscribesToPatterns)
    }
}

/// Finds one of the gateway's commands by its name, in upper or lower case.
#[must_use]
pub fn find(name: &[u8]) -> Option<&'static GatewayCommand> {
    static BY_NAME: LazyLock<Names<GatewayCommand>> =
        LazyLock::new(|| Names::of(GATEWAY_COMMANDS, |own| own.name));
    BY_NAME.find(name)
}

/// What happens if a script calls this name, which no data command has.
#[must_use]
pub fn in_scripts(name: &[u8]) -> InScripts {
    if let Some(own) = find(name) {
        return own.in_scripts;
    }
    let lacking = LACKING
        .iter()
        .find(|(other, ..)| name.eq_ignore_ascii_case(other.as_bytes()));
    lacking.map_or(InScripts::Unknown, |(.., in_scripts)| *in_scripts)
}
