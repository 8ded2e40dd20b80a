//! What the memory limit (`cluster/memory/mod.rs`) needs from consensus: [`Admission`] decides whether writes fit, and [`Backpressure`]
//! holds them back while keys are evicted.

use super::proposer::Proposal;
use quorate_base::GroupId;
use quorate_machine::{Eviction, Room};

/// What happens to the requests that need memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// So many of them are proposed now. The others wait.
    Admit(usize),
    /// All are proposed behind [`Body::Full`](quorate_machine::Body::Full), so that the shard refuses them.
    Refuse,
}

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

/// The writes of a group that wait for memory. All other requests, evictions among them, pass.
#[derive(Default)]
pub(crate) struct Backpressure {
    held: Vec<Proposal>,
}

impl Backpressure {
    pub(crate) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Takes the proposals that have to wait from `waiting`, and adds those that need not wait any more. Returns whether memory is full.
    pub(crate) fn arrange(
        &mut self,
        admission: &dyn Admission,
        group: GroupId,
        waiting: &mut Vec<Proposal>,
    ) -> bool {
        waiting.splice(0..0, self.held.drain(..));
        if admission.has_plenty(group) {
            return false;
        }
        let growths = waiting.iter().map(|proposal| proposal.request.growth());
        let growths: Vec<u64> = growths.filter(|growth| *growth > 0).collect();
        if growths.is_empty() {
            return false;
        }
        match admission.admit(group, &growths) {
            Verdict::Refuse => return true,
            Verdict::Admit(count) if count >= growths.len() => {}
            Verdict::Admit(count) => {
                let mut seen = 0;
                self.held.extend(waiting.extract_if(.., |proposal| {
                    let grows = proposal.request.growth() > 0;
                    seen += usize::from(grows);
                    grows && seen > count
                }));
            }
        }
        false
    }
}
