//! Writes lengths and strings as Redis 7.0 encodes them in RDB payloads.

use super::{Budget, Refused, trailer};
use crate::commands::parse_i64;
use quorate_base::limits::BULK_BYTES_MAX;

/// The longest text of an `i32`. Longer strings are never stored as integers.
const NUMBER_BYTES_MAX: usize = 11;
/// Strings up to this long are not compressed.
const PLAIN_BYTES_MAX: usize = 20;
/// The same for elements of collections, and for files: each attempt to compress first clears a table of 256 KiB, which would make files of
/// short strings many times slower.
const PLAIN_ELEMENT_BYTES_MAX: usize = 4 << 10;
/// Compression must save at least this much to be used.
const SAVED_BYTES_MIN: usize = 4;

#[derive(Debug)]
pub(crate) struct Writer {
    out: Vec<u8>,
    /// The most bytes that may be written.
    most: usize,
    /// Strings up to this long are not compressed.
    plain: usize,
    pub budget: Budget,
    /// Whether values get their native form.
    pub is_native: bool,
}

impl Writer {
    pub(crate) fn new() -> Writer {
        Writer {
            out: Vec::new(),
            most: BULK_BYTES_MAX,
            plain: PLAIN_BYTES_MAX,
            budget: Budget::new(),
            is_native: false,
        }
    }

    /// For files, which also have values that are too large for a payload.
    pub(crate) fn without_limit() -> Writer {
        Writer {
            out: Vec::new(),
            most: usize::MAX,
            plain: PLAIN_ELEMENT_BYTES_MAX,
            budget: Budget::of(usize::MAX),
            is_native: false,
        }
    }

    /// Writes the type code.
    pub(crate) fn form(&mut self, form: u8) {
        self.out.push(form);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Refused> {
        self.append(bytes);
        if self.out.len() > self.most {
            return Err(Refused::TooLarge(self.most));
        }
        Ok(())
    }

    /// As [`Writer::bytes`], for writers without a limit.
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes);
    }

    /// What was written since the last [`Writer::take`].
    pub(crate) fn untaken(&self) -> &[u8] {
        &self.out
    }

    /// Forgets what was written, and keeps its memory.
    pub(crate) fn clear(&mut self) {
        self.out.clear();
    }

    /// Returns what was written since the last call.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    pub(crate) fn number(&mut self, number: u64) {
        let out = &mut self.out;
        match (u8::try_from(number), u16::try_from(number), u32::try_from(number)) {
            (Ok(small), ..) if small < 1 << 6 => out.push(small),
            (_, Ok(short), _) if short < 1 << 14 => out.extend_from_slice(&(short | 1 << 14).to_be_bytes()),
            (.., Ok(long)) => {
                out.push(0x80);
                out.extend_from_slice(&long.to_be_bytes());
            }
            _ => {
                out.push(0x81);
                out.extend_from_slice(&number.to_be_bytes());
            }
        }
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    /// Writes a string value, or a packed blob.
    pub(crate) fn string(&mut self, bytes: &[u8]) -> Result<(), Refused> {
        self.string_plain_up_to(bytes, self.plain)
    }

    /// Writes an element of a collection, and charges it to the budget.
    pub(crate) fn element(&mut self, bytes: &[u8]) -> Result<(), Refused> {
        self.budget.take(bytes.len())?;
        self.string_plain_up_to(bytes, PLAIN_ELEMENT_BYTES_MAX)
    }

    fn string_plain_up_to(&mut self, bytes: &[u8], plain: usize) -> Result<(), Refused> {
        if bytes.len() <= NUMBER_BYTES_MAX
            && let Some(number) = parse_i64(bytes).and_then(|number| i32::try_from(number).ok())
        {
            return self.integer(number);
        }
        if bytes.len() > plain
            && let Some(packed) = compressed(bytes)
        {
            self.out.push(0xc3);
            self.count(packed.len());
            self.count(bytes.len());
            return self.bytes(&packed);
        }
        self.count(bytes.len());
        self.bytes(bytes)
    }

    fn integer(&mut self, number: i32) -> Result<(), Refused> {
        if let Ok(byte) = i8::try_from(number) {
            self.out.push(0xc0);
            self.bytes(&byte.to_le_bytes())
        } else if let Ok(short) = i16::try_from(number) {
            self.out.push(0xc1);
            self.bytes(&short.to_le_bytes())
        } else {
            self.out.push(0xc2);
            self.bytes(&number.to_le_bytes())
        }
    }

    pub(crate) fn finish(self) -> Result<Vec<u8>, Refused> {
        let payload = trailer::seal(self.out);
        if payload.len() > BULK_BYTES_MAX {
            return Err(Refused::TooLarge(BULK_BYTES_MAX));
        }
        Ok(payload)
    }
}

/// `None` if compression saves less than [`SAVED_BYTES_MIN`].
fn compressed(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut packed = vec![0; bytes.len().checked_sub(SAVED_BYTES_MIN)?];
    let len = lzf_rust::compress(bytes, &mut packed).ok()?;
    packed.truncate(len);
    Some(packed)
}
