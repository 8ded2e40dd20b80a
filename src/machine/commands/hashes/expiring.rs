//! Commands on the times at which fields of a hash expire: `HEXPIRE`, `HTTL`, `HPERSIST`, `HGETEX`, `HSETEX` and so on, and `HGETDEL`.
//!
//! Fields that have expired are removed before a command sees the hash, so no command looks for them.

use bytes::Bytes;

use super::{View, bulk, read};
use crate::Rules;
use crate::commands::args::{Args, parse_i64, shown, wrong_arity};
use crate::commands::work::magnitude;
use crate::commands::{Done, bounded, expiry};
use crate::values::{Kind, Value, hash};
use quorate_base::{Millis, Reply};

commands! {
    "hexpire" "Lets fields of a hash expire after some seconds." {
        run: Reordered(hexpire, |args| fields_last(args, 1)), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfFields(events::of_hexpire), Rewritten(again::hexpire)), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed 900000 GT FIELDS 1 m#; linear: hash 9000 FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 seconds,integer condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX gt,pure-token,=GT \
            lt,pure-token,=LT) fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hpexpire" "Lets fields of a hash expire after some milliseconds." {
        run: Reordered(hexpire, |args| fields_last(args, 1)), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfFields(events::of_hexpire), Rewritten(again::hexpire)), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: hash 900000 FIELDS 1 m#; linear: timed 900000 FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 milliseconds,integer condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX gt,pure-token,=GT \
            lt,pure-token,=LT) fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hexpireat" "Lets fields of a hash expire at a Unix time in seconds." {
        run: Reordered(hexpire, |args| fields_last(args, 1)), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfFields(events::of_hexpire), Rewritten(again::hexpire)), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed 9000000000 FIELDS 1 m#; linear: timed 0 FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 unix-time-seconds,unix-time condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX gt,pure-token,=GT \
            lt,pure-token,=LT) fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hpexpireat" "Lets fields of a hash expire at a Unix time in milliseconds." {
        run: Reordered(hexpire, |args| fields_last(args, 1)), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfFields(events::of_hexpire), Rewritten(again::hexpire)), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed 9000000000000 FIELDS 1 m#; linear: hash 9000000000000 FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 unix-time-milliseconds,unix-time condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX \
            gt,pure-token,=GT lt,pure-token,=LT) fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "httl" "Returns in how many seconds fields of a hash expire." {
        run: Called(httl), arity: -5, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: timed FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hpttl" "Returns in how many milliseconds fields of a hash expire." {
        run: Called(httl), arity: -5, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: timed FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hexpiretime" "Returns the Unix time at which fields of a hash expire, in seconds." {
        run: Called(httl), arity: -5, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: timed FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hpexpiretime" "Returns the Unix time at which fields of a hash expire, in milliseconds." {
        run: Called(httl), arity: -5, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: timed FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hpersist" "Removes the expiry of fields of a hash." {
        run: Called(hpersist), arity: -5, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::HASH, "hpersist"), Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: timed FIELDS N (m#)",
        since: Rules::FIRST, version: "7.4.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hgetex" "Returns the values of fields of a hash, and can set or remove their expiry." {
        run: Reordered(hgetex, |args| fields_last(args, 1)), arity: -5, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: WritesIf(|args| !only_gets(args), Shrinks, OfFields(events::of_hgetex), TimedIf(|it| again::has(it, &["exat", "pxat"]))),
        misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed EX 900 FIELDS 1 m#; linear: timed PERSIST FIELDS N (m#)",
        since: Rules::FIRST, version: "8.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 expiration,oneof,?(seconds,integer,=EX milliseconds,integer,=PX unix-time-seconds,unix-time,=EXAT \
            unix-time-milliseconds,unix-time,=PXAT persist,pure-token,=PERSIST) fields,block,=FIELDS(numfields,integer field,string,*)",
    }
    "hsetex" "Sets fields of a hash, and can set their expiry." {
        run: Reordered(hsetex, |args| fields_last(args, 2)), arity: -6, keys: At(&[key_at(1, "RW update")]), across: OneKey,
        access: Writes(Grows, OfFields(events::of_hsetex), TimedIf(|it| again::has(it, &["exat", "pxat"]))), misses: NoKey, reply: AnySize,
        work: Arguments,
        examples: "flat: timed EX 900 FIELDS 1 x# v; linear: hash EX 900 FIELDS N (x# v)",
        since: Rules::FIRST, version: "8.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 key-condition,oneof,?(nx,pure-token,=NX xx,pure-token,=XX) \
            field-condition,oneof,?(fnx,pure-token,=FNX fxx,pure-token,=FXX) expiration,oneof,?(seconds,integer,=EX \
            milliseconds,integer,=PX unix-time-seconds,unix-time,=EXAT unix-time-milliseconds,unix-time,=PXAT \
            keepttl,pure-token,=KEEPTTL) fields,block,=FIELDS(numfields,integer data,block,*(field,string value,string))",
    }
    "hgetdel" "Returns the values of fields of a hash and deletes the fields." {
        run: Called(hgetdel), arity: -5, keys: At(&[key_at(1, "RW access delete")]), across: OneKey,
        access: Writes(Shrinks, Each(Events::HASH, "hdel"), Verbatim), misses: NoKey, reply: AnySize, work: Arguments,
        examples: "flat: timed FIELDS 1 m#; linear: hash FIELDS N (m#)",
        since: Rules::FIRST, version: "8.0.0", group: "hash", acl: &[Hashes, Fast], tags: &[],
        docs: "arguments key,key,#0 fields,block,=FIELDS(numfields,integer field,string,*)",
    }
}

/// Redis's limit for the time at which a field expires. It is in the year 4199.
const LATEST: Millis = (1 << 46) - 1;

/// Replies for a single field.
const NO_FIELD: i64 = -2;
const NO_TIME: i64 = -1;
const REFUSED: i64 = 0;
pub(crate) const DONE: i64 = 1;
pub(crate) const DELETED: i64 = 2;

/// The options of `HGETEX` and `HSETEX` that set a time.
const UNITS: [&str; 4] = ["EX", "PX", "EXAT", "PXAT"];

/// What `HGETEX` and `HSETEX` do to the times of the fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Keep,
    Persist,
    At(Millis),
}

/// Parses a time, which is relative to `now` or, if that is `None`, absolute.
fn time(text: &Bytes, seconds: bool, now: Option<Millis>, command: &str) -> Result<Millis, Reply> {
    let given = parse_i64(text).ok_or_else(Reply::not_an_integer)?;
    let given = u64::try_from(given).map_err(|_| Reply::err("ERR invalid expire time, must be >= 0"))?;
    let given = given.checked_mul(if seconds { 1000 } else { 1 });
    let at = given.and_then(|given| given.checked_add(now.unwrap_or(0)));
    at.filter(|at| *at <= LATEST)
        .ok_or_else(|| expiry::invalid(command))
}

/// As [`time`], for one of [`UNITS`].
fn time_in(unit: &str, text: &Bytes, now: Millis, command: &str) -> Result<Change, Reply> {
    let now = (!unit.ends_with("AT")).then_some(now);
    time(text, unit.starts_with("EX"), now, command).map(Change::At)
}

/// Parses `FIELDS numfields field …`, of which `word` is the first. `too_few` is the error for a number below 1.
fn fields(word: Option<&str>, a: &mut Args<'_>, too_few: &str) -> Result<Vec<Bytes>, Reply> {
    if word != Some("FIELDS") {
        return Err(Reply::err(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = parse_i64(a.next()?).and_then(|count| usize::try_from(count).ok());
    match count {
        None | Some(0) => Err(Reply::err(format!("ERR {too_few}"))),
        Some(count) if count == a.remaining() => Ok(a.all().to_vec()),
        Some(_) => Err(Reply::err(
            "ERR The `numfields` parameter must match the number of arguments",
        )),
    }
}

const NOT_POSITIVE: &str = "Number of fields must be a positive integer";

fn ints(all: Vec<i64>) -> Reply {
    Reply::Array(all.into_iter().map(Reply::Int).collect())
}

/// Whether `NX`, `XX`, `GT` or `LT` lets a field expire at `at`. A field without a time counts as one that expires after all others.
fn allows(condition: Option<&str>, old: Option<Millis>, at: Millis) -> bool {
    match condition {
        Some("NX") => old.is_none(),
        Some("XX") => old.is_some(),
        Some("GT") => old.is_some_and(|old| at > old),
        Some("LT") => old.is_none_or(|old| at < old),
        _ => true,
    }
}

/// Sets when a field expires, or removes it if that time has come.
fn expire_or_remove(value: &mut Value, field: &[u8], at: Millis, now: Millis) -> i64 {
    if at <= now {
        hash::remove(value, field);
        return DELETED;
    }
    hash::expire(value, field, at);
    DONE
}

/// `HEXPIRE`, `HPEXPIRE`, `HEXPIREAT`, `HPEXPIREAT`
fn hexpire(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    // A wrong type is told before wrong arguments.
    read(view, &key)?;
    let (name, now) = (a.name(), view.now());
    let relative = (!name.ends_with("at")).then_some(now);
    let at = time(a.next()?, !name.starts_with("hp"), relative, name)?;
    let mut word = a.word();
    let condition = word.take_if(|word| matches!(word.as_str(), "NX" | "XX" | "GT" | "LT"));
    if condition.is_some() {
        word = a.word();
    }
    let fields = fields(
        word.as_deref(),
        a,
        "Parameter `numFields` should be greater than 0",
    )?;
    let set = |value: &mut Value, field: &Bytes| {
        if hash::get(value.view(), field).is_none() {
            NO_FIELD
        } else if allows(condition.as_deref(), hash::expiry(value.view(), field), at) {
            expire_or_remove(value, field, at, now)
        } else {
            REFUSED
        }
    };
    let done = view.edit(&key, Kind::Hash, |value| {
        let done: Vec<i64> = if condition.is_none() && at > now {
            let there = hash::expire_all(value, &fields, at).into_iter();
            there.map(|there| if there { DONE } else { NO_FIELD }).collect()
        } else {
            fields.iter().map(|field| set(value, field)).collect()
        };
        let changed = done.iter().any(|done| *done > REFUSED);
        (done, changed)
    })?;
    Ok(ints(done.unwrap_or_else(|| vec![NO_FIELD; fields.len()])))
}

/// `HTTL`, `HPTTL`, `HEXPIRETIME`, `HPEXPIRETIME`
fn httl(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let value = read(view, &key)?;
    let fields = fields(a.word().as_deref(), a, NOT_POSITIVE)?;
    let since = if a.name().ends_with("ttl") { view.now() } else { 0 };
    let in_millis = a.name().starts_with("hp");
    let one = |field: &Bytes| {
        let Some(value) = value.filter(|&value| hash::get(value, field).is_some()) else {
            return NO_FIELD;
        };
        let Some(at) = hash::expiry(value, field) else {
            return NO_TIME;
        };
        let left = at.saturating_sub(since);
        let left = if in_millis { left } else { left.div_ceil(1000) };
        i64::try_from(left).unwrap_or(i64::MAX)
    };
    Ok(ints(fields.iter().map(one).collect()))
}

fn hpersist(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    read(view, &key)?;
    let fields = fields(a.word().as_deref(), a, NOT_POSITIVE)?;
    let one = |value: &mut Value, field: &Bytes| {
        if hash::persist(value, field) {
            DONE
        } else if hash::get(value.view(), field).is_some() {
            NO_TIME
        } else {
            NO_FIELD
        }
    };
    let done = view.edit(&key, Kind::Hash, |value| {
        let done: Vec<i64> = fields.iter().map(|field| one(value, field)).collect();
        let changed = done.contains(&DONE);
        (done, changed)
    })?;
    Ok(ints(done.unwrap_or_else(|| vec![NO_FIELD; fields.len()])))
}

/// Replies the values of fields, and removes them.
fn take(view: View<'_, '_>, key: &Bytes, fields: &[Bytes]) -> Done {
    let values = view.edit(key, Kind::Hash, |value| {
        let mut changed = false;
        let one = |field: &Bytes| {
            let reply = bulk(hash::get(value.view(), field));
            changed |= reply != Reply::Nil && hash::remove(value, field);
            reply
        };
        let values: Vec<Reply> = fields.iter().map(one).collect();
        (values, changed)
    })?;
    Ok(Reply::Array(
        values.unwrap_or_else(|| vec![Reply::Nil; fields.len()]),
    ))
}

fn hgetdel(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    read(view, &key)?;
    let fields = fields(a.word().as_deref(), a, NOT_POSITIVE)?;
    take(view, &key, &fields)
}

fn hgetex(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let found = read(view, &key)?;
    let now = view.now();
    let mut word = a.word();
    let change = match word.as_deref() {
        Some("PERSIST") => Change::Persist,
        Some(unit) if UNITS.contains(&unit) => time_in(unit, a.next()?, now, a.name())?,
        _ => Change::Keep,
    };
    if change != Change::Keep {
        word = a.word();
    }
    let fields = fields(word.as_deref(), a, NOT_POSITIVE)?;
    if change == Change::Keep {
        let value = read(view, &key)?;
        let one = |field: &Bytes| bulk(value.and_then(|value| hash::get(value, field)));
        return bounded::replies(view.rules(), fields.iter().map(one)).map(Reply::Array);
    }
    if matches!(change, Change::At(at) if at <= now) {
        return take(view, &key, &fields);
    }
    // A field that stays is replied as often as it is named.
    let values: Vec<_> = fields.iter().map(|field| hash::get(found?, field)).collect();
    bounded::check(view.rules(), values.iter().flatten().map(|item| item.len()).sum())?;
    let values = values.into_iter().map(bulk).collect();
    view.edit(&key, Kind::Hash, |value| match change {
        Change::At(at) => ((), hash::expire_all(value, &fields, at).contains(&true)),
        _ => (
            (),
            fields.iter().filter(|field| hash::persist(value, field)).count() > 0,
        ),
    })?;
    Ok(Reply::Array(values))
}

/// The options of `HSETEX`.
struct SetOptions {
    /// `NX` (`false`) and `XX` (`true`): whether the key must exist, or must not.
    key_exists: Option<bool>,
    /// `FNX` (`false`) and `FXX` (`true`): whether all fields must exist, or none may.
    exist: Option<bool>,
    /// `None`: the fields lose their times.
    times: Option<Change>,
}

impl SetOptions {
    /// Reads everything up to the word `FIELDS`.
    fn parse(now: Millis, rules: Rules, a: &mut Args<'_>) -> Result<SetOptions, Reply> {
        let (mut key_exists, mut exist, mut times) = (None, None, None);
        loop {
            let given = a.next()?;
            let word = String::from_utf8_lossy(given).to_ascii_uppercase();
            match word.as_str() {
                "FIELDS" => {
                    return Ok(SetOptions {
                        key_exists,
                        exist,
                        times,
                    });
                }
                "NX" | "XX" if rules >= Rules::VALKEY_9 => {
                    if *key_exists.get_or_insert(word == "XX") != (word == "XX") {
                        return Err(Reply::syntax());
                    }
                }
                "FNX" | "FXX" if exist.is_some() => {
                    return Err(Reply::err(
                        "ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
                "FNX" | "FXX" => exist = Some(word == "FXX"),
                unit if unit == "KEEPTTL" || UNITS.contains(&unit) => {
                    if times.is_some() {
                        return Err(Reply::err(
                            "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                        ));
                    }
                    times = Some(if unit == "KEEPTTL" {
                        Change::Keep
                    } else if a.remaining() == 0 {
                        return Err(Reply::err("ERR missing expire time"));
                    } else {
                        time_in(unit, a.next()?, now, a.name())?
                    });
                }
                _ => return Err(Reply::err(format!("ERR unknown argument: {}", shown(given)))),
            }
        }
    }
}

fn hsetex(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let (now, rules) = (view.now(), view.rules());
    let SetOptions {
        key_exists,
        exist,
        times,
    } = SetOptions::parse(now, rules, a)?;
    if a.remaining() < 3 {
        return Err(wrong_arity(a.name()));
    }
    let count = parse_i64(a.next()?).and_then(|count| i32::try_from(count).ok());
    let count = count.and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| *count > 0);
    let count = count.ok_or_else(|| Reply::err("ERR invalid number of fields"))?;
    if a.remaining() != 2 * count {
        return Err(wrong_arity(a.name()));
    }
    if let Some(wanted) = key_exists
        && read(view, &key)?.is_some() != wanted
    {
        return Ok(Reply::Int(0));
    }
    let pairs = a.all();
    let set = view.edit_or_new(&key, Kind::Hash, |value| {
        let mut fields = pairs.chunks_exact(2).map(|pair| &pair[0]);
        if exist.is_some_and(|exist| !fields.all(|field| hash::get(value.view(), field).is_some() == exist)) {
            return (false, false);
        }
        for pair in pairs.chunks_exact(2) {
            match times {
                None => hash::insert(value, &pair[0], &pair[1], rules),
                Some(_) => hash::set(value, &pair[0], &pair[1], rules),
            };
            if let Some(Change::At(at)) = times {
                expire_or_remove(value, &pair[0], at, now);
            }
        }
        (true, true)
    })?;
    if set && matches!(times, Some(Change::At(at)) if at <= now) {
        view.note_if_gone(&key);
    }
    Ok(Reply::Int(i64::from(set)))
}

/// Whether `HSETEX` sets the time at which fields expire.
pub(crate) fn sets_times(args: &[Bytes]) -> bool {
    let mut options = args.iter().skip(1).take_while(|arg| !is_among(arg, &["FIELDS"]));
    options.any(|arg| is_among(arg, &UNITS))
}

fn is_among(arg: &[u8], words: &[&str]) -> bool {
    words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Moves options that follow the fields in front of `FIELDS`. Each field has `width` arguments.
fn fields_last(args: &mut [Bytes], width: usize) {
    const FLAGS: &[&str] = &["NX", "XX", "GT", "LT", "FNX", "FXX", "KEEPTTL", "PERSIST"];
    let Some(at) = (1..args.len()).find(|&at| is_among(&args[at], &["FIELDS"])) else {
        return;
    };
    let rest = &mut args[at..];
    let len =
        magnitude(rest.get(1)).map_or(usize::MAX, |count| count.saturating_mul(width).saturating_add(2));
    if rest
        .get(len)
        .is_some_and(|next| is_among(next, FLAGS) || is_among(next, &UNITS))
    {
        rest.rotate_left(len);
    }
}

/// Whether `HGETEX` with these arguments only reads.
pub(crate) fn only_gets(args: &[Bytes]) -> bool {
    args.get(1)
        .is_some_and(|word| word.eq_ignore_ascii_case(b"fields"))
}

/// The examples of Redis's documentation, and what its source says about the rest.
#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parsed;
    use crate::commands::testing::words;
    use crate::keyspace::Keyspace;
    use crate::overlay::Overlay;

    /// Runs commands, each at a time in milliseconds, and compares their replies.
    fn check(steps: &[(Millis, &str, &str)]) {
        let mut keyspace = Keyspace::default();
        for (now, command, expected) in steps {
            for key in [&b"h"[..], b"to"] {
                keyspace.edit(key, 1, |value| ((), value.drop_expired(*now) > 0));
            }
            let reply = parsed(command).run(&mut Overlay::direct(&mut keyspace, 1, *now, 1));
            assert_eq!(words(&reply), *expected, "{command}");
            assert_eq!(keyspace.digest(), keyspace.digest_by_walk(), "{command}");
            assert_eq!(keyspace.bytes(), keyspace.bytes_by_walk(), "{command}");
        }
    }

    #[test]
    fn documented_examples() {
        check(&[
            (0, "HEXPIRE h 20 NX FIELDS 2 a b", "-2 -2"),
            (0, "HSET h a hello b world", "2"),
            (0, "HEXPIRE h 10 FIELDS 3 a b c", "1 1 -2"),
            (9_999, "HGETALL h", "a hello b world"),
            (10_000, "HGETALL h", ""),
            (10_000, "EXISTS h", "0"),
            (10_000, "HSET h a hello b world", "2"),
            (10_000, "HEXPIREAT h 600 FIELDS 2 a b", "1 1"),
            (33_000, "HTTL h FIELDS 2 a b", "567 567"),
            (33_001, "HTTL h FIELDS 2 a b", "567 567"),
            (33_001, "HPTTL h FIELDS 3 a b c", "566999 566999 -2"),
            (33_001, "HEXPIRETIME h FIELDS 2 a b", "600 600"),
            (33_001, "HPERSIST h FIELDS 1 b", "1"),
            (33_001, "HPERSIST h FIELDS 2 b c", "-1 -2"),
            (33_001, "HTTL h FIELDS 2 a b", "567 -1"),
            (33_001, "HPEXPIRE h 2000 FIELDS 2 a b", "1 1"),
            (33_001, "HPEXPIRETIME h FIELDS 2 a b", "35001 35001"),
            (35_001, "HTTL h FIELDS 1 a", "-2"),
            (35_001, "HSET h a Hello b World c !", "3"),
            (35_001, "HGETDEL h FIELDS 2 c d", "! nil"),
            (35_001, "HGETDEL h FIELDS 2 a b", "Hello World"),
            (35_001, "EXISTS h", "0"),
            (35_001, "HSET h a Hello b World", "2"),
            (35_001, "HGETEX h EX 120 FIELDS 1 a", "Hello"),
            (40_001, "HGETEX h EX 100 FIELDS 1 b", "World"),
            (64_001, "HTTL h FIELDS 3 a b c", "91 76 -2"),
            (155_001, "HGETALL h", ""),
            (200_000, "HSETEX h EXAT 260 FIELDS 2 a Hello b World", "1"),
            (200_000, "HTTL h FIELDS 2 a b", "60 60"),
            (200_000, "HSETEX h FNX EX 60 FIELDS 2 a Hello b World", "0"),
            (200_000, "HSETEX h FXX KEEPTTL FIELDS 2 a hello b world", "1"),
            (210_000, "HTTL h FIELDS 2 a b", "50 50"),
            (210_000, "HGETEX h FIELDS 2 a none", "hello nil"),
        ]);
    }

    #[test]
    fn conditions_and_times_in_the_past() {
        check(&[
            (1_000, "HSET h a 1 b 2 c 3", "3"),
            (1_000, "HPEXPIRE h 500 XX FIELDS 1 a", "0"),
            (1_000, "HPEXPIRE h 500 GT FIELDS 1 a", "0"),
            (1_000, "HPEXPIRE h 500 LT FIELDS 1 a", "1"),
            (1_000, "HPEXPIRE h 600 nx fields 2 a b", "0 1"),
            (1_000, "HPEXPIRE h 500 GT FIELDS 2 a b", "0 0"),
            (1_000, "HPEXPIRE h 500 LT FIELDS 2 a b", "0 1"),
            (1_000, "HPEXPIRE h 501 GT FIELDS 2 a a", "1 0"),
            (1_000, "HPEXPIREAT h 1000 FIELDS 3 a a c", "2 -2 2"),
            (1_000, "HGETEX h PX 0 FIELDS 1 b", "2"),
            (1_000, "EXISTS h", "0"),
            (1_000, "HSETEX h PXAT 5 FIELDS 1 a 1", "1"),
            (1_000, "EXISTS h", "0"),
            (1_000, "HSETEX h FXX FIELDS 1 a 1", "0"),
            (1_000, "HSETEX h FNX PX 5 FIELDS 2 a 1 b 2", "1"),
            (1_000, "HSETEX h FXX FIELDS 2 a 1 c 2", "0"),
            (1_000, "HGETEX h PERSIST FIELDS 1 a", "1"),
            (1_005, "HGETALL h", "a 1"),
        ]);
    }

    #[test]
    fn other_commands_keep_or_drop_the_time() {
        check(&[
            (0, "HSETEX h PX 50 FIELDS 4 a 1 b 2 c 3 d 4", "1"),
            (0, "HSET h a 5", "0"),
            (0, "HINCRBY h b 5", "7"),
            (0, "HINCRBYFLOAT h c 0.5", "3.5"),
            (0, "HSETNX h d 5", "0"),
            (0, "HPTTL h FIELDS 4 a b c d", "-1 50 50 50"),
            (0, "OBJECT ENCODING h", "listpackex"),
            (0, "COPY h to", "1"),
            (0, "HDEL h b", "1"),
            (0, "RENAME h to", "OK"),
            (49, "HPTTL to FIELDS 4 a b c d", "-1 -2 1 1"),
            (50, "HGETALL to", "a 5"),
            (50, "OBJECT ENCODING to", "listpack"),
        ]);
    }

    #[test]
    fn errors_are_those_of_redis() {
        let missing = "ERR Mandatory argument FIELDS is missing or not at the right position";
        let unequal = "ERR The `numfields` parameter must match the number of arguments";
        let one_time = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
        let arity = "ERR wrong number of arguments for 'hsetex' command";
        check(&[
            (1, "SET h 1", "OK"),
            (1, "HEXPIRE h x FIELDS 1 a", &words(&Reply::wrong_type())),
            (1, "HSETEX h FIELDS 1 a 1", &words(&Reply::wrong_type())),
            (1, "DEL h", "1"),
            (1, "HEXPIRE h x FIELDS 1 a", &words(&Reply::not_an_integer())),
            (
                1,
                "HEXPIRE h -1 FIELDS 1 a",
                "ERR invalid expire time, must be >= 0",
            ),
            (1, "HPEXPIREAT h 70368744177663 FIELDS 1 a", "-2"),
            (
                1,
                "HPEXPIRE h 70368744177663 FIELDS 1 a",
                "ERR invalid expire time in 'hpexpire' command",
            ),
            (1, "HEXPIRE h 1 GT 1 a", missing),
            (
                1,
                "HEXPIRE h 1 FIELDS 0 a",
                "ERR Parameter `numFields` should be greater than 0",
            ),
            (1, "HEXPIRE h 1 FIELDS 2 a", unequal),
            (
                1,
                "HTTL h FIELDS x a",
                "ERR Number of fields must be a positive integer",
            ),
            (1, "HPERSIST h FIELD 1 a", missing),
            (1, "HGETDEL h FIELDS 1 a b", unequal),
            (1, "HGETEX h KEEPTTL FIELDS 1 a", missing),
            (1, "HSETEX h FXX EX 60 KEEPTTL FIELDS 1 a 1", one_time),
            (
                1,
                "HSETEX h FXX FNX FIELDS 1 a 1",
                "ERR Only one of FXX or FNX arguments can be specified",
            ),
            (
                1,
                "HSETEX h PERSIST FIELDS 1 a 1",
                "ERR unknown argument: PERSIST",
            ),
            (1, "HSETEX h FIELDS x a 1", "ERR invalid number of fields"),
            (1, "HSETEX h FIELDS 2 a 1", arity),
            (1, "HSETEX h FNX FIELDS 1 a", arity),
        ]);
    }
}
