//! Sets back the times inside a value, for a backup of a shard whose replicated time was ahead of the clocks.
//!
//! All of them move by the same amount, so whatever was due in a minute is due in a minute. The ids of a stream's entries stay, although they
//! were made from that time: clients have stored them, and they must never fall.

use super::{Refused, dump_exact, form, is_expiring_hash, load_within};
use crate::values::stream::{self, Group, Id, Pending, Stream};
use crate::values::{Key, Value, hash};
use quorate_base::Millis;
use quorate_base::limits::IMPORTED_BYTES_MAX;

/// The payload with its times set back. `None`: values of its type have no times.
///
/// # Errors
/// The payload is malformed.
pub fn rewound(payload: &[u8], by: Millis) -> Result<Option<Vec<u8>>, Refused> {
    let rewind: fn(&mut Value, Millis) = match payload.first() {
        Some(&code) if is_expiring_hash(code) => rewind_fields,
        Some(&code) if form::STREAMS.contains(&code) => |value, by| rewind_stream(stream::of_mut(value), by),
        _ => return Ok(None),
    };
    let mut value = load_within(payload, IMPORTED_BYTES_MAX)?;
    rewind(&mut value, by);
    dump_exact(value.view()).map(Some)
}

fn rewind_fields(value: &mut Value, by: Millis) {
    let before = value.clone();
    for (field, _) in hash::iter(before.view()) {
        if let Some(at) = hash::expiry(before.view(), &field) {
            // In a payload, 0 means that the field doesn't expire.
            hash::expire(value, &field, at.saturating_sub(by).max(1));
        }
    }
}

fn rewind_stream(stream: &mut Stream, by: Millis) {
    let places: Vec<Id> = stream.delayed().map(|(place, _)| place).collect();
    let delayed = places
        .into_iter()
        .filter_map(|place| Some((place.ms, stream.undelay(place)?)));
    for (due, fields) in delayed.collect::<Vec<_>>() {
        stream.delay(due.saturating_sub(by), fields);
    }
    let groups: Vec<Key> = stream.groups().map(|(name, _)| name.clone()).collect();
    for name in groups {
        stream.edit_group(&name, |_, group| rewind_group(group, by));
    }
}

/// A time of delivery in the future would keep other consumers from claiming the entry until then.
fn rewind_group(group: &mut Group, by: Millis) {
    let before = group.clone();
    for (id, pending) in before
        .pending(Id::ZERO)
        .filter(|(id, _)| !before.is_released(*id))
    {
        let at = pending.at.saturating_sub(by);
        group.set(
            id,
            Pending {
                at,
                ..pending.clone()
            },
        );
    }
    for (name, consumer) in before.consumers() {
        group.see(name, consumer.seen.saturating_sub(by));
        group.set_active(name, consumer.active().map(|at| at.saturating_sub(by)));
    }
}
