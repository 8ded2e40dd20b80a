//! Log entries: the payload type that openraft carries, and the encoding on disk.

use std::{fmt, io};

use bytes::Bytes;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use super::format::{Formatted, Of};
use super::{Entry, LogId, Membership};
use quorate_base::codec;

/// An encoded [`quorate_machine::Batch`]. Log, network and state machine share its bytes without copies.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(#[serde(deserialize_with = "codec::shared")] pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[derive(Serialize, Deserialize)]
enum Kind {
    Blank,
    Normal,
    Membership(Of<Membership>),
}

/// Encodes an entry: a header in bincode, then the payload's bytes unchanged.
pub(super) fn encode(entry: &Entry) -> io::Result<Bytes> {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (Kind::Blank, None),
        EntryPayload::Normal(payload) => (Kind::Normal, Some(&payload.0)),
        EntryPayload::Membership(membership) => (Kind::Membership(membership.to_format()), None),
    };
    let mut bytes = codec::encode(&(entry.log_id.to_format(), kind)).map_err(io::Error::other)?;
    if let Some(payload) = payload {
        bytes.reserve_exact(payload.len());
        bytes.extend_from_slice(payload);
    }
    Ok(bytes.into())
}

/// Decodes an entry. Its payload shares `bytes`.
pub(super) fn decode(bytes: &Bytes) -> io::Result<Entry> {
    let ((id, kind), used) = codec::decode_prefix::<(Of<LogId>, Kind)>(bytes).map_err(io::Error::other)?;
    let payload = match kind {
        Kind::Blank => EntryPayload::Blank,
        Kind::Normal => EntryPayload::Normal(Payload(bytes.slice(used..))),
        Kind::Membership(membership) => EntryPayload::Membership(Membership::from_format(membership)),
    };
    let log_id = LogId::from_format(id);
    Ok(Entry { log_id, payload })
}
