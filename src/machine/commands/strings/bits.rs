//! `SETBIT`, `BITCOUNT`, `BITOP` and so on. Bit 0 of a string is the highest bit of its first byte.

use std::borrow::Cow;
use std::ops::Range;

use super::overwrite;
use crate::commands::args::{Args, parse_i64};
use crate::commands::work::ITEM_BYTES;
use crate::commands::{Done, View};
use crate::keyspace::Keyspace;
use crate::values::{Text, ValueRef};
use crate::{Command, Rules};
use quorate_base::Reply;

commands! {
    "setbit" "Sets or clears the bit at an offset of a string." {
        run: Called(setbit), arity: 4, keys: At(&[key_at(1, "RW access update")]), across: OneKey,
        access: Writes(Amplifies, IfChanged(Events::STRING, "setbit"), Verbatim), misses: NoKey, reply: ShortOrLimit,
        work: Extends(|it| magnitude(it.args().get(1)).unwrap_or(0) / 8),
        examples: "flat: zeros # 1; linear: new N*512 1",
        since: Rules::FIRST, version: "2.2.0", group: "bitmap", acl: &[Bitmaps, Slow], tags: &[], docs: AS_REDIS,
    }
    "getbit" "Returns the bit at an offset of a string." {
        run: Called(getbit), arity: 3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: Short, work: Arguments,
        examples: "flat: string N",
        since: Rules::FIRST, version: "2.2.0", group: "bitmap", acl: &[Bitmaps, Fast], tags: &[], docs: AS_REDIS,
    }
    "bitcount" "Counts the bits that are set in a string." {
        run: Called(bitcount), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| scanned(it, all, 1)),
        examples: "flat: string 0 9; linear: string",
        since: Rules::FIRST, version: "2.6.0", group: "bitmap", acl: &[Bitmaps, Slow], tags: &[],
        docs: "arguments key,key,#0 range,block,?(start,integer until,block,?(end,integer unit,oneof,+7.0.0,?(byte,pure-token,=BYTE \
            bit,pure-token,=BIT)))",
    }
    "bitpos" "Finds the first bit that is set, or clear, in a string." {
        run: Called(bitpos), arity: -3, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Computed(|it, all| scanned(it, all, 2)),
        examples: "flat: string 1; linear: zeros 1",
        since: Rules::FIRST, version: "2.8.7", group: "bitmap", acl: &[Bitmaps, Slow], tags: &[], docs: AS_REDIS,
    }
    "bitop" "Joins strings bit by bit, and stores the result." {
        run: Called(bitop), arity: -4, keys: At(&[key_at(2, "OW update"), keys_from(3, -1, 1, "RO access")]), across: WholeValues,
        access: Writes(Amplifies, Stored(Events::STRING, "set"), Verbatim), misses: Sources, reply: AnySize, work: Visits(Whole),
        examples: "linear: XOR new string string2; linear: OR new (string:#)",
        since: Rules::FIRST, version: "2.6.0", group: "bitmap", acl: &[Bitmaps, Slow], tags: &[],
        docs: "arguments operation,oneof(and,pure-token,=AND or,pure-token,=OR xor,pure-token,=XOR not,pure-token,=NOT \
            diff,pure-token,=DIFF diff1,pure-token,=DIFF1 andor,pure-token,=ANDOR one,pure-token,=ONE) destkey,key,#0 key,key,#1,*",
    }
}

/// Bit offsets must be smaller than this, as in Redis.
const OFFSET_MAX: u64 = 1 << 32;
/// `BITCOUNT` and `BITPOS` read this many bits at a time.
const READ_BITS: u64 = 1 << 16;

/// Parses an offset in bits. If `width` is given, `#n` stands for the n-th field of this width.
pub(in crate::commands) fn offset(text: &[u8], width: Option<u64>) -> Result<u64, Reply> {
    let invalid = || Reply::err("ERR bit offset is not an integer or out of range");
    let (text, step) = match (text.strip_prefix(b"#"), width) {
        (Some(n), Some(width)) => (n, width),
        _ => (text, 1),
    };
    let at = parse_i64(text).and_then(|at| u64::try_from(at).ok());
    let at = at.and_then(|at| at.checked_mul(step));
    at.filter(|at| *at < OFFSET_MAX).ok_or_else(invalid)
}

/// The position of the byte that has a bit.
pub(super) fn byte_of(at: u64) -> usize {
    usize::try_from(at / 8).unwrap_or(usize::MAX)
}

/// The bytes that have a range of bits, as far as the string reaches, and the number of bits before them.
fn window(text: Text<'_>, first: u64, beyond: u64) -> (Cow<'_, [u8]>, u64) {
    (text.part(byte_of(first)..byte_of(beyond + 7)), first / 8 * 8)
}

/// As what [`window`] returns, with the range of bits within the bytes.
type Window<'a> = (Cow<'a, [u8]>, u64, Range<u64>);

/// A range of bits part by part, so that a string in chunks isn't copied as a whole.
fn windows(text: Text<'_>, first: u64, beyond: u64) -> impl Iterator<Item = Window<'_>> {
    (first..beyond).step_by(READ_BITS as usize).map(move |first| {
        let beyond = beyond.min(first + READ_BITS);
        let (bytes, before) = window(text, first, beyond);
        (bytes, before, first - before..beyond - before)
    })
}

pub(in crate::commands) fn bit(bytes: &[u8], at: u64) -> bool {
    let byte = usize::try_from(at / 8).ok().and_then(|byte| bytes.get(byte));
    byte.is_some_and(|byte| byte >> (7 - at % 8) & 1 == 1)
}

/// Sets a bit, which must lie within the string.
pub(in crate::commands) fn set_bit(bytes: &mut [u8], at: u64, on: bool) {
    let byte = usize::try_from(at / 8).ok().and_then(|byte| bytes.get_mut(byte));
    if let Some(byte) = byte {
        let mask = 1 << (7 - at % 8);
        *byte = if on { *byte | mask } else { *byte & !mask };
    }
}

fn setbit(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, at) = (a.key()?, offset(a.next()?, None)?);
    let on = match a.next()?.as_ref() {
        b"0" => false,
        b"1" => true,
        _ => return Err(Reply::err("ERR bit is not an integer or out of range")),
    };
    let (byte, _) = window(view.get_str(&key)?.unwrap_or_default(), at, at + 1);
    let old = bit(&byte, at % 8);
    if byte.is_empty() || old != on {
        let mut new = [byte.first().copied().unwrap_or(0)];
        set_bit(&mut new, at % 8, on);
        overwrite(view, &key, Some(byte_of(at)), &new)?;
    }
    Ok(Reply::Int(i64::from(old)))
}

fn getbit(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let (key, at) = (a.key()?, offset(a.next()?, None)?);
    let on = view
        .get_str(&key)?
        .is_some_and(|text| bit(&window(text, at, at + 1).0, at % 8));
    Ok(Reply::Int(i64::from(on)))
}

/// Converts `start end [BYTE|BIT]` to a range of bits: the first one, and the one after the last. `None` if the range is empty.
fn span(len: usize, start: i64, end: i64, in_bits: bool) -> Option<(u64, u64)> {
    let len = i64::try_from(len).ok()? * if in_bits { 8 } else { 1 };
    let absolute = |at: i64| if at < 0 { (len + at.max(-len)).max(0) } else { at };
    let (start, end) = (absolute(start).min(len), absolute(end).min(len - 1));
    let unit = if in_bits { 1 } else { 8 };
    let (first, beyond) = (u64::try_from(start).ok()?, u64::try_from(end + 1).ok()?);
    (first < beyond).then_some((first * unit, beyond * unit))
}

fn unit(a: &mut Args<'_>) -> Result<bool, Reply> {
    match a.word().as_deref() {
        None | Some("BYTE") => Ok(false),
        Some("BIT") => Ok(true),
        Some(_) => Err(Reply::syntax()),
    }
}

/// Counts the set bits in a range: those of whole bytes, and the bits before and after them.
fn count(bytes: &[u8], first: u64, beyond: u64) -> u64 {
    let (whole, last) = (first.div_ceil(8), beyond / 8);
    if whole >= last {
        return (first..beyond).map(|at| u64::from(bit(bytes, at))).sum();
    }
    let place = |byte: u64| usize::try_from(byte).unwrap_or(usize::MAX);
    let within = bytes.get(place(whole)..place(last)).unwrap_or_default();
    let edges = (first..whole * 8).chain(last * 8..beyond);
    let (words, rest) = within.as_chunks();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word));
    let ones = words
        .chain(rest.iter().copied().map(u64::from))
        .map(u64::count_ones);
    ones.map(u64::from).sum::<u64>() + edges.map(|at| u64::from(bit(bytes, at))).sum::<u64>()
}

fn bitcount(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let Some(text) = view.get_str(&key)? else {
        return Ok(Reply::Int(0));
    };
    let span = if a.remaining() == 0 {
        Some((0, text.len() as u64 * 8))
    } else if a.remaining() == 1 && view.rules() < Rules::VALKEY_9 || a.remaining() > 3 {
        return Err(Reply::syntax());
    } else {
        let (start, end) = (a.int()?, if a.remaining() > 0 { a.int()? } else { -1 });
        let in_bits = unit(a)?;
        // In `BITPOS`, by contrast, such a range isn't empty if both ends lie before the string.
        let backwards = start < 0 && end < 0 && start > end;
        if backwards {
            None
        } else {
            span(text.len(), start, end, in_bits)
        }
    };
    let ones = span.map_or(0, |(first, beyond)| {
        let counted = |(bytes, _, bits): Window<'_>| count(&bytes, bits.start, bits.end);
        windows(text, first, beyond).map(counted).sum()
    });
    Ok(Reply::Int(i64::try_from(ones).unwrap_or(i64::MAX)))
}

fn bitpos(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let key = a.key()?;
    let wanted = match a.int()? {
        0 => false,
        1 => true,
        _ => return Err(Reply::err("ERR The bit argument must be 1 or 0.")),
    };
    let Some(text) = view.get_str(&key)? else {
        return Ok(Reply::Int(if wanted { -1 } else { 0 }));
    };
    if a.remaining() > 3 {
        return Err(Reply::syntax());
    }
    let has_end = a.remaining() >= 2;
    let start = if a.remaining() > 0 { a.int()? } else { 0 };
    let end = a.next().ok();
    let in_bits = unit(a)?;
    let end = end
        .map_or(Some(-1), |end| parse_i64(end))
        .ok_or_else(Reply::not_an_integer)?;
    let found = span(text.len(), start, end, in_bits).and_then(|(first, beyond)| {
        let found = windows(text, first, beyond)
            .find_map(|(bytes, before, bits)| Some(before + position(&bytes, wanted, bits.start, bits.end)?));
        // Zeros follow the string, as it were, but only if the command gives no end.
        found.or_else(|| (!wanted && !has_end).then_some(text.len() as u64 * 8))
    });
    Ok(Reply::Int(
        found.and_then(|at| i64::try_from(at).ok()).unwrap_or(-1),
    ))
}

fn position(bytes: &[u8], wanted: bool, first: u64, beyond: u64) -> Option<u64> {
    let none = if wanted { 0 } else { u8::MAX };
    let (words, _) = bytes.as_chunks();
    let mut at = first.max(64 * words.iter().take_while(|word| **word == [none; 8]).count() as u64);
    while at < beyond {
        let byte = usize::try_from(at / 8).ok().and_then(|byte| bytes.get(byte));
        if at.is_multiple_of(8) && byte == Some(&none) {
            at += 8;
        } else if bit(bytes, at) == wanted {
            return Some(at);
        } else {
            at += 1;
        }
    }
    None
}

/// Changes each byte of `result` by the one at its place in `source`, which zeros follow.
fn join_into(result: &mut [u8], source: Text<'_>, join: impl Fn(u8, u8) -> u8) {
    const BLOCK_BYTES: usize = 16 << 10;
    let (within, beyond) = result.split_at_mut(source.len());
    for (at, block) in within.chunks_mut(BLOCK_BYTES).enumerate() {
        let part = source.part(at * BLOCK_BYTES..(at + 1) * BLOCK_BYTES);
        for (byte, other) in block.iter_mut().zip(part.iter()) {
            *byte = join(*byte, *other);
        }
    }
    for byte in beyond {
        *byte = join(*byte, 0);
    }
}

/// Joins strings as `BITOP` does. `op` must be one of its operations.
fn joined(op: &str, first: Text<'_>, others: &[Text<'_>], len: usize) -> Vec<u8> {
    let mut result = vec![if op == "AND" { u8::MAX } else { 0 }; len];
    if op == "ONE" {
        let mut seen = vec![0; len];
        for source in others.iter().chain([&first]) {
            for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(source.whole().iter()) {
                *once = *once & !byte | byte & !*seen;
                *seen |= byte;
            }
        }
        return result;
    }
    // Each operation gets a loop of its own, which the compiler can vectorize.
    let join = |result: &mut [u8], source: Text<'_>| match op {
        "AND" => join_into(result, source, |a, b| a & b),
        "XOR" => join_into(result, source, |a, b| a ^ b),
        _ => join_into(result, source, |a, b| a | b),
    };
    for source in others {
        join(&mut result, *source);
    }
    match op {
        "NOT" => join_into(&mut result, first, |_, first| !first),
        "DIFF" => join_into(&mut result, first, |others, first| first & !others),
        "DIFF1" => join_into(&mut result, first, |others, first| others & !first),
        "ANDOR" => join_into(&mut result, first, |others, first| others & first),
        _ => join(&mut result, first),
    }
    result
}

fn bitop(view: View<'_, '_>, a: &mut Args<'_>) -> Done {
    let op = a.word().unwrap_or_default();
    let (to, from) = (a.key()?, a.all());
    let needs = |keys: &str| Err(Reply::err(format!("ERR BITOP {op} must be called with {keys}.")));
    match op.as_str() {
        "DIFF" | "DIFF1" | "ANDOR" | "ONE" if view.rules() < Rules::VALKEY_9 => return Err(Reply::syntax()),
        "DIFF" | "DIFF1" | "ANDOR" if from.len() < 2 => return needs("at least two source keys"),
        "NOT" if from.len() != 1 => return needs("a single source key"),
        "AND" | "OR" | "XOR" | "NOT" | "DIFF" | "DIFF1" | "ANDOR" | "ONE" => {}
        _ => return Err(Reply::syntax()),
    }
    let mut strings = Vec::new();
    for key in from {
        strings.push(view.get_str(key)?.unwrap_or_default());
    }
    let len = strings.iter().copied().map(Text::len).max().unwrap_or(0);
    let (first, others) = strings.split_first().ok_or_else(Reply::syntax)?;
    view.claim(&to, len)?;
    let result = joined(&op, *first, others, len);
    if result.is_empty() {
        view.remove(&to);
    } else {
        view.put_str(&to, &result, None);
    }
    Ok(Reply::count(len))
}

/// The items of `BITCOUNT` and `BITPOS`, whose range begins with the argument at `start`.
fn scanned(command: &Command, keyspace: &Keyspace, start: usize) -> usize {
    let args = command.args();
    let len = command
        .values(keyspace)
        .find_map(ValueRef::as_str)
        .map_or(0, Text::len);
    let bound = |at: usize| parse_i64(args.get(at)?);
    let in_bits = args
        .get(start + 2)
        .is_some_and(|word| word.eq_ignore_ascii_case(b"bit"));
    let bits = span(
        len,
        bound(start).unwrap_or(0),
        bound(start + 1).unwrap_or(-1),
        in_bits,
    );
    bits.map_or(0, |(first, beyond)| byte_of(beyond - first) / ITEM_BYTES)
}
