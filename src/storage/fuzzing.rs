//! Entry points for `fuzz/`: decoding of what is on disk. Any input must yield a value or an error.

use super::frame::entries_at;
use super::replay::Replayed;
use super::slot::JournalOffset;

/// Decodes a journal frame's records and replays them for one group, as a start does.
pub fn records(bytes: &[u8]) {
    if let Ok(records) = super::frame::decode(bytes) {
        let mut replayed = Replayed::default();
        let frame = JournalOffset { segment: 1, at: 0 };
        for (record, end) in records {
            let places = entries_at(&record, end).into_iter();
            replayed.take(record, places.map(|at| frame.plus(at)));
        }
        let _ = replayed.finish();
    }
}
