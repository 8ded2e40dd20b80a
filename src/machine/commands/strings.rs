//! The string commands: `SET`, `GETEX`, `APPEND` and so on.
//!
//! Submodules have the other commands on strings: `bits` (`SETBIT`, `BITCOUNT`, `BITOP`), `bitfield` (`BITFIELD`), `hll` (`PFADD` and its
//! like), `lcs` (`LCS`), `compare` (`DELEX`, `DIGEST`, the conditions of `SET`), `increx` (`INCREX`), `msetex` (`MSETEX`),
//! `counters` (`INCR` and its like) and `lock` (`LOCK` and its like).

pub(crate) mod bitfield;
pub(crate) mod bits;
pub(crate) mod compare;
pub(crate) mod counters;
pub(crate) mod hll;
pub(crate) mod increx;
pub(crate) mod lcs;
pub(crate) mod lock;
pub(crate) mod msetex;
mod write_events;

use std::mem::discriminant;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::{Args, wrong_arity};
use super::expiry::{ExpireWhen, Expiry, ExpiryOption};
use super::work::ITEM_BYTES;
use super::{Command, Done, bounded};
use crate::keyspace::Keyspace;
use crate::overlay::Overlay;
use crate::values::{Text, list};
use quorate_base::limits::BULK_BYTES_MAX;
use quorate_base::{Millis, Reply, codec};

commands! {
    "get" "Returns the string value of a key." {
        run: Own(|a| Ok(Command::Get { key: a.key()? })), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: OneValue, work: Arguments,
        examples: "linear: string",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "set" "Sets the string value of a key, ignoring its type." {
        run: Own(parse_set), arity: -3, keys: At(&[key_at(1, "RW access update variable_flags")]), across: OneKey,
        access: Writes(Grows, OfVariant, TimedIf(again::compares_with_now)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: string v; linear: new TEXT",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Slow], tags: &[ComparesFrom(3)],
        docs: "arguments key,key,#0 value,string condition,oneof,+2.6.12,?(nx,pure-token,=NX xx,pure-token,=XX value,string,=IFEQ,+8.4.0 \
            value,string,=IFNE,+8.4.0 digest,string,=IFDEQ,+8.4.0 digest,string,=IFDNE,+8.4.0) get,pure-token,=GET,+6.2.0,? \
            expiration,oneof,?(seconds,integer,=EX,+2.6.12 milliseconds,integer,=PX,+2.6.12 unix-time-seconds,unix-time,=EXAT,+6.2.0 \
            unix-time-milliseconds,unix-time,=PXAT,+6.2.0 keepttl,pure-token,=KEEPTTL,+6.0.0)",
    }
    "setnx" "Sets the string value of a key only when it does not exist." {
        run: Own(parse_set_nx), arity: 3, keys: At(&[key_at(1, "OW insert")]), across: OneKey,
        access: Writes(Grows, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: new TEXT",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "setex" "Sets the string value and expiration time of a key." {
        run: Own(parse_set_ex), arity: 4, keys: At(&[key_at(1, "OW update")]), across: OneKey,
        access: Writes(Grows, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: new 900000 TEXT",
        since: Rules::FIRST, version: "2.0.0", group: "string", acl: &[Strings, Slow], tags: &[], docs: AS_REDIS,
    }
    "psetex" "Sets both string value and expiration time in milliseconds of a key." {
        run: Own(parse_set_ex), arity: 4, keys: At(&[key_at(1, "OW update")]), across: OneKey,
        access: Writes(Grows, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: new 900000 TEXT",
        since: Rules::FIRST, version: "2.6.0", group: "string", acl: &[Strings, Slow], tags: &[], docs: AS_REDIS,
    }
    "getset" "Returns the previous string value of a key after setting it." {
        run: Own(parse_get_set), arity: 3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Grows, OfVariant, TimedIf(again::compares_with_now)), misses: EachKey, reply: OneValue, work: Arguments,
        examples: "linear: string TEXT",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "getdel" "Returns the string value of a key after deleting it." {
        run: Own(|a| Ok(Command::GetDel { key: a.key()? })), arity: 2, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: EachKey, reply: OneValue, work: Arguments,
        examples: "linear: string",
        since: Rules::FIRST, version: "6.2.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "getex" "Returns the string value of a key after setting its expiration time." {
        run: Own(parse_get_ex), arity: -2, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, TimedIf(again::compares_with_now)), misses: EachKey, reply: OneValue, work: Arguments,
        examples: "linear: string PERSIST",
        since: Rules::FIRST, version: "6.2.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "mget" "Atomically returns the string values of keys." {
        run: Own(|a| Ok(Command::MGet { keys: a.all().to_vec() })), arity: -2, keys: At(&[keys_from(1, -1, 1, "RO access")]),
        across: ByShard,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "linear: string string2; linear: (string:#)",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Fast], tags: &[Tip("request_policy:multi_shard")],
        docs: AS_REDIS,
    }
    "mset" "Atomically creates or modifies the string values of keys." {
        run: Own(|a| Ok(Command::MSet { pairs: parse_pairs(a)? })), arity: -3, keys: At(&[keys_from(1, -1, 2, "OW update")]),
        across: ByShard,
        access: Writes(Grows, EachWrite(Events::STRING, "set"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: new TEXT; linear: (new:# v)",
        since: Rules::FIRST, version: "1.0.1", group: "string", acl: &[Strings, Slow],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "msetnx" "Atomically sets the string values of keys when none of them exists." {
        run: Own(|a| Ok(Command::MSetNx { pairs: parse_pairs(a)? })), arity: -3, keys: At(&[keys_from(1, -1, 2, "OW insert")]),
        across: WholeValues,
        access: Writes(Grows, EachWrite(Events::STRING, "set"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: new TEXT; linear: (new:# v)",
        since: Rules::FIRST, version: "1.0.1", group: "string", acl: &[Strings, Slow],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:agg_min")], docs: AS_REDIS,
    }
    "append" "Appends a string to the value of a key." {
        run: Own(|a| Ok(Command::Append { key: a.key()?, value: a.key()? })), arity: 3, keys: At(&[key_at(1, "RW insert")]), across: OneKey,
        access: Writes(Grows, Each(Events::STRING, "append"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: Extends(|_| 0),
        examples: "flat: string x; linear: string TEXT",
        since: Rules::FIRST, version: "2.0.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "strlen" "Returns the length of a string value." {
        run: Own(|a| Ok(Command::StrLen { key: a.key()? })), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "2.2.0", group: "string", acl: &[Strings, Fast], tags: &[], docs: AS_REDIS,
    }
    "getrange" "Returns a substring of the string stored at a key." {
        run: Own(|a| Ok(Command::GetRange { key: a.key()?, start: a.int()?, end: a.int()? })), arity: 4,
        keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: OneValue, work: Computed(copied),
        examples: "flat: string N N+9; linear: string 1 -1",
        since: Rules::FIRST, version: "2.4.0", group: "string", acl: &[Strings, Slow], tags: &[], docs: AS_REDIS,
    }
    "substr" "Returns a substring from a string value." {
        run: Own(|a| Ok(Command::GetRange { key: a.key()?, start: a.int()?, end: a.int()? })), arity: 4,
        keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: OneValue, work: Computed(copied),
        examples: "flat: string N N+9; linear: string 1 -1",
        since: Rules::FIRST, version: "1.0.0", group: "string", acl: &[Strings, Slow], tags: &[], docs: AS_REDIS,
    }
    "setrange" "Overwrites a part of a string value with another by an offset." {
        run: Own(parse_set_range), arity: 4, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Amplifies, Each(Events::STRING, "setrange"), Verbatim), misses: NoKey, reply: ShortOrLimit, work: Extends(offset_of),
        examples: "flat: string # y; linear: string 1 TEXT; linear: new N*64 x",
        since: Rules::FIRST, version: "2.2.0", group: "string", acl: &[Strings, Slow], tags: &[], docs: AS_REDIS,
    }
}

/// When `SET` sets the key. Digests are as `DIGEST` returns them. Operands are boxed to keep [`Command`] small.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetCondition {
    Always,
    IfAbsent,
    IfPresent,
    /// The key has this value.
    IfEqual(Box<Bytes>),
    /// The key has another value, or is absent.
    IfDifferent(Box<Bytes>),
    /// The key's value has this digest.
    IfDigestEqual(Box<Bytes>),
    /// The key's value has another digest, or the key is absent.
    IfDigestDifferent(Box<Bytes>),
}

/// What `SET` and its variants reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetReply {
    /// `OK`, or nil if the condition failed.
    Ok,
    /// `1` or `0` (`SETNX`).
    Flag,
    /// The old value (`SET … GET`, `GETSET`).
    Old,
}

/// `SET key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX|PX|EXAT|PXAT time|KEEPTTL]`, `SETNX`, `SETEX`,
/// `PSETEX`, `GETSET`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCommand {
    #[serde(deserialize_with = "codec::shared")]
    pub key: Bytes,
    #[serde(deserialize_with = "codec::shared")]
    pub value: Bytes,
    pub condition: SetCondition,
    pub expiry: Expiry,
    pub reply: SetReply,
}

fn parse_set(args: &mut Args<'_>) -> Result<Command, Reply> {
    let (key, value) = (args.key()?, args.key()?);
    let mut set = plain(key, value);
    let mut condition: Option<SetCondition> = None;
    let mut expiry: Option<ExpiryOption<'_>> = None;
    while let Some(word) = args.word() {
        if let Some(next) = SetCondition::take(&word, args)? {
            let differs = |before: SetCondition| discriminant(&before) != discriminant(&next);
            if condition.take().is_some_and(differs) {
                return Err(Reply::syntax());
            }
            condition = Some(next);
        } else if word == "GET" {
            set.reply = SetReply::Old;
        } else {
            expiry = Some(ExpiryOption::take(&word, "KEEPTTL", expiry, args)?);
        }
    }
    set.condition = condition.unwrap_or(SetCondition::Always);
    set.expiry = expiry.map_or(Ok(Expiry::Never), |option| option.expiry(args.name()))?;
    Ok(Command::Set(set))
}

fn plain(key: Bytes, value: Bytes) -> SetCommand {
    SetCommand {
        key,
        value,
        condition: SetCondition::Always,
        expiry: Expiry::Never,
        reply: SetReply::Ok,
    }
}

fn parse_set_nx(args: &mut Args<'_>) -> Result<Command, Reply> {
    let set = plain(args.key()?, args.key()?);
    Ok(Command::Set(SetCommand {
        condition: SetCondition::IfAbsent,
        reply: SetReply::Flag,
        ..set
    }))
}

fn parse_set_ex(args: &mut Args<'_>) -> Result<Command, Reply> {
    let key = args.key()?;
    let name = args.name();
    let when = ExpireWhen::parse_positive(args.next()?, name == "setex", false, name)?;
    Ok(Command::Set(SetCommand {
        expiry: Expiry::When(when),
        ..plain(key, args.key()?)
    }))
}

fn parse_get_set(args: &mut Args<'_>) -> Result<Command, Reply> {
    let set = plain(args.key()?, args.key()?);
    Ok(Command::Set(SetCommand {
        reply: SetReply::Old,
        ..set
    }))
}

fn parse_get_ex(args: &mut Args<'_>) -> Result<Command, Reply> {
    let key = args.key()?;
    let mut expiry: Option<ExpiryOption<'_>> = None;
    while let Some(word) = args.word() {
        expiry = Some(ExpiryOption::take(&word, "PERSIST", expiry, args)?);
    }
    // Redis looks up the key before it parses the time, so an invalid time is an error only if the key exists.
    let (expiry, refuse) = match expiry.map_or(Ok(Expiry::Keep), |option| option.expiry(args.name())) {
        Ok(expiry) => (expiry, None),
        Err(Reply::Error(text)) => (Expiry::Never, Some(text)),
        Err(other) => return Err(other),
    };
    Ok(Command::GetEx { key, expiry, refuse })
}

fn parse_pairs(args: &mut Args<'_>) -> Result<Vec<(Bytes, Bytes)>, Reply> {
    if !args.remaining().is_multiple_of(2) {
        return Err(wrong_arity(args.name()));
    }
    let mut pairs = Vec::with_capacity(args.remaining() / 2);
    while args.remaining() > 0 {
        pairs.push((args.key()?, args.key()?));
    }
    Ok(pairs)
}

fn parse_set_range(args: &mut Args<'_>) -> Result<Command, Reply> {
    let (key, offset, value) = (args.key()?, args.int()?, args.key()?);
    let offset = u64::try_from(offset).map_err(|_| Reply::err("ERR offset is out of range"))?;
    Ok(Command::SetRange { key, offset, value })
}

pub(super) fn too_long() -> Reply {
    Reply::err("ERR string exceeds maximum allowed size (proto-max-bulk-len)")
}

pub(crate) fn get(view: &Overlay<'_>, key: &Bytes) -> Done {
    let value = view.get_str(key)?;
    Ok(value.map_or(Reply::Nil, |value| Reply::Bulk(value.to_bytes())))
}

/// Keys that don't hold strings count as absent.
pub(crate) fn mget(view: &Overlay<'_>, keys: &[Bytes]) -> Done {
    let one = |key| get(view, key).unwrap_or(Reply::Nil);
    bounded::replies(view.rules(), keys.iter().map(one)).map(Reply::Array)
}

pub(crate) fn str_len(view: &Overlay<'_>, key: &Bytes) -> Done {
    let value = view.get_str(key)?;
    Ok(Reply::count(value.map_or(0, Text::len)))
}

pub(crate) fn set(view: &mut Overlay<'_>, set: &SetCommand) -> Done {
    let looks = set.condition != SetCondition::Always || set.expiry == Expiry::Keep;
    let old = if looks { view.get(&set.key) } else { None };
    let old_expiry = old.and_then(|(_, expires)| expires);
    let old_value = if set.reply == SetReply::Old {
        get(view, &set.key)?
    } else {
        Reply::Nil
    };
    let allowed = set.condition.holds(old.map(|(value, _)| value))?;
    if allowed {
        let expires = absolute(set.expiry, old_expiry, view.now());
        view.put_str(&set.key, &set.value, expires);
    }
    Ok(match set.reply {
        SetReply::Ok if allowed => Reply::ok(),
        SetReply::Ok => Reply::Nil,
        SetReply::Flag => Reply::Int(i64::from(allowed)),
        SetReply::Old => old_value,
    })
}

fn absolute(expiry: Expiry, old: Option<Millis>, now: Millis) -> Option<Millis> {
    match expiry {
        Expiry::Keep => old,
        Expiry::Never => None,
        Expiry::When(when) => Some(when.absolute(now)),
    }
}

pub(crate) fn get_del(view: &mut Overlay<'_>, key: &Bytes) -> Done {
    let old = get(view, key)?;
    view.remove(key);
    Ok(old)
}

pub(crate) fn get_ex(view: &mut Overlay<'_>, key: &Bytes, expiry: Expiry, refuse: Option<&String>) -> Done {
    let reply = get(view, key)?;
    let Some((value, expires)) = view.get(key) else {
        return Ok(Reply::Nil);
    };
    if let Some(text) = refuse {
        return Err(Reply::err(text));
    }
    let value = value.to_value();
    let new = absolute(expiry, expires, view.now());
    // `PERSIST` changes nothing if there is no expiry. Setting an expiry is a change for `WATCH`, even to the same time.
    if expiry != Expiry::Keep && !(expiry == Expiry::Never && expires.is_none()) {
        view.put(key, value, new);
    }
    Ok(reply)
}

pub(crate) fn mset(view: &mut Overlay<'_>, pairs: &[(Bytes, Bytes)]) -> Reply {
    for (key, value) in pairs {
        view.put_str(key, value, None);
    }
    Reply::ok()
}

pub(crate) fn mset_nx(view: &mut Overlay<'_>, pairs: &[(Bytes, Bytes)]) -> Reply {
    if pairs.iter().any(|(key, _)| view.contains(key)) {
        return Reply::Int(0);
    }
    mset(view, pairs);
    Reply::Int(1)
}

/// The string and its expiry, for commands that change a part of it.
pub(super) fn current<'a>(
    view: &'a Overlay<'_>,
    key: &Bytes,
) -> Result<(Option<Text<'a>>, Option<Millis>), Reply> {
    match view.get(key) {
        None => Ok((None, None)),
        Some((value, expires)) => Ok((Some(value.as_str().ok_or_else(Reply::wrong_type)?), expires)),
    }
}

/// Overwrites a part of a string, or of an empty one if the key is absent. Without an offset, it appends. Replies the new length.
pub(super) fn overwrite(view: &mut Overlay<'_>, key: &Bytes, offset: Option<usize>, bytes: &[u8]) -> Done {
    let text = view.get_str(key)?.unwrap_or_default();
    let at = offset.unwrap_or(text.len());
    let Some(end) = at.checked_add(bytes.len()).filter(|end| *end <= BULK_BYTES_MAX) else {
        return Err(too_long());
    };
    view.claim(key, at.saturating_sub(text.len()))?;
    let len = end.max(text.len());
    view.patch_str(key, len, &[(at, bytes)]);
    Ok(Reply::count(len))
}

pub(crate) fn append(view: &mut Overlay<'_>, key: &Bytes, value: &Bytes) -> Done {
    overwrite(view, key, None, value)
}

pub(crate) fn get_range(view: &Overlay<'_>, key: &Bytes, start: i64, end: i64) -> Done {
    let Some(value) = view.get_str(key)? else {
        return Ok(Reply::bulk(Bytes::new()));
    };
    let len = i64::try_from(value.len()).unwrap_or(i64::MAX);
    if start < 0 && end < 0 && start > end {
        return Ok(Reply::bulk(Bytes::new()));
    }
    let from_end = |at: i64| {
        if at < 0 {
            (len.saturating_add(at)).max(0)
        } else {
            at
        }
    };
    let (start, end) = (from_end(start), from_end(end).min(len - 1));
    if start > end || len == 0 {
        return Ok(Reply::bulk(Bytes::new()));
    }
    let range = usize::try_from(start).unwrap_or(0)..usize::try_from(end + 1).unwrap_or(0);
    Ok(Reply::Bulk(value.part(range).into_owned().into()))
}

pub(crate) fn set_range(view: &mut Overlay<'_>, key: &Bytes, offset: u64, value: &Bytes) -> Done {
    if value.is_empty() {
        return str_len(view, key);
    }
    overwrite(
        view,
        key,
        Some(usize::try_from(offset).unwrap_or(usize::MAX)),
        value,
    )
}

fn offset_of(command: &Command) -> usize {
    match command {
        Command::SetRange { offset, .. } => usize::try_from(*offset).unwrap_or(usize::MAX),
        _ => 0,
    }
}

/// The items of `GETRANGE`.
fn copied(command: &Command, keyspace: &Keyspace) -> usize {
    let Command::GetRange { key, start, end } = command else {
        return 0;
    };
    let len = keyspace.get(key).map_or(0, |it| it.value().weight());
    list::span(len, *start, *end).len() / ITEM_BYTES
}
