//! Whether two payloads of `DUMP` hold the same. Their bytes differ between releases.

use bytes::Bytes;

use crate::base::Millis;
use crate::machine::commands::hll_registers;
use crate::machine::values::list::{self, End};
use crate::machine::values::stream::{self, HELD, Id, Stream};
use crate::machine::values::{Kind, Marks, hash, set, zset};
use crate::machine::{json, rdb};

/// By how much expiries may differ if the old server tells how much time is left, and not until when.
pub(crate) const ROUNDED_MS: Millis = 2000;

/// What one side has replied for a key: the payload, empty if there is no such key, and when it expires; 0: never.
pub(crate) type Answer = (Bytes, Millis);

/// What a key holds, and when it expires; 0: never.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ComparableValue {
    items: Vec<Vec<u8>>,
    expires: Millis,
}

impl ComparableValue {
    /// Leaves out fields of hashes that expire about `now`: one side may have removed them already. Both sides need the same `now`.
    pub(crate) fn new((payload, expires): &Answer, now: Millis) -> ComparableValue {
        let items = match &payload[..] {
            [] => Vec::new(),
            payload => items(payload, now + ROUNDED_MS),
        };
        ComparableValue {
            items,
            expires: *expires,
        }
    }

    /// Whether both hold the same, apart from rounded times.
    fn is_same(&self, other: &ComparableValue) -> bool {
        self.items == other.items
            && (self.expires == 0) == (other.expires == 0)
            && self.expires.abs_diff(other.expires) <= ROUNDED_MS
    }
}

/// Whether both sides hold the same. A key that expires about `now` may be gone on one of them.
pub(crate) fn are_same(one: &Answer, other: &Answer, now: Millis) -> bool {
    let is_gone =
        |(payload, expires): &Answer| payload.is_empty() || (1..=now + ROUNDED_MS).contains(expires);
    let (held, other_held) = (ComparableValue::new(one, now), ComparableValue::new(other, now));
    held.is_same(&other_held)
        || one.1 == other.1 && (becomes(&one.0, &other.0) || becomes(&other.0, &one.0))
        || (is_gone(one) || held.items.is_empty()) && (is_gone(other) || other_held.items.is_empty())
}

/// Whether one stream becomes the other when some of its delayed entries are added.
pub(super) fn becomes(earlier: &[u8], later: &[u8]) -> bool {
    let (Ok(earlier), Ok(later)) = (rdb::load(earlier), rdb::load(later)) else {
        return false;
    };
    let (Some(earlier), Some(later)) = (stream::of(earlier.view()), stream::of(later.view())) else {
        return false;
    };
    let mut earlier = earlier.clone();
    let mut added = later.after(earlier.last);
    added.all(|(id, _)| earlier.promote(id).is_some()) && of_stream(&earlier) == of_stream(later)
}

pub(crate) fn may_drift(payload: &[u8]) -> bool {
    rdb::load(payload).is_ok_and(|value| matches!(value.kind(), Some(Kind::Hash | Kind::Json)))
}

/// Joins parts so that no others give the same.
fn joined(parts: &[&[u8]]) -> Vec<u8> {
    let mut all = Vec::new();
    for part in parts {
        all.extend_from_slice(&part.len().to_le_bytes());
        all.extend_from_slice(part);
    }
    all
}

/// What a payload of `DUMP` holds, in an order that doesn't depend on the encoding. Without what differs by nature, such as when a
/// consumer was last seen, or the estimate that Redis caches in a HyperLogLog.
fn items(payload: &[u8], now: Millis) -> Vec<Vec<u8>> {
    let Ok(mut value) = rdb::load(payload) else {
        return vec![b"a value that can't be read".to_vec(), payload.to_vec()];
    };
    value.drop_expired(now);
    if let Some(string) = value.as_str() {
        let string = string.whole().into_owned();
        let marks = Marks::of(value.view());
        return match hll_registers(&string) {
            Some(registers) => vec![b"HyperLogLog".to_vec(), registers],
            None if marks == Marks::default() => vec![string],
            None => vec![string, format!("{marks:?}").into_bytes()],
        };
    }
    let mut items: Vec<Vec<u8>> = match value.kind() {
        Some(Kind::List) => {
            return list::iter(value.view(), End::Left)
                .map(|item| item.to_vec())
                .collect();
        }
        Some(Kind::Set) => set::iter(value.view()).map(|item| item.to_vec()).collect(),
        Some(Kind::Zset) => {
            let each = zset::iter(value.view());
            each.map(|(member, score)| joined(&[&member, &score.into_inner().to_le_bytes()]))
                .collect()
        }
        Some(Kind::Hash) => {
            let expiry = |field: &[u8]| hash::expiry(value.view(), field).unwrap_or(0).to_le_bytes();
            let each = hash::iter(value.view());
            each.map(|(field, text)| joined(&[&field, &text, &expiry(&field)]))
                .collect()
        }
        Some(Kind::Json) => vec![
            b"JSON".to_vec(),
            json::sorted_text(value.view()).unwrap_or_default(),
        ],
        Some(Kind::Stream) | None => stream::of(value.view()).map(of_stream).unwrap_or_default(),
    };
    items.sort_unstable();
    items
}

fn of_stream(stream: &Stream) -> Vec<Vec<u8>> {
    let mut all = vec![stream.last.to_string().into_bytes()];
    for (id, fields) in stream.range(..) {
        let id = id.to_string();
        let parts: Vec<&[u8]> = [id.as_bytes()].into_iter().chain(fields.items()).collect();
        all.push(joined(&parts));
    }
    for (place, fields) in stream.delayed() {
        let place = format!("delayed {place}");
        let parts: Vec<&[u8]> = [place.as_bytes()].into_iter().chain(fields.items()).collect();
        all.push(joined(&parts));
    }
    for (name, group) in stream.groups().filter(|(name, _)| name[..] != *HELD) {
        if let Some(dead) = &group.dead_letters {
            all.push(joined(&[
                b"dead letters",
                name,
                &dead.stream,
                &dead.deliveries_max.to_le_bytes(),
            ]));
        }
        all.push(joined(&[name, group.delivered.to_string().as_bytes()]));
        for (id, pending) in group.pending(Id::ZERO) {
            all.push(joined(&[name, id.to_string().as_bytes(), &pending.consumer]));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::rdb::dump;
    use crate::machine::values::Value;

    #[test]
    fn equal_sets_in_another_order_are_equal() {
        let payload = |members: [&[u8]; 2]| dump(set::of(members).view()).expect("it is small");
        let (one, other) = (payload([b"a", b"b"]), payload([b"b", b"a"]));
        assert_eq!(items(&one, 0), items(&other, 0));
        assert_ne!(items(&one, 0), items(&payload([b"a", b"c"]), 0));
    }

    #[test]
    fn a_field_that_expires_during_the_comparison_makes_no_difference() {
        let mut value = Value::empty(Kind::Hash);
        let mut answer = |field: &[u8], expires| {
            assert!(hash::insert(
                &mut value,
                field,
                b"text",
                crate::machine::Rules::NEWEST
            ));
            assert!(expires == 0 || hash::expire(&mut value, field, expires));
            (Bytes::from(dump(value.view()).expect("it is small")), 0)
        };
        let (without, with, later) = (answer(b"a", 0), answer(b"b", 5001), answer(b"c", 50_000));
        assert!(are_same(&without, &with, 5000));
        assert!(!are_same(&without, &with, 1000) && !are_same(&with, &later, 5000));
    }

    #[test]
    fn joined_parts_are_not_confused() {
        assert_ne!(joined(&[b"ab", b"c"]), joined(&[b"a", b"bc"]));
    }
}
