//! What the proxy has to know about requests when a connection ends.

use bytes::{Bytes, BytesMut};

use quorate_base::resp::RequestReader;
use quorate_machine::commands::{self, Spec};

/// More bytes than this are taken for a write without a look, where a wrong guess only costs a wait.
const LOOKED_AT_BYTES: usize = 64 << 10;

/// Commands without keys that write no data. The libraries' handshakes consist of these.
const HARMLESS: &str = "auth client command discard echo exec hello info multi ping psubscribe punsubscribe quit readonly reset role select \
                        sentinel ssubscribe subscribe sunsubscribe time unsubscribe unwatch watch";

/// The complete requests at the start of these bytes.
pub(crate) struct Requests {
    reader: RequestReader,
    rest: BytesMut,
}

impl Requests {
    pub(crate) fn of(parts: &[&[u8]]) -> Requests {
        let mut rest = BytesMut::new();
        for part in parts {
            rest.extend_from_slice(part);
        }
        Requests {
            reader: RequestReader::default(),
            rest,
        }
    }
}

impl Iterator for Requests {
    type Item = Vec<Bytes>;

    /// A node runs nothing behind a malformed request either.
    fn next(&mut self) -> Option<Vec<Bytes>> {
        self.reader.next(&mut self.rest).ok()?
    }
}

/// `EXEC` needn't count: a client keeps the commands of an open transaction, so they are among the same bytes.
pub(crate) fn writes(request: &[Bytes]) -> bool {
    let is_harmless = || {
        HARMLESS
            .split(' ')
            .any(|name| request[0].eq_ignore_ascii_case(name.as_bytes()))
    };
    commands::find(&request[0]).map_or_else(|| !is_harmless(), Spec::may_write)
}

pub(crate) fn may_write(parts: &[&[u8]]) -> bool {
    parts.iter().map(|part| part.len()).sum::<usize>() > LOOKED_AT_BYTES
        || Requests::of(parts).any(|request| writes(&request))
}

fn first_ones(sent: &[u8], queued: &[u8]) -> Requests {
    let sent = &sent[..sent.len().min(LOOKED_AT_BYTES)];
    Requests::of(&[sent, &queued[..queued.len().min(LOOKED_AT_BYTES - sent.len())]])
}

/// Whether `CLIENT REPLY OFF` is among the first requests.
pub(crate) fn mutes(sent: &[u8], queued: &[u8]) -> bool {
    first_ones(sent, queued)
        .any(|request| request.len() == 3 && request.join(&b' ').eq_ignore_ascii_case(b"client reply off"))
}

/// The command of the first request, if it is one that may block.
pub(crate) fn first_blocking(sent: &[u8], queued: &[u8]) -> Option<&'static Spec> {
    let first = first_ones(sent, queued).next();
    let spec = first.and_then(|request| commands::find(&request[0]));
    spec.filter(|spec| spec.waiting().is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_known_to_change_no_data_is_no_write() {
        for (text, expected) in [
            (
                "HELLO 3\r\nselect 1\r\nGET a\r\nXREAD BLOCK 0 STREAMS s $\r\n",
                false,
            ),
            ("MULTI\r\nGET a\r\nEXEC\r\n\r\n", false),
            ("GET a\r\n*2\r\n$4\r\nINCR\r\n", false),
            ("MULTI\r\nINCR a\r\nEXEC\r\n", true),
            ("EVAL return 0\r\n", true),
            ("PUBLISH c m\r\n", true),
            ("COMMIT\r\n", true),
            ("OF-A-LATER-RELEASE\r\n", true),
        ] {
            assert_eq!(may_write(&[text.as_bytes()]), expected, "{text}");
        }
        assert!(first_blocking(b"BRP", b"OP q 0\r\n").is_some());
        assert!(first_blocking(b"SET a 1\r\n", b"BRPOP q 0\r\n").is_none());
    }
}
