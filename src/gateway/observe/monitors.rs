//! `MONITOR`: shows a client each request that this node receives, before it runs. The lines are messages of a channel, so their queues are
//! bounded, and a client that reads them too slowly is disconnected.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use crate::catalogue::table;
use quorate_base::Millis;
use quorate_cluster::{Kind, Listener, PubSub};
use quorate_machine::commands;

/// The channel that all monitoring clients listen to.
const LINES: &[u8] = b"monitor";

#[derive(Default)]
pub(crate) struct Monitors {
    hub: PubSub,
    watching: AtomicUsize,
}

impl Monitors {
    /// Whether any client is monitoring. Costs one atomic load.
    #[must_use]
    pub(crate) fn is_on(&self) -> bool {
        self.watching.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn begin(&self, id: u64) -> Listener {
        let mut listener = self.hub.listen(id);
        listener.subscribe(Kind::Channel, &Bytes::from_static(LINES));
        self.watching.fetch_add(1, Ordering::Relaxed);
        listener
    }

    pub(crate) fn end(&self) {
        self.watching.fetch_sub(1, Ordering::Relaxed);
    }

    /// Shows nothing more to the clients that `may` refuses. Returns their ids; their connections have to be closed.
    pub(crate) fn revoke(&self, may: impl Fn(u64) -> bool) -> BTreeSet<u64> {
        self.hub.revoke(|id, _, _| may(id))
    }

    /// Sends a request to all monitoring clients.
    pub(crate) fn tell(&self, now: Millis, database: u16, address: &str, request: &[Bytes]) {
        // An unknown command may contain a secret anywhere.
        let is_shown = |name: &Bytes| {
            commands::find(name).is_some() || table::find(name).is_some_and(|own| own.monitored)
        };
        if !request.first().is_some_and(is_shown) {
            return;
        }
        let mut line = format!("{}.{:03}000 [{database} {address}]", now / 1000, now % 1000);
        for arg in request {
            line.push(' ');
            quote(&mut line, arg);
        }
        self.hub.tell(&Bytes::from_static(LINES), &line.into());
    }
}

/// Quotes bytes as Redis does.
pub(super) fn quote(line: &mut String, bytes: &[u8]) {
    line.push('"');
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(byte)),
            // Writing to a string does not fail.
            _ => {
                let _ = write!(line, "\\x{byte:02x}");
            }
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::quote;

    #[test]
    fn bytes_are_quoted_as_by_redis() {
        let mut line = String::new();
        quote(&mut line, b"a\"b\\c\n\r\t\x07\x08\x00\xff ~");
        assert_eq!(line, r#""a\"b\\c\n\r\t\a\b\x00\xff ~""#);
    }
}
