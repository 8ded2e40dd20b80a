//! Serves memcached clients on a separate port: the text protocol of memcached 1.6 with its meta commands, and the binary protocol. They use
//! the same keys as Redis clients.
//!
//! ```text
//!  bytes ─input─▶ command line, data ─text───┬▶ Request { commands, form } ─session─▶ replies ─┬text───▶ bytes
//!               └ frame ──────────────binary─┘                                                 └binary─▶
//! ```
//!
//! This module parses requests and formats replies; `machine/commands/memcached/` executes the commands. The details follow memcached, such
//! as which data is skipped after an error, and which replies `noreply` suppresses. `tests/memcached/` has replies recorded from memcached.
//!
//! Not here: UDP.
//!
//! May import all modules of the gateway but `session` and `server`.

mod binary;
mod gathered;
mod head;
mod input;
mod login;
mod replies;
mod request;
mod session;
mod stats;
mod text;

use bytes::BytesMut;

pub(crate) use session::Session;
pub(crate) use stats::Stats;

/// An error for a connection that is closed before its first request is read. `begun` is what has arrived of that, and shows the protocol.
pub(crate) fn refusal(begun: &[u8], line: &str) -> BytesMut {
    let mut out = BytesMut::new();
    match binary::frame(begun) {
        Some(frame) => binary::refuse(&mut out, frame, line),
        None => out.extend_from_slice(format!("{line}\r\n").as_bytes()),
    }
    out
}

/// Parses all requests, and checks that the memory reserved for an unfinished one is bounded.
#[cfg(fuzzing)]
pub(super) fn fuzzed<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
    use request::Form;

    use quorate_base::limits::{BULK_BYTES_MAX, COMMAND_BYTES_MAX};
    let mut reader = input::Reader::new(BULK_BYTES_MAX);
    let (mut buffer, mut all) = (BytesMut::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(request) = reader.next(&mut buffer) {
            all.push(format!("{request:?}"));
            if matches!(request.form, Form::Close(_)) {
                return all;
            }
        }
        assert!(reader.unfinished() <= COMMAND_BYTES_MAX && reader.missing(&buffer) <= COMMAND_BYTES_MAX);
    }
    all
}
