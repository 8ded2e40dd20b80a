//! What clients can observe of a value, but Redis 7.0 has no place for. A file has it in a fact right before the key. Redis and earlier
//! releases of Quorate ignore facts that they don't know, so they load such a file all the same.
//!
//! | value | fact |
//! |---|---|
//! | a string | its [`Marks`]: the token of a lock, and the flags of memcached clients |
//! | a stream | for each consumer that got nothing when it was last seen: its group, its name, and 1 + when it last got an entry, or 0 |

use super::reader::Reader;
use super::writer::Writer;
use super::{Refused, dump_exact, form, load_within, trailer};
use crate::values::{Marks, ValueRef, stream};
use quorate_base::limits::{BULK_BYTES_MAX, IMPORTED_BYTES_MAX};

/// The name of the fact.
pub const EXTRAS_FACT: &str = "quorate-extras";

/// The fact for a value. `None`: it needs none.
pub(super) fn of(value: ValueRef<'_>) -> Option<Vec<u8>> {
    let (mut w, marks) = (Writer::without_limit(), Marks::of(value));
    if marks != Marks::default() {
        w.number(marks.token);
        w.number(marks.memcached);
    }
    for (name, group) in stream::of(value).into_iter().flat_map(stream::Stream::groups) {
        for (consumer, active) in group.unserved() {
            for text in [name, consumer] {
                w.count(text.len());
                w.append(text);
            }
            w.number(active.map_or(0, |at| at.saturating_add(1)));
        }
    }
    // Readers take no longer fact, and no cluster takes back a stream with so many consumers.
    Some(w.take()).filter(|fact| !fact.is_empty() && fact.len() < BULK_BYTES_MAX / 2)
}

/// A payload for `RESTORE` that also has what the fact before its key tells.
///
/// # Errors
/// The payload is malformed, or the fact doesn't fit to it.
pub fn with_extras(payload: &[u8], fact: &[u8]) -> Result<Vec<u8>, Refused> {
    match trailer::open(payload).ok_or(Refused::Trailer)? {
        [form::STRING, string @ ..] => Ok(trailer::seal([&[form::MARKED_STRING], fact, string].concat())),
        [code, ..] if form::STREAMS.contains(code) => {
            let (mut value, mut r) = (load_within(payload, IMPORTED_BYTES_MAX)?, Reader::new(fact));
            while !r.is_at_end() {
                let (name, consumer, active) = (r.string()?, r.string()?, r.number()?.checked_sub(1));
                let stream = stream::of_mut(&mut value);
                if stream.edit_group(&name, |_, group| group.set_active(&consumer, active)) != Some(true) {
                    return Err(Refused::Format);
                }
            }
            dump_exact(value.view())
        }
        _ => Err(Refused::Format),
    }
}
