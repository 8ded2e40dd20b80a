//! Brings values into a form that `RESTORE` of the cluster takes, where servers have others.

use std::borrow::Cow;

use bytes::Bytes;

use super::input::Input;
use super::values::{self, ARRAY, EARLY_HASH_LISTPACK_EX, EARLY_HASH_METADATA, VALKEY_HASH};
use super::{code, payload};
use crate::machine::rdb::{form, is_json, trailer};

/// The first version that Valkey's own format has.
const VALKEY_VERSION: u16 = 80;
/// [`form::HASH_METADATA`] stores `time - earliest + 1`. With this as the earliest, that is the time itself.
const EARLIEST: [u8; 8] = 1_u64.to_le_bytes();
/// Announces a number of 8 bytes.
const LONG_NUMBER: u8 = 0x81;

/// Why the cluster has no values of this type, if so.
pub(crate) fn lacking(form: u8, stored: &[u8]) -> Option<&'static str> {
    match form {
        form::MODULE if !is_json(stored) => Some("a module of the old server has made it"),
        ARRAY => Some("it is an array, and the cluster has none"),
        _ => None,
    }
}

/// The payload for a value that the cluster takes only in another form.
pub(crate) fn converted(form: u8, stored: &[u8], is_valkey: bool) -> Option<Bytes> {
    let (form, stored) = match form {
        VALKEY_HASH if is_valkey => (form::HASH_METADATA, of_valkey_hash(stored)?),
        _ if is_valkey => return None,
        EARLY_HASH_METADATA => (form::HASH_METADATA, [&EARLIEST[..], stored].concat()),
        EARLY_HASH_LISTPACK_EX => (form::HASH_LISTPACK_EX, [&EARLIEST[..], stored].concat()),
        _ => return None,
    };
    Some(payload(form, Cow::Owned(stored)))
}

/// Valkey has the time behind each field and value, and -1 for none.
fn of_valkey_hash(stored: &[u8]) -> Option<Vec<u8>> {
    let mut input = Input::new(stored);
    input.stop_summing();
    let mut hash = EARLIEST.to_vec();
    input.keep();
    let count = input.number().ok()?;
    hash.extend_from_slice(&input.kept());
    for _ in 0..count {
        let begin = input.position() as usize;
        input.skip_string().ok()?;
        input.skip_string().ok()?;
        let pair = &stored[begin..input.position() as usize];
        let time = i64::from_le_bytes(input.array().ok()?);
        hash.push(LONG_NUMBER);
        hash.extend_from_slice(&time.max(0).to_be_bytes());
        hash.extend_from_slice(pair);
    }
    Some(hash)
}

/// What the cluster's `RESTORE` takes for a server's reply to `DUMP`.
///
/// # Errors
/// Why the cluster has no such values.
pub fn for_restore(dumped: Bytes) -> Result<Bytes, String> {
    let is_valkey = trailer::version(&dumped) >= VALKEY_VERSION;
    let body = &dumped[..dumped.len().saturating_sub(trailer::BYTES)];
    let mut attached = 0;
    if let [code::ATTACHED, rest @ ..] = body {
        let mut input = Input::new(rest);
        values::attached(&mut input).map_err(|e| e.to_string())?;
        attached = 1 + input.position() as usize;
    }
    let Some((&form, stored)) = body[attached..].split_first() else {
        return Ok(dumped);
    };
    if let Some(why) = lacking(form, stored) {
        return Err(why.into());
    }
    let stripped = || (attached > 0).then(|| payload(form, Cow::Borrowed(stored)));
    let changed = converted(form, stored, is_valkey).or_else(stripped);
    Ok(changed.unwrap_or(dumped))
}
