//! Recognises a node that returns with an outdated data directory: an old copy of its volume, or the one from before its last refill.
//!
//! Such a directory lacks entries and votes that the node has acknowledged since. With a peer that has missed the same entries, it would
//! form a quorum and lose them. Nothing in the directory shows that, so the node's peers remember how far it has got:
//!
//! - Each refill gives the node's journal a random id. That id counts as soon as the journal has a frame, and all earlier ones are outdated.
//!   Until then the node has acknowledged nothing, so a volume that wasn't mounted by mistake can still return.
//! - A connection tells the journal's number of durable frames whenever that has changed, ahead of the messages that follow. So a peer that
//!   has got an acknowledgement knows a position that includes it. No crash lowers that number.
//!
//! A link begins with a comparison, in which each node is judged by the position at which its process has opened the journal. What it has
//! written since then makes up for nothing. Before it starts its replicas, a node also asks all peers that it can reach
//! ([`Links::ask_about_volume`]), or it might win an election with those that don't know before it meets the one that does.
//!
//! The same comparison tells a node that `quorate recover` has gone on without it. A majority of such nodes would form the old cluster again.
//!
//! Not here: if all peers that know are down, nobody can tell.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use super::greeting;
use super::link::Links;
use super::whereabouts::Whereabouts;
use super::wire::{Hello, Pool};
use quorate_base::bounds::REFILLS_KEPT;
use quorate_base::{Mutant, NodeId, mutant};
use quorate_host::Stream;
use quorate_storage::JournalPosition;

/// The wire version since which nodes tell their journal positions.
pub(super) const POSITIONS_SINCE: u32 = 21;
/// How long a starting node waits for a silent peer.
const ANSWER: Duration = Duration::from_secs(1);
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

/// Whether a process that has opened its journal at `opened` lacks frames that a peer has `seen`.
fn is_behind(opened: JournalPosition, seen: Option<JournalPosition>) -> bool {
    // A process that has told the position itself has those frames.
    let is_of_earlier_process =
        |seen: &JournalPosition| seen.refill == opened.refill && seen.process != opened.process;
    seen.filter(is_of_earlier_process)
        .is_some_and(|seen| opened.frames < seen.frames && !mutant::is(Mutant::ShortJournalAccepted))
}

/// The ids of clusters that this one has replaced. While a recovery is under way, its id counts only for the nodes that it gives up, since
/// the other survivors may have yet to run `quorate recover`.
pub type FormerClusters = BTreeMap<u128, Option<BTreeSet<NodeId>>>;

/// What a node knows of its own volume and of those of its peers.
#[derive(Default)]
pub(super) struct Volumes {
    refills: watch::Sender<Refills>,
    /// Where this process has opened its journal, and the journal's durable frames. Not set while the node has no journal of its cluster.
    own: OnceLock<(JournalPosition, Arc<AtomicU64>)>,
    seen: Mutex<BTreeMap<NodeId, JournalPosition>>,
    seen_changed: Notify,
    is_outdated: watch::Sender<bool>,
    awaits_refill: AtomicBool,
    former: Mutex<FormerClusters>,
    is_replaced: watch::Sender<bool>,
}

impl Volumes {
    fn has_replaced(&self, peer: &Hello) -> bool {
        let former = self.former.lock();
        let given_up = peer.cluster_id.and_then(|id| former.get(&id));
        given_up.is_some_and(|nodes| nodes.as_ref().is_none_or(|nodes| nodes.contains(&peer.node)))
            && !mutant::is(Mutant::ReplacedClusterUntold)
    }

    pub(super) fn own_position(&self) -> Option<JournalPosition> {
        let (opened, durable) = self.own.get()?;
        let frames = durable.load(Ordering::Acquire);
        (frames > 0).then_some(JournalPosition { frames, ..*opened })
    }

    /// Takes a position that a linked peer has told.
    pub(super) fn note_position(&self, peer: NodeId, told: JournalPosition) {
        // What was stored has yet to be read.
        if self.own.get().is_none() {
            return;
        }
        let mut seen = self.seen.lock();
        // The connections of a link overtake each other, and so may those of two processes.
        let is_newer = match seen.get(&peer) {
            Some(before) if before.refill == told.refill => before.frames < told.frames,
            _ => {
                self.refills
                    .send_if_modified(|refills| refills.note(peer, told.refill));
                !is_outdated(told.refill, &self.refills_of(peer))
            }
        };
        if is_newer {
            seen.insert(peer, told);
            self.seen_changed.notify_one();
        }
    }

    fn refills_of(&self, peer: NodeId) -> Vec<u64> {
        self.refills
            .borrow()
            .peers
            .get(&peer)
            .cloned()
            .unwrap_or_default()
    }
}

impl Links {
    /// Sets what the node has stored, and its journal's [`durable_frames`](quorate_storage::Journal::durable_frames). To be called once,
    /// before the node starts a replica.
    pub fn recall_volumes(
        &self,
        refills: Refills,
        seen: BTreeMap<NodeId, JournalPosition>,
        former: FormerClusters,
        durable: Arc<AtomicU64>,
    ) {
        let volumes = &self.inner.volumes;
        let opened = JournalPosition {
            refill: refills.own,
            process: self.inner.copies.process.id,
            frames: durable.load(Ordering::Acquire),
        };
        volumes.refills.send_replace(refills);
        *volumes.seen.lock() = seen;
        *volumes.former.lock() = former;
        // Can't fail: this is called once.
        let _ = volumes.own.set((opened, durable));
    }

    /// The layer above stores them when they change.
    #[must_use]
    pub fn refills(&self) -> watch::Receiver<Refills> {
        self.inner.volumes.refills.subscribe()
    }

    /// The last position that each peer has told. The layer above stores them, too.
    #[must_use]
    pub fn peer_positions(&self) -> BTreeMap<NodeId, JournalPosition> {
        self.inner.volumes.seen.lock().clone()
    }

    /// Waits until [`Links::peer_positions`] have changed since the last call. Only one task may call this.
    pub async fn peer_positions_changed(&self) {
        self.inner.volumes.seen_changed.notified().await;
    }

    /// Becomes true when a peer tells that this node's directory is outdated.
    #[must_use]
    pub fn outdated(&self) -> watch::Receiver<bool> {
        self.inner.volumes.is_outdated.subscribe()
    }

    /// Whether the node knows that its directory is outdated, and waits for the peers that can refill it.
    #[must_use]
    pub fn awaits_refill(&self) -> bool {
        self.inner.volumes.awaits_refill.load(Ordering::Relaxed)
    }

    pub fn set_awaits_refill(&self, awaits: bool) {
        self.inner.volumes.awaits_refill.store(awaits, Ordering::Relaxed);
    }

    /// Becomes true when a peer tells that its cluster has replaced that of this node.
    #[must_use]
    pub fn replaced(&self) -> watch::Receiver<bool> {
        self.inner.volumes.is_replaced.subscribe()
    }

    /// Goes through a handshake with the node at this address as far as the comparison, whose result is in [`Links::outdated`] and
    /// [`Links::replaced`].
    pub async fn ask_about_volume(&self, address: String) {
        let asking = async {
            let (mut stream, _) = self.try_all(&mut Whereabouts::new(address.clone())).await?;
            let mine = self.greeting();
            let (theirs, _) = greeting::greet(&mut stream, &mine, Pool::First { wanted: 1 }).await?;
            let version = greeting::agree(theirs.hello.node, &theirs.speaks())?;
            self.compare_volumes(&mut stream, &mine.hello, &theirs.hello, version)
                .await
        };
        // A peer that doesn't answer now tells what it knows when it links.
        if let Ok(Err(e)) = tokio::time::timeout(ANSWER, asking).await {
            tracing::debug!(%address, "no confirmation that the data directory is current: {e}");
        }
    }

    /// Ends the handshake before the hello is recorded, or a survivor would take the lost nodes for a sign that its own directory is foreign.
    fn refuse_replaced(&self, peer: NodeId, is_replaced: bool) -> io::Error {
        let why = if is_replaced {
            self.inner.volumes.is_replaced.send_replace(true);
            format!("the cluster of node {peer} has replaced this node's")
        } else {
            format!(
                "node {peer} has the data of a cluster that this one has replaced. Give it an empty data directory"
            )
        };
        let error = io::Error::new(io::ErrorKind::InvalidData, why);
        self.note_refusal(peer, &error);
        error
    }

    /// Each side sends its own state and what it knows of the other, so both come to the same result.
    ///
    /// # Errors
    /// Those of the connection, or one of the two directories is outdated.
    pub(super) async fn compare_volumes(
        &self,
        stream: &mut Stream,
        mine: &Hello,
        theirs: &Hello,
        version: u32,
    ) -> io::Result<()> {
        let (volumes, peer) = (&self.inner.volumes, theirs.node);
        let (my_id, known_here) = (volumes.refills.borrow().own, volumes.refills_of(peer));
        let (their_id, lacks_here, lacks_there) = if version < POSITIONS_SINCE {
            let (their_id, known_there) = greeting::swap(stream, &(my_id, known_here.clone())).await?;
            let lacks_here = mine.formed && is_outdated(my_id, &known_there);
            (
                their_id,
                lacks_here,
                theirs.formed && is_outdated(their_id, &known_here),
            )
        } else {
            let opened = volumes.own.get().map(|(opened, _)| *opened);
            let seen = volumes.seen.lock().get(&peer).copied();
            let replaces = mine.cluster_id != theirs.cluster_id && volumes.has_replaced(theirs);
            let (opened_there, known_there, seen_there, is_replaced) =
                greeting::swap(stream, &(opened, known_here.clone(), seen, replaces)).await?;
            // After a switch to a standby and back, each has replaced the other. They are just two clusters.
            if replaces != is_replaced {
                return Err(self.refuse_replaced(peer, is_replaced));
            }
            let lacks = |opened: Option<JournalPosition>, known: &[u64], seen| {
                opened.is_some_and(|opened| is_outdated(opened.refill, known) || is_behind(opened, seen))
            };
            (
                opened_there.map_or(ORIGINAL, |opened| opened.refill),
                lacks(opened, &known_there, seen_there),
                lacks(opened_there, &known_here, seen),
            )
        };
        if mine.cluster_id != theirs.cluster_id {
            return Ok(());
        }
        let node = if lacks_here {
            volumes.is_outdated.send_replace(true);
            mine.node
        } else if lacks_there {
            peer
        } else {
            // A node of 0.4.0 tells no positions, so its id counts once its refill is complete.
            let counts = theirs.formed && self.knows(peer);
            volumes
                .refills
                .send_if_modified(|refills| counts && refills.note(peer, their_id));
            return Ok(());
        };
        let why = format!(
            "node {node} has an outdated data directory, which lacks what that node has acknowledged since"
        );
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

    fn at(refill: u64, process: u64, frames: u64) -> JournalPosition {
        JournalPosition {
            refill,
            process,
            frames,
        }
    }

    #[test]
    fn a_journal_is_behind_if_an_earlier_process_has_told_more_frames() {
        let seen = Some(at(7, 1, 100));
        let opened = [at(7, 2, 99), at(7, 2, 100), at(7, 1, 0), at(8, 2, 0)];
        assert_eq!(
            opened.map(|opened| is_behind(opened, seen)),
            [true, false, false, false]
        );
        assert!(!is_behind(at(7, 2, 0), None));
        assert_eq!(
            quorate_base::codec::encode(&seen).expect("it can be encoded"),
            [1, 7, 1, 100]
        );
    }

    #[test]
    fn a_late_position_replaces_no_newer_one() {
        let volumes = Volumes::default();
        volumes.own.get_or_init(|| (at(0, 9, 0), Arc::default()));
        let after = |told| {
            volumes.note_position(2, told);
            volumes.seen.lock()[&2]
        };
        assert_eq!(after(at(ORIGINAL, 1, 100)), at(ORIGINAL, 1, 100));
        assert_eq!(after(at(ORIGINAL, 1, 99)), at(ORIGINAL, 1, 100));
        assert_eq!(after(at(7, 2, 1)), at(7, 2, 1));
        assert_eq!(after(at(ORIGINAL, 1, 101)), at(7, 2, 1));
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
