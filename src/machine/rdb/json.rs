//! JSON documents as RedisJSON stores them: a module's value, which begins with the module's id and the version of its encoding.
//!
//! | version | written by | content |
//! |---|---|---|
//! | 0 | RedisJSON 1 | a tree of typed nodes |
//! | 2 | RedisJSON 2.0 before its release | the text, and the name of an index |
//! | 3 | RedisJSON 2 to 8.6, valkey-json, Quorate | the text |
//! | 4 | Redis 8.8 | CBOR: see `json/cbor.rs` |

mod cbor;

use super::reader::Reader;
use super::writer::Writer;
use super::{Refused, form};
use crate::json::{self, Number, Parsed, quoted};
use crate::values::{Value, ValueRef};
use quorate_base::limits::{JSON_BYTES_MAX, JSON_DEPTH_MAX};

/// The type's name `ReJSON-RL`, with six bits for each character. Ten bits for the version follow it.
const NAME: u64 = 0x45e2_5238_df91_2c00 >> 10;
const TEXT_VERSION: u64 = 3;

/// Each item of a module's value begins with its type.
mod item {
    pub(super) const END: u64 = 0;
    pub(super) const SIGNED: u64 = 1;
    pub(super) const UNSIGNED: u64 = 2;
    pub(super) const DOUBLE: u64 = 4;
    pub(super) const STRING: u64 = 5;
}

/// Whether a module's value, without its type code, is a JSON document.
#[must_use]
pub fn is_json(stored: &[u8]) -> bool {
    Reader::new(stored).number().is_ok_and(|id| id >> 10 == NAME)
}

pub(super) fn save(w: &mut Writer, value: ValueRef<'_>) -> Result<(), Refused> {
    w.form(form::MODULE);
    w.number(NAME << 10 | TEXT_VERSION);
    w.number(item::STRING);
    w.string(&json::text(value).ok_or(Refused::Format)?)?;
    w.number(item::END);
    Ok(())
}

pub(super) fn load(r: &mut Reader<'_>) -> Result<Value, Refused> {
    let id = r.number()?;
    let mut text = Vec::new();
    match (id >> 10, id & 0x3ff) {
        (NAME, 0) => node(r, 0, &mut text)?,
        (NAME, 2) => {
            text = string(r)?;
            if unsigned(r)? > 0 {
                string(r).and_then(|_| string(r))?;
            }
        }
        (NAME, TEXT_VERSION) => text = string(r)?,
        (NAME, 4) => text = cbor::text(&string(r)?)?,
        _ => return Err(Refused::Format),
    }
    expect(r, item::END)?;
    r.budget.take(text.len())?;
    match Parsed::of(&text) {
        Ok(parsed) => Ok(parsed.value()),
        Err(reply) if reply.resembles_limit() => Err(Refused::TooLarge(JSON_BYTES_MAX)),
        Err(_) => Err(Refused::Format),
    }
}

fn expect(r: &mut Reader<'_>, item: u64) -> Result<(), Refused> {
    (r.number()? == item).then_some(()).ok_or(Refused::Format)
}

fn unsigned(r: &mut Reader<'_>) -> Result<u64, Refused> {
    expect(r, item::UNSIGNED)?;
    r.number()
}

fn string(r: &mut Reader<'_>) -> Result<Vec<u8>, Refused> {
    expect(r, item::STRING)?;
    Ok(r.string()?.into_owned())
}

fn write_string(string: &[u8], out: &mut Vec<u8>) -> Result<(), Refused> {
    out.extend(quoted(std::str::from_utf8(string).map_err(|_| Refused::Format)?));
    Ok(())
}

/// To be called before each value is written at this depth.
fn check_limits(out: &[u8], depth: usize) -> Result<(), Refused> {
    if out.len() > JSON_BYTES_MAX {
        return Err(Refused::TooLarge(JSON_BYTES_MAX));
    }
    (depth <= JSON_DEPTH_MAX).then_some(()).ok_or(Refused::Format)
}

/// Writes the text of a node of version 0.
fn node(r: &mut Reader<'_>, depth: usize, out: &mut Vec<u8>) -> Result<(), Refused> {
    const OBJECT: u64 = 0x20;
    const ARRAY: u64 = 0x40;
    const MEMBER: u64 = 0x80;
    check_limits(out, depth)?;
    match unsigned(r)? {
        0x01 => out.extend_from_slice(b"null"),
        0x02 => write_string(&string(r)?, out)?,
        0x04 => {
            expect(r, item::DOUBLE)?;
            Number::Float(f64::from_le_bytes(r.array()?)).write(out);
        }
        0x08 => match r.number()? {
            // Redis writes signed numbers with either type.
            item::SIGNED | item::UNSIGNED => Number::Integer(r.number()?.cast_signed()).write(out),
            _ => return Err(Refused::Format),
        },
        0x10 => out.extend_from_slice(if string(r)? == b"1" { b"true" } else { b"false" }),
        kind @ (OBJECT | ARRAY) => {
            out.push(if kind == OBJECT { b'{' } else { b'[' });
            for at in 0..unsigned(r)? {
                out.extend((at > 0).then_some(b','));
                if kind == OBJECT {
                    (unsigned(r)? == MEMBER).then_some(()).ok_or(Refused::Format)?;
                    write_string(&string(r)?, out)?;
                    out.push(b':');
                }
                node(r, depth + 1, out)?;
            }
            out.push(if kind == OBJECT { b'}' } else { b']' });
        }
        _ => return Err(Refused::Format),
    }
    Ok(())
}
