//! Entry points for the fuzz targets in `fuzz/`: they decode bytes as a peer may send them. Decoding must end in a value or an error,
//! never in a panic.

use bytes::{Bytes, BytesMut};
use tokio_util::codec::Decoder;

use super::links::framing::{Incoming, codec};
use super::links::wire::{Frame, Hello};
use quorate_base::codec::decode;
use quorate_machine::Batch;

/// Decodes the byte stream of a link: frames, then messages.
pub fn link(bytes: &[u8]) {
    let (mut frames, mut incoming, mut buffer) = (codec(), Incoming::default(), BytesMut::from(bytes));
    while let Ok(Some(frame)) = frames.decode(&mut buffer) {
        match incoming.take(frame) {
            Ok(whole) => whole.iter().for_each(|message| self::message(message)),
            Err(_) => return,
        }
    }
}

/// Decodes one message.
pub fn message(bytes: &[u8]) {
    let _ = decode::<Hello>(bytes);
    let _ = decode::<Frame>(bytes);
}

/// Decodes a log entry, and the batch of requests that entries carry.
pub fn entry(bytes: &[u8]) {
    let _ = super::entry::decode(&Bytes::copy_from_slice(bytes));
    let _ = decode::<Batch>(bytes);
}
