//! Answers questions about a parsed command from its declaration. Internal commands and those of memcached have none, and are listed here.

use bytes::Bytes;

use super::events::Event;
use super::table::declared;
use super::table::spec::{Access, Replies};
use super::{
    Across, Command, Expiry, FeedCommand, Memcached, Memory, Role, SetCommand, SetCondition, SetReply, Spec,
    Tag,
};
use crate::Rules;
use quorate_base::database::split;
use quorate_base::protection::is_reserved;

/// Whether it gives an existing reserved key a short value. A tool must be able to record its progress when memory is full, or it couldn't
/// even delete keys.
fn updates_reserved_key(set: &SetCommand, rules: Rules) -> bool {
    let bytes_max = if rules >= Rules::LEDGERS { 64 << 10 } else { 128 };
    set.condition == SetCondition::IfPresent && set.value.len() <= bytes_max && is_reserved(split(&set.key).1)
}

/// How large the reply to a command can be, whatever its keys hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplySize {
    Short,
    /// One string, of at most [`BULK_BYTES_MAX`](quorate_base::limits::BULK_BYTES_MAX).
    OneValue,
    Any,
}

impl Command {
    /// The declaration. Of commands that are parsed into the same variant, such as `INCR` and `DECRBY`, one stands for all.
    #[must_use]
    pub fn spec(&self) -> Option<&'static Spec> {
        use Command as C;
        Some(match self {
            C::Call(call) | C::Page(call) => call.spec(),
            C::Within { command, .. } => return command.spec(),
            C::Lend(lend) => return lend.pop.spec(),
            C::Set(set) if set.reply == SetReply::Old => const { declared("getset") },
            C::Eval(eval) if eval.read_only => const { declared("eval_ro") },
            C::Get { .. } => const { declared("get") },
            C::GetDel { .. } => const { declared("getdel") },
            C::GetEx { .. } => const { declared("getex") },
            C::MGet { .. } => const { declared("mget") },
            C::MSet { .. } => const { declared("mset") },
            C::MSetNx { .. } => const { declared("msetnx") },
            C::Append { .. } => const { declared("append") },
            C::StrLen { .. } => const { declared("strlen") },
            C::IncrBy { .. } => const { declared("incrby") },
            C::IncrByFloat { .. } => const { declared("incrbyfloat") },
            C::GetRange { .. } => const { declared("getrange") },
            C::SetRange { .. } => const { declared("setrange") },
            C::Del { .. } => const { declared("del") },
            C::Exists { .. } => const { declared("exists") },
            C::Touch { .. } => const { declared("touch") },
            C::Type { .. } => const { declared("type") },
            C::Ttl { .. } => const { declared("ttl") },
            C::Persist { .. } => const { declared("persist") },
            C::Rename { .. } => const { declared("rename") },
            C::Move { .. } => const { declared("move") },
            C::Keys { .. } => const { declared("keys") },
            C::Set(_) => const { declared("set") },
            C::Expire(_) => const { declared("expire") },
            C::Copy(_) => const { declared("copy") },
            C::Eval(_) => const { declared("eval") },
            C::Scan(_) | C::SlotScan(_) => const { declared("scan") },
            C::RandomKey | C::FirstKey => const { declared("randomkey") },
            C::DbSize => const { declared("dbsize") },
            C::Flush | C::Arrange(_) => const { declared("flushall") },
            C::Memcached(_)
            | C::Put { .. }
            | C::Fetch { .. }
            | C::RecordedReplies { .. }
            | C::Stamp { .. }
            | C::Publish { .. }
            | C::Redo(_)
            | C::Loan { .. }
            | C::Feed { .. } => return None,
        })
    }

    /// The arguments, if the command is stored with them.
    pub(crate) fn args(&self) -> &[Bytes] {
        match self {
            Command::Call(call) | Command::Page(call) => call.parts().1,
            Command::Lend(lend) => lend.pop.args(),
            _ => &[],
        }
    }

    pub(crate) fn has(&self, tag: Tag) -> bool {
        self.spec().is_some_and(|spec| spec.tags.contains(&tag))
    }

    /// Whether the command may change the state. `TOUCH` does not: access times are not part of it.
    #[must_use]
    pub fn is_write(&self) -> bool {
        use Command as C;
        match self {
            C::Call(call) => call.is_write(),
            C::Memcached(memcached) => memcached.is_write(),
            C::Feed { command, .. } => **command != FeedCommand::Describe,
            C::GetEx { expiry, refuse, .. } => *expiry != Expiry::Keep || refuse.is_some(),
            C::Fetch { .. } | C::RecordedReplies { .. } | C::Stamp { .. } => false,
            _ => self.spec().is_none_or(Spec::may_write),
        }
    }

    fn memory(&self) -> Option<Memory> {
        self.spec()?.memory().filter(|_| self.is_write())
    }

    /// Whether the command may need more memory. If so, it is refused when memory is full.
    #[must_use]
    pub fn grows(&self) -> bool {
        self.grows_under(Rules::NEWEST)
    }

    pub(crate) fn grows_under(&self, rules: Rules) -> bool {
        let frees = Some(Role::Writes(Memory::Shrinks));
        match self {
            Command::Put { value, .. } => value.is_some(),
            Command::Memcached(memcached) => memcached.grows(),
            Command::Set(set) if rules >= Rules::PROTECTED_KEYS && updates_reserved_key(set, rules) => false,
            Command::Redo(redo) => redo.commands.iter().any(|command| command.grows_under(rules)),
            Command::Call(call) if rules >= Rules::ROOM && call.role() == frees => false,
            _ => matches!(self.memory(), Some(Memory::Grows | Memory::Amplifies)),
        }
    }

    /// Whether it commits what has run outside the log. Its reply has nothing of its arguments, and it shares no large value with that run.
    pub(crate) fn is_effect(&self) -> bool {
        match self {
            Command::Put { value, .. } => !matches!(value, Some((crate::values::Value::Large(_), _))),
            other => matches!(other, Command::Redo(_) | Command::Stamp { .. }),
        }
    }

    /// See [`Memory::Amplifies`].
    #[must_use]
    pub fn amplifies(&self) -> bool {
        match self {
            Command::Redo(redo) => redo.commands.iter().any(Command::amplifies),
            _ => self.memory() == Some(Memory::Amplifies),
        }
    }

    /// Whether the command's lookups count as uses of its keys.
    #[must_use]
    pub fn is_access(&self) -> bool {
        self.spec()
            .is_none_or(|spec| !matches!(spec.access, Access::Looks))
    }

    fn replies(&self) -> Replies {
        match self {
            Command::Memcached(memcached) => match **memcached {
                Memcached::Get { .. } => Replies::AnySize,
                Memcached::Look(_) => Replies::OneValue,
                _ => Replies::Short,
            },
            Command::Within { .. } | Command::Fetch { .. } => Replies::AnySize,
            _ => self.spec().map_or(Replies::Short, |spec| spec.reply),
        }
    }

    #[must_use]
    pub fn reply_size(&self) -> ReplySize {
        match self.replies() {
            Replies::Short | Replies::ShortOrLimit => ReplySize::Short,
            Replies::OneValue => ReplySize::OneValue,
            Replies::OneOrCount if self.args().len() == 1 => ReplySize::OneValue,
            Replies::OneOrCount | Replies::AnySize | Replies::ByProtocol => ReplySize::Any,
        }
    }

    /// Whether a write stores its whole result. Its reply is short then, whatever [`Command::reply_size`] says.
    pub(crate) fn stores_result(&self) -> bool {
        self.has(Tag::Restores)
            || matches!(self.spec().and_then(Spec::write), Some((_, Event::Stored(..), _)))
    }

    /// Whether a command with a short reply may fail because a string or a document would get too long.
    pub(crate) fn may_outgrow(&self) -> bool {
        self.replies() == Replies::ShortOrLimit
    }

    /// Whether an error on one shard must keep the command from taking effect on the others.
    #[must_use]
    pub fn is_all_or_nothing(&self) -> bool {
        self.spec()
            .is_some_and(|spec| matches!(spec.across, Across::ByKey(..)) && spec.may_write())
    }

    /// Tells the command that its client speaks RESP3, in which a few commands reply with other contents.
    pub fn use_resp3(&mut self) {
        if let Command::Call(call) = self {
            call.is_resp3 = call.spec().reply == Replies::ByProtocol;
        }
    }
}
