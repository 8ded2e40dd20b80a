//! DUMP, RESTORE and MRESTORE: values as bytes, in Redis's own form. STANDBYDUMP gives the native one.

use bytes::Bytes;

use super::args::{Args, parse_i64, wrong_arity};
use super::expiry::ExpireWhen;
use super::{Done, View};
use crate::Rules;
use crate::overlay::Overlay;
use crate::overlay::room::size_of_copy;
use crate::rdb::{self, Refused, form};
use crate::values::{Kind, PACKED_BYTES_MAX, Value, ValueRef};
use quorate_base::limits::{DUMPED_BYTES_MAX, DUMPED_ELEMENT_BYTES};
use quorate_base::{LARGE_DUMP, Millis, Reply};

/// A compressed payload may have an element for so few bytes.
const PAYLOAD_ITEM_BYTES: usize = 16;
/// The elements of a list may all be equal, so they can be compressed much further.
const LIST_ITEM_BYTES: usize = 2;

commands! {
    "dump" "Returns what a key holds as bytes, in Redis's form." {
        run: Called(dump), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| it.values(all).map(packing).sum()),
        examples: "linear: string; linear: list; linear: set; linear: zset; linear: hash; linear: stream; linear: json",
        since: Rules::FIRST, version: "2.6.0", group: "generic", acl: &[Keyspace, Slow], tags: &[Tip("nondeterministic_output")],
        docs: AS_REDIS,
    }
    "restore" "Makes a key of what DUMP has returned, here or in Redis." {
        run: Called(restore), arity: -4, keys: At(&[key_at(1, "OW update")]), across: OneKey,
        access: Writes(Amplifies, Each(Events::GENERIC, "restore"), TimedIf(|it| again::has(it, &["absttl"]))), misses: NoKey,
        reply: AnySize, work: Computed(|it, _| unpacking(it.args())),
        examples: "linear: new 0 <dump,list>; linear: new 0 <dump,zset>; linear: new 0 <dump,hash>; linear: new 0 <dump,stream>; \
            linear: new 0 <dump,json>",
        since: Rules::FIRST, version: "2.6.0", group: "generic", acl: &[Keyspace, Slow, Dangerous], tags: &[Restores], docs: AS_REDIS,
    }
    "mrestore" "Replaces keys by what DUMP has returned, all or none; `MRESTORE key unix-ms payload …`." {
        run: Called(mrestore), arity: -4, keys: At(&[keys_from(1, -1, 3, "OW update")]), across: WholeValues,
        access: Writes(Amplifies, Each(Events::GENERIC, "restore"), Timed), misses: NoKey, reply: Short,
        work: Computed(|it, _| unpacking(it.args())),
        examples: "linear: new 0 <dump,set>; linear: (new:# 0 <dump,number>)",
        since: Rules::MRESTORE, version: "quorate-0.1.0", group: "generic", acl: &[Keyspace, Slow, Dangerous], tags: &[Restores],
        docs: "complexity As RESTORE for each key.\n\
            arguments data,block,*(key,key,#0 unix-time-milliseconds,unix-time serialized-value,string)",
    }
    "restore-asking" "As RESTORE, for Redis Cluster's own use." {
        run: Called(restore), arity: -4, keys: At(&[key_at(1, "OW update")]), across: OneKey,
        access: Writes(Amplifies, Each(Events::GENERIC, "restore"), TimedIf(|it| again::has(it, &["absttl"]))), misses: NoKey,
        reply: AnySize, work: Computed(|it, _| unpacking(it.args())),
        examples: "linear: new 0 <dump,string>",
        since: Rules::FIRST, version: "3.0.0", group: "server", acl: &[Keyspace, Slow, Dangerous], tags: &[Asking, Restores],
        docs: AS_REDIS,
    }
    "standbydump" "As DUMP, with what only Quorate has. For `quorate import`." {
        run: Called(standbydump), arity: 2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| it.values(all).map(packing).sum()),
        examples: "linear: string; linear: stream",
        since: Rules::STANDBYS, version: "quorate-0.3.0", group: "generic", acl: &[Keyspace, Slow], tags: &[Tip("nondeterministic_output")],
        docs: "complexity As DUMP.\n\
            arguments key,key,#0",
    }
}

/// `FREQ` is of one byte in Redis.
const FREQUENCY_MAX: i64 = 255;

/// The key as it is told, and how it is put.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    absolute: bool,
}

fn dump(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let Some((value, _)) = view.get(&key) else {
        return Ok(Reply::Nil);
    };
    rdb::dump(value).map(Reply::bulk).map_err(refusal)
}

fn standbydump(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let Some((value, _)) = view.get(a.next()?) else {
        return Ok(Reply::Nil);
    };
    rdb::dump_native(value).map(Reply::bulk).map_err(refusal)
}

fn restore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, ttl, payload) = (a.key()?, a.next()?, a.next()?);
    let options = options(a)?;
    if !options.replace && view.contains(&key) {
        return Err(Reply::err("BUSYKEY Target key name already exists."));
    }
    let expires = expiry(ttl, options.absolute, view.now())?;
    if view.rules() < Rules::SETID_AND_LATER_DUMPS && rdb::is_later_than_redis_7_2(payload) {
        return Err(refusal(Refused::Trailer));
    }
    if view.rules() < Rules::REDIS_8 && rdb::is_of_redis_8(payload) {
        return Err(refusal(Refused::Format));
    }
    for value in load(view, std::iter::once(&payload[..]))? {
        view.claim(&key, size_of_copy(value.view()))?;
        put(view, &key, value, expires);
    }
    Ok(Reply::ok())
}

/// `MRESTORE key unix-time-milliseconds payload [key …]`: as `RESTORE … REPLACE ABSTTL` for each key. After an error, none is written.
fn mrestore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    if !a.remaining().is_multiple_of(3) {
        return Err(wrong_arity(a.name()));
    }
    let mut keys = Vec::with_capacity(a.remaining() / 3);
    while a.remaining() > 0 {
        keys.push((a.next()?, expiry(a.next()?, true, view.now())?, a.next()?));
    }
    let payloads = keys.iter().map(|(_, _, payload)| &payload[..]);
    let values = load(view, payloads)?;
    if let Some((first, ..)) = keys.first() {
        view.claim(first, values.iter().map(|value| size_of_copy(value.view())).sum())?;
    }
    for ((key, expires, _), value) in keys.into_iter().zip(values) {
        put(view, key, value, expires);
    }
    Ok(Reply::ok())
}

/// Decodes payloads, and stops when their values are far larger than the room.
fn load<'a>(
    view: &Overlay<'_>,
    payloads: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<Vec<Value>, Reply> {
    // The decoder counts an overhead for each element, which packed values don't have.
    let overhead = payloads.len() * PACKED_BYTES_MAX * DUMPED_ELEMENT_BYTES;
    let room = usize::try_from(view.room.hard).unwrap_or(usize::MAX);
    let limit = room
        .saturating_mul(2)
        .saturating_add(overhead)
        .min(DUMPED_BYTES_MAX);
    let values = rdb::load_all(payloads, limit, view.rules());
    if limit < DUMPED_BYTES_MAX && values == Err(Refused::TooLarge(limit)) {
        view.check_room(limit)?;
    }
    values.map_err(refusal)
}

/// The items of `DUMP`.
fn packing(value: ValueRef<'_>) -> usize {
    const COMPRESSED_ITEM_BYTES: usize = 256;
    value.len() + value.weight() / COMPRESSED_ITEM_BYTES
}

/// The items for the payloads, which are every third argument.
fn unpacking(args: &[Bytes]) -> usize {
    let items = |payload: &Bytes| match payload.first().copied() {
        Some(form::LIST_ZIPLIST | form::LIST_QUICKLIST | form::LIST_QUICKLIST_2) => {
            payload.len() / LIST_ITEM_BYTES
        }
        _ => payload.len() / PAYLOAD_ITEM_BYTES,
    };
    args.iter().skip(2).step_by(3).map(items).sum()
}

/// When a restored key expires.
fn expiry(ttl: &[u8], is_absolute: bool, now: Millis) -> Result<Option<Millis>, Reply> {
    Ok(match parse_i64(ttl).ok_or_else(Reply::not_an_integer)? {
        ..0 => return Err(Reply::err("ERR Invalid TTL value, must be >= 0")),
        0 => None,
        at if is_absolute => Some(ExpireWhen::At(at).absolute(now)),
        left => Some(ExpireWhen::In(left).absolute(now)),
    })
}

/// Stores a value without the fields that have expired.
fn put(view: View<'_, '_>, key: &Bytes, mut value: Value, expires: Option<Millis>) {
    value.drop_expired(view.now());
    if value.is_empty() && value.kind() == Some(Kind::Hash) {
        view.remove(key);
    } else {
        view.put(key, value, expires);
    }
}

fn options(a: &mut Args<'_>) -> Result<Options, Reply> {
    let mut options = Options::default();
    let (mut idle, mut frequency) = (false, false);
    while let Some(word) = a.word() {
        match word.as_str() {
            "REPLACE" => options.replace = true,
            "ABSTTL" => options.absolute = true,
            // How often and when a key was used is not kept.
            "IDLETIME" if !frequency => {
                within(a.value()?, i64::MAX, "Invalid IDLETIME value, must be >= 0")?;
                idle = true;
            }
            "FREQ" if !idle => {
                within(
                    a.value()?,
                    FREQUENCY_MAX,
                    "Invalid FREQ value, must be >= 0 and <= 255",
                )?;
                frequency = true;
            }
            _ => return Err(Reply::syntax()),
        }
    }
    Ok(options)
}

fn within(text: &Bytes, most: i64, refused: &str) -> Result<(), Reply> {
    let number = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
    if (0..=most).contains(&number) {
        Ok(())
    } else {
        Err(Reply::err(format!("ERR {refused}")))
    }
}

fn refusal(refused: Refused) -> Reply {
    match refused {
        Refused::Trailer => Reply::err("ERR DUMP payload version or checksum are wrong"),
        Refused::Format => Reply::err("ERR Bad data format"),
        Refused::TooLarge(most) => Reply::err(format!("{LARGE_DUMP} the limit is {most} bytes")),
    }
}
