//! What a connection has done since it began, for `CLIENT LIST` and for the list of the busiest clients.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(crate) struct Totals {
    commands: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

impl Totals {
    pub(crate) fn note_commands(&self, count: usize) {
        self.commands.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(crate) fn note_received(&self, bytes: usize) {
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// For bytes that the socket has taken.
    pub(crate) fn note_sent(&self, bytes: usize) {
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Commands, bytes received, and bytes sent.
    pub(super) fn get(&self) -> [u64; 3] {
        [&self.commands, &self.bytes_in, &self.bytes_out].map(|total| total.load(Ordering::Relaxed))
    }
}

/// The fields of `CLIENT LIST`, in Redis's order.
impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [commands, bytes_in, bytes_out] = self.get();
        write!(
            f,
            "tot-net-in={bytes_in} tot-net-out={bytes_out} tot-cmds={commands}"
        )
    }
}
