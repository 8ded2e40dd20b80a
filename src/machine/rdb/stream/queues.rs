//! Delayed entries and the settings for dead letters, which RDB has no place for. They travel as groups with reserved names, in which the
//! name of each consumer is one record. So Redis loads such a payload, and gives it back unharmed.
//!
//! | group | record |
//! |---|---|
//! | [`DELAYED`] | due time, number among those with this time, number of items, items |
//! | [`DEAD`] | group, destination, maximum of deliveries |
//!
//! These groups have read up to the greatest id, so they hold back no entry.

use std::borrow::Cow;

use super::super::reader::Reader;
use super::super::writer::Writer;
use super::super::{Refused, form};
use super::{Id, Stream, counted, groups, load_id, save_id};
use crate::values::stream::{self, DeadLetters, Group};
use crate::values::{Key, Packed};

/// Both names are too short to be compressed.
pub(crate) const DELAYED: &[u8] = b"\0quorate:delayed";
const DEAD: &[u8] = b"\0quorate:dead";

/// Whether no client may create a group with this name.
pub(crate) fn is_reserved_group(name: &[u8]) -> bool {
    name == DELAYED || name == DEAD
}

/// Whether a payload may be a stream with dead letters. Whoever restores it can have entries added to any key.
#[must_use]
pub fn may_have_dead_letters(payload: &[u8]) -> bool {
    may_have_group(payload, DEAD)
}

/// Whether a payload may be a stream with delayed entries or dead letters.
#[must_use]
pub fn may_be_queue(payload: &[u8]) -> bool {
    may_have_group(payload, DELAYED) || may_have_group(payload, DEAD)
}

/// A payload without delayed entries and settings for dead letters.
///
/// # Errors
/// It is malformed, or too large for `DUMP`.
pub fn without_queue(payload: &[u8]) -> Result<Vec<u8>, Refused> {
    let mut value = super::super::load(payload)?;
    if stream::of(value.view()).is_some() {
        stream::of_mut(&mut value).drop_queue();
    }
    super::super::dump(value.view())
}

pub(crate) fn may_have_group(payload: &[u8], group: &[u8]) -> bool {
    let is_stream = payload.first().is_some_and(|code| form::STREAMS.contains(code));
    is_stream && payload.windows(group.len()).any(|name| name == group)
}

fn record(write: impl FnOnce(&mut Writer)) -> Vec<u8> {
    let mut w = Writer::without_limit();
    write(&mut w);
    w.take()
}

fn plain(w: &mut Writer, bytes: &[u8]) {
    w.count(bytes.len());
    w.append(bytes);
}

/// The number of groups that [`save`] writes.
pub(super) fn count(stream: &Stream) -> usize {
    let has_dead_letters = stream.groups().any(|(_, group)| group.dead_letters.is_some());
    usize::from(stream.next_due().is_some()) + usize::from(has_dead_letters)
}

pub(super) fn save(w: &mut Writer, form: u8, stream: &Stream) -> Result<(), Refused> {
    let delayed = stream.delayed().map(|(place, fields)| {
        record(|w| {
            save_id(w, place);
            w.count(fields.items().count());
            fields.items().for_each(|item| plain(w, item));
        })
    });
    save_group(w, form, DELAYED, delayed)?;
    let dead = stream.groups().filter_map(|(name, group)| {
        let dead_letters = group.dead_letters.as_ref()?;
        Some(record(|w| {
            plain(w, name);
            plain(w, &dead_letters.stream);
            w.number(dead_letters.deliveries_max);
        }))
    });
    save_group(w, form, DEAD, dead)
}

fn save_group(
    w: &mut Writer,
    form: u8,
    name: &[u8],
    records: impl Iterator<Item = Vec<u8>>,
) -> Result<(), Refused> {
    let mut group = Group::new(Id::MAX, None);
    for record in records {
        group.see(&record, 0);
    }
    if group.consumers().len() == 0 {
        return Ok(());
    }
    groups::save(w, form, name, &group)
}

/// Takes the records of a reserved group, after all other groups were loaded.
pub(super) fn load(
    r: &mut Reader<'_>,
    (name, group): &(Cow<'_, [u8]>, Group),
    stream: &mut Stream,
) -> Result<(), Refused> {
    // A compressed name would be hidden from `may_have_dead_letters`.
    if matches!(name, Cow::Owned(_)) {
        return Err(Refused::Format);
    }
    for (record, _) in group.consumers() {
        let mut inner = Reader::new(record);
        inner.budget = r.budget;
        let fits = if **name == *DELAYED {
            load_delayed(&mut inner, stream)?
        } else {
            load_dead(&mut inner, stream)?
        };
        if !fits || !inner.is_at_end() {
            return Err(Refused::Format);
        }
        r.budget = inner.budget;
    }
    Ok(())
}

fn load_delayed(r: &mut Reader<'_>, stream: &mut Stream) -> Result<bool, Refused> {
    let place = load_id(r)?;
    counted(place.ms.max(place.seq))?;
    let mut items = Vec::new();
    for _ in 0..r.number()? {
        items.push(r.element()?);
    }
    Ok(!items.is_empty() && items.len().is_multiple_of(2) && stream.delay_at(place, Packed::of(&items)))
}

/// Dead letters that wait are set aside, so that a restore can't overwrite their destination after they have been moved. Those of a
/// held stream stay, since nothing moves them.
fn load_dead(r: &mut Reader<'_>, stream: &mut Stream) -> Result<bool, Refused> {
    let (name, to, deliveries_max) = (r.element()?, r.element()?, counted(r.number()?)?);
    let is_held = stream.is_held();
    let set = stream.edit_group(&name, |_, group| {
        let stream = Key::from(&to[..]);
        let before = group.dead_letters.replace(DeadLetters {
            stream,
            deliveries_max,
        });
        if !is_held {
            group.set_dead_aside();
        }
        before.is_none()
    });
    Ok(deliveries_max > 0 && set == Some(true))
}
