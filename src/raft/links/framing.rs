//! Splits the messages of a link into frames, so that a heartbeat doesn't wait for a large value: long messages are sent in pieces, with
//! short messages in between.
//!
//! ```text
//!  frame: length (u32), kind (u8), bytes
//!  kind:  WHOLE, a short message; PIECE … PIECE LAST, the long message that is being sent
//!         POSITION, since wire version 21: that of the sender's journal (`volumes.rs`), as three u64
//!  empty frame: a sign of life
//! ```
//!
//! A short message may therefore overtake a long one. So a group sends a follower no further append while a long one is under way.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio_util::codec::LengthDelimitedCodec;

use quorate_base::limits::{FRAGMENT_BYTES, FRAME_BYTES_MAX};
use quorate_storage::JournalPosition;

const WHOLE: u8 = 0;
const PIECE: u8 = 1;
const LAST: u8 = 2;
const POSITION: u8 = 3;
const POSITION_FRAME_BYTES: u32 = 25;

/// A message that grows beyond this gets room for the largest one, so that it isn't copied again. Untouched memory costs nothing.
const COPIED_BYTES_MAX: usize = 8 << 20;

/// How long a slow network and disk may take for so many bytes, at 10 MB a second. Timeouts add it.
#[must_use]
pub fn time_for(bytes: usize) -> Duration {
    Duration::from_micros(bytes as u64 / 10)
}

/// The decoder that splits a link's bytes into frames for [`Incoming`].
pub(crate) fn codec() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .max_frame_length(FRAGMENT_BYTES + 1)
        .new_codec()
}

fn put_frame(kind: u8, bytes: &[u8], out: &mut BytesMut) -> io::Result<()> {
    out.put_u32(u32::try_from(bytes.len() + 1).map_err(io::Error::other)?);
    out.put_u8(kind);
    out.put_slice(bytes);
    Ok(())
}

pub(crate) fn put_position(position: JournalPosition, out: &mut BytesMut) {
    out.put_u32(POSITION_FRAME_BYTES);
    out.put_u8(POSITION);
    out.put_u64(position.refill);
    out.put_u64(position.process);
    out.put_u64(position.frames);
}

/// `None` for frames of other kinds, which are for [`Incoming::take`].
pub(crate) fn position_in(mut frame: &[u8]) -> Option<JournalPosition> {
    (frame.len() == POSITION_FRAME_BYTES as usize && frame.get_u8() == POSITION).then(|| JournalPosition {
        refill: frame.get_u64(),
        process: frame.get_u64(),
        frames: frame.get_u64(),
    })
}

/// Turns the messages of one side of a link into frames.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// Longest piece. Longer messages are split.
    piece_bytes: usize,
    /// Long messages, of which the first is partly sent.
    long: VecDeque<Bytes>,
}

impl Outgoing {
    pub(crate) fn new(piece_bytes: usize) -> Outgoing {
        Outgoing {
            piece_bytes: piece_bytes.min(FRAGMENT_BYTES),
            long: VecDeque::new(),
        }
    }

    /// Whether no long message waits for [`Outgoing::put_piece`].
    pub(crate) fn is_empty(&self) -> bool {
        self.long.is_empty()
    }

    /// Writes a short message to `out`, or queues a long one for [`Outgoing::put_piece`].
    ///
    /// # Errors
    /// None in practice: a length beyond `u32`.
    pub(crate) fn put(&mut self, message: Bytes, out: &mut BytesMut) -> io::Result<()> {
        if message.len() > self.piece_bytes {
            self.long.push_back(message);
            return Ok(());
        }
        put_frame(WHOLE, &message, out)
    }

    /// Writes the next piece of the first long message, if there is one.
    ///
    /// # Errors
    /// As for [`Outgoing::put`].
    pub(crate) fn put_piece(&mut self, out: &mut BytesMut) -> io::Result<()> {
        let Some(message) = self.long.front_mut() else {
            return Ok(());
        };
        let piece = message.split_to(self.piece_bytes.min(message.len()));
        if message.is_empty() {
            self.long.pop_front();
            return put_frame(LAST, &piece, out);
        }
        put_frame(PIECE, &piece, out)
    }

    /// Writes an empty frame, so that the peer knows that this side is alive.
    pub(crate) fn put_beat(out: &mut BytesMut) {
        out.put_u32(0);
    }
}

/// Puts the messages of the other side together.
#[derive(Debug, Default)]
pub(crate) struct Incoming {
    long: BytesMut,
}

impl Incoming {
    /// Takes a frame. Returns the message that it completes, if any.
    ///
    /// # Errors
    /// An unknown kind of frame, or a message of more than [`FRAME_BYTES_MAX`].
    pub(crate) fn take(&mut self, mut frame: BytesMut) -> io::Result<Option<Bytes>> {
        if frame.is_empty() {
            return Ok(None);
        }
        match frame.get_u8() {
            WHOLE => Ok(Some(frame.freeze())),
            kind @ (PIECE | LAST) => {
                if self.long.len() + frame.len() > FRAME_BYTES_MAX {
                    let why = format!("a message of more than {FRAME_BYTES_MAX} bytes");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, why));
                }
                if self.long.len() > COPIED_BYTES_MAX {
                    self.long.reserve(FRAME_BYTES_MAX - self.long.len());
                }
                self.long.extend_from_slice(&frame);
                Ok((kind == LAST).then(|| std::mem::take(&mut self.long).freeze()))
            }
            other => {
                let why = format!("a frame of unknown kind {other}");
                Err(io::Error::new(io::ErrorKind::InvalidData, why))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::codec::Decoder;

    use super::*;

    fn receive(sent: &mut BytesMut) -> Vec<Bytes> {
        let (mut codec, mut incoming, mut heard) = (codec(), Incoming::default(), Vec::new());
        while let Some(frame) = codec.decode(sent).expect("whole frames") {
            heard.extend(incoming.take(frame).expect("known kinds"));
        }
        heard
    }

    #[test]
    fn short_messages_are_sent_between_the_pieces_of_long_ones() {
        let (mut outgoing, mut out) = (Outgoing::new(usize::MAX), BytesMut::new());
        let long: Bytes = (0..=255).cycle().take(2 * FRAGMENT_BYTES + 7).collect();
        let other = Bytes::from(vec![9; FRAGMENT_BYTES + 1]);
        let short = |byte: u8| Bytes::from(vec![byte; FRAGMENT_BYTES.min(1000 * usize::from(byte))]);
        for message in [&long, &other, &short(1)] {
            outgoing.put(message.clone(), &mut out).expect("it fits");
        }
        let mut turns = 0;
        while !outgoing.is_empty() {
            outgoing.put_piece(&mut out).expect("it fits");
            turns += 1;
            outgoing.put(short(turns + 1), &mut out).expect("it fits");
            Outgoing::put_beat(&mut out);
        }
        assert_eq!(turns, 5, "three pieces of one message, two of the other");
        let heard = receive(&mut out);
        let expected = [
            short(1),
            short(2),
            short(3),
            long,
            short(4),
            short(5),
            other,
            short(6),
        ];
        assert!(
            heard == expected,
            "{:?}",
            heard.iter().map(Bytes::len).collect::<Vec<_>>()
        );
    }

    #[test]
    fn a_position_is_encoded_as_in_wire_version_21() {
        let position = JournalPosition {
            refill: 7,
            process: 8,
            frames: 9,
        };
        let mut out = BytesMut::new();
        put_position(position, &mut out);
        let numbers = [7_u64, 8, 9].map(u64::to_be_bytes).concat();
        assert_eq!(out, [&[0, 0, 0, 25, 3][..], &numbers].concat());
        assert_eq!(position_in(&out[4..]), Some(position));
        assert_eq!(position_in(&[WHOLE; 25]), None);
    }

    #[test]
    fn unknown_frames_and_endless_messages_are_errors() {
        let mut incoming = Incoming::default();
        assert!(incoming.take(BytesMut::from(&[7, 1][..])).is_err());
        let mut piece = BytesMut::from(&[PIECE][..]);
        piece.resize(FRAME_BYTES_MAX / 2, 0);
        assert_eq!(incoming.take(piece.clone()).ok(), Some(None));
        assert_eq!(incoming.take(piece.clone()).ok(), Some(None));
        assert!(incoming.take(piece).is_err());
    }
}
