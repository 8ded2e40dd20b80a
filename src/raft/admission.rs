//! What a leader asks the memory limit (`cluster/data_plane/memory/mod.rs`) before it proposes an entry.

use quorate_base::GroupId;
use quorate_machine::{Eviction, Room};
use quorate_txn::sequencer::Verdict;

/// Decides whether writes fit into memory. The leader asks for each log entry, so it must not block.
pub trait Admission: Send + Sync {
    /// Whether any log entry fits.
    fn has_plenty(&self, group: GroupId) -> bool;

    /// `growths` are the bytes that the waiting requests may add, in their order. There is at least one.
    fn admit(&self, group: GroupId, growths: &[u64]) -> Verdict;

    /// What the commands of one log entry may claim.
    fn room(&self, group: GroupId) -> Room;

    /// What this node's settings allow to evict.
    fn eviction(&self) -> Eviction;
}
