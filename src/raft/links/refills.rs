//! Keeps a node out of its cluster if it returns with a data directory from before its last refill.
//!
//! Such a directory lacks entries and votes that the node has acknowledged since. With a peer that has missed the same entries, it would
//! form a quorum and lose them. So each refill gives its directory a random id, and nodes remember the ids of their peers. An id counts
//! only once its refill is complete: if a node was started without its volume by mistake, that volume may be needed for a quorum.

use std::collections::BTreeMap;
use std::io;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::greeting;
use super::link::Links;
use super::wire::Hello;
use quorate_base::bounds::REFILLS_KEPT;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::Stream;

/// The wire version since which a link begins with [`Links::compare_refills`].
pub(super) const SINCE: u32 = 19;
/// The id of a directory that was never refilled.
const ORIGINAL: u64 = 0;

/// The refills that a node knows of. It has to keep them across restarts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refills {
    /// The id of this node's last refill.
    pub own: u64,
    /// Those of each peer, the newest last.
    peers: BTreeMap<NodeId, Vec<u64>>,
}

fn is_outdated(id: u64, known: &[u64]) -> bool {
    let Some((_, earlier)) = known.split_last() else {
        return false;
    };
    (id == ORIGINAL || earlier.contains(&id)) && !mutant::is(Mutant::OldVolumeAccepted)
}

impl Refills {
    /// Returns whether the id is new.
    fn note(&mut self, peer: NodeId, id: u64) -> bool {
        if id == ORIGINAL || self.peers.get(&peer).is_some_and(|known| known.contains(&id)) {
            return false;
        }
        let known = self.peers.entry(peer).or_default();
        known.push(id);
        if REFILLS_KEPT.is_exceeded(known.len()) {
            known.remove(0);
        }
        true
    }
}

impl Links {
    /// The layer above sets them before it starts the links, and stores them when they change.
    #[must_use]
    pub fn refills(&self) -> &watch::Sender<Refills> {
        &self.inner.refills
    }

    /// Waits until a peer tells that this node's directory is outdated.
    pub async fn outdated(&self) {
        self.inner.outdated.notified().await;
    }

    /// Each side sends its own id and those that it knows of the other, so both come to the same result.
    pub(super) async fn compare_refills(
        &self,
        stream: &mut Stream,
        mine: &Hello,
        theirs: &Hello,
    ) -> io::Result<()> {
        let peer = theirs.node;
        let (my_id, known_here) = {
            let refills = self.refills().borrow();
            (refills.own, refills.peers.get(&peer).cloned().unwrap_or_default())
        };
        let (their_id, known_there) = greeting::swap(stream, &(my_id, known_here.clone())).await?;
        if mine.cluster_id != theirs.cluster_id || !self.knows(peer) {
            return Ok(());
        }
        let node = if mine.formed && is_outdated(my_id, &known_there) {
            self.inner.outdated.notify_one();
            mine.node
        } else if theirs.formed && is_outdated(their_id, &known_here) {
            peer
        } else {
            self.refills()
                .send_if_modified(|refills| theirs.formed && refills.note(peer, their_id));
            return Ok(());
        };
        let why = format!("node {node} has a data directory from before its last refill");
        let error = io::Error::new(io::ErrorKind::InvalidData, why);
        self.note_refusal(peer, &error);
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_before_the_last_refill_are_outdated() {
        let mut refills = Refills::default();
        assert_eq!(
            [ORIGINAL, 7, 7, 5].map(|id| refills.note(2, id)),
            [false, true, false, true]
        );
        assert_eq!(
            [ORIGINAL, 7, 5, 9].map(|id| is_outdated(id, &refills.peers[&2])),
            [true, true, false, false]
        );
        assert!(!is_outdated(ORIGINAL, &[]));
    }

    #[test]
    fn the_oldest_refills_are_forgotten_but_not_that_there_were_some() {
        let (mut refills, last) = (Refills::default(), REFILLS_KEPT.get_u64() + 1);
        assert!((1..=last).all(|id| refills.note(2, id)));
        REFILLS_KEPT.assert_reached();
        let known = &refills.peers[&2];
        assert_eq!(*known, (2..=last).collect::<Vec<_>>());
        assert_eq!(
            [ORIGINAL, 2, last].map(|id| is_outdated(id, known)),
            [true, true, false]
        );
    }
}
