//! Notes how far the journals of a node's peers have reached, so that it recognises one that returns with an old copy of its volume.

use serde::{Deserialize, Serialize};

use super::{Note, NoteFile};
use quorate_base::NodeId;

pub(super) const NAME: &str = "peer-positions";

/// A point in the life of a node's journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalPosition {
    /// The id of the refill with which the journal has begun.
    pub refill: u64,
    /// The id of the process that has the journal open.
    pub process: u64,
    /// The number of durable frames.
    pub frames: u64,
}

/// The last position that a peer has told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerPosition {
    pub cluster_id: u128,
    pub position: JournalPosition,
}

impl Note for PeerPosition {
    const FILE: &'static str = NAME;
    type Key = NodeId;
}

pub type PositionsFile = NoteFile<PeerPosition>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_position_fits() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::open_store(dir.path()).unwrap();
        let note = PeerPosition {
            cluster_id: u128::MAX,
            position: JournalPosition {
                refill: u64::MAX,
                process: u64::MAX,
                frames: u64::MAX,
            },
        };
        let (mut file, _) = PositionsFile::open(&store).unwrap();
        file.write(NodeId::MAX, note).unwrap();
        assert_eq!(
            PositionsFile::open(&store).unwrap().1,
            [(NodeId::MAX, note)].into()
        );
    }
}
