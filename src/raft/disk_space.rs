//! Refuses writes while disks are nearly full. Knows the free space of all nodes' disks.
//!
//! ```text
//!  free space    accepted
//!  ≥ reserve     all writes
//!  ≥ reserve/8   clients' writes that don't add data, and appends from leaders
//!  less          ends of transactions, expiries and evictions, which fit into preallocated journal segments
//! ```
//!
//! The reserve is needed to free space: the log can be purged only after a snapshot was written.
//!
//! - A leader refuses clients' writes before it proposes them, if its own disk is too full or so many members' disks that no majority is
//!   left.
//! - A follower refuses appends while the others are a majority without it. It catches up later.
//!
//! All this happens before openraft sees a write, because it stops a replica whose log can't be written.
//!
//! The nodes send each other their [`DiskLevel`] (`cluster/control_plane/monitors/disk_watch.rs`). A node that has sent none lately counts as one with
//! space: whether it is alive is not decided here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::members::Members;
use quorate_base::NodeId;
use quorate_base::limits::{
    DISK_RESERVE_BYTES_MAX, DISK_RESERVE_BYTES_MIN, DISK_RESERVE_SHARE, ENTRY_BYTES_MAX,
    JOURNAL_SEGMENT_BYTES,
};
use quorate_machine::{Body, Command, Request};
use quorate_storage::Space;

/// How long another node's report counts.
const HEARD_LASTS: Duration = Duration::from_secs(3);
/// With this much space beyond the reserve, writes are not checked one by one.
const AMPLE: u64 = 2 * ENTRY_BYTES_MAX as u64;
/// With less than this fraction of the reserve, clients can't even delete keys. It is small because deletions make the next snapshot
/// smaller, and only a snapshot lets the log be purged.
const LAST_PART: u64 = 8;
const MIB: u64 = 1 << 20;

/// The disk space of a node, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskLevel {
    pub free: u64,
    /// Has to stay free for the next snapshots and the log.
    pub reserve: u64,
    /// Whether writes that add data are refused: from when less than the reserve is free until an eighth more than the reserve is free.
    pub refuses: bool,
    /// Preallocated journal segments. The journal can write this much without using up `free`.
    pub ready: u64,
}

impl DiskLevel {
    fn new(before: DiskLevel, space: Space, snapshot: u64, ready: u64) -> DiskLevel {
        let share = space.total / DISK_RESERVE_SHARE;
        let reserve = snapshot + share.clamp(DISK_RESERVE_BYTES_MIN, DISK_RESERVE_BYTES_MAX);
        let wanted = if before.refuses {
            reserve + reserve / 8
        } else {
            reserve
        };
        DiskLevel {
            free: space.free,
            reserve,
            refuses: space.free < wanted,
            ready,
        }
    }

    /// Whether there is space for any write.
    #[must_use]
    pub fn is_ample(&self) -> bool {
        !self.refuses && self.free >= self.reserve + AMPLE
    }

    fn takes(&self, need: Need) -> bool {
        if need.grows {
            !self.refuses && self.free >= self.reserve + need.bytes
        } else {
            self.takes_append(need.bytes)
        }
    }

    fn takes_append(&self, bytes: u64) -> bool {
        self.free >= self.reserve / LAST_PART + bytes
    }

    fn refusal(&self, node: NodeId, need: Need) -> String {
        let free = self.free / MIB;
        let needed = (self.reserve + self.reserve / 8 + need.bytes).div_ceil(MIB);
        format!("the disk of node {node} has {free} MiB free, and {needed} MiB are needed to take this write")
    }
}

/// The disk space that a client's write needs on each replica.
#[derive(Debug, Clone, Copy)]
pub struct Need {
    /// Bytes of log.
    bytes: u64,
    /// Whether the write may add data.
    grows: bool,
}

impl Need {
    /// The need of commands. `None` if they only read.
    pub fn of(commands: &[Command]) -> Option<Need> {
        commands.iter().any(Command::is_write).then(|| Need {
            bytes: commands.iter().map(|command| command.weight() as u64).sum(),
            grows: commands.iter().any(Command::grows),
        })
    }

    /// The need of a request. `None` if it only reads, or is a node's own and small: such requests are never refused.
    fn of_request(request: &Request) -> Option<Need> {
        match &request.body {
            Body::Run { commands, .. } => Need::of(commands),
            Body::Prepare(prepare) => Need::of(&prepare.commands),
            Body::Slots(step) if !step.is_import() => None,
            Body::Functions(_) | Body::Slots(_) | Body::Used(_) => Some(Need {
                bytes: request.weight() as u64,
                grows: true,
            }),
            _ => None,
        }
    }
}

/// The disk space of all nodes, as far as this node knows. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct DiskSpace(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// True if some disk isn't [ample](DiskLevel::is_ample), so that each write has to be checked.
    scarce: AtomicBool,
    own: Mutex<Option<(NodeId, DiskLevel)>>,
    others: Mutex<BTreeMap<NodeId, (DiskLevel, Instant)>>,
    /// The peers that aren't linked. They take no log entries, whatever space they have.
    away: Mutex<BTreeSet<NodeId>>,
    /// Bytes of log accepted here since the last [`DiskSpace::look`].
    taken: AtomicU64,
    /// Size of this node's disk.
    total: AtomicU64,
}

impl DiskSpace {
    /// Records the space of this node's disk, and returns its new level. `snapshot` is what the next snapshots may take, and `ready` what
    /// the journal has preallocated, both in bytes.
    pub fn look(&self, me: NodeId, space: Space, snapshot: u64, ready: u64) -> DiskLevel {
        self.0.total.store(space.total, Ordering::Relaxed);
        self.0.taken.store(0, Ordering::Relaxed);
        let mut own = self.0.own.lock();
        let before = own.map_or_else(DiskLevel::default, |(_, level)| level);
        let level = DiskLevel::new(before, space, snapshot, ready);
        *own = Some((me, level));
        drop(own);
        let mut others = self.0.others.lock();
        others.retain(|_, (_, at)| at.elapsed() < HEARD_LASTS);
        let scarce = !level.is_ample() || others.values().any(|(other, _)| !other.is_ample());
        self.0.scarce.store(scarce, Ordering::Relaxed);
        level
    }

    /// Records which peers aren't linked.
    pub fn set_away(&self, away: BTreeSet<NodeId>) {
        *self.0.away.lock() = away;
    }

    pub(crate) fn is_away(&self, node: NodeId) -> bool {
        self.0.away.lock().contains(&node)
    }

    /// The nodes that refuse writes because their disks are full, as far as this node knows.
    #[must_use]
    pub fn full(&self) -> Vec<(NodeId, DiskLevel)> {
        let own = *self.0.own.lock();
        let others = self.0.others.lock();
        let heard = others.iter().filter(|(_, (_, at))| at.elapsed() < HEARD_LASTS);
        let all = own
            .into_iter()
            .chain(heard.map(|(node, (level, _))| (*node, *level)));
        all.filter(|(_, level)| level.refuses).collect()
    }

    /// Records another node's report.
    pub fn hear(&self, node: NodeId, level: DiskLevel) {
        self.0.others.lock().insert(node, (level, Instant::now()));
        if !level.is_ample() {
            self.0.scarce.store(true, Ordering::Relaxed);
        }
    }

    /// The last level of this node's disk. Before the first [`DiskSpace::look`], one that refuses nothing.
    #[must_use]
    pub fn own(&self) -> DiskLevel {
        self.0
            .own
            .lock()
            .map_or_else(DiskLevel::default, |(_, level)| level)
    }

    /// Whether all disks have so much space that no write needs a check.
    pub fn is_ample(&self) -> bool {
        !self.0.scarce.load(Ordering::Relaxed)
    }

    /// Whether this node accepts appends from any leader.
    pub(crate) fn takes_log(&self) -> bool {
        self.is_ample() || !self.own().refuses
    }

    /// The current level of a node's disk. `None` if the node has not reported it lately.
    fn level(&self, node: NodeId) -> Option<DiskLevel> {
        if let Some((me, mut level)) = *self.0.own.lock()
            && me == node
        {
            let taken = self.0.taken.load(Ordering::Relaxed);
            level.free = level.free.saturating_sub(taken.saturating_sub(level.ready));
            return Some(level);
        }
        let others = self.0.others.lock();
        let heard = others.get(&node).filter(|(_, at)| at.elapsed() < HEARD_LASTS);
        heard.map(|(level, _)| *level)
    }

    /// Returns why a group refuses a write, if the disk of the leader is too full for it, or so many disks that no majority is left.
    pub fn refuses(&self, leader: NodeId, members: &Members, need: Option<Need>) -> Option<String> {
        let need = need.filter(|_| !self.is_ample())?;
        let lacking = |node| self.level(node).filter(|level| !level.takes(need));
        if let Some(level) = lacking(leader) {
            return Some(level.refusal(leader, need));
        }
        let voters = members.voters().into_iter();
        let full = voters.filter_map(|node| lacking(node).map(|level| (node, level)));
        let (fullest, level) = full.min_by_key(|(_, level)| level.free)?;
        let is_possible = members.is_quorum(|node| lacking(node).is_none() && !self.is_away(node));
        (!is_possible).then(|| level.refusal(fullest, need))
    }

    /// Checks a request at its leader like [`DiskSpace::refuses`], and counts its bytes if it is accepted.
    pub(crate) fn admit(&self, me: NodeId, members: &Members, request: &Request) -> Result<(), String> {
        let need = Need::of_request(request);
        if let Some(why) = self.refuses(me, members, need) {
            return Err(why);
        }
        self.note_taken(need.map_or(0, |need| need.bytes));
        Ok(())
    }

    pub(crate) fn note_taken(&self, bytes: u64) {
        self.0.taken.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Whether a follower accepts an append of so many bytes: if it has space, or if the group has no majority without it. In the second
    /// case the leader refuses clients' writes, so the append holds only what transactions, expiries and evictions need.
    pub(crate) fn takes_append(&self, node: NodeId, members: &Members, bytes: u64) -> bool {
        if self.is_ample() {
            return true;
        }
        let has_room = |node| self.level(node).is_none_or(|level| level.takes_append(bytes));
        if has_room(node) {
            return true;
        }
        let is_needless = members.is_quorum(|other| other != node && !self.is_away(other) && has_room(other));
        // The last segment is kept for votes.
        let left = self
            .level(node)
            .map_or(u64::MAX, |level| level.ready.max(level.free));
        !is_needless && left >= bytes + JOURNAL_SEGMENT_BYTES
    }

    /// Whether a node's disk has enough space to lead.
    #[must_use]
    pub fn may_lead(&self, node: NodeId) -> bool {
        self.level(node).is_none_or(|level| !level.refuses)
    }

    /// Bytes of log after which a snapshot is due: `usual`, or less on a small disk.
    #[must_use]
    pub fn log_bytes(&self, usual: u64) -> u64 {
        match self.0.total.load(Ordering::Relaxed) {
            0 => usual,
            total => usual.min((total / 64).max(MIB)),
        }
    }

    /// Whether this node's disk has space for a snapshot of so many bytes.
    pub(crate) fn takes_snapshot(&self, bytes: u64) -> bool {
        self.0.own.lock().is_none_or(|(_, level)| level.free >= bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROWS: Option<Need> = Some(Need {
        bytes: MIB,
        grows: true,
    });
    const SHRINKS: Option<Need> = Some(Need {
        bytes: 100,
        grows: false,
    });

    fn members() -> Members {
        [1, 2, 3].into_iter().collect()
    }

    /// A disk of 320 MiB. With 5 MiB for a snapshot its reserve is 25 MiB.
    fn space(free: u64) -> Space {
        Space {
            free: free * MIB,
            total: 320 * MIB,
        }
    }

    fn look(room: &DiskSpace, free: u64) -> DiskLevel {
        room.look(1, space(free), 5 * MIB, 16 * MIB)
    }

    fn level(free: u64) -> DiskLevel {
        DiskLevel::new(DiskLevel::default(), space(free), 5 * MIB, 16 * MIB)
    }

    fn refuses(room: &DiskSpace, leader: NodeId, need: Option<Need>) -> bool {
        room.refuses(leader, &members(), need).is_some()
    }

    #[test]
    fn a_full_follower_is_needed_while_another_one_is_away() {
        let room = DiskSpace::default();
        look(&room, 200);
        let full = DiskLevel::new(DiskLevel::default(), space(1), 5 * MIB, 16 * MIB);
        room.hear(2, full);
        let need = Some(Need {
            bytes: 100,
            grows: true,
        });
        assert!(!refuses(&room, 1, need));
        room.set_away([3].into());
        assert!(refuses(&room, 1, need), "no majority can take the write");
        assert_eq!(room.full(), [(2, full)]);
    }

    #[test]
    fn writes_are_accepted_again_only_when_more_than_the_reserve_is_free() {
        let room = DiskSpace::default();
        assert!(!look(&room, 25).refuses && look(&room, 24).refuses);
        assert!(look(&room, 28).refuses && !look(&room, 29).refuses && !look(&room, 25).refuses);
        let large = Space {
            free: 1 << 40,
            total: 1 << 41,
        };
        let level = room.look(1, large, 0, 0);
        assert_eq!((level.reserve, room.is_ample()), (DISK_RESERVE_BYTES_MAX, true));
    }

    #[test]
    fn a_leader_refuses_writes_if_its_disk_or_too_many_others_are_full() {
        let room = DiskSpace::default();
        look(&room, 100);
        assert!(!refuses(&room, 1, GROWS));
        let why = room.refuses(
            1,
            &members(),
            Some(Need {
                bytes: 80 * MIB,
                grows: true,
            }),
        );
        assert_eq!(
            why.as_deref(),
            Some("the disk of node 1 has 100 MiB free, and 109 MiB are needed to take this write")
        );
        room.hear(2, level(3));
        assert!(
            !refuses(&room, 1, GROWS) && refuses(&room, 2, GROWS),
            "two of three have space"
        );
        room.hear(3, level(20));
        assert!(
            refuses(&room, 1, GROWS) && !refuses(&room, 1, SHRINKS),
            "one has space for new data, two for deletions"
        );
        look(&room, 3);
        assert!(refuses(&room, 1, SHRINKS) && !refuses(&room, 1, None));
    }

    #[test]
    fn a_full_follower_accepts_appends_only_if_there_is_no_majority_without_it() {
        let room = DiskSpace::default();
        let takes = |bytes| room.takes_append(1, &members(), bytes);
        look(&room, 20);
        assert!(takes(MIB));
        look(&room, 0);
        assert!(!takes(100), "the others have space");
        room.hear(2, level(0));
        assert!(
            takes(100) && takes(12 * MIB) && !takes(13 * MIB),
            "the last segment is kept for votes"
        );
    }

    #[test]
    fn writes_accepted_since_the_last_look_reduce_the_free_space() {
        let room = DiskSpace::default();
        look(&room, 40);
        room.note_taken(16 * MIB);
        assert!(
            !refuses(&room, 1, GROWS),
            "they fit into the preallocated segments"
        );
        room.note_taken(15 * MIB);
        assert!(refuses(&room, 1, GROWS));
        look(&room, 40);
        assert!(!refuses(&room, 1, GROWS));
    }
}
