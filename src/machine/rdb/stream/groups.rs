//! Encodes and decodes the consumer groups of a stream in an RDB payload, with their consumers and pending entries.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::super::reader::Reader;
use super::super::writer::Writer;
use super::super::{Refused, form};
use super::{COUNTED_MAX, Id, Stream, counted, load_id, load_raw_id, raw_bytes, save_id};
use crate::Rules;
use crate::commands::added_up_to;
use crate::values::stream::{Group, Pending};
use quorate_base::Millis;

/// Pending entries (time of the last delivery, number of deliveries) whose consumer has not been read yet.
type Open = BTreeMap<Id, (Millis, u64)>;

/// Stands for an unknown number of entries read by the group.
const UNKNOWN: u64 = u64::MAX;

/// The time of activity of a consumer that never got an entry.
const NEVER: i64 = -1;

/// The consumer that has the released entries in a form without them. They have been idle since 1970, so anybody can claim them.
const RELEASED: &[u8] = b"quorate:released";

/// Reads a time; one before the epoch becomes the epoch.
fn time(r: &mut Reader<'_>) -> Result<Millis, Refused> {
    let ms = i64::from_le_bytes(r.array()?);
    Ok(u64::try_from(ms).unwrap_or(0))
}

fn save_time(w: &mut Writer, ms: Millis) -> Result<(), Refused> {
    w.bytes(&i64::try_from(ms).unwrap_or(i64::MAX).to_le_bytes())
}

pub(crate) fn load<'a>(
    r: &mut Reader<'a>,
    form: u8,
    stream: &Stream,
) -> Result<(Cow<'a, [u8]>, Group), Refused> {
    let name = r.element()?;
    let delivered = load_id(r)?;
    let read = if form == form::STREAM_LISTPACKS {
        added_up_to(stream, delivered)
    } else {
        match r.number()? {
            UNKNOWN => None,
            read => Some(counted(read)?),
        }
    };
    let mut open = Open::new();
    for _ in 0..r.number()? {
        let pending = (load_raw_id(r)?, (time(r)?, counted(r.number()?)?));
        r.budget.take(size_of_val(&pending))?;
        if open.insert(pending.0, pending.1).is_some() {
            return Err(Refused::Format);
        }
    }
    let mut group = Group::new(delivered, read);
    for _ in 0..r.number()? {
        consumer(r, form, &mut group, &mut open)?;
    }
    if form == form::STREAM_LISTPACKS_5 {
        for _ in 0..r.number()? {
            let id = load_raw_id(r)?;
            let (_, times) = open.remove(&id).ok_or(Refused::Format)?;
            group.release(id, times);
        }
    }
    // Each pending entry must belong to a consumer or be released.
    if open.is_empty() {
        Ok((name, group))
    } else {
        Err(Refused::Format)
    }
}

fn consumer(r: &mut Reader<'_>, form: u8, group: &mut Group, open: &mut Open) -> Result<(), Refused> {
    let name = r.element()?;
    let seen = time(r)?;
    if !group.see(&name, seen) {
        return Err(Refused::Format);
    }
    if form >= form::STREAM_LISTPACKS_3 {
        let active = u64::try_from(i64::from_le_bytes(r.array()?)).ok();
        if r.rules >= Rules::QUEUES {
            group.set_active(&name, active);
        }
    }
    for _ in 0..r.number()? {
        let id = load_raw_id(r)?;
        let (at, times) = open.remove(&id).ok_or(Refused::Format)?;
        r.budget.take(name.len())?;
        let consumer = name[..].into();
        group.set(id, Pending { consumer, at, times });
    }
    Ok(())
}

pub(crate) fn save(w: &mut Writer, form: u8, name: &[u8], group: &Group) -> Result<(), Refused> {
    if form < form::STREAM_LISTPACKS_5 && group.released_len() > 0 {
        let mut owned = group.clone();
        for (id, _, times) in group.released() {
            let consumer = RELEASED.into();
            owned.set(
                id,
                Pending {
                    consumer,
                    at: 0,
                    times,
                },
            );
        }
        return save(w, form, name, &owned);
    }
    w.element(name)?;
    save_id(w, group.delivered);
    w.number(group.read.unwrap_or(UNKNOWN));
    w.count(group.pending_len());
    for (id, pending) in group.pending(Id::ZERO) {
        w.bytes(&raw_bytes(id))?;
        save_time(w, pending.at)?;
        w.number(pending.times.min(COUNTED_MAX));
    }
    w.count(group.consumers().len());
    for (name, consumer) in group.consumers() {
        w.element(name)?;
        save_time(w, consumer.seen)?;
        if form >= form::STREAM_LISTPACKS_3 {
            match consumer.active() {
                Some(at) => save_time(w, at)?,
                None => w.bytes(&NEVER.to_le_bytes())?,
            }
        }
        w.count(consumer.len());
        for id in consumer.pending(Id::ZERO) {
            w.bytes(&raw_bytes(id))?;
        }
    }
    if form == form::STREAM_LISTPACKS_5 {
        w.count(group.released_len());
        for (id, ..) in group.released() {
            w.bytes(&raw_bytes(id))?;
        }
    }
    Ok(())
}
