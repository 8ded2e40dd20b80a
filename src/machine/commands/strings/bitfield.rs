//! `BITFIELD`: reads and changes integers of any width within a string.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::bits::{bit, byte_of, offset, set_bit};
use super::too_long;
use crate::commands::args::{Args, parse_i64};
use crate::commands::{Done, View};
use crate::values::Text;
use quorate_base::Reply;
use quorate_base::limits::BULK_BYTES_MAX;

commands! {
    "bitfield" "Reads, sets and adds to numbers of any width in a string." {
        run: Called(|view, a| run(view, a, false)), arity: -2, keys: At(&[key_at(1, "RW access update variable_flags")]), across: OneKey,
        access: Writes(Amplifies, IfChanged(Events::STRING, "setbit"), Verbatim), misses: EachKeyIf(only_gets), reply: ShortOrLimit,
        work: Extends(|it| written_len(it.args()).unwrap_or(0)),
        examples: "flat: string INCRBY u8 N 1; linear: string (SET u8 # 1); linear: new SET u8 N*512 1",
        since: Rules::FIRST, version: "3.2.0", group: "bitmap", acl: &[Bitmaps, Slow], tags: &[], docs: AS_REDIS,
    }
    "bitfield_ro" "Reads numbers of any width in a string." {
        run: Called(|view, a| run(view, a, true)), arity: -2, keys: At(&[key_at(1, "RO access")]), across: OneKey,
        access: Reads, misses: EachKey, reply: AnySize, work: Arguments,
        examples: "flat: string GET u8 N; linear: string (GET u8 #)",
        since: Rules::FIRST, version: "6.0.0", group: "bitmap", acl: &[Bitmaps, Fast], tags: &[], docs: AS_REDIS,
    }
}

#[derive(Debug, Clone, Copy)]
struct Field {
    signed: bool,
    width: u64,
    at: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Get(Field),
    Set(Field, i64),
    Add(Field, i64, Overflow),
}

impl Field {
    fn parse(a: &mut Args<'_>) -> Result<Field, Reply> {
        let invalid = || {
            Reply::err(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )
        };
        let given = a.value()?;
        let (signed, most) = match given.first() {
            Some(b'i') => (true, 64),
            Some(b'u') => (false, 63),
            _ => return Err(invalid()),
        };
        let width = parse_i64(&given[1..]).and_then(|width| u64::try_from(width).ok());
        let width = width
            .filter(|width| (1..=most).contains(width))
            .ok_or_else(invalid)?;
        let at = offset(a.value()?, Some(width))?;
        Ok(Field { signed, width, at })
    }

    fn end(self) -> u64 {
        self.at + self.width
    }

    fn min(self) -> i128 {
        if self.signed { -(1 << (self.width - 1)) } else { 0 }
    }

    fn max(self) -> i128 {
        let bits = if self.signed { self.width - 1 } else { self.width };
        (1 << bits) - 1
    }

    /// Wraps a number that is out of the field's range.
    fn wrapped(self, number: i128) -> i128 {
        let low = number.rem_euclid(1 << self.width);
        if low > self.max() {
            low - (1 << self.width)
        } else {
            low
        }
    }

    /// Fits a number into the field's range. `None` if that fails, which only [`Overflow::Fail`] allows.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let fits = (self.min()..=self.max()).contains(&number);
        match overflow {
            _ if fits => Some(number),
            Overflow::Wrap => Some(self.wrapped(number)),
            Overflow::Saturate => Some(number.clamp(self.min(), self.max())),
            Overflow::Fail => None,
        }
    }

    fn read(self, draft: &Draft<'_>) -> i128 {
        let (bytes, first) = (draft.window(self), self.at % 8);
        let bits = (first..first + self.width).map(|at| i128::from(bit(&bytes, at)));
        self.wrapped(bits.fold(0, |number, bit| number << 1 | bit))
    }

    fn write(self, draft: &mut Draft<'_>, number: i128) {
        let mut bytes = draft.window(self);
        for n in 0..self.width {
            set_bit(
                &mut bytes,
                self.at % 8 + n,
                number >> (self.width - 1 - n) & 1 == 1,
            );
        }
        draft.written.extend(self.bytes().zip(bytes));
    }

    fn bytes(self) -> Range<usize> {
        byte_of(self.at)..byte_of(self.end() + 7)
    }
}

/// A string, and the bytes that the steps so far have written, by their offsets.
struct Draft<'a> {
    text: Text<'a>,
    written: BTreeMap<usize, u8>,
}

impl Draft<'_> {
    /// The bytes that a field touches, padded with zeros.
    fn window(&self, field: Field) -> [u8; 9] {
        let (mut bytes, stored) = ([0; 9], self.text.part(field.bytes()));
        bytes[..stored.len()].copy_from_slice(&stored);
        for (at, byte) in self.written.range(field.bytes()) {
            bytes[at - field.bytes().start] = *byte;
        }
        bytes
    }

    /// The runs of written bytes, with their offsets.
    fn into_parts(self) -> Vec<(usize, Vec<u8>)> {
        let mut parts: Vec<(usize, Vec<u8>)> = Vec::new();
        for (at, byte) in self.written {
            match parts.last_mut() {
                Some((start, run)) if *start + run.len() == at => run.push(byte),
                _ => parts.push((at, vec![byte])),
            }
        }
        parts
    }
}

fn steps(a: &mut Args<'_>, read_only: bool) -> Result<Vec<(Step, Overflow)>, Reply> {
    let mut overflow = Overflow::Wrap;
    let mut steps = Vec::new();
    while let Some(word) = a.word() {
        let number = |text: &Bytes| parse_i64(text).ok_or_else(Reply::not_an_integer);
        match word.as_str() {
            "GET" if a.remaining() >= 2 => steps.push((Step::Get(Field::parse(a)?), overflow)),
            "SET" if a.remaining() >= 3 => {
                steps.push((Step::Set(Field::parse(a)?, number(a.value()?)?), overflow));
            }
            "INCRBY" if a.remaining() >= 3 => steps.push((
                Step::Add(Field::parse(a)?, number(a.value()?)?, overflow),
                overflow,
            )),
            "OVERFLOW" => {
                overflow = match a.value()?.to_ascii_uppercase().as_slice() {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(Reply::err("ERR Invalid OVERFLOW type specified")),
                };
            }
            _ => return Err(Reply::syntax()),
        }
    }
    if read_only && steps.iter().any(|(step, _)| !matches!(step, Step::Get(_))) {
        return Err(Reply::err("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    Ok(steps)
}

fn run(view: View<'_, '_>, a: &mut Args<'_>, read_only: bool) -> Done {
    let key = a.key()?;
    let steps = steps(a, read_only)?;
    let text = view.get_str(&key)?.unwrap_or_default();
    let len = needed_len(&steps);
    if len.is_some_and(|len| len > BULK_BYTES_MAX) {
        return Err(too_long());
    }
    view.claim(&key, len.unwrap_or(0).saturating_sub(text.len()))?;
    let mut draft = Draft {
        text,
        written: BTreeMap::new(),
    };
    let writes_same = view.rules() < crate::Rules::EXACT_WATCHES;
    let mut replies = Vec::new();
    for (step, overflow) in steps {
        let (field, old) = match step {
            Step::Get(field) | Step::Set(field, _) | Step::Add(field, ..) => (field, field.read(&draft)),
        };
        let (new, shown) = match step {
            Step::Get(_) => (None, Some(old)),
            Step::Set(_, number) => {
                // For an unsigned field, a negative number is interpreted as an unsigned one of 64 bits.
                let number = if field.signed {
                    i128::from(number)
                } else {
                    i128::from(number.cast_unsigned())
                };
                let new = field.fit(number, overflow);
                (new, new.map(|_| old))
            }
            Step::Add(_, by, overflow) => {
                let new = field.fit(old + i128::from(by), overflow);
                (new, new)
            }
        };
        if let Some(new) = new.filter(|new| writes_same || *new != old) {
            field.write(&mut draft, new);
        }
        let shown = shown.and_then(|number| i64::try_from(number).ok());
        replies.push(shown.map_or(Reply::Nil, Reply::Int));
    }
    let parts = draft.into_parts();
    // Like in Redis, the string is extended even if none of the numbers fits.
    if let Some(len) = len.filter(|len| *len > text.len() || !parts.is_empty()) {
        view.patch_str(&key, len, &parts);
    }
    Ok(Reply::Array(replies))
}

/// The length that the string needs for the steps that write.
fn needed_len(steps: &[(Step, Overflow)]) -> Option<usize> {
    let written = steps.iter().filter_map(|(step, _)| match step {
        Step::Get(_) => None,
        Step::Set(field, _) | Step::Add(field, ..) => Some(field.end()),
    });
    written.max().map(|end| byte_of(end + 7))
}

fn written_len(args: &[Bytes]) -> Option<usize> {
    needed_len(&steps(&mut Args::new("bitfield", args.get(1..)?), false).ok()?)
}

fn only_gets(args: &[Bytes]) -> bool {
    !args
        .iter()
        .any(|arg| arg.eq_ignore_ascii_case(b"set") || arg.eq_ignore_ascii_case(b"incrby"))
}
