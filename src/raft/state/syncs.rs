//! Tracks which entries of a group's log are on this node's disk, and since when.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Appends to a log whose end is remembered. Few entries are under way at a time.
const SYNCS_KEPT: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Syncs {
    /// The last index of each of the newest appends that are on disk.
    ended: Mutex<VecDeque<(u64, Instant)>>,
}

impl Syncs {
    /// Records that the disk has the log up to this index now.
    pub(crate) fn note(&self, index: u64) {
        let mut ended = self.ended.lock();
        if ended.len() == SYNCS_KEPT {
            ended.pop_front();
        }
        ended.push_back((index, Instant::now()));
    }

    /// When the disk had this entry. `None`: it doesn't have it yet.
    pub(super) fn when(&self, index: u64) -> Option<Instant> {
        let ended = self.ended.lock();
        ended.iter().find(|(last, _)| *last >= index).map(|(_, at)| *at)
    }
}
