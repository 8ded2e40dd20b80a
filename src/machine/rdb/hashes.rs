//! Encodes and decodes hashes in RDB payloads: as single fields and values, or in one packed blob if they are few and short.
//!
//! Since Redis 7.4, both have a form for hashes with fields that expire. It begins with the earliest of these times, in 8 bytes:
//!
//! ```text
//!  HASH_METADATA     earliest  count  ( time - earliest + 1, or 0 if the field doesn't expire;  field;  value ) …
//!  HASH_LISTPACK_EX  earliest  listpack of ( field  value  time, or 0 ) …, those that expire first, by time
//! ```
//!
//! Valkey 9 has a form of its own: `count  ( field  value  time in 8 bytes, or -1 ) …`.

use std::borrow::Cow;

use super::listpack::{self, Builder};
use super::packing::{Items, Packing};
use super::reader::Reader;
use super::writer::Writer;
use super::{PACKED_ITEM_BYTES_MAX, Refused, form, ziplist};
use crate::values::{Item, Kind, PACKED_BYTES_MAX, Value, ValueRef, hash};
use quorate_base::Millis;

const VALKEY_HASH: u8 = 22;
/// The most fields of a hash that Redis packs.
const PACKED_FIELDS_MAX: usize = 512;
/// The latest time at which a field can expire in Redis.
const EXPIRY_MAX: Millis = (1 << 48) - 1;

fn insert(r: &Reader<'_>, value: &mut Value, field: &[u8], field_value: &[u8]) -> Result<(), Refused> {
    let new = hash::insert(value, field, field_value, r.rules);
    new.then_some(()).ok_or(Refused::Format)
}

fn pairs<P: Packing>(r: &mut Reader<'_>, mut items: Items<'_, P>, value: &mut Value) -> Result<(), Refused> {
    // Each insert into a small hash would copy all of it, so the first fields are packed at once.
    let (mut first, mut bytes) = (Vec::new(), 0);
    while bytes < PACKED_BYTES_MAX
        && let Some(pair) = pair(r, &mut items)?
    {
        bytes += pair.iter().map(|item| item.len() + 1).sum::<usize>();
        first.extend(pair);
    }
    match hash::packed(&first) {
        Some(packed) => *value = packed,
        None => first
            .chunks_exact(2)
            .try_for_each(|pair| insert(r, value, &pair[0], &pair[1]))?,
    }
    while let Some([field, field_value]) = pair(r, &mut items)? {
        insert(r, value, &field, &field_value)?;
    }
    Ok(())
}

/// The next field and its value.
fn pair<'a, P: Packing>(
    r: &mut Reader<'_>,
    items: &mut Items<'a, P>,
) -> Result<Option<[Cow<'a, [u8]>; 2]>, Refused> {
    let Some(field) = items.next() else {
        return Ok(None);
    };
    let (field, field_value) = (field?.text(), items.want()?.text());
    r.budget.take(field.len())?;
    r.budget.take(field_value.len())?;
    Ok(Some([field, field_value]))
}

pub(crate) fn load(r: &mut Reader<'_>, form: u8) -> Result<Value, Refused> {
    let mut value = Value::empty(Kind::Hash);
    if form == form::HASH {
        for _ in 0..r.number()? {
            let (field, field_value) = (r.element()?, r.element()?);
            insert(r, &mut value, &field, &field_value)?;
        }
        return Ok(value);
    }
    let blob = r.string()?;
    if form == form::HASH_LISTPACK {
        pairs(r, listpack::items(&blob)?, &mut value)?;
    } else {
        pairs(r, ziplist::items(&blob)?, &mut value)?;
    }
    Ok(value)
}

/// Sets when a field expires, unless `at` is 0.
fn expire(value: &mut Value, field: &[u8], at: Millis) -> Result<(), Refused> {
    let done = at == 0 || at <= EXPIRY_MAX && hash::expire(value, field, at);
    done.then_some(()).ok_or(Refused::Format)
}

pub(crate) fn load_expiring(r: &mut Reader<'_>) -> Result<Value, Refused> {
    let mut value = Value::empty(Kind::Hash);
    let earliest = u64::from_le_bytes(r.array()?);
    for _ in 0..r.number()? {
        let at = match r.number()? {
            0 => 0,
            after => earliest.checked_add(after - 1).ok_or(Refused::Format)?,
        };
        let (field, field_value) = (r.element()?, r.element()?);
        insert(r, &mut value, &field, &field_value)?;
        expire(&mut value, &field, at)?;
    }
    Ok(value)
}

pub(crate) fn load_packed_expiring(r: &mut Reader<'_>) -> Result<Value, Refused> {
    let mut value = Value::empty(Kind::Hash);
    // The earliest time, which is that of the first field.
    r.bytes(size_of::<Millis>())?;
    let blob = r.string()?;
    let mut items = listpack::items(&blob)?;
    while let Some(field) = items.next() {
        let (field, field_value) = (field?.text(), items.want()?.text());
        let at = u64::try_from(items.want_int()?).map_err(|_| Refused::Format)?;
        r.budget.take(field.len())?;
        r.budget.take(field_value.len())?;
        insert(r, &mut value, &field, &field_value)?;
        expire(&mut value, &field, at)?;
    }
    Ok(value)
}

/// Whether Redis would store the hash in one packed blob.
pub(crate) fn is_packed(value: ValueRef<'_>) -> bool {
    let short = |item: &[u8]| item.len() <= PACKED_ITEM_BYTES_MAX;
    value.len() <= PACKED_FIELDS_MAX
        && hash::iter(value).all(|(field, field_value)| short(&field) && short(&field_value))
}

/// Encodes a hash with fields that expire, the first of them at `earliest`.
fn save_expiring(w: &mut Writer, value: ValueRef<'_>, earliest: Millis) -> Result<(), Refused> {
    let time = |field: &Item<'_>| hash::expiry(value, field);
    if is_packed(value) {
        w.form(form::HASH_LISTPACK_EX);
        w.bytes(&earliest.to_le_bytes())?;
        let mut fields: Vec<_> = hash::iter(value).collect();
        fields.sort_by_key(|(field, _)| time(field).unwrap_or(Millis::MAX));
        let mut all = Builder::new();
        for (field, field_value) in fields {
            all.push(&field);
            all.push(&field_value);
            all.push_int(time(&field).map_or(0, u64::cast_signed));
        }
        return w.string(&all.finish());
    }
    save_expiring_in_order(w, value, earliest)
}

/// As [`save_expiring`], in the form that keeps the order of the fields.
pub(super) fn save_expiring_in_order(
    w: &mut Writer,
    value: ValueRef<'_>,
    earliest: Millis,
) -> Result<(), Refused> {
    w.form(form::HASH_METADATA);
    w.bytes(&earliest.to_le_bytes())?;
    w.count(value.len());
    for (field, field_value) in hash::iter(value) {
        w.number(hash::expiry(value, &field).map_or(0, |at| at - earliest + 1));
        w.element(&field)?;
        w.element(&field_value)?;
    }
    Ok(())
}

/// Saves a hash with fields that expire as Valkey 9 does.
pub(super) fn save_for_valkey(w: &mut Writer, value: ValueRef<'_>) -> Result<(), Refused> {
    w.form(VALKEY_HASH);
    w.count(value.len());
    for (field, field_value) in hash::iter(value) {
        w.element(&field)?;
        w.element(&field_value)?;
        w.bytes(
            &hash::expiry(value, &field)
                .map_or(-1, u64::cast_signed)
                .to_le_bytes(),
        )?;
    }
    Ok(())
}

pub(crate) fn save(w: &mut Writer, value: ValueRef<'_>) -> Result<(), Refused> {
    if let Some(earliest) = value.next_expiry() {
        return save_expiring(w, value, earliest);
    }
    if is_packed(value) {
        w.form(form::HASH_LISTPACK);
        let mut all = Builder::new();
        for (field, field_value) in hash::iter(value) {
            all.push(&field);
            all.push(&field_value);
        }
        return w.string(&all.finish());
    }
    w.form(form::HASH);
    w.count(value.len());
    for (field, field_value) in hash::iter(value) {
        w.element(&field)?;
        w.element(&field_value)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rdb::{dump, load as load_payload, trailer};

    /// A hash with these fields, each with a value and a time, or 0.
    fn hash_of(fields: &[(&str, &str, Millis)]) -> Value {
        let mut value = Value::empty(Kind::Hash);
        for (field, text, at) in fields {
            assert_eq!(
                insert(&Reader::new(&[]), &mut value, field.as_bytes(), text.as_bytes()),
                Ok(())
            );
            assert_eq!(expire(&mut value, field.as_bytes(), *at), Ok(()));
        }
        value
    }

    fn body(value: &Value) -> Vec<u8> {
        let payload = dump(value.view()).expect("it fits");
        assert_eq!(
            trailer::version(&payload),
            if value.view().next_expiry().is_some() {
                12
            } else {
                10
            }
        );
        trailer::open(&payload).expect("a trailer").to_vec()
    }

    fn loaded(body: &[u8]) -> Result<Value, Refused> {
        load_payload(&trailer::seal(body.to_vec()))
    }

    /// The expected bytes follow `rdb.c` and `t_hash.c` of Redis 7.4.
    #[test]
    fn fields_that_expire_are_encoded_as_in_redis_7_4() {
        let few = hash_of(&[("a", "x", 0), ("b", "y", 300), ("c", "7", 5)]);
        let mut expected = vec![25, 5, 0, 0, 0, 0, 0, 0, 0, 31, 31, 0, 0, 0, 9, 0];
        expected.extend([0x81, b'c', 2, 7, 1, 5, 1]);
        expected.extend([0x81, b'b', 2, 0x81, b'y', 2, 0xc1, 0x2c, 2]);
        expected.extend([0x81, b'a', 2, 0x81, b'x', 2, 0, 1, 0xff]);
        assert_eq!(body(&few), expected);
        let again = loaded(&expected).expect("a hash");
        assert_eq!(again, hash_of(&[("c", "7", 5), ("b", "y", 300), ("a", "x", 0)]));

        let long = "x".repeat(65);
        let mut expected = vec![24, 5, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1, b'a', 0x40, 65];
        expected.extend_from_slice(long.as_bytes());
        expected.extend([2, 1, b'b', 1, b'y']);
        let mut with_long = hash_of(&[("a", &long, 0), ("b", "y", 6)]);
        let mut later = expected.clone();
        later[1] = 6;
        let at = later.len() - 5;
        later[at] = 1;
        assert_eq!(body(&with_long), later);
        // The earliest time may be one that no field has any more.
        assert_eq!(loaded(&expected), Ok(with_long.clone()));
        assert_eq!(with_long.drop_expired(6), 1);
        assert_eq!(body(&with_long)[0], form::HASH);
    }

    #[test]
    fn wrong_times_are_refused() {
        let packed = |time: &[u8]| {
            let entries = [&[0x81, b'f', 2, 1, 1][..], time, &[0xff]].concat();
            let len = u8::try_from(6 + entries.len()).expect("short");
            [
                &[25, 0, 0, 0, 0, 0, 0, 0, 0, len, len, 0, 0, 0, 3, 0][..],
                &entries,
            ]
            .concat()
        };
        assert!(loaded(&packed(&[9, 1])).is_ok());
        // -1, and a string.
        assert_eq!(loaded(&packed(&[0xdf, 0xff, 2])), Err(Refused::Format));
        assert_eq!(loaded(&packed(&[0x81, b'x', 2])), Err(Refused::Format));
        let single = |earliest: Millis, after: u8| {
            [&[24][..], &earliest.to_le_bytes(), &[1, after, 1, b'f', 1, b'v']].concat()
        };
        assert!(loaded(&single(EXPIRY_MAX, 1)).is_ok());
        for (earliest, after) in [(EXPIRY_MAX, 2), (Millis::MAX, 2), (Millis::MAX, 1), (0, 1)] {
            let value = loaded(&single(earliest, after));
            assert_eq!(value.is_ok(), earliest == 0, "{earliest} {after}");
        }
    }

    #[test]
    fn a_loaded_hash_is_stored_as_if_its_fields_were_inserted_one_by_one() {
        // The sizes go beyond the largest packed hash, and come close to it from both sides.
        for (fields, bytes) in
            (1..60).flat_map(|fields| (0..=PACKED_ITEM_BYTES_MAX).map(move |bytes| (fields, bytes)))
        {
            let mut inserted = Value::empty(Kind::Hash);
            for field in (10..10 + fields).rev() {
                assert!(hash::insert(
                    &mut inserted,
                    format!("f{field}").as_bytes(),
                    &vec![b'x'; bytes],
                    crate::Rules::NEWEST
                ));
            }
            let payload = crate::rdb::dump(inserted.view()).expect("it is small");
            assert_eq!(payload[0], form::HASH_LISTPACK);
            assert_eq!(
                crate::rdb::load(&payload),
                Ok(inserted),
                "{fields} fields of {bytes} bytes"
            );
        }
    }

    #[test]
    fn a_hash_with_a_field_twice_is_not_packed() {
        assert!(hash::packed(&["a", "b", "b", "a"]).is_some());
        assert!(hash::packed(&["a", "1", "b", "2", "a", "3"]).is_none());
    }
}
