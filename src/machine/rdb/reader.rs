//! Reads lengths and strings from the body of an untrusted RDB payload.

use std::borrow::Cow;

use super::packing::{Items, Packing};
use super::{Budget, Refused, lzf};
use crate::Rules;
use crate::values::Blob;
use quorate_base::limits::BULK_BYTES_MAX;

/// The highest ratio of decompressed to compressed bytes in LZF: a back reference of three bytes copies at most 264.
const LZF_EXPANSION_MAX: usize = 264 / 3;
/// The special encoding of a string in LZF.
const COMPRESSED: u8 = 3;

#[derive(Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
    pub budget: Budget,
    /// They decide how values are stored.
    pub rules: Rules,
}

/// What precedes a string: its length, or the code of a special encoding.
#[derive(Clone, Copy)]
pub enum Prefix {
    Length(u64),
    Special(u8),
}

impl Prefix {
    /// Decodes a prefix from the bytes that `byte` returns. `None`: it is malformed.
    #[inline]
    pub fn read<E>(mut byte: impl FnMut() -> Result<u8, E>) -> Result<Option<Prefix>, E> {
        let first = byte()?;
        // The length is big-endian: its high bits, and the number of bytes that follow them.
        let (high, more) = match first {
            0x00..=0x7f => (first & 0x3f, first >> 6),
            0x80 => (0, 4),
            0x81 => (0, 8),
            0xc0.. => return Ok(Some(Prefix::Special(first & 0x3f))),
            _ => return Ok(None),
        };
        let length = (0..more).try_fold(u64::from(high), |length, _| Ok(length << 8 | u64::from(byte()?)))?;
        Ok(Some(Prefix::Length(length)))
    }
}

impl<'a> Reader<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Reader<'a> {
        Reader {
            rest: body,
            budget: Budget::new(),
            rules: Rules::NEWEST,
        }
    }

    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn bytes(&mut self, count: usize) -> Result<&'a [u8], Refused> {
        let (bytes, rest) = self.rest.split_at_checked(count).ok_or(Refused::Format)?;
        self.rest = rest;
        Ok(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Refused> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(Refused::Format)?;
        self.rest = rest;
        Ok(*bytes)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Refused> {
        let [byte] = self.array()?;
        Ok(byte)
    }

    fn prefix(&mut self) -> Result<Prefix, Refused> {
        Prefix::read(|| self.byte())?.ok_or(Refused::Format)
    }

    /// A length-encoded number: a count of bytes or elements, or any other number that isn't negative.
    pub(crate) fn number(&mut self) -> Result<u64, Refused> {
        match self.prefix()? {
            Prefix::Length(number) => Ok(number),
            Prefix::Special(_) => Err(Refused::Format),
        }
    }

    /// A number of bytes, as `usize`.
    fn size(&mut self) -> Result<usize, Refused> {
        usize::try_from(self.number()?).map_err(|_| Refused::Format)
    }

    /// A string, which may be stored as plain bytes, as an integer or compressed.
    pub(crate) fn string(&mut self) -> Result<Cow<'a, [u8]>, Refused> {
        let prefix = self.prefix()?;
        self.string_after(prefix)
    }

    /// As [`Reader::string`], but decompresses straight into the stored form.
    pub(crate) fn blob(&mut self) -> Result<Blob, Refused> {
        match self.prefix()? {
            Prefix::Special(COMPRESSED) => {
                let (input, len) = self.compressed()?;
                Blob::filled(len, |out| lzf::decompress(input, out)).ok_or(Refused::Format)
            }
            prefix => Ok(Blob::from(&self.string_after(prefix)?[..])),
        }
    }

    fn string_after(&mut self, prefix: Prefix) -> Result<Cow<'a, [u8]>, Refused> {
        let number = match prefix {
            Prefix::Length(len) => {
                let len = usize::try_from(len).map_err(|_| Refused::Format)?;
                return Ok(Cow::Borrowed(self.bytes(len)?));
            }
            Prefix::Special(0) => i32::from(i8::from_le_bytes(self.array()?)),
            Prefix::Special(1) => i32::from(i16::from_le_bytes(self.array()?)),
            Prefix::Special(2) => i32::from_le_bytes(self.array()?),
            Prefix::Special(COMPRESSED) => {
                let (input, len) = self.compressed()?;
                let mut out = vec![0; len];
                lzf::decompress(input, &mut out).ok_or(Refused::Format)?;
                return Ok(Cow::Owned(out));
            }
            Prefix::Special(_) => return Err(Refused::Format),
        };
        Ok(Cow::Owned(number.to_string().into_bytes()))
    }

    /// A string that is an element of a collection. Its size is taken from the [`Budget`], which limits the memory that a small payload can
    /// expand to.
    pub(crate) fn element(&mut self) -> Result<Cow<'a, [u8]>, Refused> {
        let element = self.string()?;
        self.budget.take(element.len())?;
        Ok(element)
    }

    /// Calls `take` with each element of a listpack, ziplist or the like, after taking its size from the [`Budget`].
    pub(crate) fn each<P: Packing>(
        &mut self,
        items: Items<'_, P>,
        take: &mut impl FnMut(&[u8]) -> Result<(), Refused>,
    ) -> Result<(), Refused> {
        for item in items {
            let element = item?.text();
            self.budget.take(element.len())?;
            take(&element)?;
        }
        Ok(())
    }

    /// Compressed bytes, and how many they stand for.
    fn compressed(&mut self) -> Result<(&'a [u8], usize), Refused> {
        let (length, whole) = (self.size()?, self.size()?);
        let compressed = self.bytes(length)?;
        if whole > compressed.len().saturating_mul(LZF_EXPANSION_MAX) {
            return Err(Refused::Format);
        }
        let most = BULK_BYTES_MAX.min(self.budget.limit);
        if whole > most {
            return Err(Refused::TooLarge(most));
        }
        Ok((compressed, whole))
    }
}
