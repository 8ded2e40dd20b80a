//! Parses the frames of requests.

use bytes::{Buf, Bytes, BytesMut};

use super::HEADER_BYTES;
use super::opcodes::{
    ADD, ADDQ, APPEND, APPENDQ, DECREMENT, DECREMENTQ, DELETE, DELETEQ, FLUSH, FLUSHQ, GAT, GATK, GATKQ,
    GATQ, GET, GETK, GETKQ, GETQ, INCREMENT, INCREMENTQ, NOOP, PREPEND, PREPENDQ, QUIT, QUITQ, REPLACE,
    REPLACEQ, SASL_AUTH, SASL_LIST, SASL_STEP, SET, SETQ, STAT, TOUCH, VERBOSITY, VERSION,
};
use crate::memcached::head::{Head, Start};
use crate::memcached::request::{Form, Frame, Request, UNKNOWN_COMMAND};
use crate::memcached::stats;
use quorate_base::limits::MEMCACHED_KEY_BYTES_MAX;
use quorate_machine::commands::memcached::{Delta, Mode, Store, Word};

/// The first byte of a request.
pub(crate) const MAGIC: u8 = 0x80;
/// The longest body that a frame may announce. The data that is allowed is much shorter; the rest is skipped.
const BODY_MAX: usize = 1 << 30;
/// Errors after which the connection is closed. `encode.rs` knows their statuses.
pub(crate) const SHORT_BODY: &str = "a frame's body is shorter than its extras and key";
pub(crate) const WRONG_LENGTHS: &str =
    "a frame's extras, key or value have a length that the command doesn't allow";
/// An expiry of `increment` and `decrement` which says that they must not create the item.
const CREATE_NOTHING: u32 = u32::MAX;

/// The fixed part of a frame. Lengths are in bytes.
#[derive(Debug)]
struct Header {
    opcode: u8,
    key: usize,
    extras: usize,
    /// Extras, key and value.
    body: usize,
    /// The number that the item must have.
    cas: Option<u64>,
}

impl Header {
    /// `None` if it isn't complete.
    fn of(buffer: &[u8]) -> Option<Header> {
        let mut fields = buffer.get(1..HEADER_BYTES)?;
        let opcode = fields.get_u8();
        let key = usize::from(fields.get_u16());
        let extras = usize::from(fields.get_u8());
        // A data type and a number for proxies: memcached ignores both.
        fields.advance(3);
        let body = fields.get_u32() as usize;
        fields.advance(size_of::<u32>()); // the opaque, see `frame`
        Some(Header {
            opcode,
            key,
            extras,
            body,
            cas: Some(fields.get_u64()).filter(|&cas| cas != 0),
        })
    }

    /// The size of the value.
    fn value(&self) -> usize {
        self.body - self.extras - self.key
    }

    fn is_quiet(&self) -> bool {
        matches!(self.opcode, GETQ | GETKQ | SETQ..=PREPENDQ | GATQ | GATKQ)
    }
}

/// What a command does, whether it is quiet or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    /// `touch` and `gat`.
    Touch,
    Store(Mode),
    Delete,
    Count {
        decr: bool,
    },
    Flush,
    Stat,
    Noop,
    /// Changes nothing here.
    Verbosity,
    Version,
    Quit,
    /// Its data are those of a login.
    Login,
}

impl Action {
    /// `None` if there is no such command.
    fn of(opcode: u8) -> Option<Action> {
        Some(match opcode {
            GET | GETQ | GETK | GETKQ => Action::Get,
            TOUCH | GAT | GATQ | GATK | GATKQ => Action::Touch,
            SET | SETQ => Action::Store(Mode::Set),
            ADD | ADDQ => Action::Store(Mode::Add),
            REPLACE | REPLACEQ => Action::Store(Mode::Replace),
            APPEND | APPENDQ => Action::Store(Mode::Append),
            PREPEND | PREPENDQ => Action::Store(Mode::Prepend),
            DELETE | DELETEQ => Action::Delete,
            INCREMENT | INCREMENTQ => Action::Count { decr: false },
            DECREMENT | DECREMENTQ => Action::Count { decr: true },
            FLUSH | FLUSHQ => Action::Flush,
            STAT => Action::Stat,
            NOOP | SASL_LIST => Action::Noop,
            SASL_AUTH | SASL_STEP => Action::Login,
            VERBOSITY => Action::Verbosity,
            VERSION => Action::Version,
            QUIT | QUITQ => Action::Quit,
            _ => return None,
        })
    }

    /// Whether a request may have extras, a key and a value of these lengths.
    fn fits(self, header: &Header) -> bool {
        let has_key = header.key > 0;
        let has_value = header.value() > 0;
        match self {
            Action::Get | Action::Delete => header.extras == 0 && has_key && !has_value,
            Action::Touch => header.extras == 4 && has_key && !has_value,
            Action::Store(Mode::Append | Mode::Prepend) | Action::Login => header.extras == 0 && has_key,
            Action::Store(_) => header.extras == 8 && has_key,
            Action::Count { .. } => header.extras == 20 && has_key && !has_value,
            Action::Flush => matches!(header.extras, 0 | 4) && !has_key && !has_value,
            Action::Stat => header.extras == 0 && !has_value,
            Action::Verbosity => header.extras == 4 && !has_key && !has_value,
            Action::Noop | Action::Version | Action::Quit => header.body == 0,
        }
    }
}

/// The frame at the start of the buffer, which may be incomplete. `None` if no request begins there.
pub(crate) fn frame(buffer: &[u8]) -> Option<Frame> {
    (buffer.first() == Some(&MAGIC)).then(|| Frame {
        opcode: buffer.get(1).copied().unwrap_or_default(),
        opaque: buffer.get(12..16).map_or(0, |mut bytes| bytes.get_u32()),
    })
}

/// Takes a request, or its part before the value, from the buffer. `None` if more bytes are needed.
pub(crate) fn parse(buffer: &mut BytesMut) -> Option<Start> {
    if *buffer.first()? != MAGIC {
        // Where this frame ends is unknown. memcached closes the connection without an answer, too.
        let frame = Frame { opcode: 0, opaque: 0 };
        let last = Request::close(Some("a frame doesn't begin with 0x80"));
        return Some(Start::Request(last.quiet(true).framed(Some(frame))));
    }
    let header = Header::of(buffer)?;
    let frame = frame(buffer);
    let close = |why| Some(Start::Request(Request::close(Some(why)).framed(frame)));
    if header.extras + header.key > header.body {
        return close(SHORT_BODY);
    }
    if header.body > BODY_MAX || header.key > MEMCACHED_KEY_BYTES_MAX {
        return close(WRONG_LENGTHS);
    }
    let Some(action) = Action::of(header.opcode) else {
        buffer.advance(HEADER_BYTES);
        let refused = Request::text(UNKNOWN_COMMAND).framed(frame);
        return Some(Start::Refused(refused, header.body));
    };
    if !action.fits(&header) {
        return close(WRONG_LENGTHS);
    }
    if buffer.len() < HEADER_BYTES + header.extras + header.key {
        return None;
    }
    buffer.advance(HEADER_BYTES);
    let extras = buffer.split_to(header.extras);
    let key = buffer.split_to(header.key).freeze();
    Some(start(action, &header, &extras, key, frame))
}

fn start(action: Action, header: &Header, mut extras: &[u8], key: Bytes, frame: Option<Frame>) -> Start {
    let request = match action {
        Action::Store(mode) => return store(mode, header, extras, key, frame).start(),
        Action::Login => return store(Mode::Set, header, extras, key, frame).start(),
        Action::Get => Request::get(vec![key], true),
        Action::Touch => Request::get_and_touch(vec![key], i64::from(extras.get_u32()), true),
        Action::Delete => Request::delete(key, header.cas),
        Action::Count { decr } => {
            let (delta, initial, exptime) = (extras.get_u64(), extras.get_u64(), extras.get_u32());
            Request::count(Delta {
                key,
                decr,
                delta,
                cas: header.cas,
                initial: (exptime != CREATE_NOTHING).then_some((i64::from(exptime), initial)),
                exptime: None,
                tell: !header.is_quiet(),
            })
        }
        Action::Flush if extras.is_empty() => Request::flush(0),
        Action::Flush => Request::flush(i64::from(extras.get_u32())),
        Action::Stat => stat(&key),
        Action::Noop | Action::Verbosity => Request::new(Vec::new(), Form::Done),
        Action::Version => Request::new(Vec::new(), Form::Version),
        Action::Quit => Request::close(None),
    };
    Start::Request(request.quiet(header.is_quiet()).framed(frame))
}

fn store(mode: Mode, header: &Header, mut extras: &[u8], key: Bytes, frame: Option<Frame>) -> Head {
    let (flags, exptime) = if extras.is_empty() {
        (0, 0)
    } else {
        (extras.get_u32(), extras.get_u32())
    };
    let appends = matches!(mode, Mode::Append | Mode::Prepend);
    let store = Store {
        key,
        value: Bytes::new(),
        flags,
        exptime: i64::from(exptime),
        // As in memcached, a CAS number makes `add` and `replace` the same as `set`.
        mode: if header.cas.is_some() && !appends {
            Mode::Set
        } else {
            mode
        },
        cas: header.cas,
        invalidate: false,
        tell: !header.is_quiet(),
    };
    Head {
        length: header.value(),
        store,
        meta: None,
        quiet: header.is_quiet(),
        frame,
    }
}

/// The request for the statistics that the key names.
fn stat(key: &Bytes) -> Request {
    let words = key.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
    let words: Vec<Bytes> = words.map(|word| key.slice_ref(word)).collect();
    match stats::asked(&words) {
        Ok(request) if !matches!(request.form, Form::Text(_)) => request,
        _ => Request::text(Word::NotFound.text()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;

    use super::*;
    use crate::memcached::input::Reader;
    use quorate_machine::Command;
    use quorate_machine::commands::Memcached;

    const ITEM_MAX: usize = 100;

    fn request(opcode: u8, extras: &[u8], key: &[u8], value: &[u8], cas: u64) -> BytesMut {
        let mut out = BytesMut::new();
        out.put_slice(&[MAGIC, opcode]);
        out.put_u16(u16::try_from(key.len()).unwrap());
        out.put_u8(u8::try_from(extras.len()).unwrap());
        out.put_slice(&[0; 3]);
        out.put_u32(u32::try_from(extras.len() + key.len() + value.len()).unwrap());
        out.put_u32(7);
        out.put_u64(cas);
        for part in [extras, key, value] {
            out.put_slice(part);
        }
        out
    }

    /// The only request in the buffer.
    fn parsed(mut buffer: BytesMut) -> Request {
        let request = Reader::new(ITEM_MAX).next(&mut buffer).expect("it is complete");
        assert!(buffer.is_empty(), "{request:?}");
        request
    }

    fn command(request: &Request) -> &Memcached {
        match request.commands.as_slice() {
            [Command::Memcached(command)] => command,
            _ => panic!("{request:?}"),
        }
    }

    #[test]
    fn a_store_has_the_mode_and_the_condition_of_its_frame() {
        let extras = [0, 0, 0, 5, 0, 0, 0, 9];
        for (opcode, cas, mode, quiet) in [
            (SET, 0, Mode::Set, false),
            (ADDQ, 0, Mode::Add, true),
            (REPLACE, 0, Mode::Replace, false),
            (ADD, 3, Mode::Set, false),
            (REPLACEQ, 3, Mode::Set, true),
        ] {
            let request = parsed(request(opcode, &extras, b"key", b"value", cas));
            assert_eq!(request.frame, Some(Frame { opcode, opaque: 7 }));
            assert_eq!(request.quiet, quiet);
            let store = Store {
                key: Bytes::from("key"),
                value: Bytes::from("value"),
                flags: 5,
                exptime: 9,
                mode,
                cas: (cas != 0).then_some(cas),
                invalidate: false,
                // Nobody hears the new number after a quiet command.
                tell: !quiet,
            };
            assert_eq!(command(&request), &Memcached::Store(store));
        }
        let appended = parsed(request(APPENDQ, b"", b"key", b"", 3));
        let Memcached::Store(store) = command(&appended) else {
            panic!("{appended:?}");
        };
        assert_eq!((store.mode, store.cas), (Mode::Append, Some(3)));
    }

    #[test]
    fn a_counter_is_created_unless_its_expiry_forbids_it() {
        let extras = |exptime: u32| {
            let mut extras = Vec::new();
            extras.put_u64(2);
            extras.put_u64(u64::MAX);
            extras.put_u32(exptime);
            extras
        };
        for (exptime, initial) in [(60, Some((60, u64::MAX))), (CREATE_NOTHING, None)] {
            let request = parsed(request(DECREMENT, &extras(exptime), b"n", b"", 0));
            let Memcached::Delta(delta) = command(&request) else {
                panic!("{request:?}");
            };
            assert_eq!((delta.delta, delta.decr, delta.initial), (2, true, initial));
        }
    }

    #[test]
    fn requests_are_the_same_however_they_are_cut() {
        let mut all = BytesMut::new();
        for request in [
            request(SETQ, &[0; 8], b"key", &[b'v'; ITEM_MAX], 0),
            request(SET, &[0; 8], b"key", &[b'v'; ITEM_MAX + 1], 0),
            request(0x99, &[0; 8], b"key", &[b'v'; ITEM_MAX], 0),
            request(STAT, b"", b"cachedump 1 2", b"", 0),
            request(GETKQ, b"", b"key", b"", 0),
            request(QUIT, b"", b"", b"", 0),
        ] {
            all.put_slice(&request);
        }
        let cut = |step| {
            let (mut reader, mut buffer, mut seen) = (Reader::new(ITEM_MAX), BytesMut::new(), Vec::new());
            for piece in all.chunks(step) {
                buffer.put_slice(piece);
                while let Some(request) = reader.next(&mut buffer) {
                    seen.push(format!("{request:?}"));
                }
                assert!(buffer.len() + reader.missing(&buffer) <= step + HEADER_BYTES + ITEM_MAX);
            }
            seen
        };
        let whole = cut(all.len());
        assert_eq!(whole.len(), 6, "{whole:#?}");
        for step in 1..60 {
            assert_eq!(cut(step), whole, "cut by {step}");
        }
    }

    #[test]
    fn a_frame_with_wrong_lengths_is_refused_before_its_body_arrives() {
        let long_key = [b'k'; MEMCACHED_KEY_BYTES_MAX + 1];
        let mut short = request(GET, b"", b"key", b"", 0);
        short[11] = 2;
        for (mut frame, wanted) in [
            (request(GET, b"", b"key", b"value", 0), WRONG_LENGTHS),
            (request(GET, b"", &long_key, b"", 0), WRONG_LENGTHS),
            (request(SETQ, b"", b"key", b"value", 0), WRONG_LENGTHS),
            (request(TOUCH, &[0; 4], b"", b"", 0), WRONG_LENGTHS),
            (short, SHORT_BODY),
        ] {
            frame.truncate(HEADER_BYTES);
            let refused = Reader::new(ITEM_MAX).next(&mut frame).expect("it is refused");
            let Form::Close(Some(why)) = refused.form else {
                panic!("{refused:?}");
            };
            assert_eq!(why, wanted);
            assert!(!refused.quiet, "the client is told, even after a quiet command");
        }
    }
}
