//! Decodes RESP3 replies while they arrive. What has been decoded isn't looked at again, so the time for a reply doesn't depend on the
//! parts in which it comes.

use std::io;

use bytes::{Buf, Bytes, BytesMut};

use super::Value;
use quorate_base::limits::FRAME_BYTES_MAX;

/// Strings from this size on share the memory of the input. Smaller ones are copied, or each would keep a whole buffer in memory.
const SHARED_BYTES: usize = 4 << 10;
/// Collections inside one another.
const DEPTH_MAX: usize = 256;
/// Items for which memory is reserved before they have arrived.
const RESERVED_ITEMS: usize = 1 << 10;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Array,
    Set,
    Map,
    Push,
}

/// A collection whose items are still arriving.
struct Open {
    kind: Kind,
    count: usize,
    items: Vec<Value>,
}

/// The next thing in the input.
enum Part {
    Whole(Value),
    /// The header of a collection with so many items.
    Begins(Kind, usize),
}

#[derive(Default)]
pub(super) struct Decoder {
    open: Vec<Open>,
    /// Bytes that the input must have before it is worth another look.
    wanted: usize,
    /// Bytes of the current reply that were decoded.
    decoded: usize,
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// As a float, it accepts `inf`, `-inf` and `nan`, which the protocol has.
fn number<T: std::str::FromStr>(line: &[u8]) -> io::Result<T> {
    let text = std::str::from_utf8(line).ok();
    let number = text.and_then(|text| text.parse().ok());
    number.ok_or_else(|| invalid("the reply has an invalid number"))
}

/// A length or a count. `None` for -1, which stands for nil.
fn length(line: &[u8]) -> io::Result<Option<usize>> {
    match number::<i64>(line)? {
        -1 => Ok(None),
        length => match usize::try_from(length) {
            Ok(length) if length <= FRAME_BYTES_MAX => Ok(Some(length)),
            _ => Err(invalid("the reply is too large")),
        },
    }
}

fn take(input: &mut BytesMut, length: usize) -> Bytes {
    if length >= SHARED_BYTES {
        return input.split_to(length).freeze();
    }
    let text = Bytes::copy_from_slice(&input[..length]);
    input.advance(length);
    text
}

/// Pairs each key with the value that follows it.
pub(super) fn paired(items: Vec<Value>) -> Vec<(Value, Value)> {
    let mut items = items.into_iter();
    let mut pairs = Vec::with_capacity(items.len() / 2);
    while let (Some(key), Some(value)) = (items.next(), items.next()) {
        pairs.push((key, value));
    }
    pairs
}

impl Kind {
    fn whole(self, items: Vec<Value>) -> Value {
        match self {
            Kind::Array => Value::Array(items),
            Kind::Set => Value::Set(items),
            Kind::Push => Value::Push(items),
            Kind::Map => Value::Map(paired(items)),
        }
    }
}

impl Decoder {
    /// How many bytes are missing for the string that has begun. Reserving them at once saves copies.
    pub(crate) fn missing(&self, input: &BytesMut) -> usize {
        self.wanted.saturating_sub(input.len())
    }

    /// Whether a reply has begun and not ended.
    pub(crate) fn is_inside(&self) -> bool {
        !self.open.is_empty()
    }

    /// Takes the next reply from the input. `None`: it isn't complete yet.
    pub(crate) fn next(&mut self, input: &mut BytesMut) -> io::Result<Option<Value>> {
        while input.len() >= self.wanted.max(1) {
            let before = input.len();
            let Some(part) = self.part(input)? else {
                return Ok(None);
            };
            self.wanted = 0;
            self.decoded += before - input.len();
            if self.decoded > FRAME_BYTES_MAX {
                return Err(invalid("the reply is too large"));
            }
            let whole = match part {
                Part::Whole(value) => value,
                Part::Begins(kind, 0) => kind.whole(Vec::new()),
                Part::Begins(..) if self.open.len() >= DEPTH_MAX => {
                    return Err(invalid("the reply is nested too deeply"));
                }
                Part::Begins(kind, count) => {
                    let items = Vec::with_capacity(count.min(RESERVED_ITEMS));
                    self.open.push(Open { kind, count, items });
                    continue;
                }
            };
            if let Some(reply) = self.add(whole) {
                self.decoded = 0;
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    /// Adds a value to the collection that it belongs to, and returns the reply if it is complete.
    fn add(&mut self, mut value: Value) -> Option<Value> {
        loop {
            let Some(mut open) = self.open.pop() else {
                return Some(value);
            };
            open.items.push(value);
            if open.items.len() < open.count {
                self.open.push(open);
                return None;
            }
            value = open.kind.whole(open.items);
        }
    }

    fn part(&mut self, input: &mut BytesMut) -> io::Result<Option<Part>> {
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
            if input.len() > FRAME_BYTES_MAX {
                return Err(invalid("the reply is too large"));
            }
            // At least one byte more, so that the same ones aren't searched again.
            self.wanted = input.len() + 1;
            return Ok(None);
        };
        if end < 2 || input[end - 1] != b'\r' {
            return Err(invalid("the reply has no type"));
        }
        let (kind, line) = (input[0], &input[1..end - 1]);
        let collection = match kind {
            b'$' | b'=' | b'!' => {
                let length = length(line)?;
                return Ok(self.string(input, kind, end + 1, length));
            }
            b'*' => Some(Kind::Array),
            b'~' => Some(Kind::Set),
            b'%' => Some(Kind::Map),
            b'>' => Some(Kind::Push),
            _ => None,
        };
        let part = match collection {
            Some(kind) => match length(line)? {
                None => Part::Whole(Value::Nil),
                Some(count) if matches!(kind, Kind::Map) => Part::Begins(kind, 2 * count),
                Some(count) => Part::Begins(kind, count),
            },
            None => Part::Whole(match kind {
                b'+' => Value::Status(Bytes::copy_from_slice(line)),
                b'-' => Value::Error(Bytes::copy_from_slice(line)),
                b':' => Value::Int(number(line)?),
                b',' => Value::Double(number(line)?),
                b'#' => Value::Bool(line == b"t"),
                b'(' => Value::BigNumber(Bytes::copy_from_slice(line)),
                b'_' => Value::Nil,
                _ => return Err(invalid("the reply has an unknown type")),
            }),
        };
        input.advance(end + 1);
        Ok(Some(part))
    }

    /// Takes a string whose header has `begin` bytes.
    fn string(
        &mut self,
        input: &mut BytesMut,
        kind: u8,
        begin: usize,
        length: Option<usize>,
    ) -> Option<Part> {
        let Some(length) = length else {
            input.advance(begin);
            return Some(Part::Whole(Value::Nil));
        };
        let end = begin + length + 2;
        if input.len() < end {
            self.wanted = end;
            return None;
        }
        input.advance(begin);
        let value = match kind {
            b'!' => Value::Error(take(input, length)),
            b'=' if length >= 4 => {
                let format = [input[0], input[1], input[2]];
                input.advance(4);
                Value::Formatted(format, take(input, length - 4))
            }
            _ => Value::Text(take(input, length)),
        };
        input.advance(2);
        Some(Part::Whole(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Value {
        Value::Text(Bytes::copy_from_slice(text.as_bytes()))
    }

    /// Replies of all types, and what they mean.
    fn samples() -> Vec<(String, Value)> {
        let large = "x".repeat(SHARED_BYTES + 1);
        let nested = "*2\r\n%1\r\n$1\r\na\r\n~2\r\n:1\r\n,1.5\r\n*0\r\n";
        vec![
            ("+OK\r\n".into(), Value::Status("OK".into())),
            ("-ERR no\r\n".into(), Value::Error("ERR no".into())),
            ("!6\r\nERR no\r\n".into(), Value::Error("ERR no".into())),
            (":-7\r\n".into(), Value::Int(-7)),
            (",-inf\r\n".into(), Value::Double(f64::NEG_INFINITY)),
            ("#t\r\n".into(), Value::Bool(true)),
            ("_\r\n".into(), Value::Nil),
            ("$-1\r\n".into(), Value::Nil),
            ("*-1\r\n".into(), Value::Nil),
            ("(123\r\n".into(), Value::BigNumber("123".into())),
            ("$4\r\na\r\nb\r\n".into(), text("a\r\nb")),
            ("$0\r\n\r\n".into(), text("")),
            ("=6\r\ntxt:ab\r\n".into(), Value::Formatted(*b"txt", "ab".into())),
            (format!("${}\r\n{large}\r\n", large.len()), text(&large)),
            (
                nested.into(),
                Value::Array(vec![
                    Value::Map(vec![(
                        text("a"),
                        Value::Set(vec![Value::Int(1), Value::Double(1.5)]),
                    )]),
                    Value::Array(vec![]),
                ]),
            ),
        ]
    }

    #[test]
    fn replies_are_the_same_in_whichever_parts_they_arrive() {
        let (sent, expected): (Vec<String>, Vec<Value>) = samples().into_iter().unzip();
        let sent = sent.concat();
        for part in [1, 2, 3, 7, 100, sent.len()] {
            let (mut decoder, mut input) = (Decoder::default(), BytesMut::new());
            let mut replies = Vec::new();
            for bytes in sent.as_bytes().chunks(part) {
                input.extend_from_slice(bytes);
                while let Some(reply) = decoder.next(&mut input).unwrap() {
                    replies.push(reply);
                }
            }
            assert_eq!(replies, expected, "in parts of {part} bytes");
            assert!(input.is_empty() && !decoder.is_inside());
        }
    }

    #[test]
    fn wrong_replies_are_errors() {
        for wrong in [
            "\r\n",
            "hello\r\n",
            ":x\r\n",
            "$-2\r\n",
            "*999999999999\r\n",
            ",x\r\n",
        ] {
            let next = Decoder::default().next(&mut BytesMut::from(wrong));
            assert!(next.is_err(), "{wrong:?}");
        }
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        assert!(Decoder::default().next(&mut BytesMut::from(&deep[..])).is_err());
    }
}
