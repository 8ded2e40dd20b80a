//! Finds where the value of a key ends. The bytes up to there are what `RESTORE` takes, so nothing is decoded.

use std::io::{self, Read};

use super::input::{Input, damaged};
use crate::machine::rdb::form;

/// A value of a module, in a form that only the module can read.
const MODULE_1: u8 = 6;
const HASH_ZIPMAP: u8 = 9;
/// Valkey's form for hashes with fields that expire.
pub(crate) const VALKEY_HASH: u8 = 22;
/// The forms for those in the release candidates of Redis 7.4.
pub(crate) const EARLY_HASH_METADATA: u8 = 22;
pub(crate) const EARLY_HASH_LISTPACK_EX: u8 = 23;
/// All forms of hashes with fields that expire.
pub(crate) const EXPIRING_HASHES: std::ops::RangeInclusive<u8> = VALKEY_HASH..=form::HASH_LISTPACK_EX;
/// An array of Redis 8.8.
pub(crate) const ARRAY: u8 = 28;

/// Scores that are stored in place of the length of a score's text.
const SPECIAL_SCORES: u8 = 253;
/// An entry's id in a consumer group, and a time.
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// Reads `each` as often as the number says that comes first.
fn repeat<R: Read>(
    input: &mut Input<R>,
    mut each: impl FnMut(&mut Input<R>) -> io::Result<()>,
) -> io::Result<()> {
    for _ in 0..input.number()? {
        each(input)?;
    }
    Ok(())
}

pub(crate) fn numbers<R: Read>(input: &mut Input<R>, count: usize) -> io::Result<()> {
    for _ in 0..count {
        input.number()?;
    }
    Ok(())
}

fn strings<R: Read>(input: &mut Input<R>, count: usize) -> io::Result<()> {
    for _ in 0..count {
        input.skip_string()?;
    }
    Ok(())
}

/// Reads over a value, whose type code was read before.
pub(crate) fn skip<R: Read>(input: &mut Input<R>, code: u8, is_valkey: bool) -> io::Result<()> {
    match code {
        form::STRING
        | form::LIST_ZIPLIST
        | form::SET_INTSET
        | form::ZSET_ZIPLIST
        | form::HASH_ZIPLIST
        | form::HASH_LISTPACK
        | form::ZSET_LISTPACK
        | form::SET_LISTPACK
        | HASH_ZIPMAP => input.skip_string(),
        form::MARKED_STRING => {
            numbers(input, 2)?;
            input.skip_string()
        }
        form::LIST | form::SET | form::LIST_QUICKLIST => repeat(input, Input::skip_string),
        form::HASH => repeat(input, |input| strings(input, 2)),
        form::ZSET => repeat(input, |input| {
            input.skip_string()?;
            match input.byte()? {
                SPECIAL_SCORES.. => Ok(()),
                length => input.skip(length.into()),
            }
        }),
        form::ZSET_2 => repeat(input, |input| {
            input.skip_string()?;
            input.skip(TIME_BYTES)
        }),
        form::LIST_QUICKLIST_2 => repeat(input, |input| {
            input.number()?;
            input.skip_string()
        }),
        VALKEY_HASH if is_valkey => repeat(input, |input| {
            strings(input, 2)?;
            input.skip(TIME_BYTES)
        }),
        _ if is_valkey && code > VALKEY_HASH => Err(unknown(code)),
        EARLY_HASH_METADATA => repeat(input, expiring_field),
        EARLY_HASH_LISTPACK_EX => input.skip_string(),
        ARRAY => array(input),
        form::HASH_METADATA => {
            input.skip(TIME_BYTES)?;
            repeat(input, expiring_field)
        }
        form::HASH_LISTPACK_EX => {
            input.skip(TIME_BYTES)?;
            input.skip_string()
        }
        form::STREAM_LISTPACKS
        | form::STREAM_LISTPACKS_2
        | form::STREAM_LISTPACKS_3
        | form::STREAM_LISTPACKS_4
        | form::STREAM_LISTPACKS_5 => stream(input, code),
        form::MODULE => module(input),
        MODULE_1 => Err(damaged(
            "it has a value of a module, in a form that can't be skipped",
        )),
        _ => Err(unknown(code)),
    }
}

fn unknown(code: u8) -> io::Error {
    damaged(&format!(
        "it has a value of the unknown type {code}, and can't be read beyond that. Import from the running server with --scan and --skip"
    ))
}

/// The number of elements, the place of the next insertion if there is one, and each element's index, kind and value.
fn array<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    let count = input.number()?;
    if input.number()? != 0 {
        input.number()?;
    }
    for _ in 0..count {
        input.number()?;
        match input.number()? {
            0 | 3 => input.skip_string()?,
            1 | 2 => input.skip(8)?,
            _ => return Err(damaged("an array is malformed")),
        }
    }
    Ok(())
}

/// What modules have attached to a key: for each, 4 bytes that name it, and its data.
pub(crate) fn attached<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    repeat(input, |input| {
        input.skip(4)?;
        module_data(input)
    })
}

/// A time, a name and a value.
fn expiring_field<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    input.number()?;
    strings(input, 2)
}

/// What a module has stored: the module's id, and then numbers and strings, each after a code for its type.
pub(crate) fn module<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    input.number()?;
    module_data(input)
}

fn module_data<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    loop {
        match input.number()? {
            0 => return Ok(()),
            1 | 2 => numbers(input, 1)?,
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => input.skip_string()?,
            _ => return Err(damaged("the data of a module is malformed")),
        }
    }
}

fn stream<R: Read>(input: &mut Input<R>, code: u8) -> io::Result<()> {
    repeat(input, |input| strings(input, 2))?;
    // The number of entries, and the last id. Then the first id, the highest deleted one, and the number of entries ever added.
    numbers(input, if code == form::STREAM_LISTPACKS { 3 } else { 8 })?;
    repeat(input, |input| group(input, code))?;
    if code >= form::STREAM_LISTPACKS_4 {
        producers(input)?;
    }
    Ok(())
}

fn group<R: Read>(input: &mut Input<R>, code: u8) -> io::Result<()> {
    input.skip_string()?;
    // The last delivered id, and the number of entries read.
    numbers(input, if code == form::STREAM_LISTPACKS { 2 } else { 3 })?;
    repeat(input, |input| {
        input.skip(ID_BYTES + TIME_BYTES)?;
        numbers(input, 1)
    })?;
    repeat(input, |input| {
        input.skip_string()?;
        let times = if code >= form::STREAM_LISTPACKS_3 { 2 } else { 1 };
        input.skip(times * TIME_BYTES)?;
        repeat(input, |input| input.skip(ID_BYTES))
    })?;
    if code == form::STREAM_LISTPACKS_5 {
        repeat(input, |input| input.skip(ID_BYTES))?;
    }
    Ok(())
}

/// What a stream remembers of idempotent producers.
fn producers<R: Read>(input: &mut Input<R>) -> io::Result<()> {
    numbers(input, 2)?;
    repeat(input, |input| {
        input.skip_string()?;
        repeat(input, |input| {
            input.skip_string()?;
            numbers(input, 2)
        })
    })?;
    numbers(input, 2)
}
