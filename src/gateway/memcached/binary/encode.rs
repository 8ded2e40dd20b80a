//! Formats replies as frames.

use bytes::{BufMut, Bytes, BytesMut};

use super::HEADER_BYTES;
use super::opcodes::{ADD, ADDQ, GATK, GATKQ, GETK, GETKQ, REPLACE, REPLACEQ, TOUCH};
use super::parse::{SHORT_BODY, WRONG_LENGTHS};
use crate::memcached::replies::{self, FetchedItem, item, number, tally, word, wrong};
use crate::memcached::request::{
    self, AUTH_FAILURE, DELAYED_FLUSH, Form, Frame, OUT_OF_MEMORY, Request, TOO_LARGE, UNAUTHENTICATED,
    UNKNOWN_COMMAND, VERSION,
};
use crate::memcached::stats::{Counter, Stats};
use quorate_base::{ErrorKind, Reply};
use quorate_machine::commands::memcached::{NOT_A_NUMBER, Word};

/// The first byte of an answer.
const MAGIC: u8 = 0x81;

const NOT_FOUND: (u16, &str) = (0x01, "Not found");
/// Nothing happened, and the same request may succeed later. memcached itself doesn't send this status and 0x83 to 0x85, but clients know
/// them.
const TEMPORARY_FAILURE: u16 = 0x86;

/// The status and the text for an error, which is given as the text protocol words it.
fn status(line: &str) -> (u16, &str) {
    match line {
        "NOT_FOUND" => NOT_FOUND,
        "EXISTS" => (0x02, "Data exists for key."),
        TOO_LARGE => (0x03, "Too large."),
        WRONG_LENGTHS => (0x04, "Invalid arguments"),
        "NOT_STORED" => (0x05, "Not stored."),
        NOT_A_NUMBER => (0x06, "Non-numeric server-side value for incr or decr"),
        AUTH_FAILURE | UNAUTHENTICATED => (0x20, "Auth failure."),
        UNKNOWN_COMMAND | SHORT_BODY => (0x81, "Unknown command"),
        _ => {
            let text = line.strip_prefix("SERVER_ERROR ").unwrap_or(line);
            let status = match line {
                OUT_OF_MEMORY => 0x82,
                DELAYED_FLUSH => 0x83, // not supported
                _ if ErrorKind::of(text) == ErrorKind::Temporary || text.starts_with("loading: ") => {
                    TEMPORARY_FAILURE
                }
                _ => 0x84, // internal error
            };
            (status, text)
        }
    }
}

/// The contents of an answer.
#[derive(Default)]
struct Answer<'a> {
    status: u16,
    cas: i64,
    extras: &'a [u8],
    key: &'a [u8],
    value: &'a [u8],
}

fn put(out: &mut BytesMut, frame: Frame, answer: &Answer<'_>) {
    let Answer {
        extras, key, value, ..
    } = answer;
    let body = extras.len() + key.len() + value.len();
    out.reserve(HEADER_BYTES + body);
    out.put_slice(&[MAGIC, frame.opcode]);
    out.put_u16(key.len() as u16);
    out.put_u8(extras.len() as u8);
    out.put_u8(0);
    out.put_u16(answer.status);
    out.put_u32(body as u32);
    out.put_u32(frame.opaque);
    out.put_i64(answer.cas);
    for part in [extras, key, value] {
        out.put_slice(part);
    }
}

/// Appends an error, which is given as the text protocol words it.
pub(crate) fn refuse(out: &mut BytesMut, frame: Frame, line: &str) {
    let (status, text) = status(line);
    let answer = Answer {
        status,
        value: text.as_bytes(),
        ..Answer::default()
    };
    put(out, frame, &answer);
}

/// Whether an answer is one that quiet commands leave out.
enum Said {
    /// It is: a miss when reading, or the success of another command.
    Expected,
    Found,
}

/// Appends the answers to a client's output buffer.
pub(crate) struct Encoder<'a> {
    pub out: &'a mut BytesMut,
    pub stats: &'a Stats,
}

impl Encoder<'_> {
    /// Answers the request in this frame. There must be one reply for each of its commands.
    pub(crate) fn answer(&mut self, frame: Frame, request: &Request, replies: &[Reply]) {
        let start = self.out.len();
        match self.say(frame, request, replies) {
            Ok(Said::Expected) if request.quiet => self.out.truncate(start),
            Ok(_) => {}
            Err(line) => {
                self.out.truncate(start);
                refuse(self.out, frame, &line);
            }
        }
    }

    /// # Errors
    /// The error to send instead, as a line of the text protocol.
    fn say(&mut self, frame: Frame, request: &Request, replies: &[Reply]) -> Result<Said, String> {
        let first = replies.first().unwrap_or(&Reply::Nil);
        match &request.form {
            Form::Values { keys, .. } => {
                let Reply::Array(items) = first else {
                    return Err(wrong(first));
                };
                let reply = items.first().unwrap_or(&Reply::Nil);
                let found = item(self.stats, reply, replies::GET)?;
                return Ok(self.item(frame, keys, found));
            }
            Form::Touched { keys, .. } => {
                let found = item(self.stats, first, replies::TOUCH)?;
                return Ok(self.item(frame, keys, found));
            }
            Form::Word(counted) => {
                let (word, cas) = match first {
                    Reply::Int(cas) => (Word::Stored, *cas),
                    other => (word(other)?, 0),
                };
                tally(self.stats, *counted, word);
                if let Some(why) = refusal(frame.opcode, word) {
                    return Err(why.text().into());
                }
                self.done(frame, cas);
            }
            Form::Number { decr } => {
                let counted = number(self.stats, first, *decr)?.map_err(|word| word.text().to_owned())?;
                let number: u64 = request::number(counted.text).ok_or_else(|| wrong(first))?;
                let answer = Answer {
                    cas: counted.cas,
                    value: &number.to_be_bytes(),
                    ..Answer::default()
                };
                put(self.out, frame, &answer);
            }
            Form::TooLarge => {
                self.stats.count(Counter::StoreTooLarge);
                word(first)?;
                return Err(TOO_LARGE.into());
            }
            Form::Flushed if *first == Reply::ok() => {
                self.stats.count(Counter::CmdFlush);
                self.done(frame, 0);
            }
            Form::Text(line) => return Err(line.to_string()),
            Form::Close(Some(why)) if !request.quiet => return Err((*why).into()),
            Form::Close(_) | Form::Done => self.done(frame, 0),
            Form::Said(text) => self.value(frame, "", text),
            Form::Version => self.value(frame, "", VERSION),
            Form::ResetStats => {
                self.stats.reset();
                self.done(frame, 0);
            }
            Form::Listed(stats) => {
                for (name, value) in stats {
                    self.value(frame, name, value);
                }
                self.done(frame, 0);
            }
            Form::Flushed | Form::Stats | Form::Settings | Form::Debug { .. } | Form::Meta(_) => {
                return Err(wrong(first));
            }
        }
        Ok(Said::Expected)
    }

    /// A success without contents.
    fn done(&mut self, frame: Frame, cas: i64) {
        let answer = Answer {
            cas,
            ..Answer::default()
        };
        put(self.out, frame, &answer);
    }

    fn value(&mut self, frame: Frame, key: &str, value: &str) {
        let answer = Answer {
            key: key.as_bytes(),
            value: value.as_bytes(),
            ..Answer::default()
        };
        put(self.out, frame, &answer);
    }

    /// The answer to a command that reads an item.
    fn item(&mut self, frame: Frame, keys: &[Bytes], found: Option<FetchedItem<'_>>) -> Said {
        let key: &[u8] = match (frame.opcode, keys) {
            (GETK | GETKQ | GATK | GATKQ, [key, ..]) => key,
            _ => b"",
        };
        let Some(found) = found else {
            let (status, text) = NOT_FOUND;
            let value = if key.is_empty() { text } else { "" };
            let answer = Answer {
                status,
                key,
                value: value.as_bytes(),
                ..Answer::default()
            };
            put(self.out, frame, &answer);
            return Said::Expected;
        };
        let answer = Answer {
            cas: found.cas,
            extras: &u32::try_from(found.flags).unwrap_or_default().to_be_bytes(),
            key,
            // `touch` is answered like `gat`, but without the value.
            value: if frame.opcode == TOUCH { b"" } else { found.data },
            ..Answer::default()
        };
        put(self.out, frame, &answer);
        Said::Found
    }
}

/// The reason why a command has done nothing. `None`: it has.
fn refusal(opcode: u8, word: Word) -> Option<Word> {
    match (word, opcode) {
        (Word::Stored | Word::Deleted | Word::Touched, _) => None,
        (Word::NotStored, ADD | ADDQ) => Some(Word::Exists),
        (Word::NotStored, REPLACE | REPLACEQ) => Some(Word::NotFound),
        _ => Some(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memcached::binary::opcodes::{DELETEQ, GET, SETQ, STAT};
    use crate::memcached::request::Counted;

    fn answered(opcode: u8, request: &Request, reply: Reply) -> Vec<u8> {
        let (mut out, stats) = (BytesMut::new(), Stats::default());
        let mut encoder = Encoder {
            out: &mut out,
            stats: &stats,
        };
        encoder.answer(Frame { opcode, opaque: 7 }, request, &[reply]);
        out.to_vec()
    }

    fn got(opcode: u8, quiet: bool, item: Reply) -> Vec<u8> {
        let request = Request::get(vec![Bytes::from("key")], true).quiet(quiet);
        answered(opcode, &request, Reply::Array(vec![item]))
    }

    #[test]
    fn an_item_is_answered_with_its_flags_and_its_number() {
        let item = Reply::Array(vec![Reply::bulk("data"), Reply::Int(5), Reply::Int(0x0102)]);
        let with_key = [
            &[
                0x81, GETKQ, 0, 3, 4, 0, 0, 0, 0, 0, 0, 11, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 1, 2,
            ][..],
            b"\0\0\0\x05keydata",
        ];
        assert_eq!(got(GETKQ, true, item.clone()), with_key.concat());
        let plain = got(GET, false, item.clone());
        assert_eq!(&plain[HEADER_BYTES..], b"\0\0\0\x05data");
        assert_eq!(&got(TOUCH, false, item)[HEADER_BYTES..], b"\0\0\0\x05");
    }

    #[test]
    fn quiet_commands_answer_errors_but_neither_misses_nor_successes() {
        assert_eq!(got(GETKQ, true, Reply::Nil), b"");
        let wrong_type = Reply::err("WRONGTYPE the key holds a list");
        let said = got(GETKQ, true, wrong_type);
        assert_eq!(said[7], 0x84);
        assert_eq!(&said[HEADER_BYTES..], b"WRONGTYPE the key holds a list");
        let deleted = |word: &'static str| {
            let request = Request::delete(Bytes::from("key"), None).quiet(true);
            answered(DELETEQ, &request, Reply::Simple(word.into()))
        };
        assert_eq!(deleted("DELETED"), b"");
        assert_eq!(&deleted("NOT_FOUND")[HEADER_BYTES..], b"Not found");
        let store = Request::new(Vec::new(), Form::Word(Counted::Set)).quiet(true);
        assert_eq!(answered(SETQ, &store, Reply::Int(5)), b"");
    }

    #[test]
    fn each_refusal_has_the_status_of_memcached() {
        for (opcode, word, wanted) in [
            (ADDQ, Word::NotStored, 0x02),
            (REPLACE, Word::NotStored, 0x01),
            (SETQ, Word::NotStored, 0x05),
            (SETQ, Word::Exists, 0x02),
            (SETQ, Word::NotFound, 0x01),
        ] {
            let why = refusal(opcode, word).expect("it is refused");
            assert_eq!(status(why.text()).0, wanted, "{opcode} {word:?}");
        }
        for (line, wanted) in [
            (
                "SERVER_ERROR TRYAGAIN too many requests wait",
                (0x86, "TRYAGAIN too many requests wait"),
            ),
            (
                "SERVER_ERROR UNKNOWN 1-2-3 is unknown",
                (0x84, "UNKNOWN 1-2-3 is unknown"),
            ),
            (OUT_OF_MEMORY, (0x82, "out of memory storing object")),
            (TOO_LARGE, (0x03, "Too large.")),
        ] {
            assert_eq!(status(line), wanted);
        }
    }

    #[test]
    fn statistics_end_with_an_empty_answer() {
        let listed = Form::Listed(vec![("pid", "1".to_string()), ("time", "22".to_string())]);
        let said = answered(STAT, &Request::new(Vec::new(), listed), Reply::Nil);
        let bodies: [&[u8]; 3] = [b"pid1", b"time22", b""];
        let mut rest = &said[..];
        for body in bodies {
            let (this, others) = rest.split_at(HEADER_BYTES + body.len());
            assert_eq!(&this[HEADER_BYTES..], body);
            assert_eq!(usize::from(this[11]), body.len());
            rest = others;
        }
        assert_eq!(rest, b"");
    }
}
