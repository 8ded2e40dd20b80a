//! DUMP, RESTORE and MRESTORE: values as bytes, in Redis's own form.

use bytes::Bytes;

use super::args::{Args, parse_i64, wrong_arity};
use super::expiry::ExpireWhen;
use super::{Done, View};
use crate::Rules;
use crate::rdb::{self, Refused};
use crate::values::{Kind, Value};
use quorate_base::LARGE_DUMP;
use quorate_base::limits::DUMPED_BYTES_MAX;
use quorate_base::{Millis, Reply};

/// `FREQ` is of one byte in Redis.
const FREQUENCY_MAX: i64 = 255;

/// The key as it is told, and how it is put.
#[derive(Debug, Default)]
struct Options {
    replace: bool,
    absolute: bool,
}

pub(crate) fn dump(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let Some((value, _)) = view.get(&key) else {
        return Ok(Reply::Nil);
    };
    rdb::dump(value).map(Reply::bulk).map_err(refusal)
}

pub(crate) fn restore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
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
    let values = rdb::load_all([&payload[..]].into_iter(), DUMPED_BYTES_MAX, view.rules());
    for value in values.map_err(refusal)? {
        put(view, &key, value, expires);
    }
    Ok(Reply::ok())
}

/// `MRESTORE key unix-time-milliseconds payload [key …]`: as `RESTORE … REPLACE ABSTTL` for each key. After an error, none is written.
pub(crate) fn mrestore(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    if !a.remaining().is_multiple_of(3) {
        return Err(wrong_arity(a.name()));
    }
    let mut keys = Vec::with_capacity(a.remaining() / 3);
    while a.remaining() > 0 {
        keys.push((a.next()?, expiry(a.next()?, true, view.now())?, a.next()?));
    }
    let payloads = keys.iter().map(|(_, _, payload)| &payload[..]);
    let values = rdb::load_all(payloads, DUMPED_BYTES_MAX, view.rules()).map_err(refusal)?;
    for ((key, expires, _), value) in keys.into_iter().zip(values) {
        put(view, key, value, expires);
    }
    Ok(Reply::ok())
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
