//! Encodes and decodes streams in RDB payloads: entries, then the last id and the counters, then consumer groups, then idempotent producers.

mod entries;
mod groups;
mod producers;
mod queues;

use std::sync::Arc;

pub(crate) use self::queues::{DELAYED, is_reserved_group, may_have_group};
pub use self::queues::{may_be_queue, may_have_dead_letters, without_queue};
use super::reader::Reader;
use super::writer::Writer;
use super::{Refused, form};
use crate::Rules;
use crate::values::stream::{Group, HELD, Id, Stream};
use crate::values::{Large, Value};

const COUNTED_MAX: u64 = i64::MAX.cast_unsigned();

/// Refuses counters above [`COUNTED_MAX`], so that they can be incremented without an overflow.
fn counted(number: u64) -> Result<u64, Refused> {
    if number <= COUNTED_MAX {
        Ok(number)
    } else {
        Err(Refused::Format)
    }
}

fn load_id(r: &mut Reader<'_>) -> Result<Id, Refused> {
    Ok(Id {
        ms: r.number()?,
        seq: r.number()?,
    })
}

fn save_id(w: &mut Writer, id: Id) {
    w.number(id.ms);
    w.number(id.seq);
}

/// Reads an id in the form in which it is a key of Redis's radix trees.
fn load_raw_id(r: &mut Reader<'_>) -> Result<Id, Refused> {
    Ok(raw_id(r.array()?))
}

fn raw_id(bytes: [u8; 16]) -> Id {
    let both = u128::from_be_bytes(bytes);
    Id {
        ms: (both >> 64) as u64,
        seq: both as u64,
    }
}

fn raw_bytes(id: Id) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

pub(crate) fn load(r: &mut Reader<'_>, form: u8) -> Result<Value, Refused> {
    let mut stream = Stream::default();
    for _ in 0..r.number()? {
        entries::load(r, &mut stream)?;
    }
    let newest = stream.last;
    if r.number()? != stream.len() as u64 {
        return Err(Refused::Format);
    }
    stream.last = load_id(r)?;
    stream.added = stream.len() as u64;
    if form != form::STREAM_LISTPACKS {
        // The id of the first entry, which is known already.
        load_id(r)?;
        stream.max_deleted = load_id(r)?;
        stream.added = counted(r.number()?)?;
    }
    if newest > stream.last {
        return Err(Refused::Format);
    }
    let mut reserved = Vec::new();
    for _ in 0..r.number()? {
        let (name, group) = groups::load(r, form, &stream)?;
        if r.rules >= Rules::QUEUES && is_reserved_group(&name) {
            reserved.push((name, group));
        } else if !stream.add_group(&name, group) {
            return Err(Refused::Format);
        }
    }
    for group in &reserved {
        queues::load(r, group, &mut stream)?;
    }
    if form >= form::STREAM_LISTPACKS_4 {
        producers::load(r, &mut stream)?;
    }
    Ok(Value::Large(Arc::new(Large::Stream(stream))))
}

pub(crate) fn save(w: &mut Writer, stream: &Stream) -> Result<(), Refused> {
    // The older form wherever it suffices, so that older servers can read it.
    let released = stream.groups().any(|(_, group)| group.released_len() > 0);
    let form = if released || stream.producers().is_some() {
        form::STREAM_LISTPACKS_5
    } else {
        form::STREAM_LISTPACKS_2
    };
    save_as(w, form, stream)
}

/// An older form leaves out the idempotent producers, and gives released entries to a consumer of their own.
pub(crate) fn save_as(w: &mut Writer, form: u8, stream: &Stream) -> Result<(), Refused> {
    w.form(form);
    entries::save(w, stream)?;
    w.count(stream.len());
    save_id(w, stream.last);
    save_id(w, stream.first().map_or(Id::ZERO, |(id, _)| id));
    save_id(w, stream.max_deleted);
    w.number(stream.added);
    let reserved = queues::count(stream);
    let holds = w.is_native && reserved > 0;
    w.count(stream.groups().len() - usize::from(stream.is_held()) + usize::from(holds) + reserved);
    if holds {
        groups::save(w, form, HELD, &Group::new(Id::MAX, None))?;
    }
    for (name, group) in stream.groups().filter(|(name, _)| name[..] != *HELD) {
        groups::save(w, form, name, group)?;
    }
    queues::save(w, form, stream)?;
    if form >= form::STREAM_LISTPACKS_4 {
        producers::save(w, stream)?;
    }
    Ok(())
}
