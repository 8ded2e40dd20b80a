//! Encodes values in Redis's RDB format for `DUMP` and decodes them for `RESTORE`, so that values can move between
//! Redis and Quorate in both directions.
//!
//! ```text
//!  type (1 byte)  value in that type's encoding                       version (2)  checksum (8)
//!                 └ lengths, strings (plain, integer or LZF), and     └─ trailer.rs
//!                   strings that contain a listpack, ziplist or intset
//! ```
//!
//! Decodes every encoding that Redis 2.6 to 7.4 writes, whatever version the payload states, and the streams of Redis 8. Encodes like Redis
//! 7.0, and what that can't express like later versions: hashes with fields that expire, and streams with idempotent producers or released
//! entries. Payloads are untrusted: a length allocates nothing before its bytes are there, no more than [`DUMPED_BYTES_MAX`] is unpacked,
//! and bytes after the value are an error.
//!
//! The *native* form is for another Quorate cluster: strings have their [`Marks`], and queues are [held](streams::HELD).
//!
//! `file.rs` writes whole RDB files with the same values, and `extras.rs` adds to them what Redis 7.0 has no place for.
//!
//! Not supported: zipmaps (Redis before 2.6) and module types other than JSON.

mod extras;
pub mod file;
mod hashes;
mod intset;
mod json;
mod listpack;
mod lists;
pub(crate) mod lzf;
mod packing;
mod reader;
mod rewind;
mod sets;
mod stream;
pub mod trailer;
mod writer;
mod ziplist;
mod zsets;

use std::borrow::Cow;

use super::Rules;
use super::values::{Kind, Marks, Value, stream as streams};
use crate::values::ValueRef;
pub use extras::{EXTRAS_FACT, with_extras};
pub use json::is_json;
use quorate_base::limits::{DUMPED_BYTES_MAX, DUMPED_ELEMENT_BYTES};
pub use reader::Prefix;
use reader::Reader;
pub use rewind::rewound;
pub(crate) use stream::{DELAYED, is_reserved_group};
pub use stream::{may_be_queue, may_have_dead_letters, without_queue};
use writer::Writer;

/// Why a payload can't be decoded, or a value can't be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    #[error("the payload has no trailer or a wrong checksum")]
    Trailer,
    #[error("the payload is not a complete value of a known type")]
    Format,
    #[error("larger than {0} bytes")]
    TooLarge(usize),
}

/// RDB type codes: the first byte of a payload.
pub mod form {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET_2: u8 = 5;
    pub const MODULE: u8 = 7;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_QUICKLIST: u8 = 14;
    pub const STREAM_LISTPACKS: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const LIST_QUICKLIST_2: u8 = 18;
    pub const STREAM_LISTPACKS_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_LISTPACKS_3: u8 = 21;
    pub const HASH_METADATA: u8 = 24;
    pub const HASH_LISTPACK_EX: u8 = 25;
    pub const STREAM_LISTPACKS_4: u8 = 26;
    pub const STREAM_LISTPACKS_5: u8 = 27;
    pub(crate) const STREAMS: [u8; 5] = [
        STREAM_LISTPACKS,
        STREAM_LISTPACKS_2,
        STREAM_LISTPACKS_3,
        STREAM_LISTPACKS_4,
        STREAM_LISTPACKS_5,
    ];
    /// Quorate's own, far from Redis's types and other codes: the two numbers of a string's marks, and the string.
    pub const MARKED_STRING: u8 = 160;
}

/// Redis packs only those hashes and sorted sets whose items are no longer than this.
const PACKED_ITEM_BYTES_MAX: usize = 64;

/// Bytes that may still be packed or unpacked for this payload.
#[derive(Debug, Clone, Copy)]
struct Budget {
    left: usize,
    limit: usize,
}

impl Budget {
    fn new() -> Budget {
        Budget::of(DUMPED_BYTES_MAX)
    }

    fn of(limit: usize) -> Budget {
        Budget { left: limit, limit }
    }

    /// Charges an element of `bytes` bytes and its overhead.
    fn take(&mut self, bytes: usize) -> Result<(), Refused> {
        let left = self.left.checked_sub(bytes.saturating_add(DUMPED_ELEMENT_BYTES));
        self.left = left.ok_or(Refused::TooLarge(self.limit))?;
        Ok(())
    }
}

/// Whether Redis would store the collection in one packed blob (listpack or intset), which depends on its size and items.
#[must_use]
pub(crate) fn is_packed(value: ValueRef<'_>) -> bool {
    match value.kind() {
        Some(Kind::Set) => sets::is_packed(value),
        Some(Kind::Hash) => hashes::is_packed(value),
        Some(Kind::Zset) => zsets::is_packed(value),
        Some(Kind::List | Kind::Stream | Kind::Json) | None => false,
    }
}

/// Encodes a value as `DUMP` replies it.
///
/// # Errors
/// The value is too large for one payload.
pub fn dump(value: ValueRef<'_>) -> Result<Vec<u8>, Refused> {
    let mut w = Writer::new();
    save(&mut w, value)?;
    w.finish()
}

/// As [`dump`], in the native form.
///
/// # Errors
/// The value is too large for one payload.
pub fn dump_native(value: ValueRef<'_>) -> Result<Vec<u8>, Refused> {
    let mut w = Writer::new();
    w.is_native = true;
    save(&mut w, value)?;
    w.finish()
}

/// Encodes a value of any size for Quorate's own `RESTORE`, with all that clients can observe. Unlike [`dump_native`], it holds no queue that
/// isn't held already.
///
/// # Errors
/// The value can't be encoded.
pub fn dump_exact(value: ValueRef<'_>) -> Result<Vec<u8>, Refused> {
    let mut w = Writer::without_limit();
    w.is_native = streams::of(value).is_none_or(streams::Stream::is_held);
    match streams::of(value) {
        // The older forms lack the consumers' times of activity.
        Some(stream) => stream::save_as(&mut w, form::STREAM_LISTPACKS_5, stream)?,
        None => save(&mut w, value)?,
    }
    Ok(trailer::seal(w.take()))
}

/// Whether a payload may have something that only the native form has.
#[must_use]
pub fn may_be_native(payload: &[u8]) -> bool {
    payload.first() == Some(&form::MARKED_STRING) || stream::may_have_group(payload, streams::HELD)
}

/// Writes the type code and the value.
fn save(w: &mut Writer, value: ValueRef<'_>) -> Result<(), Refused> {
    match (value.as_str(), value.kind()) {
        (Some(string), _) => {
            let marks = Marks::of(value);
            if w.is_native && marks != Marks::default() {
                w.form(form::MARKED_STRING);
                w.number(marks.token);
                w.number(marks.memcached);
            } else {
                w.form(form::STRING);
            }
            w.string(&string.whole())
        }
        (_, Some(Kind::List)) => lists::save(w, value),
        (_, Some(Kind::Set)) => sets::save(w, value),
        (_, Some(Kind::Zset)) => zsets::save(w, value),
        (_, Some(Kind::Hash)) => hashes::save(w, value),
        (_, Some(Kind::Json)) => json::save(w, value),
        (_, Some(Kind::Stream) | None) => stream::save(w, streams::of(value).ok_or(Refused::Format)?),
    }
}

/// Whether a payload states a later version than Redis 7.2 writes. The first version of the machine's rules refuses those.
#[must_use]
pub(crate) fn is_later_than_redis_7_2(payload: &[u8]) -> bool {
    const REDIS_7_2: u16 = 11;
    trailer::version(payload) > REDIS_7_2
}

/// Whether this form is one of hashes with fields that expire.
fn is_expiring_hash(form: u8) -> bool {
    matches!(form, form::HASH_METADATA | form::HASH_LISTPACK_EX)
}

/// Whether a valid payload has a value in a form that Redis 7.2 doesn't know. Earlier versions of the machine's rules refuse those.
#[must_use]
pub(crate) fn is_of_redis_8(payload: &[u8]) -> bool {
    let form = trailer::open(payload).and_then(|body| body.first());
    let is_newer = |form: &u8| matches!(*form, form::STREAM_LISTPACKS_4 | form::STREAM_LISTPACKS_5);
    form.is_some_and(|form| is_expiring_hash(*form) || is_newer(form))
}

/// Decodes a payload of `DUMP`, from Quorate or from Redis.
///
/// # Errors
/// The payload is malformed, or its value is larger than [`DUMPED_BYTES_MAX`].
pub fn load(payload: &[u8]) -> Result<Value, Refused> {
    load_within(payload, DUMPED_BYTES_MAX)
}

/// As [`load`], with another limit.
///
/// # Errors
/// The payload is malformed, or its value is larger than `limit`.
pub fn load_within(payload: &[u8], limit: usize) -> Result<Value, Refused> {
    load_from(payload, &mut Budget::of(limit), Rules::NEWEST)
}

/// As [`load`], for several payloads of a log entry under these rules.
///
/// # Errors
/// A payload is malformed, or the values together are larger than `limit`.
pub fn load_all<'a>(
    payloads: impl Iterator<Item = &'a [u8]>,
    limit: usize,
    rules: Rules,
) -> Result<Vec<Value>, Refused> {
    let mut budget = Budget::of(limit);
    payloads
        .map(|payload| load_from(payload, &mut budget, rules))
        .collect()
}

fn load_from(payload: &[u8], budget: &mut Budget, rules: Rules) -> Result<Value, Refused> {
    let body = trailer::open(payload).ok_or(Refused::Trailer)?;
    let mut r = Reader::new(body);
    (r.budget, r.rules) = (*budget, rules);
    let value = match r.byte()? {
        form::STRING => {
            let string = r.blob()?;
            r.budget.take(string.len())?;
            Value::Str(string)
        }
        form::MARKED_STRING if rules >= Rules::STANDBYS => {
            let (token, memcached, string) = (r.number()?, r.number()?, r.blob()?);
            r.budget.take(string.len())?;
            let marks = Marks { token, memcached };
            marks.on(string).ok_or(Refused::Format)?
        }
        form @ (form::LIST | form::LIST_ZIPLIST | form::LIST_QUICKLIST | form::LIST_QUICKLIST_2) => {
            lists::load(&mut r, form)?
        }
        form @ (form::SET | form::SET_INTSET | form::SET_LISTPACK) => sets::load(&mut r, form)?,
        form @ (form::ZSET | form::ZSET_2 | form::ZSET_ZIPLIST | form::ZSET_LISTPACK) => {
            zsets::load(&mut r, form)?
        }
        form @ (form::HASH | form::HASH_ZIPLIST | form::HASH_LISTPACK) => hashes::load(&mut r, form)?,
        form::MODULE if rules >= Rules::JSON => json::load(&mut r)?,
        form::HASH_METADATA => hashes::load_expiring(&mut r)?,
        form::HASH_LISTPACK_EX => hashes::load_packed_expiring(&mut r)?,
        form @ (form::STREAM_LISTPACKS
        | form::STREAM_LISTPACKS_2
        | form::STREAM_LISTPACKS_3
        | form::STREAM_LISTPACKS_4
        | form::STREAM_LISTPACKS_5) => stream::load(&mut r, form)?,
        _ => return Err(Refused::Format),
    };
    *budget = r.budget;
    if r.is_at_end() && !value.is_empty() {
        Ok(value)
    } else {
        Err(Refused::Format)
    }
}

/// Decodes a string as files store names and values: as it is, as a number, or compressed. There is no type code and no trailer.
///
/// # Errors
/// It is malformed, or longer than a string may be.
pub fn string(stored: &[u8]) -> Result<Cow<'_, [u8]>, Refused> {
    let mut r = Reader::new(stored);
    let string = r.string()?;
    r.is_at_end().then_some(string).ok_or(Refused::Format)
}
