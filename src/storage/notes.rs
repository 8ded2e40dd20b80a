//! A file of small notes that change too often for the store. Each has a slot of fixed size, which is written in place.
//!
//! The kernel keeps a write when the process is killed. After a power loss, a note that wasn't synced has an earlier value, or is missing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Disk, DiskFile, Store};
use quorate_base::codec;

/// A checksum, the encoded key and note, and zeros. No slot crosses a sector.
const SLOT_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 4;

/// A kind of note. With its key, it has to fit into a slot.
pub trait Note: Serialize + DeserializeOwned {
    const FILE: &'static str;
    type Key: Copy + Ord + Serialize + DeserializeOwned;
}

/// The file with the notes of one kind. The first write creates it.
pub struct NoteFile<N: Note> {
    disk: Arc<dyn Disk>,
    file: Option<Box<dyn DiskFile>>,
    slots: BTreeMap<N::Key, usize>,
    next_slot: usize,
}

fn decode<N: Note>(slot: &[u8]) -> Option<(N::Key, N)> {
    let (checksum, rest) = slot.split_at(CHECKSUM_BYTES);
    let is_whole = crc32fast::hash(rest).to_le_bytes() == checksum;
    codec::decode_first(rest).ok().filter(|_| is_whole)
}

impl<N: Note> NoteFile<N> {
    /// Also returns the intact notes.
    pub fn open(store: &Store) -> io::Result<(Self, BTreeMap<N::Key, N>)> {
        let bytes = store.disk.read(N::FILE)?.unwrap_or_default();
        let (mut slots, mut notes) = (BTreeMap::new(), BTreeMap::new());
        for (at, slot) in bytes.chunks_exact(SLOT_BYTES).enumerate() {
            if let Some((key, note)) = decode::<N>(slot) {
                slots.insert(key, at);
                notes.insert(key, note);
            }
        }
        let file = NoteFile {
            disk: Arc::clone(&store.disk),
            file: None,
            next_slot: slots.values().max().map_or(0, |last| last + 1),
            slots,
        };
        Ok((file, notes))
    }

    pub fn write(&mut self, key: N::Key, note: N) -> io::Result<()> {
        let mut slot = [0; SLOT_BYTES];
        let (checksum, rest) = slot.split_at_mut(CHECKSUM_BYTES);
        codec::encode_to(&(key, note), &mut &mut *rest).map_err(io::Error::other)?;
        checksum.copy_from_slice(&crc32fast::hash(rest).to_le_bytes());
        let at = *self.slots.entry(key).or_insert(self.next_slot);
        self.next_slot = self.next_slot.max(at + 1);
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(self.disk.open(N::FILE)?),
        };
        file.write_at(&slot, (at * SLOT_BYTES) as u64)
    }

    /// Makes the written notes survive a power loss.
    pub fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.sync())
    }
}
