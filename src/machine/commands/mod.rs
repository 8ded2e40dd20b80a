//! The data commands: how each is parsed, which keys it touches, and what it does to an [`Overlay`]. A command has one
//! declaration ([`Spec`]) and one function, both in its family's file.
//!
//! ```text
//!  args ─parse─▶ Command ─▶ log ─▶ run(command, overlay) ─▶ Reply, Writes
//! ```
//!
//! The gateway parses a command once. Relative expiries become absolute when it runs, from the log entry's time, so
//! they are the same on all replicas.
//!
//! Not here: connection commands and MULTI (`gateway/`), and how a command whose keys are on several shards is split (`txn/`).

#[macro_use]
mod prelude;

mod again;
mod algebra;
mod args;
mod blocking;
mod bounded;
mod call;
mod checks;
mod copy_buffer;
mod declared;
mod dump;
mod earlier;
mod events;
mod expiry;
mod float;
mod geo;
mod hashes;
pub(crate) mod json;
mod keys;
mod lists;
pub(crate) mod loans;
pub mod memcached;
mod object;
mod random;
mod redo;
mod scan;
mod script;
mod sets;
mod sharing;
mod size;
mod sort;
mod split;
mod standby;
mod streams;
mod strings;
mod table;
#[cfg(test)]
mod testing;
mod transfer;
pub(crate) mod work;
mod zsets;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

pub use args::{fits, parse_f64, parse_i64, shown};
pub use blocking::{Need, Waits};
pub use call::Call;
pub use copy_buffer::Copies;
pub use declared::ReplySize;
pub use expiry::{ExpireWhen, Expiry};
pub use keys::{CopyCommand, ExpireCommand, TtlKind, choose_random_key, database, no_such_database};
pub(crate) use loans::with_returned;
pub use loans::{LOAN_MS, Lend, Loan, LoanStep, STEP_LOAN_MS, plain_loan_id, step_loan_id};
pub use memcached::Memcached;
pub use object::asks_for_access;
pub use redo::Redo;
pub use scan::{PageJoin, ScanCommand, cursor_at, slot_at, split_page};
pub use script::{Auditor, Eval, Guard};
pub use sharing::Sharing;
pub use split::SplitCommand;
pub use streams::{Append, Delivery, FeedCommand, has_block_option, message_id};
pub(crate) use streams::{CALLED_MAX, added_up_to};
pub use strings::hll::hll_registers;
pub use strings::{SetCommand, SetCondition, SetReply};
pub use table::keys::{Begin, Find, KeySpec, Keys, key_at, keys_anywhere, keys_from};
pub use table::spec::{AS_REDIS, Across, Category, Join, Memory, Role, Spec, Subcommand, Tag};
pub use table::{
    COMMANDS, Where, check_arity, find, key_places, parse, parse_in, parse_plain, parse_plain_in, place,
    with_keys,
};
pub use work::Estimate;

use super::arrangement::Arrangement;
use super::keyspace::Value;
use super::notices::ChannelMessage;
use super::overlay::Overlay;
use quorate_base::{Millis, Reply, codec};

// Each command is moved many times. Up to this size, that takes a few instructions instead of a call of `memcpy`.
const _: () = assert!(size_of::<Command>() <= 112);

/// One parsed data command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Command {
    Get {
        key: Bytes,
    },
    Set(SetCommand),
    GetDel {
        key: Bytes,
    },
    /// `refuse` is the error to reply if the key exists: the expiry could not be parsed.
    GetEx {
        key: Bytes,
        expiry: Expiry,
        refuse: Option<String>,
    },
    MGet {
        keys: Vec<Bytes>,
    },
    MSet {
        #[serde(deserialize_with = "codec::shared_pairs")]
        pairs: Vec<(Bytes, Bytes)>,
    },
    MSetNx {
        pairs: Vec<(Bytes, Bytes)>,
    },
    Append {
        key: Bytes,
        value: Bytes,
    },
    StrLen {
        key: Bytes,
    },
    IncrBy {
        key: Bytes,
        by: i64,
    },
    IncrByFloat {
        key: Bytes,
        by: Bytes,
    },
    GetRange {
        key: Bytes,
        start: i64,
        end: i64,
    },
    SetRange {
        key: Bytes,
        offset: u64,
        value: Bytes,
    },
    Del {
        keys: Vec<Bytes>,
    },
    Exists {
        keys: Vec<Bytes>,
    },
    Touch {
        keys: Vec<Bytes>,
    },
    Type {
        key: Bytes,
    },
    Expire(ExpireCommand),
    Ttl {
        key: Bytes,
        kind: TtlKind,
    },
    Persist {
        key: Bytes,
    },
    Rename {
        from: Bytes,
        to: Bytes,
        only_new: bool,
    },
    Copy(CopyCommand),
    /// Only in logs of the first release; see [`earlier`].
    SlotScan(earlier::SlotScan),
    Keys {
        pattern: Bytes,
    },
    /// Only in logs of the first release; see [`earlier`].
    FirstKey,
    DbSize,
    Flush,
    /// A command that only the table defines. It is stored as its name and arguments.
    Call(Call),
    /// A script or a function. Runs outside the log.
    Eval(Arc<Eval>),
    /// Internal: stores a value with its absolute expiry, or removes the key. Optimistic transactions commit their
    /// writes with it.
    Put {
        key: Bytes,
        value: Option<(Value, Option<Millis>)>,
    },
    /// Unused. Stays because the log encodes variants by their position.
    Fetch {
        keys: Vec<Bytes>,
    },
    /// Internal: replies with `replies`. A transaction that ran outside the log records its replies with it, where a
    /// retry finds them. `key` chooses the shard.
    RecordedReplies {
        key: Bytes,
        replies: Vec<Reply>,
    },
    /// A command of the memcached protocol.
    Memcached(Box<Memcached>),
    Scan(Box<ScanCommand>),
    RandomKey,
    /// `HSCAN`, `SSCAN`, `ZSCAN`. As a [`Call`], which logs of the first release contain, they reply with that release's cursors.
    Page(Call),
    /// A command on all keys, such as `DBSIZE`, in a database other than 0.
    Within {
        database: u16,
        command: Box<Command>,
    },
    /// `FLUSHDB` and `SWAPDB`.
    Arrange(Arrangement),
    /// `MOVE`: as [`Command::Rename`], between two databases.
    Move {
        from: Bytes,
        to: Bytes,
    },
    /// Internal: as the last command of a prepare, replies with a [`Stamp`](super::Stamp); otherwise with nil. `key` chooses the shard.
    Stamp {
        key: Bytes,
    },
    /// Internal: publishes the messages of a transaction when it commits. `key` is any of its keys, and chooses the shard.
    Publish {
        key: Bytes,
        messages: Vec<ChannelMessage>,
    },
    /// Internal: repeats what a transaction has done outside the log.
    Redo(Arc<Redo>),
    /// Internal: creates, describes, extends or removes a change feed.
    Feed {
        key: Bytes,
        command: Box<FeedCommand>,
    },
    /// Internal: a pop whose elements can be put back.
    Lend(Arc<Lend>),
    /// Internal: records or ends loans of a key's elements.
    Loan {
        key: Bytes,
        step: Box<LoanStep>,
    },
}

/// Which keys, and so which shards, a command needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Touches<'a> {
    Keys(SmallVec<&'a Bytes, 2>),
    /// Every key of every shard.
    Everything,
    /// Every key of the shard with this number, which a cursor determines.
    Shard(u16),
}

impl Command {
    /// The keys that the command reads or writes.
    #[must_use]
    pub fn touches(&self) -> Touches<'_> {
        use Command as C;
        match self {
            C::Get { key }
            | C::GetDel { key }
            | C::GetEx { key, .. }
            | C::Append { key, .. }
            | C::StrLen { key }
            | C::IncrBy { key, .. }
            | C::IncrByFloat { key, .. }
            | C::GetRange { key, .. }
            | C::SetRange { key, .. }
            | C::Type { key }
            | C::Ttl { key, .. }
            | C::Persist { key }
            | C::Put { key, .. }
            | C::RecordedReplies { key, .. }
            | C::Stamp { key }
            | C::Feed { key, .. }
            | C::Loan { key, .. }
            | C::Publish { key, .. }
            | C::Set(SetCommand { key, .. })
            | C::Expire(ExpireCommand { key, .. }) => Touches::Keys(SmallVec::from([key])),
            C::MGet { keys }
            | C::Del { keys }
            | C::Exists { keys }
            | C::Touch { keys }
            | C::Fetch { keys } => Touches::Keys(keys.iter().collect()),
            C::MSet { pairs } | C::MSetNx { pairs } => Touches::Keys(pairs.iter().map(|(k, _)| k).collect()),
            C::Rename { from, to, .. } | C::Copy(CopyCommand { from, to, .. }) | C::Move { from, to } => {
                Touches::Keys(SmallVec::from([from, to]))
            }
            C::Within { command, .. } => command.touches(),
            C::Call(call) | C::Page(call) => Touches::Keys(call.keys()),
            C::Memcached(memcached) => Touches::Keys(memcached.keys()),
            C::Lend(lend) => lend.pop.touches(),
            C::Eval(eval) => Touches::Keys(eval.keys.iter().collect()),
            C::Redo(redo) => Touches::Keys(redo.keys.iter().collect()),
            C::Scan(scan) => Touches::Shard(scan.shard),
            C::SlotScan(scan) => Touches::Shard(scan.shard()),
            C::Keys { .. } | C::FirstKey | C::RandomKey | C::DbSize | C::Flush | C::Arrange(_) => {
                Touches::Everything
            }
        }
    }

    /// Number of keys that the command names.
    #[must_use]
    pub fn keys(&self) -> usize {
        match self.touches() {
            Touches::Keys(keys) => keys.len(),
            Touches::Everything | Touches::Shard(_) => 0,
        }
    }

    /// The command without its database.
    pub fn plain_mut(&mut self) -> &mut Command {
        match self {
            Command::Within { command, .. } => command,
            command => command,
        }
    }

    /// The command without its database or loan, for callers that only want to know which one it is.
    #[must_use]
    pub fn plain(&self) -> &Command {
        match self {
            Command::Lend(lend) => &lend.pop,
            Command::Within { command, .. } => command,
            command => command,
        }
    }

    /// Runs the command. Deterministic: everything it depends on, time and randomness included, is in the overlay.
    /// Errors are replies, too.
    pub fn run(&self, view: &mut Overlay<'_>) -> Reply {
        view.refresh(self);
        // The events of a loan are those of the commands that it runs.
        if view.records() && !matches!(self, Command::Lend(_) | Command::Loan { .. }) {
            return events::run_recorded(self, view);
        }
        self.perform(view)
    }

    fn perform(&self, view: &mut Overlay<'_>) -> Reply {
        use Command as C;
        match self {
            C::Get { key } => flat(strings::get(view, key)),
            C::Set(set) => flat(strings::set(view, set)),
            C::GetDel { key } => flat(strings::get_del(view, key)),
            C::GetEx { key, expiry, refuse } => flat(strings::get_ex(view, key, *expiry, refuse.as_ref())),
            C::MGet { keys } => flat(strings::mget(view, keys)),
            C::MSet { pairs } => strings::mset(view, pairs),
            C::MSetNx { pairs } => strings::mset_nx(view, pairs),
            C::Append { key, value } => flat(strings::append(view, key, value)),
            C::StrLen { key } => flat(strings::str_len(view, key)),
            C::IncrBy { key, by } => flat(strings::counters::incr_by(view, key, *by)),
            C::IncrByFloat { key, by } => flat(strings::counters::incr_by_float(view, key, by)),
            C::GetRange { key, start, end } => flat(strings::get_range(view, key, *start, *end)),
            C::SetRange { key, offset, value } => flat(strings::set_range(view, key, *offset, value)),
            C::Del { keys } => Reply::count(keys.iter().filter(|key| delete(view, key)).count()),
            C::Exists { keys } | C::Touch { keys } => {
                Reply::count(keys.iter().filter(|key| view.contains(key)).count())
            }
            C::Type { key } => Reply::Simple(view.get(key).map_or("none", |(v, _)| v.type_name()).into()),
            C::Expire(expire) => keys::expire(view, expire),
            C::Ttl { key, kind } => keys::ttl(view, key, *kind),
            C::Persist { key } => keys::persist(view, key),
            C::Rename { from, to, only_new } => keys::rename(view, from, to, *only_new),
            C::Copy(copy) => flat(keys::copy(view, copy)),
            C::Scan(command) => scan::scan(view, command),
            C::SlotScan(scan) => earlier::scan_slots(view, scan),
            C::Keys { pattern } => flat(keys::keys(view, pattern)),
            C::RandomKey => keys::random_key(view),
            C::FirstKey => earlier::first_key(view),
            C::DbSize => Reply::count(view.len()),
            C::Flush => arrange(view, &Arrangement::all_empty()),
            C::Arrange(arrangement) => arrange(view, arrangement),
            C::Within { database, command } => {
                let before = view.enter(*database);
                let reply = command.perform(view);
                view.enter(before);
                reply
            }
            C::Move { from, to } => keys::move_key(view, from, to),
            C::Put { key, value } => put(view, key, value.as_ref()),
            C::Publish { messages, .. } => {
                view.capture_messages(self);
                publish(view, messages)
            }
            C::Redo(redo) => redo.run(view),
            C::Feed { key, command } => flat(command.run(view, key)),
            C::Lend(lend) => lend.run(view),
            C::Loan { key, step } => flat(step.run(view, key)),
            C::Fetch { .. } => Reply::err("ERR a command of an earlier version"),
            C::RecordedReplies { replies, .. } => Reply::Array(replies.clone()),
            C::Stamp { .. } => Reply::Nil,
            C::Call(call) => flat(call.run_like_first_release(view)),
            C::Page(call) => flat(call.run(view)),
            C::Memcached(memcached) => flat(memcached.run(view)),
            C::Eval(_) => Reply::err("ERR a script came to where only commands run"),
        }
    }
}

fn delete(view: &mut Overlay<'_>, key: &Bytes) -> bool {
    loans::cancel(view, key);
    view.remove(key)
}

fn put(view: &mut Overlay<'_>, key: &Bytes, value: Option<&(Value, Option<Millis>)>) -> Reply {
    match value {
        // Also an absent key, which was created and deleted again, since `WATCH` has to notice that. And one that has expired since the
        // gateway wrote it, so that it gets its event.
        _ if view.rules() >= crate::Rules::REDO => view.write(key, value.cloned()),
        Some((value, expires)) => view.put(key, value.clone(), *expires),
        None => drop(view.remove(key)),
    }
    Reply::ok()
}

fn publish(view: &mut Overlay<'_>, messages: &[ChannelMessage]) -> Reply {
    for message in messages {
        view.publish(message.clone());
    }
    Reply::ok()
}

fn arrange(view: &mut Overlay<'_>, arrangement: &Arrangement) -> Reply {
    view.arrange_unreserved(arrangement);
    Reply::ok()
}

/// A command's reply, or the error that kept it from doing anything.
pub type Done = Result<Reply, Reply>;

type View<'a, 'b> = &'a mut Overlay<'b>;

fn flat(done: Done) -> Reply {
    done.unwrap_or_else(|error| error)
}

/// The command that a line of words stands for. For the tests of all layers.
#[must_use]
pub fn parsed(text: &str) -> Command {
    let words: Vec<Bytes> = text.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    let spec = find(&words[0]).expect("a command");
    parse_plain(spec, &words[1..]).expect("its arguments")
}
