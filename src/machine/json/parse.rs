//! Parses JSON with `serde_json`, and writes its canonical text in the same pass.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use xxhash_rust::xxh3::xxh3_64;

use super::work::check_size;
use super::{Element, Number, Precision, too_deep, value_of};
use crate::values::Value;
use quorate_base::Reply;
use quorate_base::limits::JSON_DEPTH_MAX;

/// A value that a client has sent.
#[derive(Debug, Clone)]
pub(crate) struct Parsed {
    /// The canonical text.
    pub(crate) text: Bytes,
    /// How deep its objects and arrays are nested; 0 for a scalar.
    height: u8,
}

impl Parsed {
    /// # Errors
    /// It is no valid JSON, or exceeds a limit.
    pub(crate) fn of(json: &[u8]) -> Result<Parsed, Reply> {
        Parsed::rounded(json, None)
    }

    /// With a precision, the numbers at the start of each array become such floats.
    pub(crate) fn rounded(json: &[u8], precision: Option<Precision>) -> Result<Parsed, Reply> {
        let json = std::str::from_utf8(json).map_err(|e| Reply::err(format!("ERR the JSON text has {e}")))?;
        let mut writer = Writer {
            out: Vec::with_capacity(json.len()),
            keys: Vec::new(),
            depth: 0,
            height: 0,
            precision,
        };
        // It allows as many levels as `JSON_DEPTH_MAX`.
        let mut parser = serde_json::Deserializer::from_str(json);
        let parsed = (&mut writer).deserialize(&mut parser).and_then(|()| parser.end());
        parsed.map_err(|e| Reply::err(format!("ERR {e}")))?;
        check_size(writer.out.len())?;
        Ok(Parsed {
            text: writer.out.into(),
            height: writer.height,
        })
    }

    pub(crate) fn root(&self) -> Element<'_> {
        Element::of(&self.text)
    }

    pub(crate) fn value(&self) -> Value {
        value_of(&self.text)
    }

    /// Checks that the value may stand inside of so many objects and arrays.
    pub(crate) fn fits(&self, depth: u8) -> Result<(), Reply> {
        if usize::from(depth) + usize::from(self.height) > JSON_DEPTH_MAX {
            return Err(too_deep());
        }
        Ok(())
    }
}

/// Checks a text from a log or snapshot, since all other code relies on its form.
pub(super) fn stored(text: &[u8]) -> Result<Bytes, &'static str> {
    let parsed = Parsed::of(text).map_err(|_| "a JSON document that is not valid")?;
    Ok(parsed.text)
}

/// The canonical text of a string.
pub(crate) fn quoted(string: &str) -> Vec<u8> {
    serde_json::Value::from(string).to_string().into_bytes()
}

struct Writer {
    out: Vec<u8>,
    /// The hashes of the keys of all objects that are open.
    keys: Vec<u64>,
    depth: u8,
    height: u8,
    precision: Option<Precision>,
}

impl Writer {
    fn open(&mut self, bracket: u8) {
        self.out.push(bracket);
        self.depth += 1;
        self.height = self.height.max(self.depth);
    }

    /// Each member was followed by a comma.
    fn close(&mut self, bracket: u8) {
        self.out.pop_if(|last| *last == b',');
        self.out.push(bracket);
        self.depth -= 1;
    }

    /// Rounds the value at the end of the text. `false` if that is no number.
    fn round<E: Error>(&mut self, start: usize, precision: Precision) -> Result<bool, E> {
        let Some(number) = Element::of(&self.out[start..]).number() else {
            return Ok(false);
        };
        let rounded = precision.round(number.float());
        if !rounded.is_finite() {
            return Err(E::custom(format!("value out of range for {precision:?}")));
        }
        self.out.truncate(start);
        Number::Float(rounded).write(&mut self.out);
        Ok(true)
    }

    /// Rewrites the object at the end of the text: a repeated key keeps its first place, and gets its last value.
    fn drop_repeated_keys(&mut self, start: usize) {
        let text = self.out.split_off(start);
        let members = || Element::of(&text).members();
        let mut last: BTreeMap<&[u8], Element<'_>> = BTreeMap::new();
        last.extend(members().map(|member| (member.key(), member)));
        self.open(b'{');
        for member in members().filter_map(|member| last.remove(member.key())) {
            self.out
                .extend_from_slice(&text[member.member_start()..member.range().end]);
            self.out.push(b',');
        }
        self.close(b'}');
    }
}

impl<'de> DeserializeSeed<'de> for &mut Writer {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Writer {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.out.extend_from_slice(b"null");
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.out.extend_from_slice(if value { b"true" } else { b"false" });
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        Number::Integer(value).write(&mut self.out);
        Ok(())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        Number::Unsigned(value).write(&mut self.out);
        Ok(())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        Number::Float(value).write(&mut self.out);
        Ok(())
    }

    /// Only a string without escapes can be borrowed, and it needs none.
    fn visit_borrowed_str<E: Error>(self, value: &'de str) -> Result<(), E> {
        self.out.push(b'"');
        self.out.extend_from_slice(value.as_bytes());
        self.out.push(b'"');
        Ok(())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        serde_json::to_writer(&mut self.out, value).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.open(b'[');
        let (mut start, mut precision) = (self.out.len(), self.precision);
        while members.next_element_seed(&mut *self)?.is_some() {
            if let Some(wanted) = precision
                && !self.round(start, wanted)?
            {
                precision = None;
            }
            self.out.push(b',');
            start = self.out.len();
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        let (start, outer_keys) = (self.out.len(), self.keys.len());
        self.open(b'{');
        let mut key = self.out.len();
        while members.next_key_seed(&mut *self)?.is_some() {
            self.keys.push(xxh3_64(&self.out[key..]));
            self.out.push(b':');
            members.next_value_seed(&mut *self)?;
            self.out.push(b',');
            key = self.out.len();
        }
        self.close(b'}');
        let keys = &mut self.keys[outer_keys..];
        keys.sort_unstable();
        if keys.windows(2).any(|pair| pair[0] == pair[1]) {
            self.drop_repeated_keys(start);
        }
        self.keys.truncate(outer_keys);
        Ok(())
    }
}
