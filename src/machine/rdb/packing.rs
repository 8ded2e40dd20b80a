//! What listpacks and ziplists have in common: a header with their size and number of elements, the elements, and an end byte.

use std::borrow::Cow;

use super::Refused;

pub(crate) const END: u8 = 0xff;
/// This count in a header means that there may be more elements, and only the end byte tells where they end.
pub(crate) const COUNTED_MAX: u16 = u16::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Element<'a> {
    Int(i64),
    Bytes(&'a [u8]),
}

impl<'a> Element<'a> {
    /// The element as a string: integers in decimal.
    pub(crate) fn text(self) -> Cow<'a, [u8]> {
        match self {
            Element::Int(number) => Cow::Owned(number.to_string().into_bytes()),
            Element::Bytes(bytes) => Cow::Borrowed(bytes),
        }
    }
}

/// How a format encodes its elements.
pub(crate) trait Packing {
    /// Splits the first element off `rest`. `None` if it is malformed.
    fn element<'a>(&mut self, rest: &'a [u8]) -> Option<(Element<'a>, &'a [u8])>;
}

/// Iterates over the elements of a blob, and ends after the first error.
#[derive(Debug)]
pub(crate) struct Items<'a, P> {
    rest: &'a [u8],
    /// Elements left according to the header; `None` if it doesn't say.
    left: Option<u16>,
    packing: P,
}

impl<'a, P: Packing> Items<'a, P> {
    /// `rest` is the `blob` without its header, in which `size` and `count` were found.
    ///
    /// # Errors
    /// `size` is not that of the blob, or the end byte is missing.
    pub(crate) fn new(
        blob: &[u8],
        size: [u8; 4],
        count: [u8; 2],
        rest: &'a [u8],
        packing: P,
    ) -> Result<Self, Refused> {
        let count = u16::from_le_bytes(count);
        match rest.split_last() {
            Some((&END, rest)) if u32::from_le_bytes(size) as usize == blob.len() => Ok(Items {
                rest,
                left: (count != COUNTED_MAX).then_some(count),
                packing,
            }),
            _ => Err(Refused::Format),
        }
    }

    /// The next element; an error if there is none.
    pub(crate) fn want(&mut self) -> Result<Element<'a>, Refused> {
        self.next().unwrap_or(Err(Refused::Format))
    }

    /// The next element; an error if there is none or it isn't an integer.
    pub(crate) fn want_int(&mut self) -> Result<i64, Refused> {
        match self.want()? {
            Element::Int(number) => Ok(number),
            Element::Bytes(_) => Err(Refused::Format),
        }
    }
}

impl<'a, P: Packing> Iterator for Items<'a, P> {
    type Item = Result<Element<'a>, Refused>;

    fn next(&mut self) -> Option<Self::Item> {
        let element = match (self.rest, self.left) {
            ([], None | Some(0)) => return None,
            ([], _) | (_, Some(0)) => None,
            (rest, _) => self.packing.element(rest),
        };
        match element {
            Some((element, rest)) => {
                self.rest = rest;
                self.left = self.left.map(|left| left - 1);
                Some(Ok(element))
            }
            None => {
                (self.rest, self.left) = (&[], None);
                Some(Err(Refused::Format))
            }
        }
    }
}

/// Splits a string of `len` bytes off `rest`.
pub(crate) fn sized(rest: &[u8], len: usize) -> Option<(Element<'_>, &[u8])> {
    let (bytes, rest) = rest.split_at_checked(len)?;
    Some((Element::Bytes(bytes), rest))
}

/// Splits a little-endian signed integer of `width` bytes (at most 8) off `rest`.
pub(crate) fn integer(rest: &[u8], width: usize) -> Option<(Element<'_>, &[u8])> {
    let (bytes, rest) = rest.split_at_checked(width)?;
    Some((Element::Int(widened(bytes)), rest))
}

/// Decodes a little-endian signed integer of at most 8 bytes.
pub(crate) fn widened(bytes: &[u8]) -> i64 {
    let mut wide = [0; 8];
    let unused = 8 - bytes.len();
    wide[unused..].copy_from_slice(bytes);
    i64::from_le_bytes(wide) >> (8 * unused)
}
