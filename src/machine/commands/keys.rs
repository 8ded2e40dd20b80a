//! Commands on keys of any type (`EXPIRE`, `RENAME`, `COPY` …), and on all keys (`KEYS`, `RANDOMKEY`, `FLUSHALL`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::args::{Args, parse_i64, shown};
use super::expiry::ExpireWhen;
use super::{Command, bounded};
use crate::arrangement::Arrangement;
use crate::overlay::Overlay;
use crate::overlay::room::size_of_copy;
use quorate_base::Reply;
use quorate_base::database::{DATABASES_MAX, key_in, name_of};

commands! {
    "del" "Deletes one or more keys." {
        run: Own(|a| Ok(Command::Del { keys: a.all().to_vec() })), arity: -2, keys: At(&[keys_from(1, -1, 1, "RM delete")]),
        across: ByShard,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear: set; linear: (string:#)",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Slow],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:agg_sum")], docs: AS_REDIS,
    }
    "unlink" "Deletes one or more keys." {
        run: Own(|a| Ok(Command::Del { keys: a.all().to_vec() })), arity: -2, keys: At(&[keys_from(1, -1, 1, "RM delete")]),
        across: ByShard,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: set zset; linear: (string:#)",
        since: Rules::FIRST, version: "4.0.0", group: "generic", acl: &[Keyspace, Fast],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:agg_sum")], docs: AS_REDIS,
    }
    "exists" "Determines whether one or more keys exist." {
        run: Own(|a| Ok(Command::Exists { keys: a.all().to_vec() })), arity: -2, keys: At(&[keys_from(1, -1, 1, "RO")]), across: ByShard,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: set zset; linear: (string:#)",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:agg_sum")], docs: AS_REDIS,
    }
    "touch" "Returns the number of existing keys out of those specified." {
        run: Own(|a| Ok(Command::Touch { keys: a.all().to_vec() })), arity: -2, keys: At(&[keys_from(1, -1, 1, "RO")]), across: ByShard,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: set zset; linear: (string:#)",
        since: Rules::FIRST, version: "3.2.1", group: "generic", acl: &[Keyspace, Fast],
        tags: &[Tip("request_policy:multi_shard"), Tip("response_policy:agg_sum")], docs: AS_REDIS,
    }
    "type" "Determines the type of value stored at a key." {
        run: Own(|a| Ok(Command::Type { key: a.key()? })), arity: 2, keys: At(&[key_at(1, "RO")]), across: OneKey,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: list",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "expire" "Sets the expiration time of a key in seconds." {
        run: Own(|a| parse_expire(a, true, false)), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, TimedIf(again::compares_with_now)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: zset 9000000",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "pexpire" "Sets the expiration time of a key in milliseconds." {
        run: Own(|a| parse_expire(a, false, false)), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, TimedIf(again::compares_with_now)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: zset 9000000",
        since: Rules::FIRST, version: "2.6.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "expireat" "Sets the expiration time of a key to a Unix timestamp." {
        run: Own(|a| parse_expire(a, true, true)), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, TimedIf(again::compares_with_now)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: hash 9000000000",
        since: Rules::FIRST, version: "1.2.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "pexpireat" "Sets the expiration time of a key to a Unix milliseconds timestamp." {
        run: Own(|a| parse_expire(a, false, true)), arity: -3, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, TimedIf(again::compares_with_now)), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: stream 9000000000000",
        since: Rules::FIRST, version: "2.6.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "ttl" "Returns the expiration time in seconds of a key." {
        run: Own(|a| Ok(Command::Ttl { key: a.key()?, kind: TtlKind::Seconds })), arity: 2, keys: At(&[key_at(1, "RO access")]),
        across: OneKey,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "pttl" "Returns the expiration time in milliseconds of a key." {
        run: Own(|a| Ok(Command::Ttl { key: a.key()?, kind: TtlKind::Millis })), arity: 2, keys: At(&[key_at(1, "RO access")]),
        across: OneKey,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "2.6.0", group: "generic", acl: &[Keyspace, Fast], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "expiretime" "Returns the expiration time of a key as a Unix timestamp." {
        run: Own(|a| Ok(Command::Ttl { key: a.key()?, kind: TtlKind::AtSeconds })), arity: 2, keys: At(&[key_at(1, "RO access")]),
        across: OneKey,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "7.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "pexpiretime" "Returns the expiration time of a key as a Unix milliseconds timestamp." {
        run: Own(|a| Ok(Command::Ttl { key: a.key()?, kind: TtlKind::AtMillis })), arity: 2, keys: At(&[key_at(1, "RO access")]),
        across: OneKey,
        access: Looks, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "7.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "persist" "Removes the expiration time of a key." {
        run: Own(|a| Ok(Command::Persist { key: a.key()? })), arity: 2, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::GENERIC, "persist"), Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: string",
        since: Rules::FIRST, version: "2.2.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "rename" "Renames a key and overwrites the destination." {
        run: Own(|a| Ok(Command::Rename { from: a.key()?, to: a.key()?, only_new: false })), arity: 3,
        keys: At(&[key_at(1, "RW access delete"), key_at(2, "OW update")]), across: WholeValues,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Renames,
        examples: "flat: zset {zset}new; flat: list new",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Slow], tags: &[], docs: AS_REDIS,
    }
    "renamenx" "Renames a key only when the target key name doesn't exist." {
        run: Own(|a| Ok(Command::Rename { from: a.key()?, to: a.key()?, only_new: true })), arity: 3,
        keys: At(&[key_at(1, "RW access delete"), key_at(2, "OW insert")]), across: WholeValues,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Renames,
        examples: "flat: hash {hash}new; flat: set new",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "copy" "Copies the value of a key to a new key." {
        run: Own(parse_copy), arity: -3, keys: At(&[key_at(1, "RO access"), key_at(2, "OW update")]), across: WholeValues,
        access: Writes(Amplifies, OfVariant, Verbatim), misses: FirstKey, reply: Short, work: Renames,
        examples: "linear: zset {zset}new; linear: stream new",
        since: Rules::FIRST, version: "6.2.0", group: "generic", acl: &[Keyspace, Slow], tags: &[], docs: AS_REDIS,
    }
    "move" "Moves a key to another database." {
        run: Own(parse_move), arity: 3, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Shrinks, OfVariant, Verbatim), misses: NoKey, reply: Short, work: Renames,
        examples: "flat: set 1",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Fast], tags: &[], docs: AS_REDIS,
    }
    "keys" "Returns all key names that match a pattern." {
        run: Own(|a| Ok(Command::Keys { pattern: a.key()? })), arity: 2, keys: At(&[]), across: AllKeys,
        access: Looks, misses: NoKey, reply: AnySize, work: Computed(|_, all| all.len()),
        examples: "linear: string:*",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Slow, Dangerous],
        tags: &[Tip("request_policy:all_shards"), Tip("nondeterministic_output_order")], docs: AS_REDIS,
    }
    "randomkey" "Returns a random key name from the database." {
        run: Own(|_| Ok(Command::RandomKey)), arity: 1, keys: At(&[]), across: AllKeys,
        access: Looks, misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat:",
        since: Rules::FIRST, version: "1.0.0", group: "generic", acl: &[Keyspace, Slow],
        tags: &[Tip("request_policy:all_shards"), Tip("nondeterministic_output")], docs: AS_REDIS,
    }
    "dbsize" "Returns the number of keys in the database." {
        run: Own(|_| Ok(Command::DbSize)), arity: 1, keys: At(&[]), across: AllKeys,
        access: Reads, misses: NoKey, reply: Short, work: Arguments,
        examples: "flat:",
        since: Rules::FIRST, version: "1.0.0", group: "server", acl: &[Keyspace, Fast],
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:agg_sum")], docs: AS_REDIS,
    }
    "swapdb" "Exchanges two databases." {
        run: Own(parse_swap), arity: 3, keys: At(&[]), across: AllKeys,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "flat: 0 1",
        since: Rules::FIRST, version: "4.0.0", group: "server", acl: &[Keyspace, Fast, Dangerous], tags: &[], docs: AS_REDIS,
    }
    "flushall" "Removes all keys from all databases." {
        run: Own(parse_flush), arity: -1, keys: At(&[]), across: AllKeys,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear:",
        since: Rules::FIRST, version: "1.0.0", group: "server", acl: &[Keyspace, Slow, Dangerous],
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
    "flushdb" "Removes all keys from the current database." {
        run: Own(parse_flush), arity: -1, keys: At(&[]), across: AllKeys,
        access: Writes(Shrinks, NoEvent, Verbatim), misses: NoKey, reply: Short, work: Arguments,
        examples: "linear:",
        since: Rules::FIRST, version: "1.0.0", group: "server", acl: &[Keyspace, Slow, Dangerous],
        tags: &[Tip("request_policy:all_shards"), Tip("response_policy:all_succeeded")], docs: AS_REDIS,
    }
}

/// `EXPIRE`, `PEXPIRE`, `EXPIREAT`, `PEXPIREAT`, with `NX XX GT LT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "four options, each given or not")]
pub struct ExpireCommand {
    pub key: Bytes,
    pub when: ExpireWhen,
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl ExpireCommand {
    /// Whether the effect depends on the time at which the command runs.
    #[must_use]
    pub(crate) fn compares_with_now(&self) -> bool {
        self.gt || self.lt || matches!(self.when, ExpireWhen::At(_))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TtlKind {
    Seconds,
    Millis,
    AtSeconds,
    AtMillis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCommand {
    pub from: Bytes,
    pub to: Bytes,
    pub replace: bool,
}

pub(crate) fn parse_expire(args: &mut Args<'_>, seconds: bool, absolute: bool) -> Result<Command, Reply> {
    let key = args.key()?;
    let time = args.next()?;
    let name = args.name();
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    while args.remaining() > 0 {
        let raw = args.next()?;
        match raw.to_ascii_uppercase().as_slice() {
            b"NX" => nx = true,
            b"XX" => xx = true,
            b"GT" => gt = true,
            b"LT" => lt = true,
            _ => {
                return Err(Reply::err(format!("ERR Unsupported option {}", shown(raw))));
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Reply::err(
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(Reply::err(
            "ERR GT and LT options at the same time are not compatible",
        ));
    }
    let when = ExpireWhen::parse(time, seconds, absolute, name)?;
    Ok(Command::Expire(ExpireCommand {
        key,
        when,
        nx,
        xx,
        gt,
        lt,
    }))
}

pub(crate) fn parse_copy(args: &mut Args<'_>) -> Result<Command, Reply> {
    let (from, mut to) = (args.key()?, args.key()?);
    let mut replace = false;
    while let Some(word) = args.word() {
        match word.as_str() {
            "REPLACE" => replace = true,
            "DB" => to = key_in(database(args.value()?)?, &name_of(&to)),
            _ => return Err(Reply::syntax()),
        }
    }
    if from == to {
        return Err(Reply::err("ERR source and destination objects are the same"));
    }
    Ok(Command::Copy(CopyCommand { from, to, replace }))
}

/// Parses the number of a database.
///
/// # Errors
/// It is no number, or no server has so many databases.
pub fn database(text: &[u8]) -> Result<u16, Reply> {
    let number = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
    if i32::try_from(number).is_err() {
        return Err(Reply::err(
            "ERR value is out of range, value must between -2147483648 and 2147483647",
        ));
    }
    let number = u16::try_from(number)
        .ok()
        .filter(|number| *number < DATABASES_MAX);
    number.ok_or_else(no_such_database)
}

pub fn no_such_database() -> Reply {
    Reply::err("ERR DB index is out of range")
}

/// `MOVE key database`.
pub(crate) fn parse_move(args: &mut Args<'_>) -> Result<Command, Reply> {
    let from = args.key()?;
    let to = key_in(database(args.next()?)?, &name_of(&from));
    if from == to {
        return Err(Reply::err("ERR source and destination objects are the same"));
    }
    Ok(Command::Move { from, to })
}

pub(crate) fn parse_swap(args: &mut Args<'_>) -> Result<Command, Reply> {
    let mut index = |which: &str| {
        let number = parse_i64(args.next()?).and_then(|number| i32::try_from(number).ok());
        let number = number.ok_or_else(|| Reply::err(format!("ERR invalid {which} DB index")))?;
        let number = u16::try_from(number)
            .ok()
            .filter(|number| *number < DATABASES_MAX);
        Ok::<_, Reply>(number)
    };
    let (one, other) = (index("first")?, index("second")?);
    match (one, other) {
        (Some(one), Some(other)) => Ok(Command::Arrange(Arrangement::swapped(one, other))),
        _ => Err(no_such_database()),
    }
}

pub(crate) fn parse_flush(args: &mut Args<'_>) -> Result<Command, Reply> {
    match args.word().as_deref() {
        None => Ok(Command::Flush),
        Some("SYNC" | "ASYNC") if args.remaining() == 0 => Ok(Command::Flush),
        Some(_) => Err(Reply::syntax()),
    }
}

pub(crate) fn expire(view: &mut Overlay<'_>, expire: &ExpireCommand) -> Reply {
    let Some((value, old)) = view.get(&expire.key) else {
        return Reply::Int(0);
    };
    let value = value.to_value();
    let at = expire.when.absolute(view.now());
    // For `GT` and `LT`, a key without expiry counts as one that expires after all others, as in Redis.
    let refused = (expire.nx && old.is_some())
        || (expire.xx && old.is_none())
        || (expire.gt && old.is_none_or(|old| at <= old))
        || (expire.lt && old.is_some_and(|old| at >= old));
    if refused {
        return Reply::Int(0);
    }
    view.put(&expire.key, value, Some(at));
    Reply::Int(1)
}

pub(crate) fn ttl(view: &Overlay<'_>, key: &Bytes, kind: TtlKind) -> Reply {
    let Some((_, expires)) = view.get(key) else {
        return Reply::Int(-2);
    };
    let Some(at) = expires else { return Reply::Int(-1) };
    let left = at.saturating_sub(view.now());
    let value = match kind {
        TtlKind::Seconds => (left + 500) / 1000,
        TtlKind::Millis => left,
        TtlKind::AtSeconds => (at + 500) / 1000,
        TtlKind::AtMillis => at,
    };
    Reply::Int(i64::try_from(value).unwrap_or(i64::MAX))
}

pub(crate) fn persist(view: &mut Overlay<'_>, key: &Bytes) -> Reply {
    match view.get(key) {
        Some((value, Some(_))) => {
            let value = value.to_value();
            view.put(key, value, None);
            Reply::Int(1)
        }
        _ => Reply::Int(0),
    }
}

pub(crate) fn rename(view: &mut Overlay<'_>, from: &Bytes, to: &Bytes, only_new: bool) -> Reply {
    let Some((value, expires)) = view.get(from) else {
        return Reply::err("ERR no such key");
    };
    let value = value.for_other_key();
    if only_new && view.contains(to) {
        return Reply::Int(0);
    }
    if from != to {
        view.remove(from);
        view.put(to, value, expires);
    }
    if only_new { Reply::Int(1) } else { Reply::ok() }
}

/// Moves a key to another database, unless it exists there.
pub(crate) fn move_key(view: &mut Overlay<'_>, from: &Bytes, to: &Bytes) -> Reply {
    let Some((value, expires)) = view.get(from) else {
        return Reply::Int(0);
    };
    let value = value.for_other_key();
    if view.contains(to) {
        return Reply::Int(0);
    }
    view.remove(from);
    view.put(to, value, expires);
    Reply::Int(1)
}

pub(crate) fn copy(view: &mut Overlay<'_>, copy: &CopyCommand) -> super::Done {
    let Some((value, expires)) = view.get(&copy.from) else {
        return Ok(Reply::Int(0));
    };
    if !copy.replace && view.contains(&copy.to) {
        return Ok(Reply::Int(0));
    }
    // The copy shares its memory, but only until it is changed or loaded from a snapshot.
    view.claim(&copy.to, size_of_copy(value))?;
    view.put(&copy.to, value.for_other_key(), expires);
    view.note_copied(&copy.from);
    Ok(Reply::Int(1))
}

pub(crate) fn keys(view: &Overlay<'_>, pattern: &Bytes) -> super::Done {
    bounded::replies(view.rules(), view.matching_keys(pattern).map(Reply::Bulk)).map(Reply::Array)
}

/// Draws a key, each with the same probability. The reply has what [`choose_random_key`] needs to choose between shards: the number
/// of keys, a random number, and the key.
pub(crate) fn random_key(view: &mut Overlay<'_>) -> Reply {
    let random = (view.random() >> 1).cast_signed();
    let key = view.random_key().map_or(Reply::Nil, Reply::Bulk);
    Reply::Array(vec![Reply::count(view.len()), Reply::Int(random), key])
}

/// Chooses one of the keys that the shards have replied to `RANDOMKEY`. The probability of a shard is proportional to
/// its number of keys.
#[must_use]
pub fn choose_random_key(replies: Vec<Reply>) -> Reply {
    let mut shards = Vec::new();
    for reply in replies {
        match reply {
            Reply::Array(parts) => match <[Reply; 3]>::try_from(parts) {
                Ok([Reply::Int(_), Reply::Int(_), Reply::Nil]) => {}
                Ok([Reply::Int(keys), Reply::Int(random), key]) => {
                    shards.push((
                        u128::from(keys.unsigned_abs()),
                        u128::from(random.unsigned_abs()),
                        key,
                    ));
                }
                _ => return Reply::err("ERR a shard's reply to RANDOMKEY is not understood"),
            },
            error => return error,
        }
    }
    let all: u128 = shards.iter().map(|(keys, ..)| keys).sum();
    let mut left = shards.first().map_or(0, |(_, random, _)| (random * all) >> 63);
    for (keys, _, key) in shards {
        if left < keys {
            return key;
        }
        left -= keys;
    }
    Reply::Nil
}
