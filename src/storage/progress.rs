//! Notes how far each replica has got with applying its log, so that a start can tell on which entry the last process has died.
//!
//! The file has a slot of fixed size for each group. It is never synced: the kernel keeps a write when the process is killed, and a note that
//! a power loss has dropped or torn only delays the detection.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Disk, DiskFile, Store};
use quorate_base::codec;

pub(super) const NAME: &str = "progress";
/// A checksum, the encoded group and note, and zeros.
const SLOT_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 4;

/// An entry of a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

/// What is noted of one replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressNote {
    /// The highest index that any process of this node is known to have applied.
    pub finished: u64,
    pub applying: Option<EntryId>,
    /// The entry on which processes have died, and how many.
    pub deaths: Option<(EntryId, u8)>,
}

/// The file with the notes. The first write creates it.
pub struct ProgressFile {
    disk: Arc<dyn Disk>,
    file: Option<Box<dyn DiskFile>>,
    slots: BTreeMap<u32, usize>,
    next_slot: usize,
}

fn decode(slot: &[u8]) -> Option<(u32, ProgressNote)> {
    let (checksum, rest) = slot.split_at(CHECKSUM_BYTES);
    let is_whole = crc32fast::hash(rest).to_le_bytes() == checksum;
    codec::decode_first(rest).ok().filter(|_| is_whole)
}

impl ProgressFile {
    /// Also returns the intact notes, by group.
    pub fn open(store: &Store) -> io::Result<(ProgressFile, BTreeMap<u32, ProgressNote>)> {
        let bytes = store.disk.read(NAME)?.unwrap_or_default();
        let (mut slots, mut notes) = (BTreeMap::new(), BTreeMap::new());
        for (at, slot) in bytes.chunks_exact(SLOT_BYTES).enumerate() {
            if let Some((group, note)) = decode(slot) {
                slots.insert(group, at);
                notes.insert(group, note);
            }
        }
        let file = ProgressFile {
            disk: Arc::clone(&store.disk),
            file: None,
            next_slot: slots.values().max().map_or(0, |last| last + 1),
            slots,
        };
        Ok((file, notes))
    }

    pub fn write(&mut self, group: u32, note: ProgressNote) -> io::Result<()> {
        let mut slot = [0; SLOT_BYTES];
        let (checksum, rest) = slot.split_at_mut(CHECKSUM_BYTES);
        codec::encode_to(&(group, note), &mut &mut *rest).map_err(io::Error::other)?;
        checksum.copy_from_slice(&crc32fast::hash(rest).to_le_bytes());
        let at = *self.slots.entry(group).or_insert(self.next_slot);
        self.next_slot = self.next_slot.max(at + 1);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.disk.open(NAME)?),
        };
        file.write_at(&slot, (at * SLOT_BYTES) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_note_fits_and_a_torn_one_is_left_out() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::open_store(dir.path()).unwrap();
        let entry = EntryId {
            index: u64::MAX,
            term: u64::MAX,
        };
        let note = ProgressNote {
            finished: u64::MAX,
            applying: Some(entry),
            deaths: Some((entry, u8::MAX)),
        };
        let (mut file, _) = ProgressFile::open(&store).unwrap();
        file.write(1, note).unwrap();
        file.write(u32::MAX, note).unwrap();
        store.disk.open(NAME).unwrap().write_at(b"torn", 8).unwrap();
        let (mut file, notes) = ProgressFile::open(&store).unwrap();
        assert_eq!(notes, [(u32::MAX, note)].into());
        file.write(1, note).unwrap();
        assert_eq!(ProgressFile::open(&store).unwrap().1.len(), 2);
    }
}
