//! What the keys of `get_or_load` hold: values, markers and the tokens of tags. `docs/cache-loading.md` has the formats.

use bytes::Bytes;

use crate::error::{Error, Result};
use quorate_host::random_u64;

const PREFIX: &[u8] = b"\0quorate-lease:";
/// Begins like a marker, so that a client without tags never takes it for a value.
const TAGGED: &[u8] = b"\0quorate-lease:[";
const TOKEN_PREFIX: &[u8] = b"quorate-tag:";
const DIGITS: usize = 32;
const CHAIN_BYTES_MAX: usize = 4096;
/// Follows the marker of a loader that has found nothing.
const NOTHING: u8 = b'!';

fn with_random_digits(start: &[u8]) -> Bytes {
    let digits = format!("{:016x}{:016x}", random_u64(), random_u64());
    [start, digits.as_bytes()].concat().into()
}

pub(super) fn new_token() -> Bytes {
    with_random_digits(TOKEN_PREFIX)
}

pub(super) fn with_nothing(marker: &[u8]) -> Bytes {
    [marker, &[NOTHING]].concat().into()
}

/// Whether a loader has found nothing between two looks at a key.
pub(super) fn found_nothing(before: Option<&Bytes>, now: Option<&Bytes>) -> bool {
    let added = now
        .zip(before)
        .and_then(|(now, before)| now.strip_prefix(&before[..]));
    added.is_some_and(|added| added.contains(&NOTHING))
}

fn digits_of<'a>(tag: &[u8], token: Option<&'a Bytes>) -> Result<&'a [u8]> {
    let Some(token) = token else {
        return Ok(&[b'-'; DIGITS]);
    };
    let digits = token
        .strip_prefix(TOKEN_PREFIX)
        .filter(|digits| digits.len() == DIGITS);
    digits.ok_or_else(|| {
        let tag = tag.escape_ascii();
        Error::Invalid(format!(
            "the tag {tag} holds other data: give tags keys of their own, and invalidate them with DEL"
        ))
    })
}

/// The tags of a call with their tokens at one moment. Only what was written under the same stamp counts for the call.
pub(super) struct Stamp {
    pub(super) tokens: Vec<Option<Bytes>>,
    head: Bytes,
}

impl Stamp {
    pub(super) const UNTAGGED: Stamp = Stamp {
        tokens: Vec::new(),
        head: Bytes::from_static(PREFIX),
    };

    pub(super) fn new(tags: &[Bytes], tokens: Vec<Option<Bytes>>) -> Result<Stamp> {
        if tags.is_empty() {
            return Ok(Stamp::UNTAGGED);
        }
        let mut head = TAGGED.to_vec();
        for (tag, token) in tags.iter().zip(&tokens) {
            head.extend_from_slice(format!("{}:", tag.len()).as_bytes());
            head.extend_from_slice(tag);
            head.extend_from_slice(digits_of(tag, token.as_ref())?);
        }
        head.push(b']');
        let head = head.into();
        Ok(Stamp { tokens, head })
    }

    fn is_tagged(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// What the key holds for a value, unless that can't be stored.
    pub(super) fn entry(&self, value: &Bytes) -> Option<Bytes> {
        if self.is_tagged() {
            return Some([&self.head[..], b"(", &value[..], b")"].concat().into());
        }
        (!value.starts_with(PREFIX)).then(|| value.clone())
    }

    pub(super) fn value(&self, found: Option<&Bytes>) -> Option<Bytes> {
        let found = found?;
        if !self.is_tagged() {
            return (!found.starts_with(PREFIX)).then(|| found.clone());
        }
        // A client without tags may have taken the entry for a marker, and added digits.
        let enclosed = found.strip_prefix(&self.head[..])?;
        Some(found.slice_ref(enclosed.strip_prefix(b"(")?.strip_suffix(b")")?))
    }

    /// Returns `found` if it is a marker.
    pub(super) fn marker<'a>(&self, found: Option<&'a Bytes>) -> Option<&'a Bytes> {
        let is_ours =
            |found: &&Bytes| found.starts_with(&self.head) && found.starts_with(TAGGED) == self.is_tagged();
        found.filter(is_ours).filter(|_| self.value(found).is_none())
    }

    pub(super) fn next_marker(&self, found: Option<&Bytes>) -> Bytes {
        let old = self
            .marker(found)
            .filter(|old| old.len() - self.head.len() < CHAIN_BYTES_MAX);
        with_random_digits(old.unwrap_or(&self.head))
    }
}
