//! Notes how far each replica has got with applying its log, so that a start can tell on which entry the last process has died.
//!
//! The file has a slot of fixed size for each group. It is never synced: the kernel keeps a write when the process is killed, and a note that
//! a power loss has dropped or torn only delays the detection.

use serde::{Deserialize, Serialize};

use super::{Note, NoteFile};

pub(super) const NAME: &str = "progress";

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

impl Note for ProgressNote {
    const FILE: &'static str = NAME;
    /// The group.
    type Key = u32;
}

pub type ProgressFile = NoteFile<ProgressNote>;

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
